"""INCREX, which increments an integer or decimal within bounds and sets the key's expiry time.

If the sum is out of bounds, nothing changes, not even the expiry time, unless SATURATE stores the bound
instead.  The reply contains the key's resulting value and the increment that was actually applied.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from redraft.base.resp import CommandError
from redraft.commands import arguments, long_double
from redraft.commands.arguments import INT64_MAX, INT64_MIN
from redraft.commands.context import Context
from redraft.commands.errors import NOT_FLOAT, SYNTAX
from redraft.commands.long_double import LongDouble
from redraft.commands.reply import array, bulk, integer
from redraft.commands.strings import set_options
from redraft.commands.strings.string_commands import decimal_body, find_string
from redraft.storage.engine.value_record import deadline_of, integer_body, with_deadline

Number = TypeVar("Number", int, LongDouble)

_KIND_OF: Final = {
    **dict.fromkeys((b"byint", b"byfloat"), b"increment"),
    **dict.fromkeys((*set_options.EXPIRY, b"persist"), b"expiry"),
    **{option: option for option in (b"lbound", b"ubound", b"saturate", b"enx")},
}
"""Maps each INCREX option to its kind.  Options of the same kind are mutually exclusive."""
_WITHOUT_ARGUMENT: Final = frozenset((b"persist", b"saturate", b"enx"))
_BOUNDS_CROSSED: Final = b"ERR LBOUND can't be greater than UBOUND"

Options = dict[bytes, bytes]
"""Maps the lower-case name of each option in an INCREX request to its argument."""


class _Outcome(NamedTuple):
    """The result of INCREX: the reply, and the record body to store, or None if out of bounds."""

    reply: bytes
    body: bytes | None


def increx(ctx: Context, args: list[bytes]) -> bytes:
    """INCREX key [BYINT n|BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] [EX|PX|EXAT|PXAT t|PERSIST] [ENX]."""
    key, options = args[1], _parse(args[2:])
    addition = _DecimalAddition(options) if b"byfloat" in options else _IntegerAddition(options)
    deadline_ms = _named_deadline_ms(ctx, options)
    found = find_string(ctx, key, long_double.TEXT_BYTES_MAX)
    reply, body = addition.apply(found[1] if found is not None else b"0", ctx.proto)
    if body is None:
        return reply
    old_ms = deadline_of(found[0]) if found is not None else None
    if b"persist" in options:
        if old_ms is not None:
            ctx.keyspace.notify(b"persist", key)
    elif deadline_ms is None or (b"enx" in options and old_ms is not None):
        deadline_ms = old_ms
    elif deadline_ms > ctx.now_ms:
        ctx.keyspace.notify(b"expire", key)
    ctx.keyspace.put(ctx.slot_of(key), key, body if deadline_ms is None else with_deadline(body, deadline_ms))
    return reply


def _parse(words: list[bytes]) -> Options:
    """Parse INCREX's options, raising CommandError at the first invalid one.

    Bounds and expiry times are validated later.
    """
    options: Options = {}
    kinds: set[bytes] = set()
    rest = iter(words)
    for word in rest:
        option = word.lower()
        kind, argument = _KIND_OF.get(option), b"" if option in _WITHOUT_ARGUMENT else next(rest, None)
        if kind is None or kind in kinds or argument is None:
            raise CommandError(SYNTAX)
        kinds.add(kind)
        options[option] = argument
        if b"enx" in options and b"persist" in options:
            raise CommandError(SYNTAX)
        if option == b"byint":
            _integer(argument, b"Increment")
        elif option == b"byfloat" and _decimal(argument, b"Increment").infinite:
            raise CommandError(b"ERR BYFLOAT increment cannot be Infinity")
    return options


def _named_deadline_ms(ctx: Context, options: Options) -> int | None:
    for unit in options.keys() & set_options.EXPIRY:  # There is at most one expiry option.
        return set_options.deadline_ms(ctx, b"increx", unit, options[unit])
    if b"enx" in options:
        raise CommandError(b"ERR ENX flag requires an expiration")
    return None


def _integer(text: bytes, what: bytes) -> int:
    return arguments.in_range(text, b"ERR %b is not an integer or out of range" % what)


def _decimal(text: bytes, what: bytes) -> LongDouble:
    number = long_double.parse(text)
    if number is None:
        raise CommandError(b"ERR %b is not a valid float" % what)
    return number


def _bound(options: Options, name: bytes, parse: Callable[[bytes, bytes], Number], default: Number) -> Number:
    return parse(options[name], name.upper()) if name in options else default


class _IntegerAddition:
    """The bounded addition of INCREX BYINT, in signed 64-bit integers."""

    def __init__(self, options: Options) -> None:
        self._increment = int(options.get(b"byint", b"1"))
        self._low = _bound(options, b"lbound", _integer, INT64_MIN)
        self._high = _bound(options, b"ubound", _integer, INT64_MAX)
        self._saturates = b"saturate" in options
        if self._low > self._high:
            raise CommandError(_BOUNDS_CROSSED)

    def apply(self, value: bytes, _proto: int) -> _Outcome:
        old = arguments.integer(value)
        new = max(self._low, min(self._high, old + self._increment))
        if new != old + self._increment and not self._saturates:
            return _Outcome(array([integer(old), integer(0)]), None)
        if not INT64_MIN <= new - old <= INT64_MAX:
            raise CommandError(b"ERR applied increment would overflow")
        return _Outcome(array([integer(new), integer(new - old)]), integer_body(new))


class _DecimalAddition:
    """The bounded addition of INCREX BYFLOAT, in the same extended precision as INCRBYFLOAT."""

    def __init__(self, options: Options) -> None:
        self._increment = _decimal(options[b"byfloat"], b"Increment")
        self._low = _bound(options, b"lbound", _decimal, long_double.negated(long_double.LARGEST))
        self._high = _bound(options, b"ubound", _decimal, long_double.LARGEST)
        self._saturates = b"saturate" in options
        if long_double.is_less(self._high, self._low):
            raise CommandError(_BOUNDS_CROSSED)

    def apply(self, value: bytes, proto: int) -> _Outcome:
        old = long_double.parse(value)
        if old is None or old.infinite:
            raise CommandError(NOT_FLOAT if old is None else b"ERR value cannot be Infinity")
        total = long_double.add(old, self._increment)
        if total is None:
            new = self._low if self._increment.mantissa < 0 else self._high
        elif long_double.is_less(total, self._low):
            new = self._low
        else:
            new = self._high if long_double.is_less(self._high, total) else total
        if new is not total and not self._saturates:
            return _Outcome(_decimals_reply(proto, long_double.format_decimal(old), b"0"), None)
        added = long_double.add(new, long_double.negated(old))
        if added is None:
            raise CommandError(b"ERR applied increment would be Infinity")
        text = long_double.format_decimal(new)
        return _Outcome(_decimals_reply(proto, text, long_double.format_decimal(added)), decimal_body(text))


def _decimals_reply(proto: int, *texts: bytes) -> bytes:
    return array([bulk(text) if proto == 2 else b",%b\r\n" % text for text in texts])

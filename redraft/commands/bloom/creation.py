"""Parses the options of BF.RESERVE and BF.INSERT, with RedisBloom's error messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct, field

from redraft.base.apply_format import BLOOM_CAPACITY_MAX, BLOOM_EXPANSION_MAX, Format, FormatFloat
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.bloom.layout import TIGHTENING, Layout
from redraft.commands.command import Executed, Words
from redraft.commands.errors import SYNTAX, wrong_arity
from redraft.commands.gates import EFFECTIVE_OPTIONS
from redraft.commands.sorted_sets.scores import parse_score

ERROR_RATE_MAX: Final[FormatFloat] = 0.25
"""A higher requested error rate is silently lowered to this value."""

_SEED_BYTES: Final[Format] = 32


class Creation(Struct):
    """A command's options for creating a filter, and the items that the command adds."""

    capacity: int = 100
    error_rate: float = 0.01
    expansion: int = 2
    is_nonscaling: bool = False
    may_create: bool = True
    scales_to: int = 0
    """The capacity that the filter must be able to grow to (VALIDATESCALETO), or 0."""
    tightening: float = TIGHTENING
    items: list[bytes] = field(default_factory=list)

    @property
    def scales(self) -> bool:
        """Whether the filter adds a layer when it is full."""
        return self.expansion > 0 and not self.is_nonscaling

    def layout(self, version: int) -> Layout:
        """Return the layout of the new filter.  Raises CommandError if there can be no such filter."""
        if self.scales and self.tightening != TIGHTENING and version >= EFFECTIVE_OPTIONS:
            raise CommandError(b"ERR only a TIGHTENING of %g is supported" % TIGHTENING)
        layout = Layout.new(self.capacity, self.error_rate, self.expansion, scales=self.scales)
        if layout is None:
            raise CommandError(b"ERR could not create filter: it would be too large")
        if self.scales_to and layout.largest_capacity() < self.scales_to:
            raise CommandError(b"ERR provided VALIDATESCALETO causes bloom object to exceed memory limit")
        return layout


def parse_reserve(args: Words) -> Creation:
    """BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]."""
    creation = Creation()
    creation.error_rate = _error_rate(
        args[2], b"ERR bad error rate", b"ERR error rate must be in the range (0.000000, 1.000000)"
    )
    creation.capacity = _ranged(args[3], b"capacity", 1, BLOOM_CAPACITY_MAX)
    expands, rest = False, iter(args[4:])
    for option in map(bytes.lower, rest):
        if option == b"nonscaling":
            creation.is_nonscaling = True
        elif option != b"expansion":
            raise CommandError(SYNTAX)
        elif (argument := next(rest, None)) is None:
            raise CommandError(b"ERR no expansion")
        else:
            creation.expansion = _ranged(argument, b"expansion", 0, BLOOM_EXPANSION_MAX)
            expands = creation.expansion > 0
    if expands and creation.is_nonscaling:
        raise CommandError(b"Nonscaling filters cannot expand")
    return creation


def parse_insert(args: Words) -> Creation:
    """BF.INSERT key [option ...] [ITEMS item [item ...]].  SEED would only vary the false positives."""
    creation, rest = Creation(), iter(args[2:])
    for option in map(bytes.lower, rest):
        match option:
            case b"items":
                creation.items = [_argument(rest), *rest]
            case b"nocreate":
                creation.may_create = False
            case b"nonscaling":
                creation.is_nonscaling = True
            case b"error":
                creation.error_rate = _error_rate(_argument(rest), b"Bad error rate", b"Bad error rate")
            case b"capacity":
                creation.capacity = _ranged(
                    _argument(rest), b"capacity", 1, BLOOM_CAPACITY_MAX, b"Bad capacity"
                )
            case b"expansion":
                creation.expansion = _ranged(
                    _argument(rest), b"expansion", 0, BLOOM_EXPANSION_MAX, b"Bad expansion"
                )
            case b"validatescaleto":
                creation.scales_to = _ranged(_argument(rest), b"capacity", 1, 1 << 63, b"ERR bad capacity")
            case b"tightening":
                creation.tightening = _fraction(
                    _argument(rest), b"ERR bad tightening ratio", b"ERR (0 < tightening ratio range < 1)"
                )
            case b"seed":
                if len(_argument(rest)) != _SEED_BYTES:
                    raise CommandError(b"ERR invalid seed")
            case _:
                raise CommandError(b"Unknown argument received")
    if creation.scales_to and not creation.scales:
        raise CommandError(b"ERR cannot use NONSCALING and VALIDATESCALETO options together")
    return creation


def added_items(done: Executed) -> Words:
    """Return a BF.MADD that sets the same bits in a Redis replica's copy of an existing filter.

    BF.LOADCHUNK cannot be used, because it can neither change a filter's counters nor add a layer.
    """
    items = parse_insert(done.words).items if done.words[0].lower() == b"bf.insert" else done.words[2:]
    replies = done.reply if isinstance(done.reply, list) else [done.reply]
    return [b"BF.MADD", done.name, *(item for item, reply in zip(items, replies, strict=False) if reply == 1)]


def _argument(rest: Iterator[bytes]) -> bytes:
    argument = next(rest, None)
    if argument is None:
        raise CommandError(wrong_arity(b"bf.insert"))
    return argument


def _fraction(text: bytes, if_invalid: bytes, if_outside: bytes) -> float:
    number = parse_score(text)
    if number is None or not 0 < number < 1:
        raise CommandError(if_invalid if number is None else if_outside)
    return number


def _error_rate(text: bytes, if_invalid: bytes, if_outside: bytes) -> float:
    return min(_fraction(text, if_invalid, if_outside), ERROR_RATE_MAX)


def _ranged(text: bytes, name: bytes, least: int, most: int, complaint: bytes = b"") -> int:
    number = arguments.in_range(text, complaint or b"ERR bad " + name)
    if not least <= number <= most:
        raise CommandError(complaint or b"ERR %b must be in the range [%d, %d]" % (name, least, most))
    return number

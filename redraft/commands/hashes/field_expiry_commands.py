"""The commands that set and query the expiry times of hash fields, and HGETDEL.

As in Redis, a field that appears twice in a command is processed twice, in order.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from redraft.base.apply_format import FIELD_DEADLINE_MS_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT32_MAX
from redraft.commands.context import Context
from redraft.commands.errors import invalid_expire_time, wrong_arity
from redraft.commands.hashes.expiring_fields import ExpiringFields
from redraft.commands.hashes.fields import Fields, find_hash
from redraft.commands.reply import NIL, ONE, ZERO, array, bulk, integer
from redraft.storage.engine.value_record import HASH

_MISSING: Final = integer(-2)
_FOREVER: Final = integer(-1)
_DELETED: Final = integer(2)

_UNITS_MS: Final = {b"ex": 1000, b"px": 1, b"exat": 1000, b"pxat": 1}
_CONDITIONS: Final = frozenset((b"nx", b"xx", b"gt", b"lt"))
_CONFLICT_ERRORS: Final = {
    **dict.fromkeys((b"fnx", b"fxx"), b"ERR Only one of FXX or FNX arguments can be specified"),
    **dict.fromkeys((b"nx", b"xx"), b"ERR Only one of NX or XX arguments can be specified"),
}
"""Maps each HSETEX condition to the error for combining it with its opposite.  NX and XX are from Valkey."""
_ONE_TIME: Final = b"ERR Only one of EX, PX, EXAT, PXAT or %b arguments can be specified"
_UNKNOWN: Final = b"ERR unknown argument: %b"
_FIELDS_TWICE: Final = b"ERR FIELDS keyword specified multiple times"
_NO_FIELDS: Final = b"ERR missing FIELDS argument"

# ---- arguments ----


def _deadline_ms(ctx: Context, name: bytes, text: bytes, unit_ms: int, *, is_relative: bool) -> int:
    time_ms = arguments.integer(text) * unit_ms
    if time_ms < 0:
        raise CommandError(b"ERR invalid expire time, must be >= 0")
    if time_ms + is_relative * ctx.to_unix(ctx.now_ms) > FIELD_DEADLINE_MS_MAX:
        raise CommandError(invalid_expire_time(name.lower()))
    return ctx.now_ms + time_ms if is_relative else ctx.from_unix(time_ms)


def _last_fields(args: list[bytes]) -> list[bytes]:
    """Return the fields of a request of the form `<command> key FIELDS count field ...`."""
    if args[2].lower() != b"fields":
        raise CommandError(b"ERR Mandatory argument FIELDS is missing or not at the right position")
    count = arguments.in_range(args[3], b"ERR Number of fields must be a positive integer", 1)
    if count != len(args) - 4:
        raise CommandError(b"ERR The `numfields` parameter must match the number of arguments")
    return args[4:]


def _counted_words(args: list[bytes], at: int, per_field: int, complaint: bytes) -> list[bytes]:
    """Parse the field count at position `at`, and return the `per_field` arguments of each field."""
    count = arguments.in_range(args[at], complaint, 1, INT32_MAX)
    if count * per_field >= len(args) - at:
        raise CommandError(b"ERR wrong number of arguments")
    return args[at + 1 : at + 1 + count * per_field]


def _fields_and_condition(args: list[bytes]) -> tuple[list[bytes], set[bytes]]:
    """Parse the FIELDS list and the condition of the HEXPIRE family, which may come in either order."""
    fields: list[bytes] = []
    conditions: set[bytes] = set()
    at = 3
    while at < len(args):
        word = args[at].lower()
        if word == b"fields":
            if fields:
                raise CommandError(_FIELDS_TWICE)
            if at + 2 >= len(args):
                raise CommandError(b"ERR FIELDS requires at least numfields and one field argument")
            fields = _counted_words(args, at + 1, 1, b"ERR Parameter `numFields` should be greater than 0")
            at += 1 + len(fields)
        elif word in _CONDITIONS:
            conditions.add(word)
        else:
            raise CommandError(_UNKNOWN % args[at])
        at += 1
    if not fields:
        raise CommandError(_NO_FIELDS)
    if len(conditions) > 1:
        raise CommandError(b"ERR Multiple condition flags specified")
    return fields, conditions


class _Options(NamedTuple):
    """The parsed arguments of HGETEX or HSETEX."""

    words: list[bytes]
    """The fields for HGETEX, or alternating fields and values for HSETEX."""
    deadline_ms: int | None
    flags: list[bytes]


def _options(ctx: Context, args: list[bytes], instead_of_time: bytes, *, sets: bool) -> _Options:
    """Parse the options and FIELDS list of HGETEX or HSETEX, which may come in any order."""
    words: list[bytes] = []
    flags: list[bytes] = []
    deadline_ms, at = None, 2
    while at < len(args):
        word, at = args[at].lower(), at + 1
        if word == b"fields":
            if words or at == len(args):
                raise CommandError(_FIELDS_TWICE if words else wrong_arity(args[0].lower()))
            words = _counted_words(args, at, 1 + sets, b"ERR invalid number of fields")
            at += 1 + len(words)
        elif (word in _UNITS_MS or word == instead_of_time) and (
            deadline_ms is not None or instead_of_time in flags
        ):
            raise CommandError(_ONE_TIME % instead_of_time.upper())
        elif word in _UNITS_MS:
            if at == len(args):
                raise CommandError(b"ERR missing expire time")
            is_relative = not word.endswith(b"at")
            deadline_ms = _deadline_ms(ctx, args[0], args[at], _UNITS_MS[word], is_relative=is_relative)
            at += 1
        elif word == instead_of_time or (sets and word in _CONFLICT_ERRORS):
            if word in _CONFLICT_ERRORS and _CONFLICT_ERRORS[word] in map(_CONFLICT_ERRORS.get, flags):
                raise CommandError(_CONFLICT_ERRORS[word])
            flags.append(word)
        else:
            raise CommandError(_UNKNOWN % args[at - 1])
    if not words:
        raise CommandError(_NO_FIELDS)
    return _Options(words, deadline_ms, flags)


# ---- what the commands share ----


def _existing(found: Fields | None, fields: list[bytes]) -> dict[bytes, bytes]:
    """Map each of the given fields that exists to its value."""
    values = zip(fields, found.get_many(fields), strict=True) if found is not None else ()
    return {field: value for field, value in values if value is not None}


def _current_deadlines(found: Fields | None, fields: list[bytes]) -> dict[bytes, int | None]:
    """Map each of the given fields that exists to its expiry time, or to None."""
    existing = list(_existing(found, fields))
    return dict(zip(existing, found.deadlines(existing), strict=True)) if found is not None else {}


def _values_reply(ctx: Context, fields: list[bytes], values: dict[bytes, bytes], *, deletes: bool) -> bytes:
    take, nil = values.copy().pop if deletes else values.get, NIL[ctx.proto]
    taken = [take(field, None) for field in fields]
    ctx.check_reply_size(sum(map(len, filter(None, taken))))
    return array([bulk(value) if value is not None else nil for value in taken])


def _save_deadline(
    ctx: Context, key: bytes, found: ExpiringFields, fields: list[bytes], at: int | None
) -> None:
    """Set or clear the expiry time of existing fields, save the hash and emit the keyspace events."""
    is_over = at is not None and found.is_over(at)
    found.set_deadlines(dict.fromkeys(fields, at))
    found.save()
    found.notify(b"hpersist" if at is None else b"hdel" if is_over else b"hexpire")
    if is_over and ctx.keyspace.engine.get(ctx.slot_of(key), key) is None:
        found.notify(b"del")


# ---- setting deadlines ----


def hexpire(ctx: Context, args: list[bytes], unit_ms: int, *, is_relative: bool) -> bytes:
    """HEXPIRE|HPEXPIRE|HEXPIREAT|HPEXPIREAT key time [NX|XX|GT|LT] FIELDS count field [field ...]."""
    found = ExpiringFields.find_for(ctx, args[1], len(args))
    deadline_ms = _deadline_ms(ctx, args[0], args[2], unit_ms, is_relative=is_relative)
    fields, conditions = _fields_and_condition(args)
    if found is None:
        return array([_MISSING] * len(fields))
    current, replies, changed = _current_deadlines(found, fields), [], []
    for field in fields:
        if field not in current:
            replies.append(_MISSING)
        elif conditions and not arguments.allows_deadline(conditions, current[field], deadline_ms):
            replies.append(ZERO)
        elif found.is_over(deadline_ms):
            del current[field]
            changed.append(field)
            replies.append(_DELETED)
        else:
            current[field] = deadline_ms
            changed.append(field)
            replies.append(ONE)
    if changed:
        _save_deadline(ctx, args[1], found, changed, deadline_ms)
    return array(replies)


def hpersist(ctx: Context, args: list[bytes]) -> bytes:
    """HPERSIST key FIELDS count field [field ...]."""
    found = ExpiringFields.find(ctx, args[1], HASH)
    fields = _last_fields(args)
    current, replies, changed = _current_deadlines(found, fields), [], []
    for field in fields:
        if current.get(field) is None:
            replies.append(_FOREVER if field in current else _MISSING)
        else:
            current[field] = None
            changed.append(field)
            replies.append(ONE)
    if found is not None and changed:
        _save_deadline(ctx, args[1], found, changed, None)
    return array(replies)


# ---- reading deadlines ----


def httl(ctx: Context, args: list[bytes], unit_ms: int, *, is_relative: bool) -> bytes:
    """HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME key FIELDS count field [...]: as in Redis, times round up."""
    found = find_hash(ctx, args[1])
    fields = _last_fields(args)
    base_ms = ctx.now_ms if is_relative else ctx.clock_offset_ms
    replies = {
        field: _FOREVER if at is None else integer((at - base_ms + unit_ms - 1) // unit_ms)
        for field, at in _current_deadlines(found, fields).items()
    }
    return array([replies.get(field, _MISSING) for field in fields])


# ---- with values ----


def hgetdel(ctx: Context, args: list[bytes]) -> bytes:
    """HGETDEL key FIELDS count field [field ...]."""
    found = find_hash(ctx, args[1])
    fields = _last_fields(args)
    values = _existing(found, fields)
    if found is not None and values:
        found.remove_many(list(values))
        found.save()
    return _values_reply(ctx, fields, values, deletes=True)


def hgetex(ctx: Context, args: list[bytes]) -> bytes:
    """HGETEX key [EX|PX|EXAT|PXAT time | PERSIST] FIELDS count field [field ...]."""
    found = ExpiringFields.find_for(ctx, args[1], len(args))
    fields, deadline_ms, persists = _options(ctx, args, b"persist", sets=False)
    values = _existing(found, fields)
    deletes = found is not None and deadline_ms is not None and found.is_over(deadline_ms)
    reply = _values_reply(ctx, fields, values, deletes=deletes)
    if found is not None and values:
        existing = list(values)
        if deadline_ms is not None or (persists and any(found.deadlines(existing))):
            _save_deadline(ctx, args[1], found, existing, deadline_ms)
    return reply


def hsetex(ctx: Context, args: list[bytes]) -> bytes:
    """HSETEX key [NX|XX] [FNX|FXX] [EX|PX|EXAT|PXAT time | KEEPTTL] FIELDS count field value [...]."""
    words, deadline_ms, flags = _options(ctx, args, b"keepttl", sets=True)
    key, fields, values = args[1], words[::2], words[1::2]
    found = ExpiringFields.find_for(ctx, key, len(fields))
    if not all(_conditions_met(found, fields, flags)):
        return ZERO
    if found is None:
        found = ExpiringFields.new(ctx, key, HASH)
        found.notify(b"new")
    if b"keepttl" in flags:
        for field, value in zip(fields, values, strict=True):
            found.update(field, value)
    # With an expiry time in the past, the fields are just deleted below.
    elif deadline_ms is None or not found.is_over(deadline_ms):
        found.set_many(fields, values)
    found.notify(b"hset")
    if deadline_ms is None:
        found.save()
    else:
        _save_deadline(ctx, key, found, fields, deadline_ms)
    return ONE


def _conditions_met(found: Fields | None, fields: list[bytes], flags: list[bytes]) -> Iterator[bool]:
    for flag in flags:
        if flag in {b"nx", b"xx"}:
            yield (found is None) == (flag == b"nx")
        elif flag in {b"fnx", b"fxx"}:
            yield len(_existing(found, fields)) == (len(set(fields)) if flag == b"fxx" else 0)

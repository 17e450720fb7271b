"""Commands that set and return the expiration of keys."""

from __future__ import annotations

from typing import Final

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX, INT64_MIN
from redraft.commands.context import Context
from redraft.commands.errors import invalid_expire_time
from redraft.commands.reply import ONE, ZERO, integer
from redraft.commands.strings.string_value import set_deadline
from redraft.storage.engine.value_record import deadline_of

_MISSING: Final = integer(-2)
_FOREVER: Final = integer(-1)


def _conditions(words: list[bytes]) -> set[bytes]:
    """Parse NX, XX, GT and LT."""
    seen: set[bytes] = set()
    for word in words:
        option = word.lower()
        if option not in {b"nx", b"xx", b"gt", b"lt"}:
            raise CommandError(b"ERR Unsupported option %b" % word)
        seen.add(option)
    if b"nx" in seen and len(seen) > 1:
        raise CommandError(b"ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"gt", b"lt"} <= seen:
        raise CommandError(b"ERR GT and LT options at the same time are not compatible")
    return seen


def _expire(ctx: Context, args: list[bytes], name: bytes, unit_ms: int, base_ms: int | None = None) -> bytes:
    """Set a deadline relative to `base_ms`, or at a Unix time."""
    conditions = _conditions(args[3:])
    deadline_ms = arguments.integer(args[2]) * unit_ms
    if not INT64_MIN <= deadline_ms <= INT64_MAX - (base_ms or 0):
        raise CommandError(invalid_expire_time(name))
    deadline_ms = ctx.from_unix(deadline_ms) if base_ms is None else deadline_ms + base_ms
    key, slot = args[1], ctx.slot_of(args[1])
    record = ctx.keyspace.find(slot, key)
    if record is None or not arguments.allows_deadline(conditions, deadline_of(record), deadline_ms):
        return ZERO
    if deadline_ms <= ctx.now_ms:
        ctx.keyspace.remove(slot, key)
    else:
        set_deadline(ctx, key, record, deadline_ms)
    return ONE


def expire(ctx: Context, args: list[bytes]) -> bytes:
    """EXPIRE key seconds [NX|XX|GT|LT]."""
    return _expire(ctx, args, b"expire", 1000, ctx.now_ms)


def pexpire(ctx: Context, args: list[bytes]) -> bytes:
    """PEXPIRE key milliseconds [NX|XX|GT|LT]."""
    return _expire(ctx, args, b"pexpire", 1, ctx.now_ms)


def expireat(ctx: Context, args: list[bytes]) -> bytes:
    """EXPIREAT key unix-time-seconds [NX|XX|GT|LT]."""
    return _expire(ctx, args, b"expireat", 1000)


def pexpireat(ctx: Context, args: list[bytes]) -> bytes:
    """PEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT]."""
    return _expire(ctx, args, b"pexpireat", 1)


def _remaining(ctx: Context, key: bytes, unit_ms: int, base_ms: int) -> bytes:
    """Return the reply for a key's deadline relative to `base_ms`, rounded to the unit as in Redis."""
    record = ctx.keyspace.find(ctx.slot_of(key), key)
    if record is None:
        return _MISSING
    deadline_ms = deadline_of(record)
    if deadline_ms is None:
        return _FOREVER
    return integer((deadline_ms - base_ms + unit_ms // 2) // unit_ms)


def ttl(ctx: Context, args: list[bytes]) -> bytes:
    """TTL key."""
    return _remaining(ctx, args[1], 1000, ctx.now_ms)


def pttl(ctx: Context, args: list[bytes]) -> bytes:
    """PTTL key."""
    return _remaining(ctx, args[1], 1, ctx.now_ms)


def expiretime(ctx: Context, args: list[bytes]) -> bytes:
    """EXPIRETIME key."""
    return _remaining(ctx, args[1], 1000, ctx.clock_offset_ms)


def pexpiretime(ctx: Context, args: list[bytes]) -> bytes:
    """PEXPIRETIME key."""
    return _remaining(ctx, args[1], 1, ctx.clock_offset_ms)


def persist(ctx: Context, args: list[bytes]) -> bytes:
    """PERSIST key."""
    key, slot = args[1], ctx.slot_of(args[1])
    record = ctx.keyspace.find(slot, key)
    if record is None or deadline_of(record) is None:
        return ZERO
    set_deadline(ctx, key, record, None)
    return ONE

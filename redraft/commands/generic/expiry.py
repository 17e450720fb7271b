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


def expire(ctx: Context, args: list[bytes], unit_ms: int, *, is_relative: bool) -> bytes:
    """EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT key time [NX|XX|GT|LT]."""
    base_ms = ctx.now_ms if is_relative else 0
    conditions = _conditions(args[3:])
    deadline_ms = arguments.integer(args[2]) * unit_ms
    if not INT64_MIN <= deadline_ms <= INT64_MAX - base_ms:
        raise CommandError(invalid_expire_time(args[0].lower()))
    deadline_ms = deadline_ms + base_ms if is_relative else ctx.from_unix(deadline_ms)
    key, slot = args[1], ctx.slot_of(args[1])
    record = ctx.keyspace.find(slot, key)
    if record is None or not arguments.allows_deadline(conditions, deadline_of(record), deadline_ms):
        return ZERO
    if deadline_ms <= ctx.now_ms:
        ctx.keyspace.remove(slot, key)
    else:
        set_deadline(ctx, key, record, deadline_ms)
    return ONE


def ttl(ctx: Context, args: list[bytes], unit_ms: int, *, is_relative: bool) -> bytes:
    """TTL|PTTL|EXPIRETIME|PEXPIRETIME key: the time is rounded to the unit, as in Redis."""
    record = ctx.keyspace.find(ctx.slot_of(args[1]), args[1])
    if record is None:
        return _MISSING
    deadline_ms = deadline_of(record)
    if deadline_ms is None:
        return _FOREVER
    base_ms = ctx.now_ms if is_relative else ctx.clock_offset_ms
    return integer((deadline_ms - base_ms + unit_ms // 2) // unit_ms)


def persist(ctx: Context, args: list[bytes]) -> bytes:
    """PERSIST key."""
    key, slot = args[1], ctx.slot_of(args[1])
    record = ctx.keyspace.find(slot, key)
    if record is None or deadline_of(record) is None:
        return ZERO
    set_deadline(ctx, key, record, None)
    return ONE

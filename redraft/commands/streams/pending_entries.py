"""XPENDING, XCLAIM, XAUTOCLAIM and XNACK: inspect pending entries, transfer them, and release them.

As in Redis 7.2, XCLAIM and XAUTOCLAIM create their consumer even if they transfer nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct, field

from redraft.base.apply_format import AUTOCLAIM_ATTEMPTS, AUTOCLAIM_COUNT, PENDING_BATCH_SIZE, Format
from redraft.base.databases import name_of
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.errors import COUNT_NOT_ABOVE_ZERO, SYNTAX
from redraft.commands.reply import NIL, NULL_ARRAY, array, bulk, integer
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import Consumer, ConsumerGroup, PendingEntry, find_group
from redraft.commands.streams.stream import Stream, entry_reply
from redraft.commands.streams.stream_id import id_reply, next_id

_CLAIMED_MAX: Final[Format] = INT64_MAX // 16
"""Redis's maximum for XAUTOCLAIM's COUNT."""


def _open(ctx: Context, key: bytes, name: bytes) -> tuple[Stream, ConsumerGroup]:
    stream = Stream.find(ctx, key)
    group = find_group(stream, name) if stream is not None else None
    if stream is None or group is None:
        raise CommandError(b"NOGROUP No such key '%b' or consumer group '%b'" % (name_of(key), name))
    return stream, group


# ---- XPENDING ----


def xpending(ctx: Context, args: list[bytes]) -> bytes:
    """XPENDING key group [[IDLE min-idle-time] start end count [consumer]]."""
    if len(args) == 3:
        return _summary(ctx, _open(ctx, args[1], args[2])[1])
    if not 6 <= len(args) <= 9:
        raise CommandError(SYNTAX)
    words, idle_ms = args[3:], 0
    if words[0].lower() == b"idle":
        idle_ms = arguments.integer(words[1])
        if len(words) < 5:
            raise CommandError(SYNTAX)
        words = words[2:]
    count = arguments.integer(words[2])
    start, end = stream_id.parse_start(words[0]), stream_id.parse_end(words[1])
    _, group = _open(ctx, args[1], args[2])
    consumer = words[3] if len(words) > 3 else None
    found: list[PendingEntry] = []
    at: bytes | None = start
    while at is not None and len(found) < count:
        limit = PENDING_BATCH_SIZE if idle_ms else min(count - len(found), PENDING_BATCH_SIZE)
        if consumer is None:
            batch = group.all_pending(at, end, limit)
        else:
            batch = group.pending_of_consumer(consumer, at, end, limit)
        found += [pending for pending in batch if not idle_ms or _is_idle(ctx, pending, idle_ms)]
        at = next_id(batch[-1].id) if len(batch) == limit else None
    return array([_pending_reply(ctx, pending) for pending in found[: max(0, count)]])


def _is_idle(ctx: Context, pending: PendingEntry, idle_ms: int) -> bool:
    return pending.is_released or ctx.now_ms - pending.delivered_ms >= idle_ms


def _pending_reply(ctx: Context, pending: PendingEntry) -> bytes:
    idle_ms = -1 if pending.is_released else max(0, ctx.now_ms - pending.delivered_ms)
    return b"*4\r\n%b%b:%d\r\n:%d\r\n" % (
        id_reply(pending.id),
        bulk(pending.consumer),
        idle_ms,
        pending.deliveries,
    )


def _summary(ctx: Context, group: ConsumerGroup) -> bytes:
    if not group.pending:
        return array([integer(0), NIL[ctx.proto], NIL[ctx.proto], NULL_ARRAY[ctx.proto]])
    (first,) = group.all_pending(limit=1)
    (last,) = group.all_pending(limit=1, reverse=True)
    consumers = [
        array([bulk(consumer.name), bulk(b"%d" % consumer.pending)])
        for consumer in group.all_consumers()
        if consumer.pending
    ]
    return array([integer(group.pending), id_reply(first.id), id_reply(last.id), array(consumers)])


# ---- XCLAIM ----


class _Claim(Struct):
    """The parsed options of XCLAIM, XAUTOCLAIM or XNACK.  None means that an option was not given."""

    ids: list[bytes] = field(default_factory=list)
    delivered_ms: int | None = None
    deliveries: int | None = None
    last: bytes = stream_id.MIN_ID
    force: bool = False
    just_id: bool = False


def xclaim(ctx: Context, args: list[bytes]) -> bytes:
    """XCLAIM key group consumer min-idle-time id [id ...] [options]."""
    stream, group = _open(ctx, args[1], args[2])
    idle_ms = arguments.in_range(args[4], b"ERR Invalid min-idle-time argument for XCLAIM")
    claim = _parse_claim(ctx, args)
    group.last_id = max(group.last_id, claim.last)
    consumer = group.see_consumer(args[3], ctx.now_ms)
    replies, size = [], 0
    for entry_id in claim.ids:
        pending, fields = group.find_pending(entry_id), stream.entry(entry_id)
        size += 0 if claim.just_id else len(fields or b"")
        # The reply can outgrow the data, because a request may repeat an ID.
        ctx.keyspace.budget.need(2 * size)
        if fields is None:
            if pending is not None:
                group.acknowledge([pending.id])
        elif pending is None:
            if claim.force:
                _claim(
                    ctx, group, consumer, claim, PendingEntry(entry_id, consumer.name, ctx.now_ms, 1), None
                )
                replies.append(_claimed_reply(entry_id, fields, just_id=claim.just_id))
        elif idle_ms <= 0 or _is_idle(ctx, pending, idle_ms):
            _claim(ctx, group, consumer, claim, pending, pending)
            replies.append(_claimed_reply(entry_id, fields, just_id=claim.just_id))
    group.save()
    stream.save()
    return array(replies)


def _parse_claim(ctx: Context, args: list[bytes]) -> _Claim:
    claim = _Claim()
    at = 5
    while at < len(args) and (entry_id := stream_id.parse_if_valid(args[at])) is not None:
        claim.ids.append(entry_id)
        at += 1
    rest = iter(args[at:])
    for word in rest:
        option = word.lower()
        if option == b"force":
            claim.force = True
        elif option == b"justid":
            claim.just_id = True
        elif option not in _CLAIM_OPTIONS or (argument := next(rest, None)) is None:
            raise CommandError(b"ERR Unrecognized XCLAIM option '%b'" % word)
        elif option == b"lastid":
            claim.last = stream_id.parse(argument)
        else:
            number = arguments.in_range(
                argument, b"ERR Invalid %b option argument for XCLAIM" % option.upper()
            )
            if option == b"retrycount":
                claim.deliveries = number if number >= 0 else None
            else:
                claim.delivered_ms = ctx.now_ms - number if option == b"idle" else ctx.from_unix(number)
    return claim


_CLAIM_OPTIONS: Final = frozenset((b"idle", b"time", b"retrycount", b"lastid"))


def _claim(
    ctx: Context,
    group: ConsumerGroup,
    consumer: Consumer,
    claim: _Claim,
    pending: PendingEntry,
    before: PendingEntry | None,
) -> None:
    """Assign an entry to a consumer.  A delivery time in the future or before 1970 is replaced by now."""
    delivered_ms, deliveries = claim.delivered_ms, claim.deliveries
    if delivered_ms is None or not 0 <= delivered_ms <= ctx.now_ms:
        delivered_ms = ctx.now_ms
    if deliveries is None:
        deliveries = pending.deliveries if claim.just_id else group.deliveries_after(pending)
    group.assign(PendingEntry(pending.id, consumer.name, delivered_ms, deliveries), consumer, before)
    consumer.active_ms = ctx.now_ms


def _claimed_reply(entry_id: bytes, fields: bytes, *, just_id: bool) -> bytes:
    return id_reply(entry_id) if just_id else entry_reply((entry_id, fields))


# ---- XAUTOCLAIM ----


def xautoclaim(ctx: Context, args: list[bytes]) -> bytes:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]."""
    idle_ms = arguments.in_range(args[4], b"ERR Invalid min-idle-time argument for XAUTOCLAIM")
    start = stream_id.parse_start(args[5])
    count, just_id = _autoclaim_options(args[6:])
    stream, group = _open(ctx, args[1], args[2])
    consumer = group.see_consumer(args[3], ctx.now_ms)
    claim = _Claim(just_id=just_id)
    claimed: list[bytes] = []
    gone: list[bytes] = []
    at: bytes | None = start
    attempts = count * AUTOCLAIM_ATTEMPTS
    while at is not None and attempts and len(claimed) + len(gone) < count:
        batch = group.all_pending(
            at, limit=min(PENDING_BATCH_SIZE, attempts, count - len(claimed) - len(gone))
        )
        attempts -= len(batch)
        for pending in batch:
            fields = stream.entry(pending.id)
            if fields is None:
                group.acknowledge([pending.id])
                gone.append(id_reply(pending.id))
            elif idle_ms <= 0 or _is_idle(ctx, pending, idle_ms):
                _claim(ctx, group, consumer, claim, pending, pending)
                claimed.append(_claimed_reply(pending.id, fields, just_id=just_id))
        at = next_id(batch[-1].id) if batch else None
    rest = group.all_pending(at, limit=1) if at is not None else []
    group.save()
    stream.save()
    return array([id_reply(rest[0].id if rest else stream_id.MIN_ID), array(claimed), array(gone)])


def _autoclaim_options(words: list[bytes]) -> tuple[int, bool]:
    """Parse XAUTOCLAIM's options COUNT and JUSTID.  Raises CommandError."""
    count, just_id = AUTOCLAIM_COUNT, False
    for option, argument in arguments.options(words, b"count", b"justid"):
        if option == b"justid":
            just_id = True
        else:
            count = arguments.in_range(argument, COUNT_NOT_ABOVE_ZERO, 1, _CLAIMED_MAX)
    return count, just_id


# ---- XNACK ----

_COUNTS: Final[dict[bytes, Callable[[int], int]]] = {
    b"silent": lambda deliveries: max(0, deliveries - 1),
    b"fail": lambda deliveries: deliveries,
    b"fatal": lambda _deliveries: INT64_MAX,
}
"""Maps each XNACK mode to a function that computes an entry's new delivery count."""


def xnack(ctx: Context, args: list[bytes]) -> bytes:
    """XNACK key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]."""
    stream, group = _open(ctx, args[1], args[2])
    if (counted := _COUNTS.get(args[3].lower())) is None:
        raise CommandError(b"ERR mode must be SILENT, FAIL, or FATAL")
    claim, released = _parse_release(args), 0
    for entry_id in claim.ids:
        pending = group.find_pending(entry_id)
        if pending is not None or (claim.force and stream.entry(entry_id) is not None):
            deliveries = counted(pending.deliveries if pending is not None else 0)
            group.release(entry_id, deliveries if claim.deliveries is None else claim.deliveries, pending)
            released += 1
    if released:
        group.save()
        stream.save()
    return integer(released)


def _parse_release(args: list[bytes]) -> _Claim:
    claim, texts, at = _Claim(), [], 4
    while at < len(args):
        option, has_argument = args[at].lower(), at + 1 < len(args)
        if option == b"force":
            claim.force, at = True, at + 1
        elif option == b"retrycount" and has_argument:
            claim.deliveries, at = arguments.integer(args[at + 1]), at + 2
            if claim.deliveries < 0:
                raise CommandError(b"ERR Invalid RETRYCOUNT value, must be >= 0")
        elif option == b"ids" and has_argument:
            count = arguments.in_range(
                args[at + 1], b"ERR numids must be a positive integer", 1, arguments.INT32_MAX
            )
            texts, at = args[at + 2 : at + 2 + count], at + 2 + count
            if len(texts) < count:
                raise CommandError(b"ERR number of IDs doesn't match numids")
        else:
            raise CommandError(b"ERR Unrecognized XNACK option '%b'" % args[at])
    if not texts:
        raise CommandError(b"ERR syntax error, expected IDS keyword")
    claim.ids = [stream_id.parse(text) for text in texts]
    return claim

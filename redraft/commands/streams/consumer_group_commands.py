"""XGROUP, XREADGROUP and XACK, which manage consumer groups and read and acknowledge entries.

As in Redis 7.2, XREADGROUP creates its consumer even if there is nothing to read.  Its handler replies
immediately even with BLOCK, and the client's node does the waiting.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import REDELIVERY_STEPS
from redraft.base.databases import name_of
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import subcommand_syntax
from redraft.commands.gates import ENTRIES_READ_OVERFLOW, LAST_ENTRY_ID
from redraft.commands.reply import NULL_ARRAY, OK, ONE, ZERO, array, help_text, integer
from redraft.commands.streams import stream_id
from redraft.commands.streams.consumer_group import (
    Consumer,
    ConsumerGroup,
    PendingEntry,
    create_group,
    find_group,
)
from redraft.commands.streams.read_request import ReadRequest, parse_read, streams_reply
from redraft.commands.streams.stream import UNKNOWN, Entry, Stream, entries_reply, entry_reply
from redraft.commands.streams.stream_id import id_reply, next_id

_HELP: Final = help_text(b"XGROUP", (
    b"CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    b"    Make a group that reads entries after an ID.",
    b"CREATECONSUMER <key> <group> <consumer>",
    b"    Make a consumer of a group.",
    b"DELCONSUMER <key> <group> <consumer>",
    b"    Delete a consumer and what is pending for it.",
    b"DESTROY <key> <group>",
    b"    Delete a group.",
    b"SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
    b"    Let a group go on after another ID.",
))  # fmt: skip

# ---- XGROUP ----


def xgroup_create(ctx: Context, args: list[bytes]) -> bytes:
    """XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]."""
    create_stream, entries_read = _group_options(args)
    stream = _stream_of_group(ctx, args[2]) if not create_stream else Stream.open_(ctx, args[2])
    _check_length(args, 8)
    last = stream.last_id if args[4] == b"$" else stream_id.parse(args[4])
    if find_group(stream, args[3]) is not None:
        raise CommandError(b"BUSYGROUP Consumer Group name already exists")
    create_group(stream, args[3], last, _capped_entries_read(stream, entries_read)).save()
    stream.save()
    return OK


def xgroup_setid(ctx: Context, args: list[bytes]) -> bytes:
    """XGROUP SETID key group id|$ [ENTRIESREAD entries-read]."""
    _, entries_read = _group_options(args)
    stream, group = _existing_group(ctx, args)
    _check_length(args, 7)
    group.last_id = stream.last_id if args[4] == b"$" else stream_id.parse_or_end(args[4])
    group.entries_read = _capped_entries_read(stream, entries_read)
    group.save()
    stream.save()
    return OK


def _group_options(args: list[bytes]) -> tuple[bool, int]:
    """Parse XGROUP's options MKSTREAM and ENTRIESREAD.  Raises CommandError."""
    create_stream, entries_read = False, UNKNOWN
    flags = b"mkstream" if args[1].lower() == b"create" else b""
    for option, argument in arguments.options(
        args[5:], b"entriesread", flags, subcommand_syntax(b"XGROUP", args[1])
    ):
        if option == b"mkstream":
            create_stream = True
        else:
            entries_read = arguments.integer(argument)
            if entries_read < 0 and entries_read != UNKNOWN:
                raise CommandError(b"ERR value for ENTRIESREAD must be positive or -1")
    return create_stream, entries_read


def _capped_entries_read(stream: Stream, entries_read: int) -> int:
    """Cap ENTRIESREAD at the number of entries ever added to the stream."""
    return min(entries_read, stream.entries_added) if stream.follows_redis_8 else entries_read


def _check_length(args: list[bytes], words_max: int) -> None:
    if len(args) > words_max:
        raise CommandError(subcommand_syntax(b"XGROUP", args[1]))


def xgroup_destroy(ctx: Context, args: list[bytes]) -> bytes:
    """XGROUP DESTROY key group."""
    stream = _stream_of_group(ctx, args[2])
    group = find_group(stream, args[3])
    if group is None:
        return ZERO
    group.destroy()
    stream.save()
    return ONE


def xgroup_createconsumer(ctx: Context, args: list[bytes]) -> bytes:
    """XGROUP CREATECONSUMER key group consumer."""
    stream, group = _existing_group(ctx, args)
    if group.consumer(args[4]) is not None:
        return ZERO
    group.create_consumer(args[4], ctx.now_ms)
    group.save()
    stream.save()
    return ONE


def xgroup_delconsumer(ctx: Context, args: list[bytes]) -> bytes:
    """XGROUP DELCONSUMER key group consumer: returns how many pending entries it had."""
    stream, group = _existing_group(ctx, args)
    consumer = group.consumer(args[4])
    if consumer is None:
        return ZERO
    group.delete_consumer(consumer)
    group.save()
    stream.save()
    return integer(consumer.pending)


def xgroup_help(_ctx: Context, _args: list[bytes]) -> bytes:
    """XGROUP HELP."""
    return _HELP


def _stream_of_group(ctx: Context, key: bytes) -> Stream:
    stream = Stream.find(ctx, key)
    if stream is None:
        raise CommandError(
            b"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
            b"the MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _existing_group(ctx: Context, args: list[bytes]) -> tuple[Stream, ConsumerGroup]:
    stream = _stream_of_group(ctx, args[2])
    group = find_group(stream, args[3])
    if group is None:
        raise CommandError(
            b"NOGROUP No such consumer group '%b' for key name '%b'" % (args[3], name_of(args[2]))
        )
    return stream, group


# ---- XREADGROUP ----


def xreadgroup(ctx: Context, args: list[bytes]) -> bytes:
    """XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [CLAIM ms] [NOACK] STREAMS keys ids."""
    request = parse_read(args, ctx.now_ms, ctx.semantics)
    opened = _open_groups(ctx, request)
    starts = [_history_start(ctx, text) for _, text in request.streams]
    found, size = [], 0
    for (key, _), start in zip(request.streams, starts, strict=True):
        # The reply can outgrow the data, because a request may repeat a stream.
        ctx.keyspace.budget.need(3 * size)
        entries = _read_for(ctx, request, *opened[key], start)
        if entries is not None:
            found.append((key, entries))
            size += len(entries)
    for stream, group in opened.values():
        group.save()
        stream.save()
    return streams_reply(ctx.proto, found)


def _open_groups(ctx: Context, request: ReadRequest) -> dict[bytes, tuple[Stream, ConsumerGroup]]:
    """Map each key to its stream and consumer group, opening repeated keys once.  Raises CommandError."""
    assert request.group is not None
    opened: dict[bytes, tuple[Stream, ConsumerGroup]] = {}
    for key, text in request.streams:
        if key not in opened:
            stream = Stream.find(ctx, key)
            group = find_group(stream, request.group) if stream is not None else None
            if stream is None or group is None:
                raise CommandError(
                    b"NOGROUP No such key '%b' or consumer group '%b' in XREADGROUP with GROUP option"
                    % (name_of(key), request.group)
                )
            opened[key] = stream, group
        _history_start(ctx, text)
    return opened


def _history_start(ctx: Context, text: bytes) -> bytes | None:
    """Parse an XREADGROUP ID into the first pending ID to read, or None for `>`.  Raises CommandError."""
    if text == b">":
        return None
    if text == b"$" or (text == b"+" and ctx.semantics >= LAST_ENTRY_ID):
        raise CommandError(
            b"ERR The %b ID is meaningless in the context of XREADGROUP: you want to read the history of "
            b"this consumer by specifying a proper ID, or use the > ID to get new messages. The %b ID would "
            b"just return an empty result set." % (text, text)
        )
    return next_id(stream_id.parse(text))


def _read_for(
    ctx: Context, request: ReadRequest, stream: Stream, group: ConsumerGroup, start: bytes | None
) -> bytes | None:
    """Read one stream for XREADGROUP, and return the encoded entries, or None if there are no new ones."""
    consumer = group.see_consumer(request.consumer, ctx.now_ms)
    if start is not None:
        return _history(ctx, stream, group, consumer, start, request.limit)
    claimed = _claim_idle(ctx, request, group, consumer)
    start, limit = next_id(group.last_id), request.limit and request.limit - len(claimed)
    entries = stream.entries(start, limit=limit) if start is not None and limit != 0 else []
    for entry_id, _ in entries:
        group.advance_to(entry_id)
        if not request.no_ack:
            group.deliver(entry_id, consumer, ctx.now_ms)
    if group.entries_read > arguments.INT64_MAX and ctx.semantics >= ENTRIES_READ_OVERFLOW:
        # Under older semantics, the overflow makes the command fail when it saves the group.
        group.entries_read = UNKNOWN
    if request.claim_idle_ms is None:
        return entries_reply(entries) if entries else None
    return array(claimed + [_with_delivery(entry, 0, 0) for entry in entries]) if claimed or entries else None


def _claim_idle(ctx: Context, request: ReadRequest, group: ConsumerGroup, consumer: Consumer) -> list[bytes]:
    """Execute XREADGROUP's CLAIM option, if given, and return a reply for each claimed entry."""
    if request.claim_idle_ms is None:
        return []
    replies, now_ms = [], ctx.now_ms
    for pending, fields in group.claimable(now_ms - request.claim_idle_ms, request.limit):
        idle_ms = ctx.to_unix(now_ms) if pending.is_released else now_ms - pending.delivered_ms
        replies.append(_with_delivery((pending.id, fields), idle_ms, pending.deliveries))
        again = PendingEntry(pending.id, consumer.name, now_ms, group.deliveries_after(pending))
        group.assign(again, consumer, pending)
        consumer.active_ms = now_ms
    return replies


def _with_delivery(entry: Entry, idle_ms: int, deliveries: int) -> bytes:
    return array([id_reply(entry[0]), entry[1], integer(idle_ms), integer(deliveries)])


def _history(
    ctx: Context, stream: Stream, group: ConsumerGroup, consumer: Consumer, start: bytes, limit: int | None
) -> bytes:
    """Redeliver a consumer's pending entries, incrementing their delivery counts, and return the reply."""
    replies, size = [], 0
    for pending in group.pending_of_consumer(consumer.name, start, limit=limit):
        fields = stream.entry(pending.id)
        size += len(fields or b"")
        ctx.keyspace.budget.need(3 * size)
        ctx.keyspace.budget.spend(REDELIVERY_STEPS)
        if fields is None:
            replies.append(array([id_reply(pending.id), NULL_ARRAY[ctx.proto]]))
            continue
        again = PendingEntry(pending.id, consumer.name, ctx.now_ms, group.deliveries_after(pending))
        group.assign(again, consumer, pending)
        replies.append(entry_reply((pending.id, fields)))
    return array(replies)


# ---- XACK ----


def xack(ctx: Context, args: list[bytes]) -> bytes:
    """XACK key group id [id ...]."""
    stream = Stream.find(ctx, args[1])
    group = find_group(stream, args[2]) if stream is not None else None
    if stream is None or group is None:
        return ZERO
    ids = [stream_id.parse(word) for word in args[3:]]
    acknowledged = group.acknowledge(ids)
    if acknowledged:
        group.save()
        stream.save()
    return integer(acknowledged)

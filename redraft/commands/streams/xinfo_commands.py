"""XINFO, which describes streams, consumer groups and consumers.

redraft does not store streams in a radix tree, so the `radix-tree-*` fields are derived from the nodes that
`stream_nodes` emulates.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import Format
from redraft.base.databases import name_of
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import subcommand_syntax
from redraft.commands.gates import NACKED_COUNT, SIGNED_STREAM_COUNTS
from redraft.commands.reply import NIL, array, bulk, help_text, integer, mapping
from redraft.commands.streams.consumer_group import (
    NEVER,
    Consumer,
    ConsumerGroup,
    PendingEntry,
    find_group,
    groups_of,
)
from redraft.commands.streams.idempotence import Producers
from redraft.commands.streams.stream import UNKNOWN, Stream, entries_reply, entry_reply
from redraft.commands.streams.stream_id import id_reply, signed
from redraft.commands.streams.stream_trim import node_count

_DEFAULT_COUNT: Final[Format] = 10
"""The default maximum length of each list of entries in XINFO STREAM FULL."""

_HELP: Final = help_text(b"XINFO", (
    b"CONSUMERS <key> <group>",
    b"    The consumers of a group.",
    b"GROUPS <key>",
    b"    The groups of a stream.",
    b"STREAM <key> [FULL [COUNT <count>]]",
    b"    A stream; with FULL its entries, groups, consumers and what is pending too.",
))  # fmt: skip

Pairs = list[tuple[bytes, bytes]]
"""The fields of a map reply, as (name, encoded value) pairs."""


def xinfo_help(_ctx: Context, _args: list[bytes]) -> bytes:
    """XINFO HELP."""
    return _HELP


def _map(ctx: Context, pairs: Pairs) -> bytes:
    return mapping(ctx.proto, [(bulk(name), reply) for name, reply in pairs])


# ---- XINFO STREAM ----


def xinfo_stream(ctx: Context, args: list[bytes]) -> bytes:
    """XINFO STREAM key [FULL [COUNT count]]."""
    stream = Stream.existing(ctx, args[2])
    nodes = node_count(ctx, stream)
    pairs = [
        (b"length", integer(stream.length)),
        (b"radix-tree-keys", integer(nodes)),
        (b"radix-tree-nodes", integer(nodes + 1)),
        (b"last-generated-id", id_reply(stream.last_id)),
        (b"max-deleted-entry-id", id_reply(stream.max_deleted_id)),
        (b"entries-added", _counter(ctx, stream.entries_added)),
        (b"recorded-first-entry-id", id_reply(stream.first_id)),
    ]
    if stream.follows_redis_8:
        pairs += _idempotence(Producers(ctx, stream))
    if len(args) == 3:
        pairs += _edges(ctx, stream)
    else:
        limit = _full_limit(args)
        pairs += [
            (b"entries", entries_reply(stream.entries(limit=limit))),
            (b"groups", array([_full_group(ctx, group, limit) for group in groups_of(stream)])),
        ]
    return _map(ctx, pairs)


def _idempotence(producers: Producers) -> Pairs:
    producer_count, iid_count = producers.counts()
    return [
        (b"idmp-duration", integer(producers.duration_s)),
        (b"idmp-maxsize", integer(producers.iids_max)),
        (b"pids-tracked", integer(producer_count)),
        (b"iids-tracked", integer(iid_count)),
        (b"iids-added", integer(producers.added)),
        (b"iids-duplicates", integer(producers.duplicates)),
    ]


def _edges(ctx: Context, stream: Stream) -> Pairs:
    first, last = stream.entries(limit=1), stream.entries(limit=1, reverse=True)
    return [
        (b"groups", integer(len(groups_of(stream)))),
        (b"first-entry", entry_reply(first[0]) if first else NIL[ctx.proto]),
        (b"last-entry", entry_reply(last[0]) if last else NIL[ctx.proto]),
    ]


def _full_limit(args: list[bytes]) -> int | None:
    """Parse the COUNT of XINFO STREAM FULL, where None means no limit.  Raises CommandError."""
    if len(args) not in {4, 6} or args[3].lower() != b"full":
        raise CommandError(subcommand_syntax(b"XINFO", args[1]))
    if len(args) == 4:
        return _DEFAULT_COUNT
    if args[4].lower() != b"count":
        raise CommandError(subcommand_syntax(b"XINFO", args[1]))
    count = arguments.integer(args[5])
    if count < 0:
        return _DEFAULT_COUNT
    return count or None


def _full_group(ctx: Context, group: ConsumerGroup, limit: int | None) -> bytes:
    pending = [
        array([id_reply(one.id), bulk(one.consumer), *_delivery(ctx, one)])
        for one in group.all_pending(limit=limit)
    ]
    consumers = [_full_consumer(ctx, group, consumer, limit) for consumer in group.all_consumers()]
    return _map(ctx, [
        (b"name", bulk(group.name)),
        (b"last-delivered-id", id_reply(group.last_id)),
        *_progress(ctx, group),
        (b"pel-count", integer(group.pending)),
        *([(b"nacked-count", integer(group.released))] if ctx.semantics >= NACKED_COUNT else []),
        (b"pending", array(pending)),
        (b"consumers", array(consumers)),
    ])  # fmt: skip


def _full_consumer(ctx: Context, group: ConsumerGroup, consumer: Consumer, limit: int | None) -> bytes:
    pending = group.pending_of_consumer(consumer.name, limit=limit)
    active_ms = consumer.active_ms
    return _map(ctx, [
        (b"name", bulk(consumer.name)),
        (b"seen-time", integer(ctx.to_unix(consumer.seen_ms))),
        (b"active-time", integer(active_ms if active_ms == NEVER else ctx.to_unix(active_ms))),
        (b"pel-count", integer(consumer.pending)),
        (b"pending", array([array([id_reply(one.id), *_delivery(ctx, one)]) for one in pending])),
    ])  # fmt: skip


def _delivery(ctx: Context, pending: PendingEntry) -> tuple[bytes, bytes]:
    return integer(0 if pending.is_released else ctx.to_unix(pending.delivered_ms)), integer(
        pending.deliveries
    )


def _counter(ctx: Context, count: int) -> bytes:
    return integer(signed(count) if ctx.semantics >= SIGNED_STREAM_COUNTS else count)


def _progress(ctx: Context, group: ConsumerGroup) -> Pairs:
    lag, nil = group.lag(), NIL[ctx.proto]
    return [
        (b"entries-read", integer(group.entries_read) if group.entries_read != UNKNOWN else nil),
        (b"lag", _counter(ctx, lag) if lag is not None else nil),
    ]


# ---- XINFO GROUPS, XINFO CONSUMERS ----


def xinfo_groups(ctx: Context, args: list[bytes]) -> bytes:
    """XINFO GROUPS key."""
    return array([
        _map(ctx, [
            (b"name", bulk(group.name)),
            (b"consumers", integer(group.consumers)),
            (b"pending", integer(group.pending)),
            (b"last-delivered-id", id_reply(group.last_id)),
            *_progress(ctx, group),
        ])
        for group in groups_of(Stream.existing(ctx, args[2]))
    ])  # fmt: skip


def xinfo_consumers(ctx: Context, args: list[bytes]) -> bytes:
    """XINFO CONSUMERS key group."""
    group = find_group(Stream.existing(ctx, args[2]), args[3])
    if group is None:
        raise CommandError(
            b"NOGROUP No such consumer group '%b' for key name '%b'" % (args[3], name_of(args[2]))
        )
    now_ms = ctx.now_ms
    return array([
        _map(ctx, [
            (b"name", bulk(consumer.name)),
            (b"pending", integer(consumer.pending)),
            (b"idle", integer(max(0, now_ms - consumer.seen_ms))),
            (b"inactive", integer(_inactive_ms(consumer, now_ms))),
        ])
        for consumer in group.all_consumers()
    ])  # fmt: skip


def _inactive_ms(consumer: Consumer, now_ms: int) -> int:
    return max(0, now_ms - consumer.active_ms) if consumer.active_ms != NEVER else NEVER

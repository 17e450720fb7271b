"""Translates changes to a stream into Redis 7.0 commands that reproduce them on a Redis replica.

Redis 7.0 has no idempotent producers, and an entry that XNACK has released is assigned to a consumer with an
empty name.  A redraft standby receives the exact state, with its times and counters, in a partial RESTORE.
"""

from __future__ import annotations

from dataclasses import replace

from redraft.accel.words import split_request
from redraft.commands.command import Executed, Words
from redraft.commands.context import Context
from redraft.commands.data_type import PART, ChangedMembers, KeyDifference
from redraft.commands.rdb.payload import add_footer
from redraft.commands.streams.add_request import parse_add
from redraft.commands.streams.consumer_group import GroupChange, PendingEntry, changes_of_groups
from redraft.commands.streams.idempotence import Producers
from redraft.commands.streams.references import Rule
from redraft.commands.streams.stream import ENTRY, Stream
from redraft.commands.streams.stream_id import MIN_ID, format_id
from redraft.commands.streams.stream_payload import write_part


def exact_xadd(done: Executed) -> Words | None:
    """Rewrite an XADD deterministically, with the entry's actual ID and the exact trimmed length."""
    words, request = done.words, parse_add(done.words)
    if request.producer or (request.trim is not None and request.trim.rule is not Rule.KEEPREF):
        return None  # Such an XADD may be a duplicate, leave gaps or change consumer groups.
    stream = Stream.find(done.reader, done.key)
    assert stream is not None
    trim = (b"MAXLEN", b"=", b"%d" % stream.length) if request.id_at > 2 else ()
    return [*words[:2], *trim, done.reply, *words[request.id_at + 1 :]]


def edits(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """Return the commands that apply a stream's changes on a Redis replica, or None to resend it all."""
    stream = Stream.find(ctx, change.key)
    assert stream is not None
    entries = _stream_entries(stream, change, members)
    destroyed, groups = changes_of_groups(stream, {name: change.old_members[name] for name in members})
    if entries is None:
        return None
    entries += ([b"XGROUP", b"DESTROY", change.name, name] for name in destroyed)
    for new in (each.group for each in groups if each.is_new):
        position = format_id(new.last_id), b"ENTRIESREAD", b"%d" % new.entries_read
        entries.append([b"XGROUP", b"CREATE", change.name, new.name, *position])
    if change.standby_semantics:
        idmp = producers.remembered(members) if (producers := Producers(ctx, stream)).is_stored else None
        part: Words = []
        with_gaps = stream if _overstates_deletions(stream, entries) else None
        if groups or idmp or with_gaps is not None:
            part = [b"0", add_footer(write_part(ctx, groups, idmp, with_gaps)), b"REPLACE", PART]
        return [
            *entries,
            *(words for group in groups for words in _consumer_group(ctx, change.name, _before_part(group))),
            *change.commands((b"RESTORE", part)),
        ]
    if any(stream.entry(each.id) is None for group in groups for each in group.delivered):
        return None  # XCLAIM cannot make a deleted entry pending.
    return entries + [words for group in groups for words in _consumer_group(ctx, change.name, group)]


def _overstates_deletions(stream: Stream, commands: list[Words]) -> bool:
    """Return whether the XDEL for a trim's gaps leaves a highest deleted ID that only a part can correct."""
    return stream.max_deleted_id == MIN_ID and any(words[0] == b"XDEL" for words in commands)


def _stream_entries(stream: Stream, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    assert change.old is not None
    name, (last_id, deleted_id, added_before) = change.name, Stream.counters_of(change.old)
    entries = {each[len(ENTRY) :]: value for each, value in members.items() if each.startswith(ENTRY)}
    added = {entry_id: value for entry_id, value in entries.items() if value is not None}
    if (added and min(added) <= last_id) or stream.last_id < last_id:
        return None
    commands = [[b"XADD", name, format_id(each), *split_request(value)] for each, value in added.items()]
    gone = [entry_id for entry_id, value in entries.items() if value is None]
    holes = [entry_id for entry_id in gone if stream.length and entry_id > stream.first_id]
    commands += change.commands(
        (b"XDEL", list(map(format_id, holes))),
        (b"XTRIM", [b"MAXLEN", b"=", b"%d" % stream.length] if gone != holes else []),
    )
    reached = max([last_id, *added]), max([deleted_id, *holes]), added_before + len(added)
    if reached != (stream.last_id, stream.max_deleted_id, stream.entries_added):
        counters = b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID"
        commands.append(
            [b"XSETID", name, format_id(stream.last_id), *counters, format_id(stream.max_deleted_id)]
        )
    return commands


def _consumer_group(ctx: Context, name: bytes, change: GroupChange) -> list[Words]:
    """Return the commands that apply a consumer group's changes on a Redis replica."""
    group, last = change.group, format_id(change.group.last_id)
    holders = {each.consumer for each in change.delivered}
    commands = [
        [b"XGROUP", b"CREATECONSUMER", name, group.name, c] for c in change.joined if c not in holders
    ]
    commands += (
        [
            *(b"XCLAIM", name, group.name, each.consumer, b"0", format_id(each.id)),
            *(b"TIME", b"%d" % _unix_time(ctx, each), b"RETRYCOUNT", b"%d" % each.deliveries),
            *(b"FORCE", b"JUSTID", b"LASTID", last),
        ]
        for each in change.delivered
    )
    if change.acknowledged:
        commands.append([b"XACK", name, group.name, *map(format_id, change.acknowledged)])
    commands += ([b"XGROUP", b"DELCONSUMER", name, group.name, consumer] for consumer in change.left)
    if change.old_position != (group.last_id, group.entries_read):
        commands.append(
            [b"XGROUP", b"SETID", name, group.name, last, b"ENTRIESREAD", b"%d" % group.entries_read]
        )
    return commands


def _before_part(change: GroupChange) -> GroupChange:
    """Return the group changes that must be sent as commands before a partial RESTORE.

    A partial RESTORE only adds data, so commands must move the group's position and remove outdated state.
    """
    return replace(
        change,
        joined=[],
        delivered=[],
        acknowledged=change.acknowledged + [each.id for each in change.delivered],
    )


def _unix_time(ctx: Context, pending: PendingEntry) -> int:
    return 0 if pending.is_released else ctx.to_unix(pending.delivered_ms)

"""Decides whether a write may remove a stream entry that a blocked client has yet to read.

Readers don't consume entries, so only such writes have to wait for them (`reserved_keys`).  The answers err
on the side of waiting.  They are part of the format, because they decide what an entry rejects.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.blocking.wait_conditions import UNLIMITED, WaitCondition
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.streams import stream_id
from redraft.commands.streams.add_request import parse_add
from redraft.commands.streams.consumer_group import find_group
from redraft.commands.streams.references import Rule
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_trim import Trim, parse_trim
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME
from redraft.storage.engine.value_record import STREAM, deadline_of, type_of

ADD: Final = b"xadd"
AWAITED_ENTRY_MS: Final[Format] = 1000
"""A shorter time to live counts as removing the entries."""
_BY_ID: Final = frozenset(row.name for row in COMMANDS if row.deletes_by_id)
_UNIT_MS: Final = {row.name: row.ttl_unit_ms for row in COMMANDS if row.ttl_unit_ms}
_HARMLESS: Final = frozenset(row.name for row in COMMANDS if row.group == "stream") | {b"persist"}
"""The writes that remove no entry, apart from those that trim or delete by ID."""


class Awaited(NamedTuple):
    """The newest entries of a stream: all those with an ID above `after`."""

    after: bytes
    entries: int
    added_before: int = 0
    """The number of entries that had been added to the stream before them."""
    is_for_group: bool = False
    wants_last: bool = False


def awaited_in(ctx: Context, condition: WaitCondition) -> Awaited:
    """Return the entries that meet a condition on a stream.  `ctx` must be read-only."""
    is_for_group = condition.group is not None
    after = stream_id.MIN_ID if is_for_group else condition.after or stream_id.MIN_ID
    try:
        stream = Stream.find(ctx, condition.key)
    except CommandError:
        stream = None
    if stream is None:
        return Awaited(after, 0, 0, is_for_group, condition.wants_last)
    if condition.group is not None and (group := find_group(stream, condition.group)) is not None:
        after = group.last_id
    entries = stream.count_after(after)
    return Awaited(after, entries, stream.entries_added - entries, is_for_group, condition.wants_last)


def may_remove(words: Sequence[bytes], awaited: Awaited, version: int) -> bool:
    """Return whether a request that names a stream may remove one of these entries."""
    name = words[0].lower()
    try:
        if name == ADD:
            return awaited.wants_last or _may_trim(parse_add(list(words), version).trim, awaited, added=1)
        if name == b"xtrim":
            return _may_trim(parse_trim(list(words), version), awaited, added=0)
    except CommandError:
        return False
    if name in _BY_ID:
        return any((stream_id.parse_if_valid(word, 0) or b"") > awaited.after for word in words[2:])
    if name in _UNIT_MS and len(words) > 2:
        return (parse_integer(words[2]) or 0) * _UNIT_MS[name] < AWAITED_ENTRY_MS
    return _may_replace(name)


def added_max(requests: Iterable[Sequence[bytes]]) -> int:
    """Return the most entries that requests can add to a stream.  A write set or RENAME may bring any."""
    names = [words[0].lower() for words in requests]
    return UNLIMITED if any(map(_may_replace, set(names))) else names.count(ADD)


def _may_replace(name: bytes) -> bool:
    row = COMMANDS_BY_NAME.get(name)
    return name not in _HARMLESS and (
        name == b"redraft" or (row is not None and row.kind is CommandKind.WRITE)
    )


def transaction_may_remove(requests: Iterable[Sequence[bytes]], awaited: Awaited, version: int) -> bool:
    """Like `may_remove`, for requests that run without a break, so that each trims what the others add."""
    for words in requests:
        if may_remove(words, awaited, version):
            return True
        awaited = awaited._replace(entries=awaited.entries + (words[0].lower() == ADD))
    return False


def one_of_each_kind(requests: list[list[bytes]]) -> list[list[bytes]]:
    """Leave out the XADDs that repeat the options of another one, and have the group choose their ID."""
    kinds = {
        tuple(words[: words.index(b"*", 2)]) if b"*" in words[2:] and words[0].lower() == ADD else at: words
        for at, words in enumerate(requests)
    }
    return list(kinds.values())


def _may_trim(trim: Trim | None, awaited: Awaited, added: int) -> bool:
    if trim is None or (trim.rule is Rule.ACKED and awaited.is_for_group):
        return False
    if trim.entries_max is None:
        return trim.lowest > awaited.after
    # ACKED passes over older entries that are still pending.
    return trim.rule is Rule.ACKED or awaited.entries + added > trim.entries_max


def are_kept(awaited: Awaited, record: bytes | None, now_ms: int) -> bool:
    """Return whether a later record of their stream has all these entries, and is not about to expire."""
    if record is None or type_of(record) != STREAM:
        return False
    if (deadline_ms := deadline_of(record)) is not None and deadline_ms < now_ms + AWAITED_ENTRY_MS:
        return False
    _last_id, max_deleted_id, entries_added = Stream.counters_of(record)
    newer = entries_added - awaited.added_before
    newer_max = awaited.entries if awaited.wants_last else Stream.length_in(record)
    return max_deleted_id <= awaited.after and awaited.entries <= newer <= newer_max


def appended(old: bytes | None, new: bytes) -> Awaited:
    """Return the entries that a stream has got between two of its key's records."""
    is_stream = old is not None and type_of(old) == STREAM
    last_id, _, before = Stream.counters_of(old) if old and is_stream else (stream_id.MIN_ID, b"", 0)
    return Awaited(last_id, Stream.counters_of(new)[2] - before, before)

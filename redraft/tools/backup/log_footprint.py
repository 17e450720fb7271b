"""Finds the keys that the log in a backup may read or change, so that all others need not be unpacked.

A request uses only the keys that it names, on which the locks of transactions rely too.  Anything else, such
as FLUSHALL, a migration, a split or an unknown kind of entry, counts as using every key of the group.  Of a
long log's keys, only hashes are kept, so some other keys count as used too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from redraft.accel.words import slots_of_keys
from redraft.commands.blocking import pop_runs
from redraft.commands.blocking.reserved_keys import PRIORITY
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import decode_batches, decode_clock_offset, decode_evicted, decode_header
from redraft.replica.state import group_transactions, write_sets
from redraft.replica.state.request_slots import keys_of_request
from redraft.replica.state.slot_guard import requests_of
from redraft.storage.keyspace.group_votes import Branch, GroupVotes
from redraft.topology.slots import SLOTS

NAMES_BYTES_MAX: Final = 32 << 20
"""The memory for the names of used keys, beyond which they are replaced by a bitmap of their hashes."""
BITMAP_BYTES: Final = 64 << 20
_NAME_OVERHEAD_BYTES: Final = 80
_WITHOUT_KEYS: Final = (EntryKind.NOOP, EntryKind.TIMELINE, EntryKind.CONFIGURATION, EntryKind.END_SESSIONS)
_NO_VOTES: Final = GroupVotes()


class LogFootprint:
    """What the entries after a snapshot use.  The other attributes are incomplete if `is_total` is set."""

    def __init__(self, applier: Applier, entries: Iterable[Entry]) -> None:
        """`applier` must have all of the snapshot except its keys."""
        ownership = applier.keyspace.ownership
        self.is_total = False
        self._keys: set[bytes] = set()
        self._bitmap = bytearray()
        self.clock_ms = max(applier.clock_ms, ownership.clock_ms if ownership is not None else 0)
        """The group's time after the last entry.  The entries may also remove any key that is due by then."""
        self.clock_offset_ms = applier.clock_offset_ms
        self._names_bytes = 0
        for vote in applier.keyspace.transactions.votes.values():
            self._add_branches(vote.branches)
        for entry in entries:
            if self.is_total:
                break
            if entry.kind not in _WITHOUT_KEYS:
                self._add_entry(entry)

    @property
    def slots(self) -> Iterable[int]:
        """The slots that may have used keys."""
        return range(SLOTS) if self.is_total or self._bitmap else slots_of_keys(list(self._keys))

    def used_among(self, keys: Iterable[bytes]) -> set[bytes]:
        """Return those of the keys that the entries may use."""
        if not (bitmap := self._bitmap):
            return self._keys.intersection(keys)
        return {key for key in keys if bitmap[((bit := crc32(key)) >> 3) % BITMAP_BYTES] >> (bit & 7) & 1}

    def _add_entry(self, entry: Entry) -> None:
        if entry.kind == EntryKind.BATCHES:
            for batch in decode_batches(entry.data):
                self._add_requests(batch.commands)
        elif entry.kind == EntryKind.EVICT:
            self._add_keys(decode_evicted(entry.data)[1])
        elif entry.kind == EntryKind.CLOCK_OFFSET:
            self.clock_offset_ms = decode_clock_offset(entry.data)
        elif entry.kind != EntryKind.EXPIRE:
            self.is_total = True
            return
        self.clock_ms = max(self.clock_ms, decode_header(entry.data).clock_ms)

    def _add_requests(self, requests: bytes) -> None:
        for request in requests_of(requests):
            words = request.words
            internal = words[1] if words[0] == b"REDRAFT" else None
            if internal == group_transactions.NAME:
                self._add_branches(group_transactions.branches_of_step(_NO_VOTES, words))
            elif internal == write_sets.NAME:
                self._add_keys(write_sets.keys_of_write_set(words))
                self._add_keys(write.key for write in write_sets.writes_of(words))
            elif (keys := keys_of_request(request.number, words)) is not None:
                self._add_keys(keys)
            elif internal not in {PRIORITY, pop_runs.NAME}:
                self.is_total = True

    def _add_branches(self, branches: Iterable[Branch]) -> None:
        for branch in branches:
            self._add_keys([*branch.keys, *branch.absent, *(key for key, _index in branch.watched)])
            self._add_requests(b"".join(branch.requests))

    def _add_keys(self, keys: Iterable[bytes]) -> None:
        if self._bitmap:
            for bit in map(crc32, keys):
                self._bitmap[(bit >> 3) % BITMAP_BYTES] |= 1 << (bit & 7)
            return
        for key in keys:
            if key not in self._keys:
                self._keys.add(key)
                self._names_bytes += len(key) + _NAME_OVERHEAD_BYTES
        if self._names_bytes > NAMES_BYTES_MAX:
            self._bitmap = bytearray(BITMAP_BYTES)
            self._add_keys(self._keys)
            self._keys = set()

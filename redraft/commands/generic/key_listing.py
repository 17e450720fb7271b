"""Executes KEYS and RANDOMKEY in slices, while still listing the keys of a single point in time.

The listing is a long read (`redraft.commands.collections.long_read`).  It observes every write ahead of its
position, and records whether the key existed at the start.  If slots are flushed or change owner, it raises
`MembersGoneError` and the command restarts.
"""

from __future__ import annotations

from binascii import crc32
from bisect import bisect_right
from collections.abc import Iterator
from itertools import repeat
from typing import Final

from redraft.accel.glob import matching_texts
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import Local
from redraft.base.databases import PREFIX_BYTES, name_of
from redraft.base.limits import SLICE_BYTES, SLICE_MEMBERS
from redraft.commands.collections.long_read import Slices, reply_of
from redraft.commands.collections.member_reader import MembersGoneError, SlicedReader
from redraft.commands.generic.database_commands import listed_keys
from redraft.commands.reply import array_head, bulk, encode_pieces
from redraft.storage.engine.interface import POSITION_END, KeyPage, Skips
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import Journal
from redraft.topology.slots import SLOTS

KEYS_PER_SLOT: Final[Local] = 16
"""The overhead of starting to list a slot, measured in listed keys."""


def list_keys(keyspace: Keyspace, slots: list[int], database: int, pattern: bytes) -> Slices:
    """Build the reply to KEYS for a database, yielding between slices.  `slots` must be sorted."""
    pieces: list[bytes] = []
    count = 0
    with _Listing(keyspace, slots) as listing:
        while True:
            names = list(listed_keys(keyspace, database, listing.read()))
            if database:
                names = [key[PREFIX_BYTES:] for key in names]
            if pattern != b"*":
                names = matching_texts(pattern, names)
            count += len(names)
            pieces += encode_pieces(names)
            if not listing.slots:
                return reply_of(array_head(count), pieces)
            yield


def nth_key(keyspace: Keyspace, slot: int, database: int, nth: int) -> Slices:
    """Reply with one of a database's keys in a slot, yielding between slices."""
    with _Listing(keyspace, [slot]) as listing:
        while listing.slots:
            keys = list(listed_keys(keyspace, database, listing.read()))
            if nth < len(keys):
                return bulk(name_of(keys[nth]))
            nth -= len(keys)
            yield
    raise MembersGoneError  # The choice fell on an unfinished upload, so the command starts again.


class _Listing(SlicedReader):
    slots: range
    """The slots that have not been completely listed yet."""

    def __init__(self, keyspace: Keyspace, slots: list[int]) -> None:
        super().__init__(keyspace, range(slots[0] if slots else SLOTS, SLOTS))
        self._listed = slots
        self._at = self._position = 0
        """The index of the current slot, and the scan position at which the listing resumes."""
        self._existed: dict[int, dict[bytes, bool]] = {}
        """Maps each slot to the keys written ahead of the scan, and whether each existed at the start."""

    def on_write(self, journal: Journal) -> None:
        for slot, key, old in journal:
            if type(slot) is not int or slot not in self.slots:
                continue
            if slot > self.slots.start or crc32(key) >= self._position:
                self._existed.setdefault(slot, {}).setdefault(key, old is not None)

    def read(self) -> list[bytes]:
        """Return the next slice of keys, which may be empty before the end."""
        keyspace = self._keyspace
        self._check_slots()
        found: list[bytes] = []
        if self.slots and (page := keyspace.engine.read_slice(self._scan)):
            found, _, last, position = page
            end = bisect_right(self._listed, last)
            written = [slot for slot in self._listed[self._at : end] if slot in self._existed]
            if written:
                existed = map(self._existed.get, slots_of_keys(found), repeat(()))
                found = [key for key, others in zip(found, existed, strict=True) if key not in others]
            for slot in written:
                if slot < last or position == POSITION_END:
                    found += [key for key, was_there in self._existed.pop(slot).items() if was_there]
            self._at, self._position = (end, 0) if position == POSITION_END else (end - 1, position)
        self.slots = range(self._listed[self._at] if self._at < len(self._listed) else SLOTS, SLOTS)
        return found

    def _scan(self) -> KeyPage:
        keyspace, engine = self._keyspace, self._keyspace.engine
        left = SLICE_MEMBERS
        if engine.on_disk:  # A disk engine reads the values along with the keys.
            left = max(1, min(left, SLICE_BYTES * keyspace.key_count // (keyspace.data_bytes + 1)))
        starts = list(self._starts(left))
        engine.load_slots((*start, left + 1) for start in starts)
        return engine.scan_slots([slot for slot, _ in starts], self._position, left, Skips())

    def _starts(self, left: int) -> Iterator[tuple[int, int]]:
        position = self._position
        for slot in self._listed[self._at : self._at + SLICE_MEMBERS // KEYS_PER_SLOT]:
            yield slot, position
            left -= self._keyspace.engine.slot_size(slot) * (POSITION_END - position) // POSITION_END
            if left <= 0:
                return
            position = 0

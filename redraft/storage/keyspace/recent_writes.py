"""The last entry that wrote each of a group's recently written keys, for `Keyspace.has_changed`.

Writes go into the current generation, a table indexed by the key's 64-bit hash.  When an entry leaves that
table full, it replaces the previous generation, which is forgotten.

Invariants:

- No change is missed: for the time before `forgotten_index`, every key counts as changed.
- The answer is exact, except for hash collisions, while fewer than `recent_keys` other keys were written
  since.
- This is replicated state.  It depends only on the set of keys that each entry writes, not on their order or
  on repetitions, in which engines differ.

Entries of releases 0.1 and 0.2 are applied with the coarser `Precision` that they had.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

from redraft.accel.key_indexes import BUCKET_SHIFT, DUMPED, KeyIndexes
from redraft.base.apply_format import RECENT_KEYS, SMALL_GROUP_RECENT_KEYS, SMALL_GROUP_SLOTS, Local

KEY_BYTES: Final[Local] = 21
"""The memory per key in a full table of recent writes."""

Generations = tuple[int, bytes, bytes]
"""The saved write history: (last index of the previous generation, its dump, the current one's dump)."""


class Precision(IntEnum):
    """The granularity at which writes are tracked for WATCH."""

    SLOT = 0
    BUCKET = 1
    """Keys are hashed into 16,384 buckets in one generation.  A change to a whole slot marks all keys."""
    KEY = 2


def recent_keys(slots: int) -> int:
    """Return the minimum number of recently written keys that a group with `slots` slots remembers."""
    return SMALL_GROUP_RECENT_KEYS if slots < SMALL_GROUP_SLOTS else RECENT_KEYS


class RecentWrites:
    """A group's write history.  Both Python and C add each written key to `current`, with its log index."""

    __slots__ = ("_previous", "_previous_index", "current", "forgotten_index", "precision")

    def __init__(self, precision: Precision = Precision.SLOT, forgotten_index: int = 0) -> None:
        self.precision = precision
        self.forgotten_index = forgotten_index
        self.current = KeyIndexes(by_bucket=precision < Precision.KEY)
        self._previous = KeyIndexes()
        self._previous_index = 0

    @property
    def memory_bytes(self) -> int:
        """The approximate memory use of both generations of the write history."""
        return (len(self._previous) + max(len(self._previous), len(self.current))) * KEY_BYTES

    def has_changed(self, slot: int, key: bytes, index: int) -> bool:
        """Return whether a key may have changed after entry `index`, given that its slot has changed."""
        if self.precision is Precision.SLOT or index < self.forgotten_index or self.current.get(key) > index:
            return True
        if self.precision is Precision.BUCKET:
            return False
        whole = _name_of(slot)
        return max(self.current.get(whole), self._previous.get(whole), self._previous.get(key)) > index

    def put_slots(self, slots: Iterable[int], index: int) -> None:
        """Mark all keys of `slots` as changed by entry `index`.  Each slot takes the space of one key."""
        for slot in slots:
            if self.precision is Precision.KEY:
                self.current.put(_name_of(slot), index)
            else:
                self.forgotten_index = index

    def end_entry(self, index: int, slots: int) -> None:
        """Start a new generation if the current one is full.  `slots` is the group's number of slots."""
        count, full = len(self.current), recent_keys(slots)
        if count < full or self.precision is not Precision.KEY:
            return
        if count < 2 * RECENT_KEYS:
            self.forgotten_index = max(self.forgotten_index, self._previous_index)
            self._previous = self.current
        else:  # This entry alone wrote more keys than need to be remembered.
            self.forgotten_index, self._previous = index, KeyIndexes()
        self._previous_index, self.current = index, KeyIndexes(expected=full)

    def dump(self) -> tuple[dict[int, int] | None, int, Generations | None]:
        """Return (indexes by bucket, `forgotten_index`, generations), with None for an unused part."""
        if self.precision is Precision.SLOT:
            return None, 0, None
        current = self.current.dump()
        if self.precision is Precision.KEY:
            return None, self.forgotten_index, (self._previous_index, self._previous.dump(), current)
        buckets = {each >> BUCKET_SHIFT: index for each, index in DUMPED.iter_unpack(current)}
        return buckets, self.forgotten_index, None

    def load(self, buckets: dict[int, int] | None, forgotten_index: int, newer: Generations | None) -> None:
        """Restore the write history from the result of `dump`."""
        self.forgotten_index = forgotten_index
        if newer is not None:
            self.precision, self._previous_index = Precision.KEY, newer[0]
            self._previous, self.current = KeyIndexes(newer[1]), KeyIndexes(newer[2])
        elif buckets is not None:
            dumped = b"".join([DUMPED.pack(each << BUCKET_SHIFT, index) for each, index in buckets.items()])
            self.precision, self.current = Precision.BUCKET, KeyIndexes(dumped, by_bucket=True)


def _name_of(slot: int) -> bytes:
    """Return the pseudo key for a whole slot.  A real key of this name only causes a false positive."""
    return b"\xffredraft slot %d" % slot

"""Tracks each slot's *weight*: the bytes of its keys, and how many of them have an expiry time.

Weights let the totals of a keyspace be split by slot without reading any keys.  They match the engine's
contents, including slots that are being imported.  Snapshots omit them, because they follow from the keys.
Checkpoints include them, except those of release 0.2 and earlier.  In that case the weights are not `known`,
and track only changes until `redraft.node.hosting.weigher` has read the keys.
"""

from __future__ import annotations

import zlib
from array import array
from collections.abc import Collection, Iterable

from redraft.accel.by_slot import SlotNumbers, by_slot
from redraft.topology.slots import SLOTS

Weight = tuple[int, int]
"""The size of a slot: (number of keys with an expiry time, bytes)."""


class SlotWeights:
    __slots__ = ("emptied", "expiring", "known", "sizes")

    def __init__(self, *, known: bool = True) -> None:
        self.expiring, self.sizes = SlotNumbers(), SlotNumbers()
        self.known = known
        self.emptied: set[int] = set()
        """The slots deleted while sizes were unknown, whose sizes are therefore already correct."""

    def set_known(self) -> None:
        """Record that the sizes of all slots are now correct."""
        self.known, self.emptied = True, set()

    def add(self, slot: int, expiring: int, size: int) -> None:
        """Add to a slot's number of expiring keys and to its bytes."""
        self.expiring[slot] += expiring
        self.sizes[slot] += size

    def of(self, slots: Iterable[int]) -> Weight:
        """Return the total number of expiring keys and the total bytes in `slots`."""
        expiring = size = 0
        for slot in slots:
            expiring += self.expiring[slot]
            size += self.sizes[slot]
        return expiring, size

    def nonzero(self) -> dict[int, Weight]:
        """Return (expiring keys, bytes) for each slot in which either is not zero."""
        expiring, sizes = self.expiring.nonzero(), self.sizes.nonzero()
        return {slot: (expiring.get(slot, 0), sizes.get(slot, 0)) for slot in sizes | expiring}

    def drop_slots(self, slots: Collection[int]) -> None:
        """Reset the sizes of slots whose keys have all been deleted."""
        if not self.known:
            self.emptied.update(slots)
        for slot in slots:
            self.expiring[slot] = self.sizes[slot] = 0

    def copy_slots(self, other: SlotWeights, slots: Iterable[int]) -> None:
        """Copy the sizes of `slots` from another keyspace.  The slots must be empty here."""
        for slot in slots:
            if size := other.sizes[slot]:
                self.add(slot, other.expiring[slot], size)

    def encode(self) -> bytes:
        """Serialize the sizes of all slots for a checkpoint, compressed and in native byte order."""
        numbers = array("q", [0]) * (2 * SLOTS)
        for at, each in enumerate((self.expiring, self.sizes)):
            for slot, number in each.nonzero().items():
                numbers[2 * slot + at] = number
        return zlib.compress(numbers, 1)

    def load(self, encoded: bytes) -> None:
        """Restore the sizes of all slots from a checkpoint."""
        loaded = array("q", zlib.decompress(encoded))
        self.expiring, self.sizes = by_slot(loaded[::2]), by_slot(loaded[1::2])
        self.known = True

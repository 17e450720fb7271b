"""What the keys of each slot weigh: their bytes, and how many of them have a deadline.

So the counts of a keyspace can be divided by slots without reading a key.  The weights match the engine's
contents, also in slots that are being imported.  They follow from the keys, and are not part of snapshots.  A
checkpoint has them, unless release 0.2 wrote it or an older one: then they are not `known`, and count
only changes until `redraft.node.storage.weigher` has read the keys.
"""

from __future__ import annotations

import mmap
import zlib
from collections.abc import Collection, Iterable
from typing import Final

from redraft.topology.slots import SLOTS

_BYTES: Final = 2 * SLOTS * 8

Weight = tuple[int, int]
"""(keys with a deadline, bytes)"""


class SlotWeights:
    """Those of one keyspace."""

    __slots__ = ("emptied", "known", "numbers")

    def __init__(self, *, known: bool = True) -> None:
        self.numbers = memoryview(mmap.mmap(-1, _BYTES, mmap.MAP_PRIVATE)).cast("q")
        """A `Weight` for each slot, one after the other.  Pages that are never written take no memory."""
        self.known = known
        self.emptied: set[int] = set()
        """Until they are known: the slots that were deleted, whose weights are right."""

    def set_known(self) -> None:
        """The weights of all slots are right."""
        self.known, self.emptied = True, set()

    def add(self, slot: int, expiring: int, size: int) -> None:
        """Change the weight of a slot."""
        numbers = self.numbers
        numbers[2 * slot] += expiring
        numbers[2 * slot + 1] += size

    def of(self, slots: Iterable[int]) -> Weight:
        """Return the weight of some slots together."""
        numbers, expiring, size = self.numbers, 0, 0
        for slot in slots:
            expiring += numbers[2 * slot]
            size += numbers[2 * slot + 1]
        return expiring, size

    def drop_slots(self, slots: Collection[int]) -> None:
        """All keys of these slots were deleted."""
        if not self.known:
            self.emptied.update(slots)
        numbers = self.numbers
        for slot in slots:
            if numbers[2 * slot] or numbers[2 * slot + 1]:
                numbers[2 * slot] = numbers[2 * slot + 1] = 0

    def copy_slots(self, other: SlotWeights, slots: Iterable[int]) -> None:
        """Give empty slots the weights that they have elsewhere."""
        theirs = other.numbers
        for slot in slots:
            if theirs[2 * slot + 1]:
                self.add(slot, theirs[2 * slot], theirs[2 * slot + 1])

    def encode(self) -> bytes:
        """Return the form for checkpoints, in the byte order of this machine."""
        return zlib.compress(self.numbers, 1)

    def load(self, encoded: bytes) -> None:
        """Take over what `encode` returned."""
        loaded = memoryview(zlib.decompress(encoded)).cast("q")
        step = mmap.PAGESIZE // loaded.itemsize
        for at in range(0, len(loaded), step):
            if self.numbers[at : at + step] != loaded[at : at + step]:
                self.numbers[at : at + step] = loaded[at : at + step]
        self.known = True

"""What the keys of each slot weigh: their bytes, and how many of them have a deadline.

So the counts of a keyspace can be divided by slots without reading a key.  The weights match the engine's
contents, also in slots that are being imported.  They follow from the keys, and are not part of snapshots.  A
checkpoint has them, unless release 0.2 wrote it or an older one: then they are not `known`, and count
only changes until `redraft.node.hosting.weigher` has read the keys.
"""

from __future__ import annotations

import zlib
from array import array
from collections.abc import Collection, Iterable

from redraft.accel.by_slot import SlotNumbers, by_slot
from redraft.topology.slots import SLOTS

Weight = tuple[int, int]
"""(keys with a deadline, bytes)"""


class SlotWeights:
    """Those of one keyspace."""

    __slots__ = ("emptied", "expiring", "known", "sizes")

    def __init__(self, *, known: bool = True) -> None:
        self.expiring, self.sizes = SlotNumbers(), SlotNumbers()
        self.known = known
        self.emptied: set[int] = set()
        """Until they are known: the slots that were deleted, whose weights are right."""

    def set_known(self) -> None:
        """The weights of all slots are right."""
        self.known, self.emptied = True, set()

    def add(self, slot: int, expiring: int, size: int) -> None:
        """Change the weight of a slot."""
        self.expiring[slot] += expiring
        self.sizes[slot] += size

    def of(self, slots: Iterable[int]) -> Weight:
        """Return the weight of some slots together."""
        expiring = size = 0
        for slot in slots:
            expiring += self.expiring[slot]
            size += self.sizes[slot]
        return expiring, size

    def nonzero(self) -> dict[int, Weight]:
        """Return the weights of the slots that have one."""
        expiring, sizes = self.expiring.nonzero(), self.sizes.nonzero()
        return {slot: (expiring.get(slot, 0), sizes.get(slot, 0)) for slot in sizes | expiring}

    def drop_slots(self, slots: Collection[int]) -> None:
        """All keys of these slots were deleted."""
        if not self.known:
            self.emptied.update(slots)
        for slot in slots:
            self.expiring[slot] = self.sizes[slot] = 0

    def copy_slots(self, other: SlotWeights, slots: Iterable[int]) -> None:
        """Give empty slots the weights that they have elsewhere."""
        for slot in slots:
            if size := other.sizes[slot]:
                self.add(slot, other.expiring[slot], size)

    def encode(self) -> bytes:
        """Return the form for checkpoints: a `Weight` for each slot, in the byte order of this machine."""
        numbers = array("q", [0]) * (2 * SLOTS)
        for at, each in enumerate((self.expiring, self.sizes)):
            for slot, number in each.nonzero().items():
                numbers[2 * slot + at] = number
        return zlib.compress(numbers, 1)

    def load(self, encoded: bytes) -> None:
        """Take over what `encode` returned."""
        loaded = array("q", zlib.decompress(encoded))
        self.expiring, self.sizes = by_slot(loaded[::2]), by_slot(loaded[1::2])
        self.known = True

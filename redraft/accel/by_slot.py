"""Numbers by slot and sets of slots: a replica has several, and a node may have thousands of replicas.

The classes here are the specification of `native/engine/by_slot.c`.  There the numbers take 1 KiB, and as
much again for each run of 128 slots that was written to; a set takes 2 KiB.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.scan import SLOTS


class PythonSlotNumbers:
    """A signed number of 64 bits for each slot, 0 unless it was set."""

    __slots__ = ("_numbers",)
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, numbers: dict[int, int] | None = None, /) -> None:
        self._numbers = dict(numbers or {})

    def __getitem__(self, slot: int) -> int:
        return self._numbers.get(slot, 0)

    def __setitem__(self, slot: int, number: int) -> None:
        if not 0 <= slot < SLOTS:
            raise IndexError("no such slot")
        self._numbers[slot] = number

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PythonSlotNumbers) and self.nonzero() == other.nonzero()

    def nonzero(self) -> dict[int, int]:
        """Return the numbers other than 0, in the order of their slots."""
        return {slot: number for slot, number in sorted(self._numbers.items()) if number}


class PythonSlotSet(set[int]):
    """Slots, and the -1 and -2 that the scan reports in place of one.

    Of the methods of a set, C has `in`, `len`, `iter`, `isdisjoint`, `update`, `difference_update`, and `==`
    with its own kind.
    """

    __slots__ = ()

    def complement(self) -> PythonSlotSet:
        """Return the slots that are not in this set."""
        return PythonSlotSet(slot for slot in range(SLOTS) if slot not in self)


if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._engine import SlotNumbers, SlotSet
else:
    SlotNumbers, SlotSet = PythonSlotNumbers, PythonSlotSet

_ALL_SLOTS: Final = tuple(range(SLOTS))


def by_slot(numbers: Sequence[int]) -> SlotNumbers:
    """Return the numbers of a sequence that has one for each slot, or none at all."""
    return SlotNumbers(dict(zip(compress(_ALL_SLOTS, numbers), filter(None, numbers), strict=True)))


__all__ = ["PythonSlotNumbers", "PythonSlotSet", "SlotNumbers", "SlotSet", "by_slot"]

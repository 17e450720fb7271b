"""Compact per-slot counters and sets of slots.

Size matters because each replica has several, and a node may have thousands of replicas.  These classes
specify `native/engine/by_slot.c`, where the counters take 1 KiB plus 1 KiB for each page of 128 slots that
has been written, and a set takes 2 KiB.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress, islice
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.scan import SLOTS


class PythonSlotNumbers:
    """A signed 64-bit integer for each slot, initially 0."""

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
        """Return a dict of the slots whose number is not 0, in slot order."""
        return {slot: number for slot, number in sorted(self._numbers.items()) if number}

    def occupied_slots(self, first: int, end: int, count_max: int, /) -> list[int]:
        """Return the first `count_max` slots of [first, end) whose number is not 0."""
        return list(islice(filter(self.__getitem__, range(first, end)), count_max))

    def locate_key(self, first: int, end: int, nth: int, /) -> tuple[int, int]:
        """Return the slot of the `nth` key of [first, end), and its index there, if the numbers count keys.

        If these slots have too few keys, the result is `end` and the index among the keys after them.
        """
        for slot in self.occupied_slots(first, end, SLOTS):
            if nth < self[slot]:
                return slot, nth
            nth -= self[slot]
        return end, nth


class PythonSlotSet(set[int]):
    """A set of slots, which may also contain the scanner's NO_KEY (-1) and SEVERAL (-2).

    The only set operations that the C version supports are `in`, `len`, `iter`, `isdisjoint`, `update`,
    `difference_update`, and `==` with another SlotSet.  They handle 64 slots per step if their argument is
    a SlotSet too.
    """

    __slots__ = ()

    def complement(self) -> PythonSlotSet:
        """Return the slots that are not in this set."""
        return PythonSlotSet(slot for slot in range(SLOTS) if slot not in self)

    def ranges(self) -> list[tuple[int, int]]:
        """Return the first and last slot of each run of consecutive slots, in order."""
        slots = {slot for slot in self if slot >= 0}
        firsts, lasts = (sorted(slot for slot in slots if slot + step not in slots) for step in (-1, 1))
        return list(zip(firsts, lasts, strict=True))


if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._engine import SlotNumbers, SlotSet
else:
    SlotNumbers, SlotSet = PythonSlotNumbers, PythonSlotSet

_ALL_SLOTS: Final = tuple(range(SLOTS))


def by_slot(numbers: Sequence[int]) -> SlotNumbers:
    """Convert a sequence indexed by slot to SlotNumbers.  An empty sequence gives all zeros."""
    return SlotNumbers(dict(zip(compress(_ALL_SLOTS, numbers), filter(None, numbers), strict=True)))


__all__ = ["PythonSlotNumbers", "PythonSlotSet", "SlotNumbers", "SlotSet", "by_slot"]

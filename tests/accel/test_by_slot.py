"""Numbers by slot and sets of slots in C behave as their twins, and a replica with few slots is small."""

from __future__ import annotations

import random
import tracemalloc
from itertools import islice

import pytest

from redraft.accel.by_slot import SlotNumbers, SlotSet, by_slot
from redraft.accel.scan import SLOTS
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import STRING
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership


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
    """The twin of SlotSet."""

    __slots__ = ()

    def complement(self) -> PythonSlotSet:
        """Return the slots that are not in this set."""
        return PythonSlotSet(slot for slot in range(SLOTS) if slot not in self)

    def ranges(self) -> list[tuple[int, int]]:
        """Return the first and last slot of each run of consecutive slots, in order."""
        slots = {slot for slot in self if slot >= 0}
        firsts, lasts = (sorted(slot for slot in slots if slot + step not in slots) for step in (-1, 1))
        return list(zip(firsts, lasts, strict=True))


EDGES = (0, 1, 61, 62, 63, 64, 127, 128, 129, SLOTS - 3, SLOTS - 2, SLOTS - 1)


def some_slots(rng: random.Random) -> list[int]:
    return [rng.choice((rng.choice(EDGES), rng.randrange(SLOTS))) for _ in range(rng.randrange(6))]


@pytest.mark.parametrize("seed", range(5))
def test_numbers_equal_their_twin(seed: int) -> None:
    rng, ours, twin = random.Random(seed), SlotNumbers(), PythonSlotNumbers()
    for _ in range(100):
        before = ours.nonzero()
        for slot in some_slots(rng):
            assert ours[slot] == twin[slot]
            ours[slot] = twin[slot] = rng.choice((0, -1, 1, 2**63 - 1, -(2**63)))
        assert list(ours.nonzero().items()) == list(twin.nonzero().items())
        first, end = sorted(rng.choices(EDGES, k=2))
        assert ours.occupied_slots(first, end, 3) == twin.occupied_slots(first, end, 3)
        counts = {slot: number % 5 for slot, number in before.items()}
        search = first, end, rng.randrange(20)
        assert SlotNumbers(counts).locate_key(*search) == PythonSlotNumbers(counts).locate_key(*search)
        assert (ours == SlotNumbers(before)) == (twin == PythonSlotNumbers(before))
    assert by_slot([twin[slot] for slot in range(SLOTS)]) == ours
    for slot in (-1, SLOTS):
        with pytest.raises(IndexError):
            ours[slot] = 1


@pytest.mark.parametrize("seed", range(5))
def test_sets_equal_their_twin(seed: int) -> None:
    rng, ours, twin = random.Random(seed), SlotSet(), PythonSlotSet()
    for _ in range(20):
        slots = some_slots(rng) + rng.sample((-1, -2), rng.randrange(2))
        assert ours.isdisjoint([*slots, -3, SLOTS]) == twin.isdisjoint(slots)
        assert ours.isdisjoint(SlotSet(slots)) == twin.isdisjoint(slots)
        assert [slot in ours for slot in slots] == [slot in twin for slot in slots]
        step = rng.choice(("update", "update", "difference_update", "complement"))
        if step == "complement":
            ours, twin = ours.complement(), twin.complement()
        else:
            getattr(ours, step)(rng.choice((slots, SlotSet(slots))))
            getattr(twin, step)(slots)
        assert (list(ours), len(ours)) == (sorted(twin), len(twin))
        assert ours == SlotSet(twin)
        assert ours.ranges() == twin.ranges()
        assert ours != ours.complement()


def test_keyspace_of_few_slots_takes_kilobytes() -> None:
    """Also after a write and a migration."""
    slots = range(5000, 5004)
    tracemalloc.start()
    try:
        keyspace = Keyspace(HashEngine(), slots)
        keyspace.set_ownership(SlotOwnership(slots))
        keyspace.index = 1
        keyspace.put(5001, b"key", bytes([STRING]) + b"value")
        keyspace.commit_command()
        size, _peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert keyspace.modified_slots() == {5001: 1}
    assert size < 32 << 10

"""Ranges of slots, compared with sets of slots."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.topology.slots import (
    SLOTS,
    decode_slots,
    encode_ranges,
    merge_ranges,
    ranges_of,
    runs_of,
    subtract_ranges,
)

RANGE = st.tuples(st.integers(0, 60), st.integers(0, 6)).map(lambda pair: (pair[0], sum(pair)))
RANGES = st.lists(RANGE, max_size=8)
"""In any order; they may touch and overlap."""


def slots_in(ranges: list[tuple[int, int]]) -> set[int]:
    """Each slot of some ranges."""
    return {slot for low, high in ranges for slot in range(low, high + 1)}


@given(RANGES)
def test_merged_ranges_have_all_slots(ranges: list[tuple[int, int]]) -> None:
    """The result has as few ranges as possible, ascending."""
    assert merge_ranges(ranges) == ranges_of(slots_in(ranges))


@given(RANGES, RANGES)
def test_subtracted_ranges_have_the_remaining_slots(
    ranges: list[tuple[int, int]], gone: list[tuple[int, int]]
) -> None:
    """For ranges that touch or overlap in any way."""
    assert subtract_ranges(ranges, gone) == ranges_of(slots_in(ranges) - slots_in(gone))


def test_encoded_slots_are_decoded_and_other_texts_refused() -> None:
    """Texts that `encode_ranges` would not write raise ValueError."""
    for slots in ([0], [1, 2, 3], [0, 5, 6, 16383], range(SLOTS)):
        assert list(decode_slots(encode_ranges(ranges_of(slots)))) == list(slots)
    for text in (b"", b"3-1", b"5,4", b"1-2,3", b"16384", b"-1", b"a", b"1,1"):
        with pytest.raises(ValueError):
            decode_slots(text)


@given(RANGES, st.integers(0, 70))
def test_runs_are_the_ranges_of_ascending_slots(ranges: list[tuple[int, int]], first: int) -> None:
    slots = sorted({slot for low, high in ranges for slot in range(low, high + 1)})
    expected = ranges_of(slot for slot in slots if slot >= first)
    assert [(run[0], run[-1]) for run in runs_of(slots, first)] == expected

"""The indexes of sorted sets, built and read in C."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import words
from redraft.commands.sorted_sets.scores import pack, sortable
from tests.support.campaign import seeds

SCORES = st.one_of(st.sampled_from([0.0, -0.0, 1.0, float("inf"), float("-inf")]), st.floats(allow_nan=False))


def check_indexes(members: dict[bytes, float], member_at: int) -> None:
    names = [b"x" * member_at + member for member in members]
    packed = list(map(pack, members.values()))
    rows = sorted(
        (b"s" + sortable(score) + member, b"-" if pack(score) == pack(-0.0) else b"")
        for member, score in members.items()
    )
    expected = [name for name, _ in rows], [value for _, value in rows]
    assert words.pack_scores(members.values()) == packed
    assert words.score_rows(names, packed, member_at) == expected
    assert list(map(pack, words.scores_in(expected[0]))) == [
        pack(each + 0.0) for each in sorted(members.values())
    ]


@given(members=st.dictionaries(st.binary(max_size=12), SCORES, max_size=40), member_at=st.integers(0, 9))
def test_indexes_are_built_and_read(members: dict[bytes, float], member_at: int) -> None:
    """The rows are in the order of the scores and then of the members."""
    check_indexes(members, member_at)


@pytest.mark.parametrize("seed", seeds(2, 20))
def test_many_rows_are_sorted(seed: int) -> None:
    """The scores may differ in any of their bytes, or in none."""
    print("seed", seed)
    rng = random.Random(seed)
    for step in (0.0, 2.0**-52, 2.0**-30, -1.0, 1e290):
        spread = rng.choice([3, 300, 1 << 20])
        check_indexes({rng.randbytes(3): 1 + step * rng.randrange(spread) for _ in range(2000)}, 5)


def test_malformed_names_are_not_read() -> None:
    for names, packed in (
        ([b"abcd"], [pack(1)]),
        ([b"abcde"], [b"1"]),
        ([b"abcde"], []),
        (["abcde"], [pack(1)]),
    ):
        with pytest.raises((ValueError, IndexError, TypeError)):
            words.score_rows(names, packed, 5)
    with pytest.raises(ValueError, match="length"):
        words.scores_in([b"s" + bytes(8), bytes(8)])
    with pytest.raises(TypeError):
        words.pack_scores([1.0, None])

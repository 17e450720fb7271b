"""The names of sorted sets' members, built in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.sorted_sets import score_names_native, score_names_python
from redraft.commands.sorted_sets.scores import pack, sortable

SCORES = st.one_of(st.sampled_from([0.0, -0.0, 1.0, float("inf"), float("-inf")]), st.floats(allow_nan=False))
MEMBERS = st.lists(st.tuples(st.binary(max_size=12), SCORES), max_size=40)


@given(members=MEMBERS, member_at=st.integers(0, 9))
def test_score_names_c_and_python_agree(members: list[tuple[bytes, float]], member_at: int) -> None:
    """Both build the same names, in the order of the scores and then of the members."""
    names = [b"x" * member_at + member for member, _ in members]
    scores = [pack(score) for _, score in members]
    expected = sorted(b"s" + sortable(score) + member for member, score in members)
    assert score_names_python(names, scores, member_at) == expected
    assert score_names_native(names, scores, member_at) == expected

"""Positions and distances of many geohashes, in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.geohash import Shape, distances, distances_python, positions, positions_python

SIZE = st.floats(0, 3e7)
SHAPES = st.one_of(
    st.builds(Shape, st.floats(-180, 180), st.floats(-85, 85), SIZE),
    st.builds(Shape, st.floats(-180, 180), st.floats(-85, 85), st.just(0.0), SIZE, SIZE),
)


@given(shape=SHAPES, scores=st.lists(st.integers(0, 2**52 - 1).map(float), max_size=40))
def test_distances_c_and_python_agree(shape: Shape, scores: list[float]) -> None:
    """To the last bit, as replicas may use either."""
    assert list(distances(shape, scores)) == distances_python(shape, scores)
    assert positions(scores) == positions_python(scores)

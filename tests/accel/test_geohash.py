"""Positions and distances of many geohashes, in C and in Python."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.geohash import Shape, _latitude_distance, distance, distances, position_of, positions


def distance_within(shape: Shape, longitude: float, latitude: float) -> float | None:
    """Return the distance of a position from the center in meters, None if it is outside."""
    is_box = shape.width or shape.height
    if is_box and _latitude_distance(latitude, shape.latitude) > shape.height / 2:
        return None
    if is_box and distance(longitude, latitude, shape.longitude, latitude) > shape.width / 2:
        return None
    try:
        found = distance(shape.longitude, shape.latitude, longitude, latitude)
    # At the antipode, rounding can push the sine above 1.  Omit the point, as older releases do.
    except ValueError:
        return None
    return found if is_box or found <= shape.radius else None


def distances_python(shape: Shape, scores: Sequence[float]) -> Sequence[float]:
    """Return the distance of each score's position from the center, -1 if it is outside."""
    found = [distance_within(shape, *position_of(int(score))) for score in scores]
    return [meters if meters is not None else -1.0 for meters in found]


def positions_python(scores: Sequence[float]) -> tuple[Sequence[float], Sequence[float]]:
    """Decode geohash scores into a list of longitudes and a list of latitudes."""
    found = [position_of(int(score)) for score in scores]
    return [longitude for longitude, _ in found], [latitude for _, latitude in found]


SIZE = st.floats(0, 3e7)
SHAPES = st.one_of(
    st.builds(Shape, st.floats(-180, 180), st.floats(-85, 85), SIZE),
    st.builds(Shape, st.floats(-180, 180), st.floats(-85, 85), st.just(0.0), SIZE, SIZE),
)


@given(shape=SHAPES, scores=st.lists(st.integers(0, 2**52 - 1).map(float), max_size=40))
def test_distances_c_and_python_agree(shape: Shape, scores: list[float]) -> None:
    """To the last bit, because commands use both."""
    assert list(distances(shape, scores)) == distances_python(shape, scores)
    assert positions(scores) == positions_python(scores)

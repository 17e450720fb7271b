"""Geohashes, which encode a position as 52 interleaved bits of longitude and latitude, as in Redis.

A cell is (bits, step), with `step` bits of each coordinate.  A position's score is its cell at step 26.  The
positions in a larger cell form one contiguous range of scores, so a search reads only a few ranges.  The
earth is modeled as a sphere with Redis's radius, so that distances match Redis's to the last digit.

`native/geo.c` decodes and measures many scores at once.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import asin, cos, degrees, radians, sin, sqrt
from typing import Final, NamedTuple

from redraft.accel._native import ffi, lib
from redraft.base.apply_format import Format, FormatFloat

LONGITUDE_MAX: Final[FormatFloat] = 180.0
LATITUDE_MAX: Final[FormatFloat] = 85.05112878
"""The highest latitude of the Mercator projection, as in Redis."""
STEPS: Final[Format] = 26
EARTH_RADIUS_M: Final[FormatFloat] = 6372797.560856
SIZE_MAX_M: Final[FormatFloat] = 1e9
"""The cap on the size of a search area, in meters.  It covers the whole earth, so it changes no result."""
_MERCATOR_M: Final[FormatFloat] = 20037726.37
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_HASH_CHARACTERS: Final[Format] = 11
_SPREAD_BYTES: Final = tuple(int(f"{byte:b}", 4) for byte in range(256))


class Area(NamedTuple):
    """The bounds of a cell in degrees."""

    west: float
    south: float
    east: float
    north: float


class Cell(NamedTuple):
    """A geohash cell: `step` bits of each coordinate, interleaved with the longitude first."""

    bits: int
    step: int

    @property
    def scores(self) -> tuple[int, int]:
        """The half-open range of the scores of all positions in the cell."""
        shift = 2 * (STEPS - self.step)
        return self.bits << shift, (self.bits + 1) << shift


def _spread(number: int) -> int:
    """Move each bit of a 32-bit integer from position i to position 2i."""
    table = _SPREAD_BYTES
    return (
        table[number & 255]
        | table[number >> 8 & 255] << 16
        | table[number >> 16 & 255] << 32
        | table[number >> 24] << 48
    )


def _gather(number: int) -> int:
    """Extract the even-numbered bits of a 64-bit integer, as the inverse of `_spread`."""
    number &= 0x5555555555555555
    for shift, mask in (
        (1, 0x3333333333333333),
        (2, 0x0F0F0F0F0F0F0F0F),
        (4, 0x00FF00FF00FF00FF),
        (8, 0x0000FFFF0000FFFF),
        (16, 0x00000000FFFFFFFF),
    ):
        number = (number | number >> shift) & mask
    return number


def cell_of(longitude: float, latitude: float, step: int = STEPS, latitude_max: float = LATITUDE_MAX) -> Cell:
    x, y = _index(longitude, LONGITUDE_MAX, step), _index(latitude, latitude_max, step)
    return Cell(_spread(y) | _spread(x) << 1, step)


def _index(coordinate: float, bound: float, step: int) -> int:
    """Return the column or row of a coordinate, on an axis from `-bound` to `bound`."""
    return int((coordinate + bound) / (2 * bound) * (1 << step)) & 0xFFFFFFFF


def _edge(index: int, bound: float, step: int) -> float:
    """Return the lowest coordinate of a column or row."""
    return -bound + index / (1 << step) * (2 * bound)


def position_of(score: int) -> tuple[float, float]:
    """Return (longitude, latitude) of the center of a score's cell."""
    return _center(_gather(score >> 1), LONGITUDE_MAX), _center(_gather(score), LATITUDE_MAX)


def _center(index: int, bound: float) -> float:
    """Return the midpoint of a finest-grained cell along one axis, rounded as in `_edge`."""
    low = -bound + index / (1 << STEPS) * (2 * bound)
    high = -bound + (index + 1) / (1 << STEPS) * (2 * bound)
    return min(bound, (low + high) / 2)


def bits_of(score: float) -> int:
    """Convert any score to geohash bits as Redis does, even if it is not a valid geohash.

    This mimics C's conversion of a double to an unsigned 64-bit integer on x86.
    """
    if score >= 2.0**64:
        return 0
    return int(max(score, -(2.0**63)))


def geohash_text(score: int) -> bytes:
    """Return the standard geohash of a score: eleven characters, with latitudes from -90 to 90 degrees."""
    bits = cell_of(*position_of(score), latitude_max=90.0).bits
    indexes = [bits >> (2 * STEPS - 5 * (at + 1)) & 31 for at in range(_HASH_CHARACTERS - 1)]
    return bytes(_ALPHABET[index] for index in [*indexes, 0])  # The 52 bits fill only ten characters.


def _latitude_distance(first: float, second: float) -> float:
    return EARTH_RADIUS_M * abs(radians(second) - radians(first))


def distance(longitude: float, latitude: float, other_longitude: float, other_latitude: float) -> float:
    """Return the distance between two positions in meters, by the haversine formula."""
    v = sin((radians(other_longitude) - radians(longitude)) / 2)
    if v == 0.0:
        return _latitude_distance(latitude, other_latitude)
    first, second = radians(latitude), radians(other_latitude)
    u = sin((second - first) / 2)
    return 2.0 * EARTH_RADIUS_M * asin(sqrt(u * u + cos(first) * cos(second) * v * v))


class Shape(NamedTuple):
    """The area of a search, in meters: a circle with a radius, or a box with a width and a height."""

    longitude: float
    latitude: float
    radius: float = 0.0
    width: float = 0.0
    height: float = 0.0


def distances(shape: Shape, scores: Sequence[float]) -> Sequence[float]:
    """Return the distance of each score's position from the center in meters, -1 if it is outside."""
    found = array("d", scores)
    with ffi.from_buffer("double[]", found) as held:
        lib.redraft_geo_distances(ffi.new("redraft_shape *", shape), held, len(found))
    return found


def positions(scores: Sequence[float]) -> tuple[Sequence[float], Sequence[float]]:
    """Decode geohash scores into a list of longitudes and a list of latitudes."""
    longitudes, latitudes = array("d", scores), array("d", scores)
    with ffi.from_buffer("double[]", longitudes) as first, ffi.from_buffer("double[]", latitudes) as second:
        lib.redraft_geo_positions(first, second, len(scores))
    return longitudes.tolist(), latitudes.tolist()


def cells_covering(area: Area) -> list[Cell]:
    """Return the finest grid of at most 4 by 4 cells that covers an area, ordered by score."""
    corners = cell_of(area.west, area.south).bits, cell_of(area.east, area.north).bits
    west, east, south, north = (
        min(_gather(bits >> shift), (1 << STEPS) - 1) for shift in (1, 0) for bits in corners
    )
    step = STEPS
    while max(east - west, north - south) >= 4:
        west, east, south, north, step = west >> 1, east >> 1, south >> 1, north >> 1, step - 1
    columns, rows = range(west, east + 1), range(south, north + 1)
    return sorted(Cell(_spread(y) | _spread(x) << 1, step) for x in columns for y in rows)


def _steps(radius: float, latitude: float) -> int:
    """Return the finest geohash precision at which a 3 by 3 block of cells covers a circle."""
    if radius == 0:
        return STEPS
    step = 1
    while radius < _MERCATOR_M:
        radius *= 2
        step += 1
    step -= 2
    if abs(latitude) > 66:
        step -= 1
        if abs(latitude) > 80:
            step -= 1
    return max(1, min(STEPS, step))


_OFFSETS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""The (x, y) offsets of a geohash cell and its neighbors, in the order that Redis searches them."""


def cells_around(shape: Shape) -> list[Cell]:
    """Return cells that cover a shape, in the order in which Redis searches them."""
    radius = shape.radius
    width = height = 2 * radius
    if shape.width or shape.height:
        width, height = shape.width, shape.height
        radius = sqrt((width / 2) ** 2 + (height / 2) ** 2)
    longitude, latitude = shape.longitude, shape.latitude
    step = _steps(radius, latitude)
    bounds = _bounds(longitude, latitude, width, height)
    across = _Axis(longitude, bounds.west, bounds.east, LONGITUDE_MAX)
    upward = _Axis(latitude, bounds.south, bounds.north, LATITUDE_MAX)
    if step > 1 and (across.is_too_fine(step) or upward.is_too_fine(step)):
        step -= 1
    columns, rows = across.neighbors(step), upward.neighbors(step)
    cells = [cell_of(longitude, latitude, step)]
    for dx, dy in _OFFSETS[1:]:
        if dx in columns and dy in rows and (bits := rows[dy] | columns[dx] << 1) != cells[-1].bits:
            cells.append(Cell(bits, step))
    return cells


class _Axis(NamedTuple):
    """A shape's center and extent on an axis from `-bound` to `bound`, which wraps around."""

    center: float
    low: float
    high: float
    bound: float

    def is_too_fine(self, step: int) -> bool:
        """Return whether the center's cell and its neighbors fail to cover the extent, by Redis's test."""
        center, low, high, bound = self
        index, size = _index(center, bound, step), 1 << step
        return (
            _edge((index + 1) % size + 1, bound, step) < high or _edge((index - 1) % size, bound, step) > low
        )

    def neighbors(self, step: int) -> dict[int, int]:
        """Map those of the offsets -1, 0 and 1 that the extent reaches to their spread column or row."""
        center, low, high, bound = self
        index, size = _index(center, bound, step), 1 << step
        first = 0 if step >= 2 and _edge(index, bound, step) < low else -1
        last = 0 if step >= 2 and _edge(index + 1, bound, step) > high else 1
        return {offset: _spread((index + offset) % size) for offset in range(first, last + 1)}


def _bounds(longitude: float, latitude: float, width: float, height: float) -> Area:
    """Return the bounds of a shape in degrees."""
    dy = degrees(height / 2 / EARTH_RADIUS_M)
    # The box spans the most degrees of longitude at the edge nearest to the pole.
    edge = latitude - dy if latitude < 0 else latitude + dy
    dx = degrees(width / 2 / EARTH_RADIUS_M / cos(radians(edge)))
    return Area(longitude - dx, latitude - dy, longitude + dx, latitude + dy)

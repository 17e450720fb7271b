"""Finds the rows of a GEO field that lie in a circle.  The field's column holds geohashes as numbers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import asin, cos, degrees, radians, sin

from pyroaring import BitMap

from redraft.accel import geohash
from redraft.accel.geohash import EARTH_RADIUS_M, LATITUDE_MAX, LONGITUDE_MAX, Area
from redraft.search.index.columns import Column
from redraft.search.model.query import Circle, Range
from redraft.search.model.selection import blocks


def in_circle(column: Column, circle: Circle, within: BitMap, pause: Callable[[], None]) -> BitMap:
    """Return the rows of `within` that have a position in a circle."""
    candidates, found = BitMap(), BitMap()
    for area in _bounding_areas(circle):
        for cell in geohash.cells_covering(area):
            candidates |= column.in_range(Range(circle.field, *cell.scores), within, pause)
    shape = geohash.Shape(circle.longitude, circle.latitude, radius=min(circle.radius_m, geohash.SIZE_MAX_M))
    for block in blocks(((row, score) for row in candidates for score in column.values(row)), pause):
        distances = geohash.distances(shape, [score for _, score in block])
        found.update([row for (row, _), meters in zip(block, distances, strict=True) if meters >= 0])
    return found


def _bounding_areas(circle: Circle) -> Iterator[Area]:
    """Yield areas that cover a circle, which may contain a pole or cross the date line."""
    angle = circle.radius_m / EARTH_RADIUS_M
    south, north = circle.latitude - degrees(angle), circle.latitude + degrees(angle)
    if south <= -90 or north >= 90:
        reach = LONGITUDE_MAX
    else:
        reach = degrees(asin(min(1, sin(angle) / cos(radians(circle.latitude)))))
    south, north = max(south, -LATITUDE_MAX), min(north, LATITUDE_MAX)
    for center in (circle.longitude - 360, circle.longitude, circle.longitude + 360):
        west, east = max(center - reach, -LONGITUDE_MAX), min(center + reach, LONGITUDE_MAX)
        if west <= east and south <= north:
            yield Area(west, south, east, north)

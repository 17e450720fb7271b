"""The area of GEOSEARCH BYPOLYGON: which cells cover it, and which positions are inside.

As in Valkey, edges are straight lines on a map of longitudes and latitudes that does not wrap around.  A
position is inside if a ray from it to the east crosses an odd number of edges.  Cells and rays need only
basic arithmetic, whose results are the same on every machine.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import compress, pairwise
from math import atan2, cos, degrees, radians, sin, sqrt

from redraft.accel.geohash import SIZE_MAX_M, Area, Cell, Shape, cells_covering, distances, positions
from redraft.base.apply_format import POLYGON_EDGES_MAX, POLYGON_EDGES_PER_MEMBER
from redraft.base.resp import CommandError

Position = tuple[float, float]
"""A (longitude, latitude) pair in degrees."""


class Polygon:
    """A search polygon.  It tracks the search's work limit, so it cannot be reused."""

    def __init__(self, vertices: Sequence[Position]) -> None:
        self._edges = list(pairwise((vertices[-1], *vertices)))
        longitudes, latitudes = zip(*vertices, strict=True)
        self._bounds = Area(min(longitudes), min(latitudes), max(longitudes), max(latitudes))
        self._around_center = Shape(*_center_of(vertices), radius=SIZE_MAX_M)
        self._steps_left = POLYGON_EDGES_MAX

    def cells(self) -> list[Cell]:
        """Return geohash cells that cover the polygon."""
        return cells_covering(self._bounds)

    def distances(self, scores: Sequence[float]) -> Sequence[float]:
        """Return the distance of each score's position from the center, -1 if it is outside.

        Raises CommandError if that would take too long.
        """
        if not scores:
            return []
        inside = self._contains(*positions(scores))
        meters = iter(distances(self._around_center, list(compress(scores, inside))))
        return [next(meters) if is_inside else -1.0 for is_inside in inside]

    def _contains(self, longitudes: Sequence[float], latitudes: Sequence[float]) -> list[bool]:
        """Return whether each position is inside the polygon.

        The positions are sorted by latitude, so that each edge is tested only against rays that can cross it.
        """
        order = sorted(range(len(latitudes)), key=latitudes.__getitem__)
        ascending = sorted(latitudes)
        spans = [
            sorted((bisect_left(ascending, start[1]), bisect_left(ascending, end[1])))
            for start, end in self._edges
        ]
        self._steps_left += POLYGON_EDGES_PER_MEMBER * len(order) - sum(1 + high - low for low, high in spans)
        if self._steps_left < 0:
            raise CommandError(b"ERR The polygon is too intricate for so many members; simplify or divide it")
        inside = [False] * len(order)
        for ((x_from, y_from), (x_to, y_to)), (low, high) in zip(self._edges, spans, strict=True):
            width, height = x_from - x_to, y_from - y_to
            for at in order[low:high]:
                if longitudes[at] < width * (latitudes[at] - y_to) / height + x_to:
                    inside[at] = not inside[at]
        return inside


def _center_of(vertices: Sequence[Position]) -> Position:
    """Return a polygon's center, by summing its vertices as vectors from the center of the earth."""
    x = y = z = 0.0
    for longitude, latitude in vertices:  # Avoid `sum`, whose rounding changed in Python 3.12.
        across = cos(radians(latitude))
        x += across * cos(radians(longitude))
        y += across * sin(radians(longitude))
        z += sin(radians(latitude))
    return degrees(atan2(y, x)), degrees(atan2(z, sqrt(x * x + y * y)))

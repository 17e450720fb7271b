"""Reads the positions of GEO fields and the circles of their queries."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.accel.geohash import LATITUDE_MAX, LONGITUDE_MAX, cell_of
from redraft.commands.geo.geo_commands import UNITS
from redraft.commands.sorted_sets.scores import parse_score
from redraft.search.model.arguments import QUOTED_BYTES, Arguments
from redraft.search.model.query import Circle

_EDGE_DEGREES: Final = 1e-9
"""The margin that keeps the map's eastern and northern edges inside the last cell."""


def parse_position(text: bytes) -> tuple[float, float]:
    """Read a longitude and a latitude that a comma or a space separates, or raise ValueError."""
    words = text.replace(b",", b" ", 1).split() if len(text) <= QUOTED_BYTES else []
    match list(map(parse_score, words)):
        case [float(east), float(north)] if abs(east) <= LONGITUDE_MAX and abs(north) <= LATITUDE_MAX:
            return east, north
    raise ValueError(f"Invalid geo string: {repr(text[:64])[1:]}")


def geohash_of(text: bytes) -> float:
    """Return the number under which a position is indexed, or raise ValueError."""
    east, north = parse_position(text)
    cell = cell_of(min(east, LONGITUDE_MAX - _EDGE_DEGREES), min(north, LATITUDE_MAX - _EDGE_DEGREES))
    return float(cell.bits)


def parse_circle(field: bytes, words: Sequence[bytes]) -> Circle:
    """Read a longitude, a latitude, a radius and its unit, or raise CommandError."""
    arguments = Arguments(words, b"GEOFILTER")
    longitude, latitude = arguments.number(-LONGITUDE_MAX, LONGITUDE_MAX), arguments.number(-90, 90)
    radius = arguments.number(0)
    if (unit_m := UNITS.get(arguments.name().lower())) is None:
        raise arguments.bad(b"The unit must be m, km, mi or ft")
    return Circle(field, longitude, latitude, radius * unit_m)

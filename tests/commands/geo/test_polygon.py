"""GEOSEARCH BYPOLYGON finds every member inside, and refuses what would take long."""

from __future__ import annotations

import pytest

from redraft.base.apply_format import VERTICES_MAX
from redraft.commands.geo import polygon
from tests.support.commands.oracle import context, items_of, requests_of, run

GRID = [(x, y) for x in range(-175, 180, 10) for y in range(-80, 81, 10)]
ADD = "GEOADD g " + " ".join(f"{x} {y} {x}/{y}" for x, y in GRID)


def searched(shape: str) -> bytes:
    return run(context(), requests_of(f"{ADD}|GEOSEARCH g BYPOLYGON {shape}"), 2)[1]


@pytest.mark.parametrize(
    ("west", "south", "east", "north"),
    [(-180, -85.05112878, 180, 85.05112878), (-179, -1, 179, 1), (170, 71, 180, 85), (-6, -11, 6, 11)],
)
def test_a_rectangle_has_all_members_between_its_sides(west, south, east, north) -> None:
    """Also at the edges of the map, and if its center is on the other side of the earth."""
    reply = searched(f"4 {west} {south} {east} {south} {east} {north} {west} {north}")
    found = [item.split()[1].decode() for item in items_of(reply.partition(b"\r\n")[2])]
    assert sorted(found) == sorted(f"{x}/{y}" for x, y in GRID if west < x < east and south < y < north)


def test_any_stops_at_the_count() -> None:
    assert searched("3 0 0 90 0 0 80 COUNT 3 ANY").startswith(b"*3\r\n")


def test_work_and_vertices_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each ray crosses all edges of a zigzag; the same number of edges in an outline costs little."""
    monkeypatch.setattr(polygon, "POLYGON_EDGES_MAX", 5000)
    zigzag = " ".join(f"{number} {85 if number % 2 else -85}" for number in range(100))
    outline = " ".join(f"{number} {-85 if number in {0, 99} else 85}" for number in range(100))
    assert searched(f"100 {zigzag}").startswith(b"-ERR The polygon is too intricate")
    assert searched(f"100 {outline}").startswith(b"*170\r\n")
    count = VERTICES_MAX + 1
    assert searched(f"{count}{' 1 1' * count}").endswith(b"at most 50000 vertices\r\n")

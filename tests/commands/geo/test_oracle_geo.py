"""Geospatial commands, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.commands.oracle import Oracle, compare, generated, requests_of
from tests.support.commands.strategies import joined, request, sequences
from tests.support.requests.geo import (
    BY,
    LAT,
    LONG,
    REQUESTS,
    SCRIPTS,
)


@pytest.mark.parametrize("name", SCRIPTS)
def test_geo_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_geo_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences, including positions near the poles and the edges of the map."""
    compare(oracle, requests, proto)


EVERYWHERE = [
    word
    for longitude in range(-179, 180, 18)
    for latitude in (-84, -67, -50, -20, -1, 0, 15, 40, 58, 66, 81, 85)
    for word in (b"%d" % longitude, b"%d" % latitude, b"%d/%d" % (longitude, latitude))
]


@generated
@given(
    searches=st.lists(
        joined(request(b"GEOSEARCH", st.just(b"everywhere")), joined(request(b"FROMLONLAT", LONG, LAT), BY)),
        min_size=1,
        max_size=20,
    )
)
@pytest.mark.campaign
def test_generated_search_finds_what_redis_finds(
    oracle: Oracle, proto: int, searches: list[list[bytes]]
) -> None:
    """For positions all over the earth, in the same order, because the same cells are searched."""
    compare(oracle, [[b"GEOADD", b"everywhere", *EVERYWHERE], *searches], proto)

"""Generated sequences of string and key commands, compared with redis-server byte for byte."""

from __future__ import annotations

from hypothesis import given

from tests.support.commands.oracle import Oracle, compare, generated
from tests.support.commands.strategies import (
    sequences,
    untied,
)
from tests.support.requests.strings import REQUESTS


@generated
@given(requests=sequences(REQUESTS))
def test_generated_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """All replies are the same."""
    compare(oracle, untied(requests), proto)

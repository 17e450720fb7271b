"""Bitmap commands, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest
from hypothesis import given

from tests.support.commands.oracle import Oracle, compare, context, generated, requests_of, run
from tests.support.commands.strategies import sequences
from tests.support.requests.bitmaps import (
    REQUESTS,
    SCRIPTS,
)


@pytest.mark.parametrize("name", SCRIPTS)
def test_bitmap_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("BITFIELD k OVERFLOW SAT SET i8 0 -9223372036854775808 GET i8 0", b"*2\r\n:0\r\n:-128\r\n"),
        (
            "BITFIELD k SET u8 #2305843009213693953 1",
            b"-ERR bit offset is not an integer or out of range\r\n",
        ),
        ("BITFIELD k SET u8 4294967289 1", b"-ERR bit offset is not an integer or out of range\r\n"),
    ],
)
def test_bitfield_differences_from_redis(request_: str, reply: bytes) -> None:
    """Arithmetic does not overflow, and no string is longer than 512 MB."""
    assert run(context(), requests_of(request_), 2) == [reply]


@generated
@given(requests=sequences(REQUESTS))
def test_generated_bitmap_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences; the stored strings are the same too."""
    compare(oracle, [*requests, *([b"GET", key] for key in (b"a", b"b", b"c"))], proto)

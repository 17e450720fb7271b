"""Blocking commands that do not block or time out quickly, compared with redis-server."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of
from tests.support.commands.strategies import ANY_KEY, KEYS, VALUES, joined, options, request
from tests.support.requests.blocking import SCRIPTS

# Time-outs of 2^63 milliseconds are out of range since Redis 7.2; the oracle overflows.
SHORT = st.sampled_from([b"0.001", b"1e-3", b"-1", b"x"])
END = st.sampled_from([b"LEFT", b"RIGHT"])
SIDE = st.sampled_from([b"MIN", b"MAX"])
COUNT = request(b"COUNT", st.sampled_from([b"1", b"2", b"0"]))
REQUESTS = st.one_of(
    request(b"RPUSH", KEYS, VALUES, VALUES),
    request(b"LPUSH", KEYS, VALUES),
    request(b"ZADD", KEYS, st.sampled_from([b"1", b"2", b"-1.5"]), VALUES),
    request(b"BLPOP", KEYS, KEYS, SHORT),
    request(b"BRPOP", KEYS, SHORT),
    request(b"BLMOVE", KEYS, KEYS, END, END, SHORT),
    request(b"BRPOPLPUSH", KEYS, KEYS, SHORT),
    request(b"BZPOPMIN", KEYS, KEYS, SHORT),
    request(b"BZPOPMAX", KEYS, SHORT),
    joined(request(b"BLMPOP", SHORT, st.just(b"2"), KEYS, KEYS, END), options(COUNT)),
    joined(request(b"BZMPOP", SHORT, st.just(b"2"), KEYS, KEYS, SIDE), options(COUNT)),
    ANY_KEY,
)


def one_null(_request: Sequence[bytes], reply: bytes) -> bytes:
    """Use one kind of null: groups reply as in a transaction, where BLMOVE returns another null."""
    return b"*-1\r\n" if reply == b"$-1\r\n" else reply


@pytest.mark.parametrize("name", SCRIPTS)
def test_blocking_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto, one_null)


@pytest.mark.parametrize("seconds", [b"inf", b"1e30", b"9223372036854775.8"])
def test_timeout_over_64_bits_is_out_of_range(seconds: bytes) -> None:
    """It must not be taken for a negative one."""
    assert execute_one(context(), [b"BLPOP", b"l", seconds]) == b"-ERR timeout is out of range\r\n"


@generated
@given(requests=st.lists(REQUESTS, min_size=5, max_size=15))
def test_generated_blocking_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences, which are short because redis-server blocks each time."""
    compare(oracle, requests, proto, one_null)

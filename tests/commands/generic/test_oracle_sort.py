"""SORT and SORT_RO, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest
from hypothesis import given

from redraft.commands.context import Context
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from tests.support.commands.oracle import (
    Oracle,
    compare,
    context,
    execute_one,
    generated,
    now_ms,
    requests_of,
)
from tests.support.commands.strategies import sequences
from tests.support.requests.sort import REQUESTS, SCRIPTS


@pytest.mark.parametrize("name", SCRIPTS)
def test_sort_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For every option and error."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_sorts_get_redis_replies(oracle: Oracle, proto: int, requests: list[list[bytes]]) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto)


@pytest.mark.parametrize("weight", [b"1e999", b"-1e999", b"1e-999", b"5e-324", b"0x1p9999"])
def test_sort_refuses_denormal_weights(weight: bytes) -> None:
    """As Redis does.  There `errno` then makes the next SORT fail too, so redis-server is not used here."""
    ctx = context()
    execute_one(ctx, [b"RPUSH", b"l", b"1", weight])
    assert execute_one(ctx, [b"SORT", b"l"]) == b"-ERR One or more scores can't be converted into double\r\n"


def test_sort_patterns_are_limited_to_the_groups_keys() -> None:
    """The error names the option.  Patterns without a key, and `#`, are always allowed."""
    ctx = Context(Keyspace(HashEngine(), range(8192)))  # {b} is slot 3300, {a} 15495
    ctx.begin(now_ms=now_ms(), write=True)
    execute_one(ctx, [b"RPUSH", b"{b}l", b"2", b"1"])
    execute_one(ctx, [b"MSET", b"{b}1", b"9", b"{b}2", b"8"])
    assert execute_one(ctx, [b"SORT", b"{b}l", b"BY", b"{b}*"]) == b"*2\r\n$1\r\n2\r\n$1\r\n1\r\n"
    assert execute_one(ctx, [b"SORT", b"{b}l", b"BY", b"no", b"GET", b"#"]) == b"*2\r\n$1\r\n2\r\n$1\r\n1\r\n"
    for option in (b"BY", b"GET"):
        assert execute_one(ctx, [b"SORT", b"{b}l", option, b"{a}*", b"STORE", b"{b}d"]) == (
            b"-ERR %b option of SORT denied in Cluster mode "
            b"when keys formed by the pattern may be in different slots.\r\n" % option
        )
    assert execute_one(ctx, [b"EXISTS", b"{b}d"]) == b":0\r\n"

"""Hash commands, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest
from hypothesis import given

from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of
from tests.support.commands.strategies import sequences
from tests.support.requests.hashes import REQUESTS, SCRIPTS


@pytest.mark.parametrize("name", SCRIPTS)
def test_hash_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_hash_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto)


@pytest.mark.parametrize("size", [0, 1, 9, 10, 11, 1000])
def test_hscan_returns_every_field_once(size: int) -> None:
    """In an iteration that ends with cursor 0."""
    ctx = context()
    for number in range(size):
        execute_one(ctx, [b"HSET", b"h", b"f%d" % number, b"v%d" % number])
    cursor, found = b"0", []
    while True:
        reply = execute_one(ctx, [b"HSCAN", b"h", cursor, b"COUNT", b"7"]).split(b"\r\n")
        cursor = reply[2]
        found += list(zip(reply[5::4], reply[7::4], strict=False))
        if cursor == b"0":
            break
    assert sorted(found) == sorted((b"f%d" % number, b"v%d" % number) for number in range(size))


@pytest.mark.parametrize("size", [1, 5, 600, 3000])
def test_hrandfield_returns_existing_fields(size: int) -> None:
    """One, several, all, and with repetitions."""
    ctx = context()
    names = {b"f%d" % number for number in range(size)}
    for name in names:
        execute_one(ctx, [b"HSET", b"h", name, b"v"])
    assert execute_one(ctx, [b"HRANDFIELD", b"h"]).split(b"\r\n")[1] in names
    for count in (1, 3, size // 2, size, size + 10):
        chosen = execute_one(ctx, [b"HRANDFIELD", b"h", b"%d" % count]).split(b"\r\n")[2::2]
        assert len(chosen) == len(set(chosen)) == min(count, size)
        assert set(chosen) <= names
    repeated = execute_one(ctx, [b"HRANDFIELD", b"h", b"-50"]).split(b"\r\n")[2::2]
    assert len(repeated) == 50
    assert set(repeated) <= names

"""Sorted set commands, compared with redis-server byte for byte; behavior of 7.2 has its own tests."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.commands.sorted_sets.scores import from_sortable, pack, sortable, unpack
from tests.support.commands.oracle import (
    Oracle,
    compare,
    context,
    execute_one,
    generated,
    requests_of,
    without_small_sets,
)
from tests.support.commands.strategies import sequences
from tests.support.requests.sorted_sets import (
    LONG,
    REQUESTS,
    SCRIPTS,
)


@pytest.mark.parametrize("name", SCRIPTS)
def test_sorted_set_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_sorted_set_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto, without_small_sets)


def test_zrank_withscore(proto: int) -> None:
    """Redis 7.0 does not have this option."""
    ctx = context()
    ctx.proto = proto
    execute_one(ctx, [b"ZADD", b"z", b"1", b"a", b"2.5", b"b"])

    def asked(line: str) -> bytes:
        return execute_one(ctx, [part.encode() for part in line.split()])

    score = b"$3\r\n2.5\r\n" if proto == 2 else b",2.5\r\n"
    nothing = b"*-1\r\n" if proto == 2 else b"_\r\n"
    assert asked("ZRANK z b WITHSCORE") == b"*2\r\n:1\r\n" + score
    assert asked("ZREVRANK z b withscore") == b"*2\r\n:0\r\n" + score
    assert asked("ZRANK z none WITHSCORE") == asked("ZRANK none a WITHSCORE") == nothing
    assert asked("ZRANK z b FOO") == b"-ERR syntax error\r\n"
    assert asked("ZRANK z b WITHSCORE x") == b"-ERR wrong number of arguments for 'zrank' command\r\n"


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ZADD z" + "".join(f" 1 m{number}" for number in range(128)), b"listpack"),
        ("ZADD z" + " 1 a" * 128, b"listpack"),
        ("ZADD z" + " 1 a" * 129, b"skiplist"),
        ("ZADD z 1 " + LONG, b"skiplist"),
    ],
)
def test_sorted_set_encoding_is_that_of_redis_7_2(line: str, expected: bytes) -> None:
    """It depends on the number of given members, new or not."""
    ctx = context()
    execute_one(ctx, requests_of(line)[0])
    assert execute_one(ctx, [b"OBJECT", b"ENCODING", b"z"]) == b"$%d\r\n%b\r\n" % (len(expected), expected)


@pytest.mark.parametrize("size", [0, 1, 9, 10, 11, 1000])
def test_zscan_returns_every_member_once(size: int) -> None:
    """In an iteration that ends with cursor 0."""
    ctx = context()
    for number in range(size):
        execute_one(ctx, [b"ZADD", b"z", b"%d" % number, b"m%d" % number])
    cursor, found = b"0", []
    while True:
        reply = execute_one(ctx, [b"ZSCAN", b"z", cursor, b"COUNT", b"7"]).split(b"\r\n")
        cursor = reply[2]
        found += list(zip(reply[5::4], reply[7::4], strict=False))
        if cursor == b"0":
            break
    assert sorted(found) == sorted((b"m%d" % number, b"%d" % number) for number in range(size))


@pytest.mark.parametrize("size", [1, 5, 600, 3000])
def test_zrandmember_returns_existing_members(size: int) -> None:
    """One, several, all, and with repetitions; with their scores."""
    ctx = context()
    names = {b"m%d" % number for number in range(size)}
    for name in names:
        execute_one(ctx, [b"ZADD", b"z", name[1:], name])
    assert execute_one(ctx, [b"ZRANDMEMBER", b"z"]).split(b"\r\n")[1] in names
    for count in (1, 3, size // 2, size + 10):
        chosen = execute_one(ctx, [b"ZRANDMEMBER", b"z", b"%d" % count]).split(b"\r\n")[2::2]
        assert len(chosen) == len(set(chosen)) == min(count, size)
        assert names.issuperset(chosen)
    repeated = execute_one(ctx, [b"ZRANDMEMBER", b"z", b"-50", b"WITHSCORES"]).split(b"\r\n")[2::2]
    assert len(repeated) == 100
    assert names.issuperset(repeated[::2])
    assert [b"m" + score for score in repeated[1::2]] == repeated[::2]


@given(scores=st.lists(st.floats(allow_nan=False), min_size=2))
def test_sortable_bytes_sort_like_scores(scores: list[float]) -> None:
    """They can be decoded; 0 and -0 are equal."""
    assert sorted(map(sortable, scores)) == list(map(sortable, sorted(scores)))
    for score in scores:
        assert from_sortable(b"x" + sortable(score), 1) == score
        assert unpack(pack(score)) == score
    assert sortable(0.0) == sortable(-0.0)

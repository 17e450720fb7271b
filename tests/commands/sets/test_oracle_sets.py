"""Set commands, compared with redis-server byte for byte; behavior of 7.2 has its own tests."""

from __future__ import annotations

import pytest
from hypothesis import given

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
from tests.support.requests.sets import LONG, REQUESTS, SCRIPTS


@pytest.mark.parametrize("name", SCRIPTS)
def test_set_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto, without_small_sets)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_set_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto, without_small_sets)


ENCODINGS: dict[str, tuple[str, str]] = {
    "words": ("SADD s a", "listpack"),
    "integers_then_a_word": ("SADD s 1 2 a", "listpack"),
    "no_way_back": ("SADD s 1 a|SREM s a", "listpack"),
    "128_words": ("SADD s " + " ".join(f"a{number}" for number in range(128)), "listpack"),
    "129_words": ("SADD s " + " ".join(f"a{number}" for number in range(129)), "hashtable"),
    "129_words_that_are_one": ("SADD s" + " a" * 129, "hashtable"),
    "129_more_words_that_are_one": ("SADD s a|SADD s" + " a" * 129, "hashtable"),
    "128_integers_and_a_word": (
        "SADD s " + " ".join(map(str, range(127))) + "|SADD s a",
        "listpack",
    ),
    "129_integers_and_a_word": (
        "SADD s " + " ".join(map(str, range(128))) + "|SADD s a",
        "hashtable",
    ),
    "513_integers_that_are_one": ("SADD s" + " 1" * 513, "hashtable"),
    "513_more_integers_that_are_one": ("SADD s 1|SADD s" + " 1" * 513, "hashtable"),
    "long_word": ("SADD s " + "x" * 64, "listpack"),
    "too_long_word": ("SADD s 1|SADD s " + LONG, "hashtable"),
    "moved": ("SADD t 1 a|SMOVE t s a|SMOVE t s 1", "listpack"),
    "union": ("SADD t 1 2|SADD u a|SUNIONSTORE s t u", "listpack"),
    "intersection": ("SADD t 1 2 a|SADD u 1 2 b|SINTERSTORE s t u", "intset"),
    "difference": ("SADD t 1 2 a|SADD u 1|SDIFFSTORE s t u", "listpack"),
    "popped": (f"SADD s 1 {LONG}|SREM s {LONG}|SADD s 2 3 4 5 6|SPOP s 5", "intset"),
    "popped_a_few": (f"SADD s 1 {LONG}|SREM s {LONG}|SADD s 2 3 4 5 6|SPOP s 4", "hashtable"),
}


@pytest.mark.parametrize("name", ENCODINGS)
def test_set_encoding_is_that_of_redis_7_2(name: str) -> None:
    """An intset, a listpack of up to 128 short members, or a hash table."""
    ctx = context()
    script, expected = ENCODINGS[name]
    for words in requests_of(script):
        execute_one(ctx, words)
    reply = execute_one(ctx, [b"OBJECT", b"ENCODING", b"s"])
    assert reply == b"$%d\r\n%b\r\n" % (len(expected), expected.encode())


@pytest.mark.parametrize("size", [0, 1, 9, 10, 11, 1000])
def test_sscan_returns_every_member_once(size: int) -> None:
    """In an iteration that ends with cursor 0."""
    ctx = context()
    for number in range(size):
        execute_one(ctx, [b"SADD", b"s", b"%d" % number])
    cursor, found = b"0", []
    while True:
        reply = execute_one(ctx, [b"SSCAN", b"s", cursor, b"COUNT", b"7"]).split(b"\r\n")
        cursor = reply[2]
        found += reply[5::2]
        if cursor == b"0":
            break
    assert sorted(found) == sorted(b"%d" % number for number in range(size))


@pytest.mark.parametrize("size", [1, 5, 600, 3000])
def test_spop_removes_what_it_returns(size: int) -> None:
    """One member, several, and nearly all."""
    ctx = context()
    left = {b"m%d" % number for number in range(size)}
    for name in left:
        execute_one(ctx, [b"SADD", b"s", name])
    for count in (0, 1, 3, size // 2, size, 1):
        chosen = execute_one(ctx, [b"SPOP", b"s", b"%d" % count]).split(b"\r\n")[2::2]
        assert len(chosen) == len(set(chosen)) == min(count, len(left))
        assert left.issuperset(chosen)
        left.difference_update(chosen)
        assert execute_one(ctx, [b"SCARD", b"s"]) == b":%d\r\n" % len(left)
        if left:
            member = execute_one(ctx, [b"SPOP", b"s"]).split(b"\r\n")[1]
            left.remove(member)


@pytest.mark.parametrize("size", [1, 5, 3000])
def test_srandmember_returns_existing_members(size: int) -> None:
    """One, several, all, and with repetitions; nothing is removed."""
    ctx = context()
    names = {b"m%d" % number for number in range(size)}
    for name in names:
        execute_one(ctx, [b"SADD", b"s", name])
    assert execute_one(ctx, [b"SRANDMEMBER", b"s"]).split(b"\r\n")[1] in names
    for count in (1, 3, size // 2, size + 10):
        chosen = execute_one(ctx, [b"SRANDMEMBER", b"s", b"%d" % count]).split(b"\r\n")[2::2]
        assert len(chosen) == len(set(chosen)) == min(count, size)
        assert names.issuperset(chosen)
    repeated = execute_one(ctx, [b"SRANDMEMBER", b"s", b"-50"]).split(b"\r\n")[2::2]
    assert len(repeated) == 50
    assert names.issuperset(repeated)
    assert execute_one(ctx, [b"SCARD", b"s"]) == b":%d\r\n" % size

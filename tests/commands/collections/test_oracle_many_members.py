"""Commands with many members at once, compared with redis-server: they are carried out together."""

from __future__ import annotations

import random
from itertools import chain

import pytest

from redraft.base.apply_format import TOGETHER_MIN
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS
from tests.support import redis_server
from tests.support.campaign import seeds, times
from tests.support.commands.oracle import Oracle, compare, items_of, without_small_sets

READS = (
    "SMEMBERS s|SCARD s|OBJECT ENCODING s|ZRANGE z 0 -1 WITHSCORES|OBJECT ENCODING z|HGETALL h|"
    "OBJECT ENCODING h|LRANGE l 0 -1"
)
OPTIONS = (b"", b"", b"CH", b"NX", b"XX CH", b"GT CH", b"LT XX CH")


def overflows_an_intset(request):
    members = request[2:]
    is_long = len(members) > DEFAULT_SETTINGS.set_max_intset_entries
    return request[0] == b"SADD" and is_long and all(map(bytes.isdigit, members))


def without_intsets(request, reply):
    """Hide that Redis 7.0 keeps an `intset` after an SADD with more arguments than fit one, unlike 7.2."""
    if request[0] == b"SMEMBERS":
        header, _, members = reply.partition(b"\r\n")
        return header + b"".join(sorted(items_of(members)))
    return without_small_sets(request, reply).replace(b"$6\r\nintset", b"$9\r\nhashtable")


@pytest.mark.parametrize("seed", seeds(3, 60))
def test_commands_with_many_members_get_redis_replies(oracle: Oracle, proto: int, seed: int) -> None:
    """Members are new, known or repeated, and the encodings are those that Redis chooses."""
    print("seed", seed)
    rng = random.Random(seed)
    kinds = rng.choice((40, 600))

    def members(count: int) -> list[bytes]:
        word = b"%d" if rng.random() < 0.5 else b"m%d"
        found = [word % rng.randrange(kinds) for _ in range(count)]
        if rng.random() < 0.2:
            found[rng.randrange(count)] = b"x" * rng.choice((64, 65))
        return found

    def pairs(count: int, values: tuple[bytes, ...]) -> list[list[bytes]]:
        return [[member, rng.choice(values)] for member in members(count)]

    requests = [[b"ZADD", b"z", b"0", b"y" * 65]]  # in a new sorted set, Redis 7.0 stores some -0 as 0
    for _ in range(12):
        count = rng.choice((1, TOGETHER_MIN, 130, 600))
        scores = pairs(count, (b"0", b"-0", b"1", b"2.5", b"-3", b"inf", b"-inf"))
        if rng.random() < 0.5:
            scores = [[member, score] for member, score in dict(scores).items()]
        requests += [
            rng.choice(
                [
                    [b"SADD", b"s", *members(count)],
                    [b"SREM", b"s", *members(count)],
                    [b"HSET", b"h", *chain(*pairs(count, (b"", b"1", b"v" * 64, b"v" * 65)))],
                    [b"HDEL", b"h", *members(count)],
                    [b"ZADD", b"z", *rng.choice(OPTIONS).split(), *chain(*(pair[::-1] for pair in scores))],
                    [b"ZREM", b"z", *members(count)],
                    [b"RPUSH", b"l", *members(count)],
                    [b"LPUSH", b"l", *members(count)],
                ]
            ),
            *(line.encode().split() for line in READS.split("|")),
        ]
    # The fixed seeds never show the difference, so they are compared exactly.
    may_differ = times() and any(map(overflows_an_intset, requests)) and not redis_server.is_newer()
    compare(oracle, requests, proto, without_intsets if may_differ else without_small_sets)

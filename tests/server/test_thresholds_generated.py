"""Generated commands get the same replies beyond all size thresholds, however a client wraps them.

The commands are those of the other generated comparisons.  Here they go to whole nodes: leaders, followers
and nodes without a replica, in memory and on stores that make every read wait.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator, Sequence

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.node.hosting.replica_storage import MemoryStorage
from redraft.simulation.world.thresholds import scaled_down
from tests.support.campaign import first_then_slow, runs, seeds
from tests.support.commands.json_model import Model
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import TOLERANCE, Oracle, difference, requests_of
from tests.support.commands.strategies import untied
from tests.support.node.slow_stores import OnSlowStores, Site
from tests.support.requests import all_types as types
from tests.support.requests import field_expiry as fields
from tests.support.requests import newer_streams as streams
from tests.support.requests import several_groups as groups
from tests.support.requests.wrappings import (
    WRAPPINGS,
    Send,
    in_multi,
    in_script,
)
from tests.support.server.oracle_connections import Theirs
from tests.support.server.served_cluster import ServedCluster
from tests.support.server.three_groups import Told, Words, play


def _may_block(words: Words) -> bool:
    row = COMMANDS_BY_NAME.get(words[0].lower())
    return bool(row and row.blocks and (row.group != "stream" or b"BLOCK" in map(bytes.upper, words)))


def wrapped(send: Send, requests: list[Words], seed: int, between: Callable[[], None] = lambda: None) -> Told:
    """Send a few requests at a time, in wrappings that the seed chooses, and then read all keys."""
    rng, replies = random.Random(seed), []
    if rng.random() < 0.5:  # Long values become long enough to be uploaded.
        requests = [[word.replace(b"x" * 50, b"x" * 350) for word in words] for words in requests]
    send([[b"FLUSHALL"], [b"SELECT", rng.choice([b"0", b"0", b"9"])]])
    while some := requests[len(replies) : len(replies) + rng.choice([1, 2, 4, 9])]:
        wrapping = rng.choice(WRAPPINGS)
        if wrapping is in_script and any(map(_may_block, some)):  # Redis 7.0 refuses these in a script.
            wrapping = in_multi
        replies += wrapping(send, some)
        if rng.random() < 0.3:
            between()
    contents = play([], lambda _number, words: send([words])[0])
    return [*zip(requests, replies, strict=True), *contents]


class OnBothStorages(OnSlowStores):
    """The nodes with even numbers keep their keys in memory."""

    def states(self, number, worker):
        return super().states(number, worker) if number % 2 else MemoryStorage()


def ours(served: ServedCluster, requests: list[Words], seed: int) -> Told:
    """Return the replies of the node that the seed chooses, which also chooses the protocol."""
    client = served.client(1 + seed // 2 % len(served.fronts), proto=2 + seed % 2)

    def send(some: list[Words]) -> list[bytes]:
        client.send(b"".join(map(encode_request, some)))
        return [client.reply() for _ in some]

    with client.sock:
        return wrapped(send, requests, seed, lambda: Site.checkpoint(served))


def known(words: Sequence[bytes], reply: bytes) -> bytes:
    """Remove what the other comparisons remove, and times, as these nodes have a simulated clock."""
    if words[0].lower() in TOLERANCE:
        return re.sub(rb":\d+", b":1", reply)
    reply = re.sub(rb":1[6-9]\d{11}\r\n", b":1700000000000\r\n", reply)
    if b"CLAIM" in words:
        return streams.known(words, reply.replace(b":-", b":0"))  # Delivery counts may wrap round.
    return groups.known(words, types.known(words, reply))


def check(told: Told, expected: Told) -> None:
    count = min(len(told), len(expected))
    replies = ([reply for _, reply in each[:count]] for each in (told, expected))
    found = difference([words for words, _ in expected[:count]], *replies, known)
    assert not found, found
    assert len(told) == len(expected)


@pytest.fixture(params=first_then_slow([3, 1]), ids="{} groups".format)
def group_count(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def scaled(group_count: int) -> Iterator[ServedCluster]:
    """Four nodes whose thresholds are scaled down."""
    with scaled_down(), ServedCluster(4, OnBothStorages, groups=group_count) as served:
        yield served


FILLED = {
    "hashes": "HSET ? f 1 g 2 h 3 1 4 {} 5",
    "lists": "RPUSH ? a b 1 a c 2 {}",
    "sets": "SADD ? a b 1 2 ?? {}",
    "sort": "RPUSH ? 3 1 2 -3 10",
    "sorted sets": "ZADD ? 0 a 0 b 0 c 0 ?? 0 {}",
    "strings": "SET ? " + "0123456789" * 6,
    "bitmaps": "SETRANGE ? 20 " + "0123456789" * 6,
}
"""Requests that make a key larger than the thresholds."""


def sequences(family: str) -> st.SearchStrategy[list[Words]]:
    """Requests for one type and for the whole keyspace, after some that make large and expiring keys."""
    filled = "|".join(FILLED.get(family, "").replace("?", key) for key in "abc")
    beginning = groups.BEGINNING.get(family, []) + requests_of(f"{filled}|SET x 1 EX 9999|SET y 2 EX 9999")
    several = st.one_of(*groups.SEVERAL[family].values(), *groups.SEVERAL["hashes"].values())
    kinds = [*[groups.FILLING[family]] * 8, *[several] * 3, types.KEYSPACE, st.just([b"KEYS", b"*"])]
    one = st.sampled_from(kinds).flatmap(lambda kind: kind).filter(is_comparable)
    return st.lists(one, min_size=25, max_size=50).map(
        lambda drawn: untied(groups.with_consumers(beginning + drawn))
    )


def is_comparable(words: Words) -> bool:
    """Whether a reply depends neither on the clock nor on the number of groups."""
    is_short_lived = words[0] in {b"RESTORE", b"PSETEX", b"PEXPIRE"} or b"PX" in words
    return (
        groups.steady(words) and words[0] != b"SCAN" and not (is_short_lived and {b"100", b"5000"} & {*words})
    )


@pytest.mark.matrix
@pytest.mark.slow
@pytest.mark.parametrize("family", groups.SEVERAL)
@settings(max_examples=runs(5, 30), phases=[Phase.generate], suppress_health_check=list(HealthCheck))
@given(data=st.data(), seed=st.integers(0, 9999))
def test_wrapped_commands_get_redis_replies(
    redis_server: Oracle, scaled: ServedCluster, family: str, data: st.DataObject, seed: int
) -> None:
    requests, theirs = data.draw(sequences(family)), Theirs(redis_server, 2 + seed % 2)
    expected = wrapped(lambda some: [theirs.ask(1, words) for words in some], requests, seed)
    check(ours(scaled, requests, seed), expected)


def json_requests(seed: int) -> list[Words]:
    model = Model(seed)
    return [model.step()[0] for _ in range(60)]


def field_requests(seed: int) -> list[Words]:
    drawn = drawn_requests(seed, 60, fields.FORMS, **fields.POOLS)
    return [words for words in drawn if words[0] not in {b"MULTI", b"EXEC", b"EVAL"}]


def stream_requests(seed: int) -> list[Words]:
    drawn = drawn_requests(seed, 50, streams.GROUP_FORMS, **streams.GROUP_POOLS)
    return requests_of(streams.TWO_GROUPS) + drawn


def bloom_requests(seed: int) -> list[Words]:
    forms = """BF.RESERVE <key> 0.01 2 | BF.MADD <key> <item> <item> <item> | BF.ADD <key> <item>
        BF.MEXISTS <key> <item> <item> | BF.SCANDUMP <key> 1 | COPY <key> <key> REPLACE
        BF.INFO <key> | RENAME <key> <key>"""
    return drawn_requests(seed, 40, forms, item="1 | 2 | 3 | 4 | 5 | " + "x" * 60)


def keyspace_requests(seed: int) -> list[Words]:
    forms = """SET <key> <value> EX 9999 | MSET a <value> b <value> x <value> y 1 | SADD {a}s 1 2 3 <value>
        MSETEX 2 <key> <value> <key> <value> EX 9999 | SET <key> <value> IFEQ <value> GET | DIGEST <key>
        KEYS * | KEYS ? | SCAN 0 COUNT 99 | DBSIZE | MOVE <key> 9 | COPY <key> <key> DB 9 | SWAPDB 0 9
        MGET a b c x y | EXISTS a b c x y | APPEND <key> <value> | DELEX <key> IFNE <value> | FLUSHDB"""
    return drawn_requests(seed, 40, forms, value="1 | " + "x" * 60)


@pytest.mark.matrix
@pytest.mark.slow
@pytest.mark.parametrize(
    "draw", [json_requests, field_requests, stream_requests, bloom_requests, keyspace_requests]
)
def test_thresholds_change_no_reply_that_redis_7_lacks(
    group_count: int, draw: Callable[[int], list[Words]]
) -> None:
    """Other tests check the replies below the thresholds."""
    with ServedCluster(1, groups=group_count) as served:
        expected = {seed: ours(served, draw(seed), seed) for seed in seeds(4, 24)}
    with scaled_down(), ServedCluster(4, OnBothStorages, groups=group_count) as served:
        for seed, told in expected.items():
            print("seed", seed)
            check(ours(served, draw(seed), seed), told)


@pytest.mark.parametrize("wrapping", [in_multi, in_script])
def test_keys_lists_many_expiring_keys_beside_a_write(scaled: ServedCluster, wrapping) -> None:
    client = scaled.client()
    for key in "abcdefgh":
        client.call("SET", key, 1, "EX", 999)
    replies = wrapping(lambda some: [client.ask(*words) for words in some], requests_of("DEL a|KEYS [ab]"))
    assert replies == [b":1\r\n", b"*1\r\n$1\r\nb\r\n"]

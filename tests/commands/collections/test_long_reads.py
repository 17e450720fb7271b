"""Replies that are made in slices equal those made in one go, whatever is written in between."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.base.long_reply import whole
from redraft.commands.collections.long_read import LongRead
from redraft.commands.collections.member_reader import MembersGoneError
from tests.rules import checks, raft_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import set_native_limits, without_packing
from tests.support.commands.reading_group import Group
from tests.support.commands.short_pieces import use_short_pieces
from tests.support.storage.engines import ENGINES

KEY = b"k"
OTHER, SMALL, PACKED = b"other", b"small", b"packed"
"""Sets that are combined with that of `KEY`."""
LONG = 8
"""The sizes that the tests set: reads of more members are long, and are made in slices of fewer."""
SLICE = 5


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.commands.collections.collection.LONG_READ_MEMBERS", LONG)
    monkeypatch.setattr("redraft.commands.collections.member_reader.SLICE_MEMBERS", SLICE)
    monkeypatch.setattr("redraft.commands.collections.member_reader.SLICE_BYTES", 200)
    monkeypatch.setattr("redraft.commands.collections.long_read.SLICE_MEMBERS", SLICE)
    monkeypatch.setattr("redraft.commands.collections.long_read.LARGE_REPLY_BYTES", 100)
    monkeypatch.setattr("redraft.commands.reply.UNCOPIED_BYTES", 50)
    set_native_limits(monkeypatch, read_members=LONG, read_bytes=1000)
    monkeypatch.setattr("redraft.commands.strings.long_string_reads.LONG_READ_BYTES", LONG)
    monkeypatch.setattr("redraft.commands.strings.comparisons.LONG_READ_BYTES", LONG)
    use_short_pieces(monkeypatch)


@pytest.fixture(params=ENGINES)
def group(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Group]:
    made = Group(request.param, tmp_path)
    made.write(b"SADD", PACKED, b"7", b"x", b"4")
    with without_packing():
        yield made
    made.engine.close()


def finish(read: LongRead) -> bytes:
    """Make the other slices."""
    while True:
        try:
            next(read.slices)
        except StopIteration as end:
            reply: bytes = end.value
            return reply


def member(rng: random.Random) -> bytes:
    return b"%d" % rng.randrange(60) * rng.choice([1, 1, 1, 30])


def random_write(rng: random.Random, kind: str) -> tuple[bytes, ...]:
    """Return a command that changes some of a collection's members."""
    some = [member(rng) for _ in range(rng.choice([1, 3, 40]))]
    pairs = [part for each in some for part in (each, member(rng))]
    scored = [part for each in some for part in (b"%d" % rng.randint(-3, 3), each)]
    sides = (b"LPUSH", b"RPUSH")
    index = b"%d" % rng.randrange(5)
    writes: dict[str, list[tuple[bytes, ...]]] = {
        "string": [
            (b"APPEND", KEY, some[0][:5]),
            (b"SETRANGE", KEY, b"%d" % rng.randrange(60), some[0]),
            (b"SETRANGE", b"second", b"%d" % rng.randrange(60), some[0]),
        ],
        "hash": [(b"HSET", KEY, *pairs), (b"HDEL", KEY, *some)],
        "set": [(b"SADD", KEY, *some), (b"SREM", KEY, *some), (b"SPOP", KEY)],
        "list": [
            (rng.choice(sides), KEY, *some),
            (b"LTRIM", KEY, index, b"60"),
            (b"RPOP", KEY),
            (b"LSET", KEY, index, some[0]),
            (b"LINSERT", KEY, b"AFTER", some[0], b"new"),
            (b"LREM", KEY, b"1", some[0]),
        ],
        "zset": [(b"ZADD", KEY, *scored), (b"ZREM", KEY, *some), (b"ZPOPMIN", KEY)],
        "stream": [(b"XADD", KEY, b"*", *pairs), (b"XTRIM", KEY, b"MAXLEN", b"25")],
    }
    return rng.choice(writes[kind])


def random_read(rng: random.Random, kind: str) -> tuple[bytes, ...]:
    """Return a command that reads all of a collection, or a range."""
    ends = (b"%d" % rng.randint(-40, 5), b"%d" % rng.randint(-5, 40))
    scores = (rng.choice([b"-inf", b"-2", b"(0"]), rng.choice([b"+inf", b"2", b"(1"]))
    limit = rng.choice([(), (b"LIMIT", b"%d" % rng.randrange(30), b"%d" % rng.randint(-1, 30))])
    with_scores = rng.choice([(), (b"WITHSCORES",)])
    reads: dict[str, list[tuple[bytes, ...]]] = {
        "string": [
            (b"GET", KEY),
            (b"GETRANGE", KEY, *ends),
            (b"MGET", KEY, OTHER, b"second", KEY),
            (b"DIGEST", KEY),
        ],
        "hash": [(b"HGETALL", KEY), (b"HKEYS", KEY), (b"HVALS", KEY), (b"DUMP", KEY)],
        "set": [
            (b"SMEMBERS", KEY),
            (b"DUMP", KEY),
            (b"SINTERCARD", b"2", KEY, OTHER, b"LIMIT", rng.choice([b"0", b"7"])),
            (b"SUNION", OTHER, KEY, b"none"),
            (b"SINTER", KEY, OTHER),
            (b"SDIFF", KEY, OTHER, SMALL),
            (rng.choice([b"SUNION", b"SINTER", b"SDIFF"]), *rng.sample([KEY, PACKED], 2)),
        ],
        "list": [(b"LRANGE", KEY, b"0", b"-1"), (b"LRANGE", KEY, *ends), (b"DUMP", KEY)],
        "zset": [
            (b"ZRANGE", KEY, *ends, *rng.choice([(), (b"REV",)]), *with_scores),
            (b"ZRANGEBYSCORE", KEY, *scores, *limit, *with_scores),
            (b"ZREVRANGEBYSCORE", KEY, *scores[::-1], *limit, *with_scores),
            (b"ZRANGEBYLEX", KEY, b"-", b"[4", *limit),
            (b"DUMP", KEY),
            (b"ZINTERCARD", b"2", *rng.choice([(KEY, OTHER), (KEY, KEY)])),
        ],
        "stream": [
            (b"XRANGE", KEY, b"-", b"+", *rng.choice([(), (b"COUNT", b"20")])),
            (b"XREVRANGE", KEY, b"+", b"-"),
        ],
    }
    return rng.choice(reads[kind])


@pytest.mark.slow
@checks(raft_rules.LONG_READ_IS_ATOMIC)
@pytest.mark.parametrize("seed", seeds(1, 6))
@pytest.mark.parametrize("kind", ["string", "hash", "set", "list", "zset", "stream"])
def test_slices_show_the_state_at_the_start(group: Group, kind: str, seed: int) -> None:
    """Also if their members are changed, deleted and added between the slices."""
    rng = random.Random(seed)
    steps = sliced = changed = 0
    group.write(b"SADD", OTHER, *(b"%d" % number for number in range(0, 60, 2)))
    group.write(b"SADD", SMALL, b"1", b"2", b"3", b"5")
    for _ in range(40):
        while True:
            group.write(*random_write(rng, kind))
            if rng.random() < 0.3:
                break
        words, proto = random_read(rng, kind), rng.choice([2, 3])
        expected = group.read(words, proto)
        reply = group.read(words, proto, long=True)
        if type(reply) is LongRead:
            sliced += 1
            try:
                while True:
                    for _ in range(rng.choice([0, 1, 3])):
                        group.write(*random_write(rng, kind))
                        group.write(rng.choice([b"SADD", b"SREM"]), OTHER, b"%d" % rng.randrange(60))
                    if rng.random() < 0.5:
                        group.checkpoint(steps)
                        steps += 1
                    next(reply.slices)
            except StopIteration as end:
                reply = end.value
            except MembersGoneError:
                assert group.read((b"EXISTS", KEY)) == b":0\r\n"
                continue
            changed += group.read(words, proto) != expected
        reply = whole(reply)
        if words[0] in (b"SUNION", b"SINTER", b"SDIFF"):  # in any order
            assert reply.split(b"\r\n")[0] == expected.split(b"\r\n")[0]
            reply, expected = (b"".join(sorted(each.split(b"\r\n"))) for each in (reply, expected))
        assert reply == expected, f"seed {seed}: {words}"
        assert not group.keyspace.readers
    assert sliced > 5, f"seed {seed}"
    assert changed > 3, f"seed {seed}"


def test_few_long_elements_of_many_are_sent_in_pieces(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """The average says nothing of these."""
    monkeypatch.setattr("redraft.commands.lists.list_commands.LONG_READ_BYTES", 1000)
    group.write(b"RPUSH", KEY, *[b"x"] * 100, *[b"long" * 100] * 4)
    words = (b"LRANGE", KEY, b"-4", b"-1")
    reply = group.read(words, long=True)
    assert type(reply) is LongRead
    assert whole(finish(reply)) == group.read(words)
    assert type(group.read((b"LRANGE", KEY, b"0", b"3"), long=True)) is bytes


@pytest.mark.parametrize(
    "read",
    [
        "DUMP set",
        "DUMP list",
        "DUMP hash",
        "DUMP zset",
        "SINTERCARD 2 set set",
        "ZINTERCARD 2 zset set LIMIT 25",
    ],
)
def test_dumps_and_counts_of_long_collections_are_sliced(group: Group, read: str) -> None:
    members = [b"%d" % number for number in range(30)]
    group.write(b"SADD", b"set", *members)
    group.write(b"RPUSH", b"list", *members)
    group.write(b"HSET", b"hash", *members)
    group.write(b"ZADD", b"zset", *(part for each in members for part in (b"-" + each, each)))
    words = tuple(read.encode().split())
    reply = group.read(words, long=True)
    assert type(reply) is LongRead
    assert whole(finish(reply)) == group.read(words)


def test_dump_of_a_long_hash_keeps_the_expiry_times_of_its_fields(group: Group) -> None:
    group.write(b"HSET", KEY, *(b"%d" % number for number in range(30)))
    group.write(b"HEXPIRE", KEY, b"100", b"FIELDS", b"1", b"0")
    assert group.read((b"DUMP", KEY), long=True) == group.read((b"DUMP", KEY))


@pytest.mark.parametrize(
    ("read", "write"),
    [
        ("DUMP zset", "ZREMRANGEBYRANK zset 10 25"),
        ("ZRANGE zset 0 -1", "ZREMRANGEBYSCORE zset 10 25"),
        ("ZINTERCARD 2 zset zset", "ZREMRANGEBYRANK zset 10 25"),
        ("LRANGE list 0 -1", "LTRIM list 0 10"),
        ("XRANGE stream - +", "XTRIM stream MAXLEN 3"),
    ],
)
def test_read_starts_again_after_a_removal_in_slices(
    group: Group, monkeypatch: pytest.MonkeyPatch, read: str, write: str
) -> None:
    """Such a removal keeps no old values, so the reply would lack the members that it had not reached."""
    monkeypatch.setattr("redraft.commands.collections.collection.slice_size_of", lambda _record: SLICE)
    members = [b"%d" % number for number in range(30)]
    group.write(b"RPUSH", b"list", *members)
    group.write(b"ZADD", b"zset", *(part for each in members for part in (each, each)))
    for each in members:
        group.write(b"XADD", b"stream", b"*", each, each)
    reply = group.read(tuple(read.encode().split()), long=True)
    assert type(reply) is LongRead
    group.write(*write.encode().split())
    with pytest.raises(MembersGoneError):
        finish(reply)

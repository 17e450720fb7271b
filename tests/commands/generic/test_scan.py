"""SCAN over one or several groups: complete, limited by COUNT, and the same on every replica."""

from __future__ import annotations

import random
import re
from contextlib import closing
from itertools import product
from pathlib import Path
from zlib import crc32

import pytest

from redraft.accel.scan import key_slot
from redraft.base.databases import prefix_of
from redraft.commands.collections import member_scan
from redraft.commands.context import Context
from redraft.commands.generic.keyspace_commands import CURSOR_POSITION_BITS, stored_cursor
from redraft.commands.reply import array, bulk, bulk_array
from redraft.commands.splitmix import SplitMix64
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS, contiguous_ranges, decode_slots
from tests.rules import checks, storage_rules
from tests.support.commands.executors import without_packing
from tests.support.commands.oracle import execute_one
from tests.support.storage.engines import ENGINES, write_checkpoint

NOW_MS = 1_700_000_000_000
DATABASE_COMMANDS = (b"FLUSHDB", b"KEYS", b"RANDOMKEY", b"SCAN")


def cluster(groups: int) -> list[Context]:
    """Return contexts of groups that share all slots."""
    contexts = []
    for first, last in contiguous_ranges(groups):
        ctx = Context(Keyspace(HashEngine(), range(first, last + 1)))
        ctx.begin(now_ms=NOW_MS, write=True)
        contexts.append(ctx)
    return contexts


def owner(contexts: list[Context], slot: int) -> Context:
    """Return the context of the group that owns a slot."""
    return next(ctx for ctx in contexts if ctx.keyspace.slots[0] <= slot <= ctx.keyspace.slots[-1])


def scan(contexts: list[Context], cursor: int, *options: bytes) -> tuple[int, list[bytes]]:
    """Send SCAN to the group of the cursor's slot, like a node; return the next cursor and the keys."""
    ctx = owner(contexts, cursor >> CURSOR_POSITION_BITS)
    reply = execute_one(ctx, [b"SCAN", b"%d" % cursor, *options])
    match = re.match(rb"\*2\r\n\$\d+\r\n(\d+)\r\n\*(\d+)\r\n", reply)
    assert match is not None
    keys = re.findall(rb"\$\d+\r\n([^\r]*)\r\n", reply[match.end() :])
    assert len(keys) == int(match[2])
    assert int(match[1]) < 2**53
    return int(stored_cursor(match[1])), keys


def scan_all(contexts: list[Context], *options: bytes, limit: int = 100_000) -> list[bytes]:
    """Return the keys of a complete iteration, including duplicates."""
    cursor, found = scan(contexts, 0, *options)
    for _ in range(limit):
        if cursor == 0:
            return found
        cursor, keys = scan(contexts, cursor, *options)
        found += keys
    raise AssertionError("the scan does not end")


def fill(contexts: list[Context], names: list[bytes]) -> None:
    """Set each key at its group."""
    for name in names:
        execute_one(owner(contexts, key_slot(name)), [b"SET", name, b"v"])


@pytest.mark.parametrize("groups", [1, 3])
@pytest.mark.parametrize("count", [1, 10, 1000])
def test_scan_returns_each_key_once(groups: int, count: int) -> None:
    """Without changes, for any COUNT and number of groups."""
    contexts = cluster(groups)
    names = [b"key:%d" % number for number in range(300)] + [b"{tag}%d" % number for number in range(700)]
    fill(contexts, names)
    assert sorted(scan_all(contexts, b"COUNT", b"%d" % count)) == sorted(names)


@checks(storage_rules.SCAN_CURSOR_PORTABLE)
def test_scan_returns_keys_that_exist_throughout() -> None:
    """While other keys are created and deleted, in small and in large slots."""
    seed = random.randrange(2**32)
    print("seed", seed)
    rng = random.Random(seed)
    contexts = cluster(2)
    stay = [b"stay:%d" % number for number in range(200)] + [b"{big}%d" % number for number in range(800)]
    fill(contexts, stay)
    cursor, found = scan(contexts, 0, b"COUNT", b"7")
    while cursor:
        name = rng.choice([b"{big}go:%d", b"go:%d"]) % rng.randrange(100)
        execute_one(owner(contexts, key_slot(name)), [rng.choice([b"SET", b"GETSET"]), name, b"v"])
        name = rng.choice([b"{big}go:%d", b"go:%d"]) % rng.randrange(100)
        execute_one(owner(contexts, key_slot(name)), [rng.choice([b"DEL", b"UNLINK"]), name])
        cursor, keys = scan(contexts, cursor, b"COUNT", b"7")
        found += keys
    assert set(stay) <= set(found)


def test_scan_examines_about_count_keys() -> None:
    """More only if several keys have the same position."""
    contexts = cluster(1)
    fill(
        contexts, [b"{big}%d" % number for number in range(2000)] + [b"%d" % number for number in range(2000)]
    )
    cursor, keys = scan(contexts, 0, b"COUNT", b"100")
    while cursor:
        assert 100 <= len(keys) <= 102
        cursor, keys = scan(contexts, cursor, b"COUNT", b"100")


@pytest.mark.parametrize("command", ["SCAN 0", "SSCAN set 0", "HSCAN hash 0", "ZSCAN zset 0"])
@without_packing()
def test_scan_limits_count(monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    """A call returns a limited number of members, and a cursor for the rest; entries of version 1 do not."""
    monkeypatch.setattr(member_scan, "SCAN_COUNT_MAX", 10)
    (ctx,) = cluster(1)
    members = [b"%d" % number for number in range(100)]
    execute_one(ctx, [b"SADD", b"set", *members])
    execute_one(ctx, [b"HSET", b"hash", *members])
    execute_one(ctx, [b"ZADD", b"zset", *members])
    for member in members:
        execute_one(ctx, [b"SET", member, b""])
    request = [*command.encode().split(), b"COUNT", b"1000000"]
    assert not execute_one(ctx, request).startswith(b"*2\r\n$1\r\n0\r\n")
    ctx.begin(now_ms=NOW_MS, write=True, version=1)
    assert execute_one(ctx, request).startswith(b"*2\r\n$1\r\n0\r\n")


@checks(storage_rules.SCAN_CURSOR_PORTABLE)
def test_scan_cursor_is_valid_on_another_replica() -> None:
    """Even if that replica created its keys in another order."""
    names = [b"{big}%d" % number for number in range(1000)] + [b"key:%d" % number for number in range(100)]
    here, there = cluster(1), cluster(1)
    fill(here, names)
    fill(there, random.Random(1).sample(names, len(names)))
    cursor, found = scan(here, 0)
    turn = 0
    while cursor:
        turn += 1
        cursor, keys = scan((here, there)[turn % 2], cursor)
        found += keys
    assert sorted(found) == sorted(names)


def test_scan_filters_by_pattern_type_and_deadline() -> None:
    """Expired keys are skipped, in reads too."""
    contexts = cluster(1)
    fill(contexts, [b"a1", b"a2", b"b1"])
    execute_one(contexts[0], [b"SET", b"a3", b"v", b"PX", b"10"])
    assert sorted(scan_all(contexts, b"MATCH", b"a*")) == [b"a1", b"a2", b"a3"]
    assert len(scan_all(contexts, b"TYPE", b"STRING")) == 4
    assert scan_all(contexts, b"TYPE", b"list") == []
    for write in (False, True):
        contexts[0].begin(now_ms=NOW_MS + 10, write=write)
        assert sorted(scan_all(contexts, b"MATCH", b"a*")) == [b"a1", b"a2"]


def test_scan_of_an_empty_keyspace() -> None:
    """One call per group is enough."""
    assert scan(cluster(1), 0) == (0, [])
    assert scan_all(cluster(3), limit=3) == []


def test_scan_cursor_beyond_the_slots_is_the_end() -> None:
    """An invalid cursor is not an error, but ends the iteration."""
    contexts = cluster(1)
    for cursor in (SLOTS << CURSOR_POSITION_BITS, 2**64 - 1):
        assert execute_one(contexts[0], [b"SCAN", b"%d" % cursor]) == b"*2\r\n$1\r\n0\r\n*0\r\n"


def test_keys_of_a_slot_are_counted_and_listed() -> None:
    """CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT."""
    (ctx,) = cluster(1)
    fill([ctx], [b"{tag}1", b"{tag}2", b"{tag}3"])
    slot = b"%d" % key_slot(b"tag")
    assert execute_one(ctx, [b"CLUSTER", b"COUNTKEYSINSLOT", slot]) == b":3\r\n"
    assert execute_one(ctx, [b"CLUSTER", b"GETKEYSINSLOT", slot, b"2"]).startswith(b"*2\r\n$6\r\n{tag}")
    assert execute_one(ctx, [b"CLUSTER", b"GETKEYSINSLOT", slot, b"0"]) == b"*0\r\n"
    assert execute_one(ctx, [b"CLUSTER", b"COUNTKEYSINSLOT", b"16384"]) == b"-ERR Invalid slot\r\n"
    assert (
        execute_one(ctx, [b"CLUSTER", b"GETKEYSINSLOT", b"1", b"-1"])
        == b"-ERR Invalid slot or number of keys\r\n"
    )


@pytest.mark.parametrize("kind", ENGINES)
def test_scan_filters_without_looking_keys_up(kind: str, tmp_path: Path) -> None:
    """Types and expiry times come with the keys, from stored records, their heads and the memtable."""
    with closing(ENGINES[kind](tmp_path)) as engine:
        ctx = Context(Keyspace(engine, range(SLOTS)))
        ctx.begin(now_ms=NOW_MS, write=True)
        kept = []
        for age in (b"old", b"new"):
            write_checkpoint(engine)
            execute_one(ctx, [b"SADD", age, b"member"])
            for size in (1, 2000):
                kept.append(b"{%d}%b" % (size, age))
                execute_one(ctx, [b"SET", kept[-1], b"v" * size, b"PX", b"11"])
                execute_one(ctx, [b"SET", kept[-1] + b":due", b"v" * size, b"PX", b"10"])
        ctx.begin(now_ms=NOW_MS + 10, write=False)
        engine.get = lambda _slot, key: pytest.fail(f"{key!r} was looked up")
        assert sorted(scan_all([ctx], b"COUNT", b"3")) == sorted([*kept, b"old", b"new"])
        assert sorted(scan_all([ctx], b"TYPE", b"string")) == sorted(kept)
        beyond_slot = key_slot(b"old") << CURSOR_POSITION_BITS | 1 << 40
        assert b"old" not in scan([ctx], beyond_slot)[1]


def test_scan_stops_at_a_slot_of_another_group() -> None:
    ctx = Context(Keyspace(HashEngine(), [0, 1, 2, 4, 7, 8]))
    stops = [scan([ctx], slot << CURSOR_POSITION_BITS)[0] >> CURSOR_POSITION_BITS for slot in (0, 2, 4, 7)]
    assert stops == [3, 3, 5, 9]


@pytest.mark.parametrize("others", [0, 20])
def test_members_with_one_hash_are_on_one_page(others: int) -> None:
    """Both words have the same CRC-32, and so have all their pairs."""
    (ctx,) = cluster(1)
    ctx.keyspace.settings = ctx.keyspace.settings._replace(set_max_listpack_entries=0)
    alike = sorted(map(b"".join, product((b"plumless", b"buckeroo"), repeat=2)))
    execute_one(ctx, [b"SADD", b"s", *alike, *(b"%d" % number for number in range(others))])
    start = crc32(alike[0])
    reply = execute_one(ctx, [b"SSCAN", b"s", b"%d" % start, b"COUNT", b"1"])
    assert reply == array([bulk(b"%d" % (start + 1 if others else 0)), bulk_array(alike)])


def test_randomkey_chooses_by_rank_over_all_slots() -> None:
    """Log entries depend on the choice, so skipping slots must not shift it."""
    (ctx,) = contexts = cluster(1)
    names = sorted((b"%d" % number for number in range(200)), key=lambda name: (key_slot(name), name))
    fill(contexts, names)
    for seed in range(50):
        ctx.begin(now_ms=NOW_MS, write=True, seed=seed)
        assert execute_one(ctx, [b"RANDOMKEY"]) == bulk(names[SplitMix64(seed).below(len(names))])


@pytest.mark.matrix
@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("line", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "KEYS *", "RANDOMKEY", "SCAN 0"])
@pytest.mark.parametrize("kind", ENGINES)
@pytest.mark.slow
def test_command_on_all_keys_skips_empty_slots(kind: str, line: str, database: int, tmp_path: Path) -> None:
    """Its work follows the number of keys, not the 16,384 slots."""
    with closing(ENGINES[kind](tmp_path)) as engine:
        ctx, prefix = Context(Keyspace(engine, range(SLOTS))), prefix_of(database)
        ctx.begin(now_ms=NOW_MS, write=True)
        execute_one(ctx, [b"SET", prefix + b"alice", b"1"])
        visited, size_of = set(), engine.slot_size
        engine.slot_size = lambda slot: visited.add(slot) or size_of(slot)
        words = line.encode().split()
        reply = execute_one(ctx, [*words, prefix] if database and words[0] in DATABASE_COMMANDS else words)
        assert reply == b"+OK\r\n" or b"alice" in reply
        assert visited <= {0, key_slot(b"alice")}


def test_randomkey_chooses_by_rank_over_separate_runs_of_slots() -> None:
    """The keys of slots that the command doesn't cover have no rank."""
    (ctx,) = contexts = cluster(1)
    names = sorted((b"%d" % number for number in range(200)), key=lambda name: (key_slot(name), name))
    fill(contexts, names)
    ranges = b"0-3000,3002,9000-12000,16383"
    names = [name for name in names if key_slot(name) in decode_slots(ranges)]
    for seed in range(50):
        ctx.begin(now_ms=NOW_MS, write=True, seed=seed)
        reply = execute_one(ctx, [b"REDRAFT", b"SLOTS", ranges, b"RANDOMKEY"])
        assert reply == bulk(names[SplitMix64(seed).below(len(names))])

"""Small collections are one record: its bytes, its order, its limits, and the conversion beyond them."""

from __future__ import annotations

import random

import pytest

from redraft.accel.scan import key_slot
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.commands.reply import bulk_array
from redraft.commands.sets.members import Members
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.storage.engine.value_record import collection_id, deadline_of, payload
from tests.support.campaign import runs
from tests.support.commands.executors import check_captured, check_counts, executed, new_context
from tests.support.commands.oracle import Oracle, compare, context, requests_of, without_small_sets


def ask(ctx: Context, script: str) -> bytes:
    """Execute a script; return the last reply."""
    return executed(ctx, requests_of(script), 2)[-1]


def record_of(ctx: Context) -> bytes:
    record = ctx.keyspace.engine.get(key_slot(b"k"), b"k")
    assert record is not None
    return record


def many(pattern: str, count: int) -> str:
    """Return a pattern for each number below `count`, in descending order."""
    return " ".join(pattern.replace("#", str(number)) for number in reversed(range(count)))


@pytest.mark.parametrize(
    ("script", "record"),
    [
        ("HSET k b 1 a {}|HSET k b 22", b"H\0\2\1b\00222\1a\0"),
        ("SADD k b a", b"S\0\2\1b\1a"),
        ("SADD k 1 -2", b"I\0\2" + bytes.fromhex("fffffffffffffffe 0000000000000001")),
        ("ZADD k 1 a -0 b", b"Z\0\2" + bytes.fromhex("8000000000000000 0162 bff0000000000000 0161")),
        ("LPUSH k a bc", b"L\0\2\2bc\1a"),
    ],
)
def test_packed_records_have_these_bytes(script: str, record: bytes) -> None:
    """They take no id and count as their length; entries of version 1 make none."""
    ctx = context()
    ask(ctx, script)
    assert record_of(ctx) == record
    assert (ctx.keyspace.collections_made, ctx.keyspace.data_bytes) == (0, len(b"k" + record))
    older = new_context()
    for version in (semantics.OLDEST, semantics.RELEASE_0_2):
        older.begin(now_ms=1, write=True, version=version)
        ask(older, script)
        assert collection_id(record_of(older)) == 1


@pytest.mark.parametrize(
    ("script", "order"),
    [
        ("SADD k b a c|SREM k b|SADD k b a", "a c b"),
        ("SADD k 3 1 a 2", "1 3 a 2"),
        ("SADD k a 3 1 b|SREM k a", "3 1 b"),
        ("SADD s c a b|SADD t a b c d|SINTERSTORE k t s", "c a b"),
        ("SADD s 5|SADD t 2 b 1|SUNIONSTORE k s t", "2 5 b 1"),
        ("SADD s c a b|SADD t a|SDIFFSTORE k s t", "c b"),
        ("SADD s c a|SADD t b|SMOVE t s b|COPY s u|RENAME u k", "c a b"),
    ],
)
def test_small_sets_have_the_order_of_redis_7_2(oracle: Oracle, script: str, order: str) -> None:
    """It survives DUMP and RESTORE.  Redis 7.0 defines none."""
    ctx, expected = context(), bulk_array(order.encode().split())
    assert ask(ctx, script + "|SMEMBERS k") == ask(ctx, "SORT k BY nosort") == expected
    executed(ctx, [[b"RESTORE", b"copy", b"0", payload(ask(ctx, "DUMP k"))]], 2)
    assert ask(ctx, "SMEMBERS copy") == expected
    compare(oracle, requests_of(script + "|SMEMBERS k"), 2)


READS = {
    "H": "HGETALL k|HKEYS k|HVALS k|HSCAN k 0 COUNT 9999|HMGET k f0 f7 x|HLEN k|HRANDFIELD k 999",
    "S": "SMEMBERS k|SSCAN k 0 COUNT 9999|SMISMEMBER k 0 m0 x|SRANDMEMBER k 999|SUNION k none|SINTER k k",
    "Z": "ZRANGE k 0 -1 WITHSCORES|ZSCAN k 0 COUNT 9999|ZRANK k m7|ZCOUNT k (3 50|ZRANDMEMBER k 999",
    "R": "LRANGE k 0 -1|LINDEX k -1|LPOS k 7",
}
"""By the first letter of the command that makes the key."""

LIMITS = {
    "fields": (f"HSET k {many('f# #', 512)}|HSET k f3 other", "HSET k x y"),
    "many fields": (f"HSET k {many('f# #', 500)}", f"HSET k {many('g# #', 40)}"),
    "field": (f"HSET k {'f' * 64} v", f"HINCRBY k {'f' * 65} 1"),
    "value": (f"HSET k f {'v' * 64}", f"HSET k g 1 f {'v' * 65} h 2"),
    "integers": (f"SADD k {many('#', 512)}|SADD k 3", "SADD k -1"),
    "integers and a string": (f"SADD k {many('#', 128)}", "SADD k x"),
    "members": (f"SADD k {many('#', 127)} m0|SADD k m0", "SADD k x y"),
    "member": (f"SADD k {'m' * 64}", f"SADD k {'m' * 65}"),
    "scores": (f"ZADD k {many('# m#', 128)}|ZADD k 9 m3", "ZADD k -0 x"),
    "scored member": (f"ZADD k 1 {'m' * 64}", f"ZINCRBY k 1 {'m' * 65}"),
    "push": (f"RPUSH k {many('#', 128)}|RPOPLPUSH k k", "LPUSH k x"),
    "push many": (f"RPUSH k {many('#', 127)}", "LPUSH k x y"),
    "insert": (f"RPUSH k {many('#', 128)}", "LINSERT k AFTER 7 x"),
    "element": (f"RPUSH k a {'e' * 255}", f"LSET k 0 {'e' * 256}"),
}
"""A script that reaches a limit, and a command that exceeds it."""


@pytest.mark.parametrize("limit", LIMITS)
def test_collection_is_converted_beyond_a_limit(oracle: Oracle, limit: str) -> None:
    """It keeps its members and its deadline."""
    fill, exceed = LIMITS[limit]
    ctx = context()
    ask(ctx, fill + "|PEXPIRE k 100000")
    assert not collection_id(record_of(ctx))
    ask(ctx, exceed)
    assert collection_id(record_of(ctx))
    assert deadline_of(record_of(ctx)) == ctx.keyspace.next_deadline_ms() == ctx.now_ms + 100_000
    reads = READS[fill[0]] + "|OBJECT ENCODING k|TYPE k"
    requests = requests_of(f"{fill}|EXPIRE k 100|{reads}|{exceed}|{reads}")
    compare(oracle, requests, 2, (lambda _, reply: reply) if fill[0] == "R" else without_small_sets)


@pytest.mark.parametrize("limit", LIMITS)
def test_undone_conversion_leaves_no_members(limit: str) -> None:
    """The key has its packed record again."""
    fill, exceed = LIMITS[limit]
    ctx = context(fast=False)
    ask(ctx, fill + "|PEXPIRE k 100000")
    before, (words,) = record_of(ctx), requests_of(exceed)
    handler = COMMANDS[COMMAND_IDS[words[0].lower()]].handler
    assert handler is not None
    handler(ctx, words)
    ctx.keyspace.undo_command()
    check_captured(ctx.keyspace, [(key_slot(b"k"), b"k", before, [])])
    check_counts(ctx.keyspace)


def test_many_members_in_one_command_reply_as_redis(oracle: Oracle) -> None:
    """For them the body is decoded once; some are missing, and all are repeated."""
    asked = f"{many('#0', 30)} {many('#0', 30)}"
    script = f"""HSET h {many("# v#", 99)}|HMGET h {asked}|HDEL h {asked}|HGETALL h
        SADD s {many("#", 99)}|SMISMEMBER s {asked}|SREM s {asked}|SMEMBERS s
        ZADD z {many("# #", 99)}|ZMSCORE z {asked}|ZINTER 2 z s|ZREM z {asked}|ZRANGE z 0 -1"""
    compare(oracle, requests_of(script), 2)


def test_few_members_are_searched_without_decoding(monkeypatch: pytest.MonkeyPatch) -> None:
    """An intersection costs what its smallest set does."""
    ctx, decoded, decode = context(), [], Members.packed_columns
    ask(ctx, f"SADD one 7|SADD k {many('#', 512)}")
    monkeypatch.setattr(Members, "packed_columns", lambda *args: decoded.append(args[2]) or decode(*args))
    assert ask(ctx, "SDIFF one k|SINTER k one") == bulk_array([b"7"])
    assert decoded == [1, 1]


WALKS = [
    (
        f"HSET k {many('f# #', 500)}",
        "HSET k f# # f# f#|HDEL k f#|HSETNX k f# #|HINCRBY k f# #|HGET k f#",
        900,
    ),
    (f"SADD k {many('#', 500)}", "SADD k # -#|SREM k # #|SMOVE k t #|SDIFF k t|SUNION t k|SINTER k t", 900),
    (
        f"ZADD k {many('# m#', 120)}",
        "ZADD k # m# -# m#|ZINCRBY k # m#|ZREM k m#|ZPOPMAX k|ZREVRANGEBYSCORE k # 0 LIMIT 2 3|ZREVRANK k m#",
        250,
    ),
    (f"RPUSH k {many('#', 120)}", "LPUSH k # #|RPOP k|LREM k -1 #|LINSERT k BEFORE # #|LSET k # #", 130),
]


@pytest.mark.parametrize("seed", range(runs(4, 200)))
def test_random_commands_near_a_limit_reply_as_redis(oracle: Oracle, seed: int) -> None:
    """Order included, as long as Redis defines it."""
    rng = random.Random(seed)
    fill, steps, numbers = WALKS[seed % len(WALKS)]
    script = "|".join("|".join([*rng.choices(steps.split("|"), k=30), READS[fill[0]]]) for _ in range(3))
    script = "".join(str(rng.randrange(1, numbers)) if letter == "#" else letter for letter in script)
    compare(oracle, requests_of(f"{fill}|{script}"), 2)

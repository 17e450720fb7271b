"""Consumer groups, compared with redis-server byte for byte.

In Redis 7.0 a consumer is created when it gets its first entry, and has no time of activity.  So scripts and
sequences create consumers first, and the additions of 7.2 have their own tests.
"""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.scan import key_slot
from redraft.commands.context import Context
from redraft.commands.streams.consumer_group import groups_of
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_id import MIN_ID
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of, run
from tests.support.commands.strategies import sequences
from tests.support.requests.consumer_groups import (
    FOR_A_CONSUMER,
    ONE_REQUEST,
    SCRIPTS,
    known,
)

BEGINNING = requests_of("XGROUP CREATE a g 0 MKSTREAM|XADD a 1-1 f v|XADD a 1-2 f v|XADD a 2-0 f v")


@pytest.mark.parametrize("name", SCRIPTS)
def test_group_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto, known)


@generated
@given(requests=sequences(st.one_of(ONE_REQUEST, FOR_A_CONSUMER)))
def test_generated_group_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[list[bytes]]]
) -> None:
    """For generated sequences."""
    compare(oracle, BEGINNING + [words for some in requests for words in some], proto, known)


# ---- what Redis 7.2 does and 7.0 does not ----


def _consumers(ctx: Context) -> list[tuple[bytes, int, int, int]]:
    """Return name, pending, idle and inactive of each consumer."""
    words = execute_one(ctx, [b"XINFO", b"CONSUMERS", b"s", b"g"]).split(b"\r\n")
    names = [at + 2 for at, text in enumerate(words) if text == b"name"]
    return [
        (words[at], int(words[at + 3][1:]), int(words[at + 6][1:]), int(words[at + 9][1:])) for at in names
    ]


def _at(ctx: Context, milliseconds: int, script: str) -> list[bytes]:
    """Execute a script at a time."""
    ctx.begin(now_ms=1_000_000 + milliseconds, write=True)
    return [execute_one(ctx, words) for words in requests_of(script)]


def test_consumer_is_created_without_entries_too() -> None:
    """By XREADGROUP, XCLAIM and XAUTOCLAIM: it has been seen, but not active."""
    ctx = context()
    _at(ctx, 0, "XGROUP CREATE s g 0 MKSTREAM|XREADGROUP GROUP g a STREAMS s >")
    _at(ctx, 0, "XCLAIM s g b 0 1-1|XAUTOCLAIM s g c 0 0")
    _at(ctx, 7, "XGROUP CREATECONSUMER s g d")
    assert _consumers(ctx) == [(b"a", 0, 7, -1), (b"b", 0, 7, -1), (b"c", 0, 7, -1), (b"d", 0, 0, -1)]


def test_consumer_seen_and_active_times() -> None:
    """`idle` counts from the last request, `inactive` from the last new entry without NOACK."""
    ctx = context()
    _at(ctx, 0, "XADD s 1-1 f v|XGROUP CREATE s g 0|XREADGROUP GROUP g a STREAMS s >")
    _at(ctx, 10, "XREADGROUP GROUP g a STREAMS s >|XREADGROUP GROUP g a STREAMS s 0")
    assert _consumers(ctx) == [(b"a", 1, 0, 10)]
    _at(ctx, 20, "XADD s 1-2 f v|XREADGROUP GROUP g b NOACK STREAMS s >|XCLAIM s g c 0 1-1")
    assert _consumers(ctx) == [(b"a", 0, 10, 20), (b"b", 0, 0, -1), (b"c", 1, 0, 0)]
    _at(ctx, 30, "XAUTOCLAIM s g a 5 0|XACK s g 1-1")
    assert _consumers(ctx) == [(b"a", 0, 0, 0), (b"b", 0, 10, -1), (b"c", 0, 10, 10)]
    full = _at(ctx, 30, "XINFO STREAM s FULL")[0]
    assert [int(text) for text in re.findall(rb"active-time\r\n:(-?\d+)", full)] == [1_000_030, -1, 1_000_020]


def test_idle_times_of_pending_entries() -> None:
    """They use the entry's clock; if it has gone back, they are 0."""
    ctx = context()
    _at(ctx, 0, "XADD s 1-1 f v|XADD s 1-2 f v|XGROUP CREATE s g 0")
    _at(ctx, 0, "XREADGROUP GROUP g a COUNT 1 STREAMS s >")
    _at(ctx, 50, "XREADGROUP GROUP g a STREAMS s >")
    (reply,) = _at(ctx, 80, "XPENDING s g - + 9")
    assert [int(idle) for idle in re.findall(rb"\$1\r\na\r\n:(\d+)", reply)] == [80, 30]
    (reply,) = _at(ctx, 80, "XPENDING s g IDLE 31 - + 9")
    assert b"1-1" in reply
    assert b"1-2" not in reply
    (reply,) = _at(ctx, -5, "XPENDING s g - + 9")
    assert [int(idle) for idle in re.findall(rb"\$1\r\na\r\n:(\d+)", reply)] == [0, 0]


def test_setid_refuses_ids_below_deleted_ones() -> None:
    """Otherwise a deleted ID could be used again."""
    ctx = context()
    replies = _at(ctx, 0, "XADD s 5-1 f v|XDEL s 5-1|XSETID s 5|XSETID s 5-1")
    assert replies[2:] == [
        b"-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id\r\n", b"+OK\r\n",
    ]  # fmt: skip


def test_errors_of_newer_servers() -> None:
    """Errors that 7.0 words differently or does not have."""
    ctx = context()
    replies = _at(
        ctx, 0,
        "XREAD STREAMS a b 0|XREADGROUP GROUP g c STREAMS a b >|XREAD BLOCK 9223372036854775807 STREAMS a 0",
    )  # fmt: skip
    unbalanced = b"-ERR Unbalanced '%b' list of streams: for each stream key an ID%b must be specified.\r\n"
    assert replies == [
        unbalanced % (b"xread", b", '+', or '$'"), unbalanced % (b"xreadgroup", b" or '>'"),
        b"-ERR timeout is out of range\r\n",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("request_", "keys"),
    [
        ("XREAD STREAMS a b 0 0", [b"a", b"b"]),
        ("XREAD COUNT 1 BLOCK 0 streams a 0", [b"a"]),
        ("XREADGROUP GROUP g c NOACK STREAMS a b > >", [b"a", b"b"]),
        ("XREADGROUP GROUP STREAMS STREAMS STREAMS STREAMS >", [b"STREAMS"]),
        ("XREAD COUNT 1 a 0", []),
    ],
)
def test_router_finds_keys_after_streams(request_: str, keys: list[bytes]) -> None:
    """The first half of the words after STREAMS."""
    (words,) = requests_of(request_)
    assert [words[at] for at in COMMANDS_BY_NAME[words[0].lower()].key_positions(words)] == keys


def test_consumer_named_streams_must_follow_group() -> None:
    """The router takes the words after the first STREAMS after the consumer's position for keys."""
    ctx = context()
    _at(ctx, 0, "XADD s 1-1 f v|XGROUP CREATE s g 0")
    first, later = _at(
        ctx, 0, "XREADGROUP GROUP g STREAMS STREAMS s 0|XREADGROUP NOACK GROUP g STREAMS STREAMS s 0"
    )
    assert first == b"*1\r\n*2\r\n$1\r\ns\r\n*0\r\n"
    assert later == b"-ERR syntax error\r\n"


# ---- what is kept ----


@given(requests=st.lists(st.one_of(ONE_REQUEST, FOR_A_CONSUMER), min_size=5, max_size=40))
def test_pending_counts_are_correct(requests: list[list[list[bytes]]]) -> None:
    """For groups and consumers, after generated sequences; no member is left over."""
    ctx = context()
    run(ctx, BEGINNING + [words for some in requests for words in some], 2)
    for key in (b"a", b"b"):
        if execute_one(ctx, [b"TYPE", key]) != b"+stream\r\n":
            continue
        ctx.slot = key_slot(key)
        stream = Stream.find(ctx, key)
        assert stream is not None
        entries = stream.entries()
        assert stream.length == len(entries)
        assert stream.first_id == (entries[0][0] if entries else MIN_ID)
        assert stream.last_id >= stream.highest_id()
        expected = len(entries) + max(0, stream.nodes.count - 1)
        for group in groups_of(stream):
            pending, consumers = group.all_pending(), group.all_consumers()
            assert (group.pending, group.consumers) == (len(pending), len(consumers))
            held = [one for consumer in consumers for one in group.pending_of_consumer(consumer.name)]
            assert sorted(held, key=lambda one: one.id) == pending
            assert sum(consumer.pending for consumer in consumers) == len(pending)
            expected += 1 + len(consumers) + 2 * len(pending)
        assert stream.collection.size == stream.collection.members.count() == expected

"""Payloads of hashes with expiring fields.

tests/cluster/transfer/test_expiring_fields.py has the real servers.
"""

from __future__ import annotations

import pytest

from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.commands.generic.dialects import Dialect, in_dialect
from redraft.commands.rdb.compact_encodings import write_listpack
from redraft.commands.rdb.payload import add_footer
from tests.support.commands.executors import check_counts, new_context
from tests.support.commands.short_replies import ask


def time_of(unix_ms: int) -> bytes:
    return unix_ms.to_bytes(8, "little", signed=True)


def listpack(text: bytes) -> bytes:
    packed = write_listpack(text.split())
    return len(packed).to_bytes() + packed


OF_REDIS = add_footer(b"\x18" + time_of(5000) + b"\3" + b"\1\1a\1x" + b"\0\1b\1y" + b"\x0b\1c\1z", 12)
OF_VALKEY = add_footer(b"\x16\3\1a\1x%b\1b\1y%b\1c\1z%b" % (time_of(5000), time_of(-1), time_of(5010)), 80)
PAYLOADS = {
    "Redis": OF_REDIS,
    "Valkey": OF_VALKEY,
    "listpack": add_footer(b"\x19" + time_of(5000) + listpack(b"a x 5000 b y 0 c z 5010"), 14),
    "early": add_footer(b"\x16\3" + b"\x53\x88\1a\1x" + b"\0\1b\1y" + b"\x53\x92\1c\1z", 12),
    "early listpack": add_footer(b"\x17" + listpack(b"a x 5000 b y 0 c z 5010"), 12),
}
each_payload = pytest.mark.parametrize("payload", PAYLOADS.values(), ids=PAYLOADS)


def at_time(now_ms: int, **more: int) -> Context:
    ctx = new_context(fast=True)
    ctx.begin(now_ms=now_ms, write=True, **more)
    return ctx


@each_payload
@pytest.mark.parametrize("offset_ms", [0, 700_000])
def test_each_format_is_restored_and_dumped_with_unix_times(payload: bytes, offset_ms: int) -> None:
    """The version says whose type 22 it is.  The key's own expiry time is apart from those of its fields."""
    ctx = at_time(1000 + offset_ms, clock_offset_ms=offset_ms)
    assert ask(ctx, "RESTORE h 9000", payload) == b"OK"
    assert ask(ctx, "HPTTL h FIELDS 3 a b c") == [4000, -1, 4010]
    assert (ask(ctx, "PTTL h"), ask(ctx, "DUMP h")) == (9000, OF_REDIS)
    assert [in_dialect(OF_REDIS, each) for each in Dialect] == [None, OF_REDIS, *[OF_VALKEY] * 3]
    ask(ctx, "HPERSIST h FIELDS 2 a c")
    assert ask(ctx, "DUMP h") == add_footer(b"\4\3\1a\1x\1b\1y\1c\1z", 10)


@pytest.mark.parametrize("value", [b"\1v", b"\x40\x64" + b"v" * 100], ids=["packed", "large"])
def test_fields_that_have_expired_are_not_restored(value: bytes) -> None:
    """With its last field the key is gone, also the one that it replaces."""
    payload = add_footer(b"\x18" + time_of(5000) + b"\2" + b"\1\1a" + value + b"\x0b\1c" + value, 12)
    for now_ms, left in ((5000, [b"c"]), (5010, [])):
        ask(ctx := at_time(now_ms), "RPUSH h old")
        assert ask(ctx, "RESTORE h 9000", payload, "REPLACE") == b"OK"
        assert (ask(ctx, "HKEYS h"), ask(ctx, "DBSIZE")) == (left, len(left))
        check_counts(ctx.keyspace)


def test_a_later_time_than_redis_has_becomes_the_latest() -> None:
    """Valkey has such."""
    ask(ctx := at_time(1000), "RESTORE h 0", add_footer(b"\x16\1\1a\1x" + time_of(2**63 - 1), 80))
    assert ask(ctx, "HPEXPIRETIME h FIELDS 1 a") == [2**46 - 1]


@each_payload
def test_damage_is_refused_or_gives_another_hash(payload: bytes) -> None:
    """So is the whole payload in an entry of the last release."""
    ctx, contents, version = at_time(1000), payload[:-10], payload[-10]
    for at, byte in enumerate(contents):
        assert ask(ctx, "RESTORE cut 0", add_footer(contents[:at], version)) == "ERR Bad data"
        for bit in range(8):
            damaged = add_footer(contents[:at] + (byte ^ 1 << bit).to_bytes() + contents[at + 1 :], version)
            assert ask(ctx, "RESTORE h 0", damaged, "REPLACE") in (b"OK", "ERR Bad data")
    assert ask(ctx, "RESTORE twice 0", add_footer(contents.replace(b"c", b"a"), version)) == "ERR Bad data"
    assert not ctx.bugs
    check_counts(ctx.keyspace)
    older = at_time(1000, version=semantics.RELEASE_0_2)
    assert ask(older, "RESTORE h 0", payload) == "ERR DUMP pay"
    assert ask(older, "RESTORE h 0", add_footer(contents, 11)) == "ERR Bad data"

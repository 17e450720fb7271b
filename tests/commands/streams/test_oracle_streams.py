"""Stream commands, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.commands.streams.stream_id import MAX_ID, MIN_ID, format_id, next_id, parse_if_valid, previous_id
from tests.support.commands.oracle import (
    Oracle,
    compare,
    context,
    execute_one,
    generated,
    now_ms,
    requests_of,
    run,
)
from tests.support.commands.strategies import sequences
from tests.support.requests.streams import (
    REQUESTS,
    SCRIPTS,
    known,
)


@pytest.mark.parametrize("name", SCRIPTS)
def test_stream_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto, known)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_stream_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto, known)


def test_ids_follow_the_entry_clock_and_never_decrease() -> None:
    """`*` is the clock's time, or the ID after the last one if that is higher."""
    ctx = context()
    for clock, expected in ((1000, b"1000-0"), (1000, b"1000-1"), (1005, b"1005-0"), (900, b"1005-1")):
        ctx.begin(now_ms=clock, write=True)
        assert execute_one(ctx, [b"XADD", b"s", b"*", b"f", b"v"]) == b"$6\r\n%b\r\n" % expected
    assert execute_one(ctx, [b"XADD", b"s", b"2000-18446744073709551615", b"f", b"v"])
    assert execute_one(ctx, [b"XADD", b"s", b"*", b"f", b"v"]) == b"$6\r\n2001-0\r\n"


@given(number=st.integers(0, 2**128 - 1))
def test_ids_survive_formatting_and_parsing(number: int) -> None:
    """And have a next and a previous ID."""
    entry_id = number.to_bytes(16, "big")
    assert parse_if_valid(format_id(entry_id)) == entry_id
    after, before = next_id(entry_id), previous_id(entry_id)
    assert after is None or (after > entry_id and previous_id(after) == entry_id)
    assert before is None or (before < entry_id and next_id(before) == entry_id)
    assert (after is None, before is None) == (entry_id == MAX_ID, entry_id == MIN_ID)


@pytest.mark.parametrize("size", [0, 1, 99, 100, 101, 999, 12345])
@pytest.mark.parametrize("kept", [0, 1, 50, 100, 1000])
@pytest.mark.slow
def test_approximate_trimming_keeps_at_most_99_more(size: int, kept: int) -> None:
    """Never fewer than requested; at most 10,000 entries are deleted at once."""
    ctx = context()
    run(ctx, [[b"XADD", b"s", b"%d-1" % number, b"f", b"v"] for number in range(size)], 2)
    deleted = int(execute_one(ctx, [b"XTRIM", b"s", b"MAXLEN", b"~", b"%d" % kept])[1:])
    left = int(execute_one(ctx, [b"XLEN", b"s"])[1:])
    assert left == size - deleted
    assert left == size or kept <= left
    assert deleted == 10000 or left < kept + 100


def test_reads_do_not_change_a_stream(proto: int) -> None:
    """The stored bytes remain the same."""
    ctx = context()
    run(ctx, requests_of("XADD s 1-1 a 1|XADD s 1-2 b 2|XGROUP CREATE s g 0"), proto)
    before = list(ctx.keyspace.engine.items(ctx.slot_of(b"s")))
    ctx.begin(now_ms=now_ms(), write=False)
    for words in requests_of(
        "XRANGE s - +|XREAD STREAMS s 0|XPENDING s g|XINFO STREAM s FULL|XPENDING s g - + 9"
    ):
        execute_one(ctx, words)
    assert list(ctx.keyspace.engine.items(ctx.slot_of(b"s"))) == before

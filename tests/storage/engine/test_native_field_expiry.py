"""The commands in C on hashes with fields that expire, held against their handlers."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.replica.state.execute_native import execute_native
from tests.support.campaign import seeds
from tests.support.commands.executors import check_counts, executed, new_context
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.commands.replicated import FIELDS, LONG, contents
from tests.support.storage.twins import names_in_c


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 200))
def test_commands_in_c_store_what_their_handlers_do(seed: int) -> None:
    forms = """
        HSETEX <key> <time> FIELDS <pairs> | HGETEX <key> <time> FIELDS <fields> | HDEL <key> <f> <f>
        HPEXPIRE <key> <ms> FIELDS <fields> | HEXPIREAT <key> <ms> FIELDS <fields> | PEXPIRE <key> 90
        HEXPIRE <key> <ms> FIELDS <fields> | HPEXPIREAT <key> <ms> FIELDS <fields> | HSET <key> <f> <v>
        HSETEX <key> <time> FIELDS <pairs>; HGETALL <key>; HLEN <key>; HMGET <key> <f> <f>; HVALS <key>
        HTTL <key> FIELDS <fields>; HPTTL <key> FIELDS <fields>
        HEXPIRETIME <key> FIELDS <fields>; HPEXPIRETIME <key> FIELDS <fields>
    """
    pools = {
        "f": "|".join([*FIELDS, "{}"]),
        "v": "|".join([*"0123456789", "{}", LONG]),
        "ms": "0 | 7 | 30 | 30 | 200 | 1100 | 70368744177663 | 70368744177664 | x",
        "time": "PX <ms> | px <ms> | EX <ms> | PXAT <ms> | EXAT <ms>",
        "fields": "1 <f> | 3 <f> <f> <f> | 2 <f>",
        "pairs": "1 <f> <v> | 3 <f> <v> <f> <v> <f> <v> | 1 <f> <v> <f>",
    }
    contexts = new_context(fast=True), new_context(fast=False)
    for ctx in contexts:
        ctx.keyspace.settings = ctx.keyspace.settings._replace(hash_max_listpack_entries=(4, 512)[seed % 2])
    for step in range(150):
        requests, outcomes = drawn_requests(1000 * seed + step, 4, forms, **pools), []
        for ctx in contexts:
            keyspace = ctx.keyspace
            keyspace.index = step + 1
            ctx.begin(now_ms=1000 + 2 * step, write=True, clock_offset_ms=seed % 3 * 500)
            replies = executed(ctx, requests, 2 + step % 2)
            keyspace.slots = sorted(map(key_slot, (b"a", b"b", b"c")))
            found = (
                contents(keyspace),
                keyspace.counts,
                keyspace.recent_writes.dump(),
                keyspace.budget.steps_left,
            )
            outcomes.append((replies, *found, keyspace.expired_fields, keyspace.next_deadline_ms()))
        assert outcomes[0] == outcomes[1], requests
    check_counts(contexts[0].keyspace)


def test_a_read_in_c_converts_expiry_times_to_unix_time() -> None:
    ctx = new_context()
    ctx.begin(now_ms=1000, write=True, clock_offset_ms=300)
    executed(ctx, requests_of("HSETEX a PXAT 5000 FIELDS 1 f v"), 2)
    ctx.begin(now_ms=1000, write=False, clock_offset_ms=300)
    assert executed(ctx, requests_of("HPEXPIRETIME a FIELDS 1 f"), 2) == [b"*1\r\n:5000\r\n"]


def test_hsetex_with_a_time_in_the_past_stores_no_members() -> None:
    ctx = new_context()
    ctx.begin(now_ms=5, write=True)
    assert executed(ctx, requests_of(f"HSETEX a PXAT 1 FIELDS 1 f {LONG}"), 2) == [b":1\r\n"]
    assert (ctx.keyspace.key_count, ctx.keyspace.collections_made) == (0, 0)


@pytest.mark.parametrize("value", ["v", LONG])
def test_c_takes_the_newer_commands_only_for_a_hash_with_deadlines(value: str) -> None:
    """No older release has such a hash, so its entries never reach them."""
    newer = requests_of("""
        HSETEX a EX 9 FIELDS 1 g 1 | HGETEX a PX 9 FIELDS 1 g | HEXPIRE a 9 FIELDS 1 g
        HPEXPIRE a 9 FIELDS 1 g | HEXPIREAT a 9 FIELDS 1 g | HPEXPIREAT a 9 FIELDS 1 g
        HTTL a FIELDS 1 g | HPTTL a FIELDS 1 g | HEXPIRETIME a FIELDS 1 g | HPEXPIRETIME a FIELDS 1 g
    """)
    assert {words[0].lower().decode() for words in newer} == names_in_c(of_expiring_hashes=True)
    ctx = new_context()
    ctx.begin(now_ms=1, write=True)

    def declined(requests) -> list[bool]:
        data, handlers = b"".join(map(encode_request, requests)), [lambda *_: b"declined"] * 2
        runs = [(len(requests), 2)]
        replies, _ = execute_native(ctx, ctx.keyspace.engine.table, data, runs, *handlers, checks_slots=False)
        return [reply == b"declined" for reply in replies]

    for request in requests_of(f"SET other 1 | HSET a f {value}"):
        executed(ctx, [request], 2)
        assert all(declined(newer))
    executed(ctx, requests_of("HEXPIRE a 9 FIELDS 1 f"), 2)
    assert not any(declined(newer + requests_of("HGET a f | HGETALL a | HLEN a")))
    assert all(declined(requests_of("HSET a f 1 | HDEL a f | DEL a | SET a 1 | TTL a | PERSIST a")))

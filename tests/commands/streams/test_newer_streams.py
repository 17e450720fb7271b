"""What streams have gained since Redis 7.2, compared with Redis 8 and Valkey 9."""

from __future__ import annotations

import pytest

from redraft.commands.rdb.payload import FOOTER_BYTES, add_footer
from redraft.commands.streams.stream_payload import for_redis_7
from redraft.storage.engine.value_record import payload
from tests.support.campaign import seeds
from tests.support.commands.newer_servers import NewerOracle, drawn_requests
from tests.support.commands.oracle import context, execute_one, requests_of
from tests.support.requests import consumer_groups, streams
from tests.support.requests.newer_streams import (
    GROUP_FORMS,
    GROUP_POOLS,
    IDEMPOTENT_FORMS,
    TWO_GROUPS,
    known,
)

ENTRIES = "XADD a 1 f 1|XADD a 2 f 2|XADD a 3 f 3|XADD a 4 f 4|XADD a 5 f 5|"
READ = f"{ENTRIES}XGROUP CREATE a g 0|XREADGROUP GROUP g x COUNT 4 STREAMS a >|"
FULL = "XINFO STREAM a FULL"
LATE = "XADD a 9000000000000 f v|"
"""The IDs that follow do not depend on the clock, and their iids do not expire."""
CLAIM = "XREADGROUP GROUP g y CLAIM"
SCRIPTS = {
    "delete": f"""
        {READ}XGROUP CREATE a h 0|XREADGROUP GROUP h x COUNT 2 STREAMS a >|XDELEX a ACKED IDS 3 1 5 9
        XACKDEL a g ACKED IDS 3 1 3 5|XACKDEL a h acked IDS 2 1 1|XDELEX a IDS 2 2 2|{FULL}
        XDELEX a IDS 1 2 DELREF|XACKDEL a g DELREF IDS 1 4|{FULL}|XDELEX b IDS 2 x 1|XACKDEL b g IDS 1 x
        XACKDEL a none IDS 1 1|XDELEX a IDS 2 3 x|XACKDEL a g IDS 1 x|XDELEX a IDS 0 1|XDELEX a IDS x 1
        XDELEX a IDS 2 1|XDELEX a IDS 1 1 2|XDELEX a ACKED DELREF IDS 1 1|XDELEX a KEEPREF ACKED IDS
        XDELEX a IDS 1 3 IDS 1 5|XDELEX b FOO 1 1|SET c v|XDELEX c FOO 1 1|XACKDEL c g IDS 1 1|{FULL}""",
    "trim": f"""
        {READ}XACK a g 2 3|XTRIM a MAXLEN 0 ACKED|{FULL}|XADD a DELREF MAXLEN ~ 3 6 f 6|{FULL}
        XTRIM a KEEPREF MINID 5|XTRIM a MAXLEN 1 ACKED DELREF|XADD a ACKED ACKED 7 f 7|XADD a ACKED 7 f 7
        XTRIM a DELREF ACKED|XTRIM a MAXLEN ~ 0 LIMIT 2 DELREF|XTRIM b MAXLEN 0 ACKED|{FULL}""",
    "last": f"""
        XREAD STREAMS a +|{ENTRIES}XREAD STREAMS a +|XREAD COUNT 3 STREAMS a b + +|XDEL a 5|XADD b 1 f v
        XREAD STREAMS b a + +|XREAD BLOCK 0 STREAMS a +|XTRIM a MAXLEN 0|XREAD STREAMS a +
        XREAD STREAMS a b +|XGROUP CREATE a g 0|XREADGROUP GROUP g x STREAMS a +""",
    "claim": f"""
        {READ}XCLAIM a g x 0 3 IDLE 200000|XCLAIM a g x 0 2 IDLE 100000|XCLAIM a g x 0 1 IDLE 300000|XDEL a 1
        {CLAIM} 50000 COUNT 1 STREAMS a >|{CLAIM} 50000 NOACK STREAMS a >|{CLAIM} 50000 STREAMS a >
        {CLAIM} 0 STREAMS a 0|{CLAIM} 0 BLOCK 0 STREAMS a >|{CLAIM} -1 STREAMS a >|{CLAIM} x STREAMS a >
        XREAD CLAIM 1 STREAMS a 0|XREADGROUP CLAIM 0 COUNT 2 GROUP g z STREAMS a >|{FULL}""",
    "release": f"""
        {READ}XNACK a g FAIL IDS 2 3 9|XNACK a g silent IDS 2 1 1|XNACK a g FATAL IDS 1 2|XPENDING a g
        XPENDING a g IDLE 99999 - + 9|XPENDING a g - + 9 {{}}|XNACK a g FAIL FORCE IDS 2 5 9 RETRYCOUNT 7
        {FULL}|XINFO CONSUMERS a g|{CLAIM} 99999 COUNT 3 STREAMS a >|XCLAIM a g x 99999 5|XPENDING a g - + 9
        XNACK a g FAIL IDS 1 4|XAUTOCLAIM a g z 99999 0|XNACK a none FAIL IDS 1 1|XNACK b g FAIL IDS 1 1
        XNACK a g FOO IDS 1 1|XNACK a g FAIL IDS 0 1|XNACK a g FAIL IDS 2 1|XNACK a g FAIL IDS 1 x
        XNACK a g FAIL IDS 1 1 2|XNACK a g FAIL FORCE FORCE FORCE|XNACK a g FAIL IDS 1 1 RETRYCOUNT -1
        XNACK a g FAIL IDS 1 1 RETRYCOUNT x|XNACK a g FAIL IDS 1 1 RETRYCOUNT|{FULL}""",
    "idempotent": f"""
        {LATE}XADD a IDMP p 1 * f v|XADD a IDMP p 1 * g w|XADD a IDMP q 1 * f v|XADD a IDMPAUTO p * f v g w
        XADD a MAXLEN 0 IDMPAUTO p * g w f v|XADD a IDMPAUTO p * fv {{}} g w|XINFO STREAM a
        XADD a IDMP p 1 1 f v|XADD a IDMP p 1 1-* f v|XADD a IDMP {{}} 1 * f v|XADD a IDMP p {{}} * f v
        XADD a IDMPAUTO {{}} * f v|XADD a IDMPAUTO p IDMP p 1 * f v|XADD a IDMP p 1 * f|XADD a IDMP p 1
        XADD a NOMKSTREAM IDMP p|XADD b NOMKSTREAM IDMP p 1 * f v|XCFGSET a IDMP-MAXSIZE 100|{FULL}
        XCFGSET a idmp-maxsize 1 IDMP-DURATION 86400|{FULL}|XCFGSET a|XCFGSET b|XCFGSET a FOO 1
        XCFGSET a IDMP-MAXSIZE|XCFGSET a IDMP-MAXSIZE 0|XCFGSET a IDMP-MAXSIZE x|XCFGSET a IDMP-DURATION 86401
        XCFGSET a IDMP-MAXSIZE 2 IDMP-MAXSIZE 2|XIDMPRECORD a p 1 9000000000000|XADD a IDMP p 1 * f v
        XIDMPRECORD a p 1 9000000000000|XIDMPRECORD a p 1 9000000000000-1|XIDMPRECORD a p 2 7
        XIDMPRECORD a {{}} 1 x|XIDMPRECORD a {{}} 1 1|XIDMPRECORD a p {{}} 1|XIDMPRECORD b p 1 1
        XIDMPRECORD b p {{}} x|XADD a IDMP p 2 * f v|XADD a IDMP p 1 * f v|{FULL}""",
}
OLDER_SCRIPTS = streams.SCRIPTS | consumer_groups.SCRIPTS

NODE_FORMS = """
    <add>; <add>; <add>; <add> | <add>; <add>; <add>; <add> | XADD a <trim> <rule> 7-* <fields>
    XTRIM a <trim> <rule>; XLEN a | XDEL a <id> <id> <id> | XINFO STREAM a FULL COUNT 1
    XREADGROUP GROUP g x COUNT 9 STREAMS a >; XACK a g <id> <id> <id> <id>"""
NODE_POOLS = {
    "add": "XADD a 7-* <fields>", "fields": "f <value> | f <value> | g <value> 12 <value>",
    "value": f"v | -1 | 127 | 4096 | -32769 | 007 | {'9' * 18} | {'v' * 63} | {'v' * 126} | {'v' * 900}",
    "id": "7-<n> | 7-1<n> | 7-2<n>", "n": "0 | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9",
    "trim": "MAXLEN ~ 1<n> <limit> | MAXLEN ~ <n> <limit> | MINID ~ <id> <limit> | MAXLEN 2<n>",
    "limit": " | | LIMIT <n> | LIMIT 1<n>", "rule": " | | | DELREF | ACKED",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("name", SCRIPTS)
def test_newer_script_gets_the_replies_of_redis_8(redis_8: NewerOracle, proto: int, name: str) -> None:
    """Errors too."""
    redis_8.compare(requests_of(SCRIPTS[name]), proto, known)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["read", "set_id", "groups", "claim", "progress"])
def test_older_script_gets_the_replies_of_redis_8(redis_8: NewerOracle, name: str) -> None:
    """Redis 8 has more fields in XINFO, and counts what a group has read differently."""
    redis_8.compare(requests_of(OLDER_SCRIPTS[name]), 3, known)


def test_generated_sequence_with_groups_gets_the_replies_of_redis_8(redis_8: NewerOracle) -> None:
    """The rules for references, CLAIM and XNACK."""
    for seed in seeds(2, 60):
        requests = requests_of(TWO_GROUPS) + drawn_requests(seed, 70, GROUP_FORMS, **GROUP_POOLS)
        redis_8.compare(requests, 2 + seed % 2, known)


def test_approximate_trimming_deletes_the_nodes_that_redis_8_does(redis_8: NewerOracle) -> None:
    """With entries of all sizes, and holes."""
    for seed in seeds(2, 60):
        requests = drawn_requests(seed, 50, NODE_FORMS, **NODE_POOLS)
        redis_8.compare(requests_of("XGROUP CREATE a g 0 MKSTREAM") + requests, 2, known)


def test_nodes_are_full_at_the_same_byte(newer_server: NewerOracle) -> None:
    """The last entry of each stream is the longest that fits into its node, or a byte longer."""
    fields = [*("f " + value for value in NODE_POOLS["value"].split(" | ")), "g 1 h 2"]
    ids = [f"{ms}-{seq}" for ms, seq in zip(range(1, 99_999, 9000), [5000, *range(10)], strict=False)]
    first = "|".join(f"XADD a {entry_id} {words}" for entry_id, words in zip(ids, fields, strict=True))
    lasts = [f"{first}|XADD a 99999 f {'v' * size}|XTRIM a MAXLEN ~ 1|DEL a" for size in (2798, 2799)]
    replies, _ = newer_server.answers(requests := requests_of("|".join(lasts)), 2)
    assert [reply for words, reply in zip(requests, replies, strict=True) if words[0] == b"XTRIM"] == [
        b":0\r\n", b":11\r\n",
    ]  # fmt: skip
    newer_server.compare(requests, 2)


def test_generated_idempotent_adds_get_the_replies_of_redis_8(redis_8: NewerOracle) -> None:
    """Producers forget their oldest messages."""
    for seed in seeds(1, 30):
        pools = {"pid": "p | q", "iid": "1 | 2 | 3 | 4", "size": "2 | 2 | 2 | 3"}
        redis_8.compare(requests_of(LATE) + drawn_requests(seed, 60, IDEMPOTENT_FORMS, **pools), 2, known)


def test_last_entry_is_read_as_by_valkey_9(valkey_9: NewerOracle) -> None:
    """It has none of the other options, and finds nothing if the last entry was deleted."""
    valkey_9.compare(requests_of(f"XREAD STREAMS a +|{ENTRIES}XREAD COUNT 3 STREAMS a b + +"), 3)


def test_payloads_carry_released_entries_and_iids_both_ways(redis_8: NewerOracle) -> None:
    """IDMPAUTO finds the other's iids; the payload for Redis 7 has a consumer for released entries."""
    made = requests_of(
        f"{READ}XNACK a g FATAL IDS 2 3 1|{LATE}XADD a IDMPAUTO p * f v g w|XADD a IDMP q 1 * f v"
    )
    asked = requests_of(f"{FULL}|XADD a IDMPAUTO p * g w f v|XADD a IDMP q 1 * f v|{CLAIM} 9999 STREAMS a >")
    ctx = context()
    redis_8.reset(2)
    for words in [*made, [b"DUMP", b"a"]]:
        theirs, _ = redis_8.ask(words), execute_one(ctx, words)
    redis_8.compare([[b"RESTORE", b"a", b"0", payload(theirs)], *asked], 2, known)
    ctx = context()
    ctx.begin(now_ms=1_750_000_000_000, write=True)
    ours = payload([execute_one(ctx, words) for words in [*made, [b"DUMP", b"a"]]][-1])
    redis_8.compare([[b"RESTORE", b"a", b"0", ours], *asked[:-1]], 2, known)
    older = add_footer(for_redis_7(ours[:-FOOTER_BYTES]))
    assert (ours[0], older[0]) == (27, 19)
    redis_8.compare([[b"RESTORE", b"a", b"0", older], *requests_of(FULL)], 2, known)
    assert b"*2\r\n$0\r\n\r\n$1\r\n2\r\n" in redis_8.ask([b"XPENDING", b"a", b"g"])

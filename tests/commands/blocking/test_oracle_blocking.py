"""Blocking commands that do not block or time out quickly, compared with redis-server."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of
from tests.support.commands.strategies import ANY_KEY, KEYS, VALUES, joined, options, request

SCRIPTS: dict[str, str] = {
    "lists": """
        RPUSH l a b c d e f g|BLPOP l 0|BRPOP l 0|BLPOP none l 0|BLPOP none 0.001|BRPOP none none 0.001
        BLPOP l|BLPOP l x|BLPOP l -1|BLPOP l -0.1|BLPOP none x|BLPOP l nan|BLPOP l -inf
        BLPOP l 1e5000|BLPOP l {}|BLPOP l 0x1
        BLPOP l 1e-3
        LRANGE l 0 -1|SET s v|BLPOP s 0|BLPOP none s 0|BLPOP l s 0|BLPOP s l 0|BLPOP s x
        BRPOP s -1|EXISTS l""",
    "from_one_to_another": """
        RPUSH l a b c d|BLMOVE l m LEFT LEFT 0|BLMOVE l m RIGHT LEFT 0|BLMOVE l l LEFT RIGHT 0|LRANGE m 0 -1
        BLMOVE none m LEFT LEFT 0.001|BLMOVE none m FOO LEFT 0|BLMOVE none m LEFT FOO 0|BLMOVE l m LEFT LEFT x
        BLMOVE l m FOO LEFT x|BLMOVE l m LEFT LEFT -1|BLMOVE l m LEFT LEFT|BRPOPLPUSH l m 0|BRPOPLPUSH l m x
        BRPOPLPUSH none m 0.001|BRPOPLPUSH l m -1|BRPOPLPUSH l m|SET s v|RPUSH l a|BRPOPLPUSH l s 0
        BRPOPLPUSH s l 0|BLMOVE none s LEFT LEFT 0.001|BLMOVE s s LEFT LEFT 0|LRANGE l 0 -1|LRANGE m 0 -1""",
    "several": """
        RPUSH l a b c d e|BLMPOP 0 1 l LEFT|BLMPOP 0 2 none l RIGHT COUNT 2|BLMPOP 0.001 1 none LEFT
        BLMPOP x 1 l LEFT|BLMPOP -1 1 l LEFT|BLMPOP 0 0 l LEFT|BLMPOP 0 x l LEFT|BLMPOP 0 1 l FOO
        BLMPOP x 0 l FOO|BLMPOP 0 1 l LEFT COUNT 0|BLMPOP 0 3 l LEFT|BLMPOP 0 1 l|BLMPOP 0 1 l LEFT COUNT 100
        ZADD z 1 a 2 b 3 c 4 d 5 e|BZMPOP 0 1 z MIN|BZMPOP 0 2 none z MAX COUNT 2|BZMPOP 0.001 1 none MIN
        BZMPOP x 1 z MIN|BZMPOP 0 0 z MIN|BZMPOP 0 1 z LEFT|BZMPOP 0 1 z MIN COUNT x|BZMPOP 0 1 z""",
    "sorted_sets": """
        ZADD z 1 a 2.5 b 3 c inf d|BZPOPMIN z 0|BZPOPMAX z 0|BZPOPMIN none z 0|BZPOPMIN none 0.001
        BZPOPMIN z x|BZPOPMIN z -1|BZPOPMAX none none 0.001|BZPOPMAX z|SET s v|BZPOPMIN s 0
        BZPOPMIN s z 0|BZPOPMIN z s 0|EXISTS z""",
    "streams": """
        XADD s 1-1 a 1|XREAD BLOCK 0 STREAMS s 0|XREAD BLOCK 1 STREAMS s $|XREAD BLOCK 1 STREAMS s 1-1
        XREAD BLOCK 1 STREAMS none 0|XREAD BLOCK x STREAMS s 0|XREAD BLOCK -1 STREAMS s 0|XGROUP CREATE s g 0
        XREADGROUP GROUP g c BLOCK 0 STREAMS s >|XREADGROUP GROUP g c BLOCK 1 STREAMS s >
        XREADGROUP GROUP g c BLOCK 0 STREAMS s 0|XREADGROUP GROUP g d BLOCK 0 STREAMS s 0
        XREADGROUP GROUP none c BLOCK 0 STREAMS s >|XREADGROUP GROUP g c BLOCK x STREAMS s >""",
}
# Time-outs of 2^63 milliseconds are out of range since Redis 7.2; the oracle overflows.
SHORT = st.sampled_from([b"0.001", b"1e-3", b"-1", b"x"])
END = st.sampled_from([b"LEFT", b"RIGHT"])
SIDE = st.sampled_from([b"MIN", b"MAX"])
COUNT = request(b"COUNT", st.sampled_from([b"1", b"2", b"0"]))
REQUESTS = st.one_of(
    request(b"RPUSH", KEYS, VALUES, VALUES),
    request(b"LPUSH", KEYS, VALUES),
    request(b"ZADD", KEYS, st.sampled_from([b"1", b"2", b"-1.5"]), VALUES),
    request(b"BLPOP", KEYS, KEYS, SHORT),
    request(b"BRPOP", KEYS, SHORT),
    request(b"BLMOVE", KEYS, KEYS, END, END, SHORT),
    request(b"BRPOPLPUSH", KEYS, KEYS, SHORT),
    request(b"BZPOPMIN", KEYS, KEYS, SHORT),
    request(b"BZPOPMAX", KEYS, SHORT),
    joined(request(b"BLMPOP", SHORT, st.just(b"2"), KEYS, KEYS, END), options(COUNT)),
    joined(request(b"BZMPOP", SHORT, st.just(b"2"), KEYS, KEYS, SIDE), options(COUNT)),
    ANY_KEY,
)


def one_null(_request: Sequence[bytes], reply: bytes) -> bytes:
    """Use one kind of null: groups reply as in a transaction, where BLMOVE returns another null."""
    return b"*-1\r\n" if reply == b"$-1\r\n" else reply


@pytest.mark.parametrize("name", SCRIPTS)
def test_blocking_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto, one_null)


@pytest.mark.parametrize("seconds", [b"inf", b"1e30", b"9223372036854775.8"])
def test_timeout_over_64_bits_is_out_of_range(seconds: bytes) -> None:
    """It must not be taken for a negative one."""
    assert execute_one(context(), [b"BLPOP", b"l", seconds]) == b"-ERR timeout is out of range\r\n"


@generated
@given(requests=st.lists(REQUESTS, min_size=5, max_size=15))
def test_generated_blocking_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences, which are short because redis-server blocks each time."""
    compare(oracle, requests, proto, one_null)

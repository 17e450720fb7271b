"""Log entries of an older semantics version keep the results of its release, faults included."""

from __future__ import annotations

import pytest

from redraft.base.resp import error
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.commands.errors import INTERNAL_ERROR
from tests.support.commands.executors import new_context
from tests.support.commands.oracle import execute_one

NOW_MS = 1_700_000_000_000


def replies(version: int, script: str) -> list[bytes]:
    """Execute requests, divided by `|`, as one entry of a version; return their replies."""
    ctx: Context = new_context()
    ctx.begin(now_ms=NOW_MS, write=True, version=version)
    return [execute_one(ctx, request.encode().split()) for request in script.split("|")]


@pytest.mark.parametrize(
    "request_",
    [
        "GEORADIUS g 0 0 inf km",
        "GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 1e308 km",
        "GEOSEARCHSTORE d g FROMLONLAT 0 0 BYBOX 1e200 1e200 m",
        "GEOSEARCH g FROMMEMBER i BYRADIUS 1 km",
        "GEOPOS g i",
        "GEOHASH g i",
        "GEODIST g a i",
    ],
)
def test_geo_extremes_fail_in_entries_of_version_1(request_: str) -> None:
    """They failed in the first release; newer entries have a result."""
    script = f"GEOADD g 1 1 a|ZADD g inf i|{request_}"
    assert replies(1, script)[-1] == error(INTERNAL_ERROR)
    assert not replies(semantics.RELEASE_0_2, script)[-1].startswith(b"-")


def test_geosearch_any_ignores_the_order_in_entries_of_version_1() -> None:
    """The first release returned the members in the order in which it found them."""
    script = "GEOADD g 1 1 a 2 2 b|GEOSEARCH g FROMLONLAT 0 0 BYRADIUS 999 km COUNT 2 ANY "
    nearest_first, farthest_first = (
        b"*2\r\n$1\r\n%b\r\n$1\r\n%b\r\n" % pair for pair in [(b"a", b"b"), (b"b", b"a")]
    )
    assert replies(1, script + "ASC")[-1] == replies(1, script + "DESC")[-1]
    assert replies(semantics.RELEASE_0_2, script + "ASC")[-1] == nearest_first
    assert replies(semantics.RELEASE_0_2, script + "DESC")[-1] == farthest_first


def test_spop_chooses_as_the_first_release_in_entries_of_version_1() -> None:
    """A tenth of a set: these were its first members."""
    script = f"SADD s {' '.join(map(str, range(1000)))}|SPOP s 100"
    chosen = [replies(version, script)[-1].split(b"\r\n")[2:12:2] for version in (1, semantics.RELEASE_0_2)]
    assert chosen == [[b"932", b"27", b"392", b"749", b"12"], [b"132", b"821", b"561", b"698", b"520"]]


@pytest.mark.parametrize("filler", ["", "ZADD z 5 " + "long" * 20 + "|"], ids=["packed", "large"])
@pytest.mark.parametrize(
    "request_",
    ["ZSCORE z a", "ZINCRBY z 0 a", "ZPOPMIN z", "ZMPOP 1 z MIN", "BZPOPMIN z 0", "ZRANGE z 0 0 WITHSCORES",
     "ZSCAN z 0", "ZUNION 1 z WITHSCORES", "ZRANDMEMBER z 9 WITHSCORES", "ZRANK z a WITHSCORE"],
)  # fmt: skip
def test_scores_keep_17_digits_in_entries_before_version_6(filler: str, request_: str) -> None:
    """Replicas of release 0.2 remember these replies, too."""
    script = f"{filler}ZADD z 0.1 a|{request_}"
    for version in (1, 5):
        assert b"\r\n0.10000000000000001\r\n" in replies(version, script)[-1]
    assert b"\r\n0.1\r\n" in replies(semantics.RELEASE_0_3, script)[-1]


@pytest.mark.parametrize("command", ["SCAN", "SSCAN s"])
def test_long_cursor_is_an_internal_error_in_entries_before_version_6(command: str) -> None:
    script = f"{command} {'9' * 5000}"
    assert replies(5, script) == [error(INTERNAL_ERROR)]
    assert replies(semantics.RELEASE_0_3, script) == [b"-ERR invalid cursor\r\n"]


@pytest.mark.parametrize(
    "request_",
    ["SET a 2 IFEQ 1", "SET a 2 EX 9 IFNE 2", "SET a 2 IFDNE 0000000000000000 GET", "BITOP DIFF d a a",
     "BITOP ONE d a", "BITCOUNT a 0", "HSCAN h 0 NOVALUES", "ZSCAN z 0 NOSCORES COUNT 1",
     "ZUNIONSTORE d 1 z AGGREGATE COUNT", "GEOSEARCHSTORE d z BYPOLYGON 3 0 0 4 0 2 9"],
)  # fmt: skip
def test_newer_options_are_syntax_errors_in_entries_before_version_6(request_: str) -> None:
    """As on the replicas of older releases."""
    script = f"SET a 1|HSET h f v|ZADD z 1 m|{request_}"
    assert [replies(version, script)[-1] for version in (1, 5)] == [b"-ERR syntax error\r\n"] * 2
    assert not replies(semantics.RELEASE_0_3, script)[-1].startswith(b"-")


def test_ranges_of_bits_are_checked_late_in_entries_before_version_6() -> None:
    """Not at all for a missing key, and the unit not if the range is empty."""
    script = "SET a 1|BITCOUNT none x|BITCOUNT a -1 -5 FOO|BITPOS none 0 x"
    assert replies(5, script)[1:] == [b":0\r\n"] * 3
    assert all(reply.startswith(b"-ERR") for reply in replies(semantics.RELEASE_0_3, script)[1:])


@pytest.mark.parametrize(
    ("script", "before", "since"),
    [
        ("RPUSH l a|OBJECT ENCODING l", b"$9\r\nquicklist", b"$8\r\nlistpack"),
        (f"RPUSH l {'abc ' * 1500}|OBJECT ENCODING l", b"$9\r\nquicklist", b"$8\r\nlistpack"),
        (f"RPUSH l {'abc ' * 1700}|OBJECT ENCODING l", b"$9\r\nquicklist", b"$9\r\nquicklist"),
        (f"RPUSH l a {'x' * 9000}|RPOP l|OBJECT ENCODING l", b"$9\r\nquicklist", b"$8\r\nlistpack"),
        ("SET n 5|OBJECT REFCOUNT n", b":2147483647", b":1"),
        (f"RPUSH l a|LREM l {-(2**63)} a", b":1", b"-ERR value is out of range"),
    ],
    ids=["short list", "long list", "large list", "shrunk list", "small integer", "lowest count"],
)
def test_replies_follow_redis_8_since_release_0_6(script: str, before: bytes, since: bytes) -> None:
    assert replies(semantics.RELEASE_0_5, script)[-1].startswith(before)
    assert replies(semantics.RELEASE_0_6, script)[-1].startswith(since)

"""What Redis 8 and Valkey 9 have added for strings, bitmaps, scans, sorted sets and geospatial indexes."""

from __future__ import annotations

import math
import random

import pytest

from tests.support.campaign import seeds
from tests.support.commands.newer_servers import NewerOracle, drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.commands.short_pieces import use_short_pieces
from tests.support.requests.newer_options import DIGEST_OF_1, FORMS, FORMS_OF_REDIS, FORMS_OF_VALKEY, POOLS

LONG = "".join(map(str, range(150)))
"""XXH3 has a method of its own for more than 240 bytes."""

OF_BOTH = """
    SET a 1 IFEQ 1|SET a 1 EX 100|SET a 2 IFEQ 2|SET a 2 ifeq 1 KEEPTTL|TTL a|SET a get IFEQ 2 GET|TTL a
    SET a 3 IFEQ get|SET a 4 GET IFEQ 9|SET a 4 IFEQ 9 EX 0|SET a 3 NX IFEQ 1|SET a 3 XX IFEQ 3|SET a 3 IFEQ
    SET a 4 IFEQ 3 PXAT 1|EXISTS a|SET a {}|SET a 1 IFEQ {}|INCR a|SET a 5 IFEQ 02|SET a 5 IFEQ 2|HSET c f v
    SET c 1 IFEQ 1|SET c 1 IFEQ 1 EX 0
    MSETEX 2 a 1 b 2 EX 100|TTL b|MSETEX 2 b 3 {a}c 4 NX|MSETEX 2 b 3 {a}c 4 XX|MSETEX 2 b 3 {a}c 4 KEEPTTL
    TTL b|TTL {a}c|MSETEX 3 a 5 b 6 a 7 XX|MGET a b|TTL a|MSETEX 1 a 1 b|MSETEX 1 a 1 NX XX|MSETEX 1 a
    MSETEX 1 a 1 GET|MSETEX 1 a 1 IFEQ 1|MSETEX 2 a 1 b 1 EX 0|MSETEX 1 a 1 EX x|MSETEX 1 a 1 EX 9 KEEPTTL
    MSETEX 2 a 1 b 1 PXAT 1|EXISTS a b|MSETEX 1 a 1 EX 1 EX 200|TTL a
    HSET c g w|HSCAN c 0 NOVALUES|HSCAN c 0 MATCH g novalues COUNT 5|HSCAN c 0 MATCH novalues
    HSCAN b 0 NOVALUES|HSCAN c 0 NOVALUES x|SCAN 0 NOVALUES|SADD s m|SSCAN s 0 NOVALUES|ZADD z 1 m
    ZSCAN z 0 NOVALUES|MSETEX 2 c 1 z 1 XX
    BITCOUNT a -1 -5 FOO|BITCOUNT none 0 1 FOO|BITCOUNT none x 1|BITCOUNT s x 1|BITCOUNT none 0 1 BIT x
    BITPOS none 1 x|BITPOS s 1 x|BITPOS none 1 1 x FOO|BITPOS none 0 1 1 BIT x"""
OF_REDIS = {
    "comparisons": f"""
        SET a 1 IFDEQ x|SET a 1 IFDNE x|SET b 1 IFNE 1|DIGEST a|DIGEST none|SET a 2 IFDEQ x|SET a 2 IFDNE x
        SET a 1 IFDEQ {DIGEST_OF_1.upper()}|SET a 2 IFDNE {DIGEST_OF_1} GET|SET a 2 IFDNE {"z" * 16}
        SET a 3 IFEQ 1 IFEQ 2|SET a 3 IFEQ 3 IFNE 2|SET a 3 NX IFNE 4|SET a 3 IFDEQ 3 IFEQ 3|HSET c f v
        SET c 1 IFNE 1|SET c 1 IFDEQ 1|DIGEST c|DELEX c IFEQ 1|DELEX c FOO 1|DELEX c IFEQ|DELEX none FOO 1
        DELEX none IFNE 1|DELEX none IFEQ 1 2|DELEX c|DELEX a FOO 1|DELEX a IFDEQ 1
        DELEX b IFDNE {DIGEST_OF_1}
        DELEX b IFDEQ {DIGEST_OF_1}|SET b 287|DIGEST b|SET b {{}}|DIGEST b|SETRANGE b 0 {LONG}|DIGEST b
        DELEX b IFEQ {LONG[:-1]}x|DELEX b IFNE {LONG}|DELEX b IFEQ {LONG}
        MSETEX 0 a 1|MSETEX x a 1|MSETEX 2 a 1 b|MSETEX 2147483648 a 1|MSETEX 2147483647 a 1
        COMMAND GETKEYS MSETEX 2 a 1 b 2 NX|COMMAND GETKEYSANDFLAGS SET a 1 IFEQ 1
        COMMAND GETKEYSANDFLAGS DELEX a|COMMAND GETKEYSANDFLAGS DELEX a IFDNE 1""",
    "increx": """
        INCREX a|OBJECT ENCODING a|INCREX a BYFLOAT 1|OBJECT ENCODING a|INCREX a PXAT 1|INCREX a PXAT 1
        INCREX a UBOUND 0 EX 100|EXISTS a|INCREX a UBOUND 0 SATURATE EX 100|INCREX a EX 900 ENX|TTL a
        INCREX a PXAT 1 ENX|INCREX a UBOUND 0 PERSIST|TTL a|INCREX a PERSIST|TTL a|INCREX a BYINT x FOO
        INCREX a BYFLOAT x|INCREX a BYFLOAT inf|INCREX a LBOUND x|INCREX a UBOUND 1.5|INCREX a ENX
        INCREX a BYFLOAT 1 UBOUND x|INCREX a LBOUND 2 UBOUND 1|INCREX a ENX PERSIST|INCREX a EX x FOO
        INCREX a EX 0|INCREX a EX 1 EX 1|INCREX a BYINT 1 BYFLOAT 1|INCREX a SATURATE SATURATE|INCREX a BYINT
        INCREX a BYFLOAT 0.1|INCREX a BYFLOAT 0.1 UBOUND 0|INCREX a|INCREX a BYFLOAT 1 LBOUND inf
        INCREX a BYFLOAT 1 LBOUND inf UBOUND inf SATURATE|INCREX a BYFLOAT 1 UBOUND inf LBOUND -inf|SET a inf
        INCREX a BYFLOAT 1|SET a 1e4932|INCREX a BYFLOAT 1e4932 UBOUND inf SATURATE|INCREX a BYFLOAT 1e4932
        INCREX a BYFLOAT 1e4932 SATURATE|SET a 1e20|INCREX a BYFLOAT 0.25|SET a -9223372036854775808
        INCREX a LBOUND 5 SATURATE|INCREX a BYINT -1|INCREX a BYINT -1 SATURATE|HSET b f v|INCREX b
        INCREX b EX 0""",
    "bitop and count": """
        SET a foobar|SET b abc|SET c 12345678|BITOP DIFF d a|BITOP diff1 d a|BITOP ANDOR d none|BITOP ONE d a
        GET d|BITOP DIFF d a b c|GET d|BITOP DIFF1 d b a c|GET d|BITOP ANDOR d c a b|GET d|BITOP ONE d a b c a
        GET d|BITOP DIFF d none none|EXISTS d|BITCOUNT a 1 x FOO|FLUSHALL
        ZADD a 5 m inf n|ZADD b -inf n 2 o|SADD c m n|ZUNION 3 a b c AGGREGATE COUNT WITHSCORES
        ZINTER 3 a b c WEIGHTS 2 3 0.5 AGGREGATE count WITHSCORES|ZUNIONSTORE d 1 a AGGREGATE COUNT
        ZINTER 2 a a WEIGHTS inf -inf AGGREGATE COUNT WITHSCORES|ZINTERSTORE e 2 a c AGGREGATE COUNT
        ZUNION 1 a AGGREGATE COUNT AGGREGATE MAX WITHSCORES|ZDIFF 1 a AGGREGATE COUNT""",
}
TRIANGLE = "BYPOLYGON 3 0 0 4 0 2 9"
OF_VALKEY = f"""
    SET a foobar|BITCOUNT a 1|BITCOUNT a -2|BITCOUNT a 9|BITCOUNT a -9|BITCOUNT a x|BITCOUNT none x
    BITCOUNT none 1|DELIFEQ a foo|DELIFEQ a foobar|DELIFEQ a foobar|DELIFEQ a|SET a 1 IFEQ 1 XX
    GEOADD b 1 1 m 2 3 n 5 5 o|DELIFEQ b 1|ZSCAN b 0 NOSCORES|ZSCAN b 0 noscores MATCH n|SCAN 0 NOSCORES
    GEOSEARCH b {TRIANGLE} ASC WITHDIST WITHHASH WITHCOORD|GEOSEARCH b {TRIANGLE} COUNT 1
    GEOSEARCH none {TRIANGLE}|GEOSEARCH b BYPOLYGON 2 0 0 4 0 ASC|GEOSEARCH b BYPOLYGON x 0 0 4 0 2 9
    GEOSEARCH b BYPOLYGON 4 0 0 4 0 2 9|GEOSEARCH b {TRIANGLE}9|GEOSEARCH b {TRIANGLE}x
    GEOSEARCH b FROMMEMBER m {TRIANGLE}|GEOSEARCH b {TRIANGLE} FROMLONLAT 1 1
    GEOSEARCH b {TRIANGLE} BYRADIUS 1 m|GEOSEARCH b BYBOX 1 1 m {TRIANGLE}|GEOSEARCH b ASC ASC ASC BYPOLYGON 3
    GEOSEARCH b BYPOLYGON 3 1 1 1 1 1 1|GEOSEARCH b BYPOLYGON 4 -170 -80 170 -80 170 80 -170 80 DESC WITHDIST
    GEOSEARCHSTORE c b {TRIANGLE}|GEOSEARCHSTORE a b {TRIANGLE} COUNT 1 STOREDIST|ZREM a n"""


def test_options_of_both_servers(newer_server: NewerOracle, proto: int) -> None:
    newer_server.compare(requests_of(OF_BOTH), proto)


@pytest.mark.slow
@pytest.mark.parametrize("name", OF_REDIS)
def test_options_of_redis(redis_8: NewerOracle, proto: int, name: str) -> None:
    redis_8.compare(requests_of(OF_REDIS[name]), proto)


def test_options_of_valkey(valkey_9: NewerOracle, proto: int) -> None:
    valkey_9.compare(requests_of(OF_VALKEY), proto)


def test_strings_in_pieces_are_compared_and_hashed_whole(
    redis_8: NewerOracle, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_short_pieces(monkeypatch)
    redis_8.compare(requests_of(f"APPEND a {LONG}|APPEND a 1|DIGEST a|SET a 2 IFEQ 1{LONG} GET"), 2)
    redis_8.compare(requests_of(OF_REDIS["comparisons"].partition("COMMAND")[0]), 2)


@pytest.mark.parametrize("seed", seeds(2, 60))
def test_generated_string_commands(newer_server: NewerOracle, seed: int) -> None:
    forms = "|".join((FORMS, FORMS_OF_VALKEY if newer_server.is_valkey else FORMS_OF_REDIS))
    newer_server.compare(drawn_requests(seed, 80, forms, **POOLS), 2 + seed % 2)


@pytest.mark.parametrize("wrapped", ["SELECT 3|MULTI|%s|EXEC|SELECT 0", "script"])
def test_transactions_and_scripts_over_several_groups(redis_8: NewerOracle, wrapped: str) -> None:
    lines = (
        "MSETEX 3 a 1 b 1 c 1 NX EX 100|SET a 2 IFEQ 1|INCREX b BYINT 9 UBOUND 5 SATURATE|DIGEST b"
        f"|BITOP ONE {{a}}c a b c|GET {{a}}c|DELEX c IFDEQ {DIGEST_OF_1}|MSETEX 2 a 7 c 7 XX|MGET a b c|TTL b"
    )
    script = [[b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *words] for words in requests_of(lines)]
    redis_8.compare(script if wrapped == "script" else requests_of(wrapped % lines), 2)


@pytest.mark.parametrize("seed", seeds(2, 60))
def test_generated_polygons(valkey_9: NewerOracle, seed: int) -> None:
    """Convex or not, with edges that cross, from the size of a street to that of a country."""
    rng = random.Random(seed)
    size, x, y = 10 ** rng.uniform(-3, 0.7), rng.uniform(-170, 170), rng.uniform(-60, 60)

    def position(angle: float) -> str:
        reach = size * rng.random() ** 0.5
        return f"{x + reach * math.cos(angle):.7f} {y + reach * math.sin(angle):.7f}"

    lines = ["GEOADD a " + " ".join(f"{position(rng.uniform(0, 7))} m{number}" for number in range(100))]
    for count in (3, 4, 7, 30):
        angles = [rng.uniform(0, 2 * math.pi) for _ in range(count)]
        polygon = f"BYPOLYGON {count} " + " ".join(map(position, sorted(angles) if count != 7 else angles))
        lines += f"GEOSEARCH a {polygon} ASC WITHDIST", f"GEOSEARCHSTORE b a {polygon}", "ZRANGE b 0 -1"
    valkey_9.compare(requests_of("|".join(lines)), 2)

"""The commands on the expiry of hash fields, compared with Redis 8 and Valkey 9."""

from __future__ import annotations

import pytest

from tests.support.campaign import seeds
from tests.support.commands.newer_servers import NewerOracle, drawn_requests
from tests.support.commands.oracle import requests_of

FORMS = """
    HSET <key> <field> <value> | HSET <key> f 1 g 2 h 3 | HSETNX <key> <field> <value> | HDEL <key> <field>
    HINCRBY <key> <field> 1 | HINCRBYFLOAT <key> <field> 0.5 | HGETALL <key> | HLEN <key> | HSTRLEN <key> f
    HEXPIREAT <key> <second> <condition> <fields> | HPEXPIREAT <key> <second>000 <condition> <fields>
    HEXPIRE <key> <seconds> <plain> <fields>
    HPEXPIRE <key> <seconds>000 <plain> <fields>; HPTTL <key> <fields>
    HTTL <key> <fields> | HEXPIRETIME <key> <fields> | HPEXPIRETIME <key> FIELDS 3 f g h
    HPERSIST <key> <fields> | HGETDEL <key> <fields> | HGETEX <key> <time> <fields>
    HGETEX <key> PERSIST <fields>
    HSETEX <key> <exists> <time> <pairs> | HSETEX <key> <time> <pairs> | HSETEX <key> <exists> KEEPTTL <pairs>
    RENAME <key> <key> | COPY <key> <key> REPLACE | EXPIRE <key> 7000 | PERSIST <key> | TTL <key> | TYPE <key>
    MULTI; HSETEX <key> <time> <pairs>; HEXPIRETIME <key> <fields>; HGETDEL <key> <fields>; EXEC
    EVAL return{sp}redis.call('hexpireat',KEYS[1],ARGV[1],'fields',2,'f','g') 1 <key> <second>
"""
POOLS = {
    "field": "f | g | h",
    "value": "1 | 2 | " + "x" * 70,
    "second": "4000000000 | 4000000100 | 4000000200 | 1",
    "seconds": "1000 | 5000",
    "condition": " | NX | XX | GT | LT",
    "plain": " | NX | XX",
    "fields": "FIELDS 1 <field> | fields 2 <field> i | FIELDS 3 f g h",
    "pairs": "FIELDS 1 <field> <value> | FIELDS 2 f <value> g 1",
    "time": " | EX 1000 | PX 5000000 | EXAT <second> | PXAT <second>000",
    "exists": " | FNX | FXX",
}
AT_THE_END = requests_of("|".join(f"HEXPIRETIME {key} FIELDS 3 f g h" for key in ("a", "b", "c", "{a}c")))


@pytest.mark.parametrize("seed", seeds(2, 40))
def test_generated_sequences(newer_server: NewerOracle, seed: int) -> None:
    newer_server.compare(drawn_requests(seed, 90, FORMS, **POOLS) + AT_THE_END, 2 + seed % 2)


def test_repeated_fields_and_encodings(redis_8: NewerOracle) -> None:
    script = f"""
        HSET a f 1 g 2 h 3 i 4 | HEXPIRE a 900 NX FIELDS 2 f f | OBJECT ENCODING a | HPERSIST a FIELDS 2 f f
        HEXPIRE a 0 FIELDS 2 f f | HGETDEL a FIELDS 2 g g | HGETEX a PXAT 1 FIELDS 2 h h
        HSETEX a FXX EX 900 FIELDS 2 i 5 i 6 | HGETEX a FIELDS 2 i i | HSET a long {"x" * 65}
        OBJECT ENCODING a
        HSETEX b EXAT 1 FIELDS 1 f 1 | EXISTS b | HPEXPIREAT a 70368744177663 FIELDS 1 i
        HPEXPIRETIME a FIELDS 2 i long | RPUSH c a | SORT c BY nosort GET *->i GET *->none
        MOVE a 1 | SELECT 1 | HEXPIRETIME a FIELDS 1 i | SWAPDB 0 1 | SELECT 0 | HEXPIRETIME a FIELDS 1 i
    """
    redis_8.compare(requests_of(script), 3)


def test_errors_and_order_of_options(redis_8: NewerOracle) -> None:
    tails = """
        FIELDS 1 f | FIELDS 0 f | FIELDS -1 f | FIELDS x f | FIELDS 2 f | FIELDS 1 f g | FIELDS 1 f g h
        FIELD 1 f
        FIELDS 2147483648 f g | FIELDS 9223372036854775807 f g | NX XX FIELDS 1 f | FIELDS 1 f NX
        NX NX FIELDS 1 f
        FIELDS 1 f FIELDS 1 g | NX XX FIELDS | NX GT LT | GT FIELDS 1 | EX 900 PX 5 FIELDS 1 f g
        FIELDS 1 f EX
        FIELDS 1 f g EX | FIELDS 1 f g EX 900 | PERSIST EX 900 FIELDS 1 f | KEEPTTL KEEPTTL FIELDS 1 f g
        FNX FXX FIELDS 1 f g | EX -1 FIELDS 1 f g | EX x FIELDS 1 f g | PXAT 70368744177664 FIELDS 1 f g
        EX 70368744177 FIELDS 1 f g | FXX EX 900 KEEPTTL | FXX EX 900 FIELDS | PERSIST EX 900
    """
    heads = ["HEXPIRE a 900", "HTTL a", "HPERSIST a", "HGETEX a", "HSETEX a", "HGETDEL a"]
    requests = requests_of("SET b 1")
    for head in requests_of("|".join(heads)):
        requests += requests_of("HSET a f 1 g 2")
        for tail in requests_of(tails):
            if head[0] != b"HSETEX" or not {b"NX", b"XX"}.intersection(tail):  # Valkey's options
                requests.append(head + tail)
        requests += [[head[0], b"b", *head[2:], *tail] for tail in requests_of("FIELDS 1 f g | FIELDS 0 f g")]
    for name in ("HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT"):
        for time in ("-1", "x", "1.5", "70368744178", "70368744177664", "9223372036854775807"):
            requests += requests_of(f"{name} c {time} FIELDS 1 f")
    redis_8.compare(requests, 2)


def test_hsetex_takes_valkeys_conditions_on_the_key(valkey_9: NewerOracle) -> None:
    script = """
        HSETEX a XX FIELDS 1 f 1 | HSETEX a NX FXX FIELDS 1 f 1 | HSETEX a NX EX 900 FIELDS 1 f 1
        HSETEX a NX FIELDS 1 g 1 | HSETEX a XX FNX FIELDS 1 g 2 | HSETEX a XX FNX FIELDS 1 g 3
        HTTL a FIELDS 2 f g
    """
    valkey_9.compare(requests_of(script), 2)

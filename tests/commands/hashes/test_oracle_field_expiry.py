"""The commands on the expiry of hash fields, compared with Redis 8 and Valkey 9."""

from __future__ import annotations

import pytest

from tests.support.campaign import seeds
from tests.support.commands.newer_servers import NewerOracle, drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.requests.field_expiry import FORMS, POOLS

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

"""Builds values of each data type by many commands, and reads them as a client would.

A builder yields commands whose key is KEY.  Each type has one for random values around the sizes at which
encodings change, and others for values beyond what one command may carry or do.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from random import Random
from typing import NamedTuple

from redraft.base.apply_format import (
    FIELD_DEADLINE_MS_MAX,
    JSON_BYTES_MAX,
    JSON_DEPTH_MAX,
    JSON_VALUES_MAX,
    LAYERS_MAX,
)
from redraft.base.limits import LONG_REQUEST_BYTES, MIB
from redraft.commands.arguments import INT64_MAX
from redraft.commands.streams.stream_id import MAX_ID, format_id
from tests.support.transfer.real_redis import LATER_MS

KEY = object()
Builder = Callable[[Random], Iterable[tuple]]


class Recipe(NamedTuple):
    """`reads` show a value without DUMP, which might itself lose something."""

    ordinary: Builder
    extreme: list[Builder]
    reads: list[tuple]


def word(rng):
    numbers = b"0", b"-0", b"007", b"%d" % INT64_MAX, b"%d" % (INT64_MAX + 1), b"%d" % rng.randrange(999)
    return rng.choice([rng.choice(numbers), rng.randbytes(rng.choice([0, 1, 8, 64, 65, 300]))])


def steps(rng):
    return range(rng.choice([1, 5, 140, 600]))


def string(rng):
    yield "SET", KEY, word(rng)
    for _ in range(rng.randrange(4)):
        yield rng.choice([("APPEND", KEY, word(rng)), ("SETBIT", KEY, rng.randrange(2 * MIB), 1)])


def long_string(rng):
    for part in range(4):
        yield "SETRANGE", KEY, part * LONG_REQUEST_BYTES, rng.randbytes(1000)


def collection(verb, element, *reads):
    """Return the recipe of a type whose command adds elements, each made from a word."""

    def ordinary(rng):
        for _ in steps(rng):
            yield verb, KEY, *element(rng, word(rng))

    def large(rng):
        yield verb, KEY, *element(rng, rng.randbytes(LONG_REQUEST_BYTES))
        for _ in range(30):
            yield verb, KEY, *(each for _ in range(1000) for each in element(rng, rng.randbytes(6)))

    return Recipe(ordinary, [large], list(reads))


def hash_with_times(rng):
    times = rng.choice([[], [1, LATER_MS, LATER_MS + 1, FIELD_DEADLINE_MS_MAX]])
    yield "HSET", KEY, "kept", ""
    for _ in steps(rng):
        yield "HSET", KEY, (field := word(rng)), word(rng)
        if times and rng.random() < 0.6:
            yield "HPEXPIREAT", KEY, rng.choice(times), "FIELDS", 1, field


def scored(rng, member):
    return rng.choice(["inf", "-inf", "-0", "5e-324", "1e308", repr(rng.random())]), member


def stream(rng):
    yield "XGROUP", "CREATE", KEY, "g", 0, "MKSTREAM"
    yield "XSETID", KEY, "0-1", "ENTRIESADDED", rng.choice([0, INT64_MAX])
    for number in steps(rng):
        earlier = 1 + rng.randrange(number + 1)
        yield "XADD", KEY, number + 1, rng.choice([b"f", word(rng)]), word(rng)
        yield rng.choice([
            ("XREADGROUP", "GROUP", "g", word(rng), "COUNT", 2, "STREAMS", KEY, ">"),
            ("XCLAIM", KEY, "g", "c", 0, earlier, "FORCE", "RETRYCOUNT", rng.choice([0, INT64_MAX])),
            ("XACK", KEY, "g", earlier),
            ("XDEL", KEY, earlier),
            ("XGROUP", "CREATE", KEY, number, earlier, "ENTRIESREAD", rng.choice([-1, 0, INT64_MAX])),
        ])  # fmt: skip
    yield rng.choice(
        [("XTRIM", KEY, "MAXLEN", rng.choice([0, 500])), ("XADD", KEY, format_id(MAX_ID), "", "")]
    )


def many_pending(_rng):
    """Its group is loaded in several parts."""
    yield "XGROUP", "CREATE", KEY, "g", 0, "MKSTREAM"
    yield "XSETID", KEY, "0-1", "ENTRIESADDED", INT64_MAX
    for number in range(1, 4000):
        yield "XADD", KEY, number, "f", number
    yield "XREADGROUP", "GROUP", "g", "c" * 2000, "STREAMS", KEY, ">"
    yield "XDEL", KEY, 7, 3999


def document(rng):
    yield "JSON.SET", KEY, "$", '{"a":[],"o":{},"s":""}'
    for number in steps(rng):
        value = json.dumps(rng.choice([None, -0.0, 1e-5, 2**64 - 1, "\0,[😀" * number, [{}] * number]))
        yield rng.choice([
            ("JSON.ARRINSERT", KEY, "$.a", 0, value),
            ("JSON.SET", KEY, f"$.o.n{number}", value),
            ("JSON.DEL", KEY, f"$.o.n{number // 2}"),
            ("JSON.STRAPPEND", KEY, "$.s", json.dumps(word(rng).decode("latin-1"))),
        ])  # fmt: skip


def longest_document(_rng):
    yield "JSON.SET", KEY, "$", "[]"
    for _ in range(JSON_BYTES_MAX // MIB - 1):
        yield "JSON.ARRAPPEND", KEY, "$", json.dumps("1," * (MIB // 2))


def deepest_document(_rng):
    """Nearly all the values that it may have are at the greatest depth, below wide objects."""
    value, levels = [], JSON_DEPTH_MAX - 2
    for _ in range(levels):
        value = {**dict.fromkeys(map(str, range(70))), "c": value}
    yield "JSON.SET", KEY, "$", json.dumps(value)
    for _ in range(JSON_VALUES_MAX // 20_000 - 1):
        yield "JSON.ARRAPPEND", KEY, "$" + ".c" * levels, json.dumps([0] * 20_000)


def bloom_filter(rng):
    yield "BF.RESERVE", KEY, rng.choice(["0.99", "0.01", "1e-30"]), rng.choice([1, 100, 100_000])
    for _ in steps(rng)[1:]:
        yield "BF.ADD", KEY, word(rng)


def sparse_filter(_rng):
    """Its bits are more than one argument can have."""
    yield "BF.RESERVE", KEY, "0.01", 500_000_000
    for number in range(100):
        yield "BF.ADD", KEY, number


def layered_filter(_rng):
    yield "BF.RESERVE", KEY, "0.01", 1, "EXPANSION", 1
    for number in range(LAYERS_MAX):
        yield "BF.ADD", KEY, number


RECIPES = {
    b"string": Recipe(string, [long_string], [("GET", KEY)]),
    b"list": collection("RPUSH", lambda _rng, each: [each], ("LRANGE", KEY, 0, -1)),
    b"set": collection("SADD", lambda _rng, each: [each], ("SORT_RO", KEY, "ALPHA")),
    b"zset": collection("ZADD", scored, ("ZRANGE", KEY, 0, -1, "WITHSCORES")),
    b"hash": collection(
        "HSET", lambda rng, each: [each, word(rng)], ("HLEN", KEY), ("HPEXPIRETIME", KEY, "FIELDS", 2, "", 0)
    )._replace(ordinary=hash_with_times),
    b"stream": Recipe(
        stream, [many_pending], [("XRANGE", KEY, "-", "+"), ("XINFO", "GROUPS", KEY), ("XPENDING", KEY, "g")]
    ),
    b"ReJSON-RL": Recipe(document, [longest_document, deepest_document], [("JSON.GET", KEY)]),
    b"MBbloom--": Recipe(
        bloom_filter, [sparse_filter, layered_filter], [("BF.DEBUG", KEY), ("BF.MEXISTS", KEY, *range(200))]
    ),
}

"""Large but ordinary requests for every type, as templates.

In a template, `#` is the number of the repetition, `(WORDS)*N` repeats words with a number of their own,
`<N>` is a value of N bytes, and `<place>` is a longitude and a latitude in one city.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

Repeated = tuple[str, int]
"""A template, and how many requests are made from it."""
MANY = 10_000


@dataclass(frozen=True)
class Subject:
    """Requests on the same data, which `data` builds.  `since` is the first release that has them."""

    data: list[Repeated]
    requests: list[Repeated]
    since: str = "0.1"


def expand(template: str, number: int) -> list[bytes]:
    """Return the words of a request.  A script's text follows EVAL, and is one word."""
    if template.startswith("EVAL "):
        return [b"EVAL", template.removeprefix("EVAL ").encode(), b"0"]

    def numbered(text: str, nth: int) -> str:
        if "<place>" in text:
            text = text.replace("<place>", f"{13.2 + nth % 251 / 625:.4f} {52.4 + nth % 199 / 1000:.4f}")
        return text.replace("#", str(nth))

    def repeat(match: re.Match[str]) -> str:
        count = int(match[2])
        return " ".join(numbered(match[1], number * count + nth) for nth in range(count))

    text = re.sub(r"<(\d+)>", lambda match: "x" * int(match[1]), template)
    if ")*" in template:
        text = re.sub(r"\(([^()]*)\)\*(\d+)", repeat, text)
    return numbered(text, number).encode().split()


def many(*templates: str) -> list[Repeated]:
    return [(template, MANY) for template in templates]


SUBJECTS = {
    "strings": Subject([("MSET (s# #)*1000", 10)], [
        *many("SET s# <100> EX 1000", "GET s#", "INCR s#", "INCRBYFLOAT s# 0.25", "APPEND s# <20>"),
        *many("EXPIRE s# 1000", "DEL s#"),
        ("MGET (s#)*1000", 10), ("MSET (s# <100>)*1000", 10), ("SET s# <1000000>", 10), ("KEYS s1*", 5),
    ]),
    "bitmaps": Subject([("SETRANGE k 0 <1000000>", 1)], [
        ("SETBIT k 1#00 1", 2000), ("BITFIELD k INCRBY u8 # 1", 2000), ("BITCOUNT k", 20),
        ("BITOP OR b# k k", 10),
    ]),
    "hashes": Subject([("HSET k (f# #)*1000", 10)], [
        *many("HINCRBYFLOAT k f# 0.25", "HSET h# name <20> age #", "HINCRBY k f# 1"),
        *many("HGET k f#", "HDEL k f#"),
        ("HGETALL k", 10), ("HMGET k (f#)*1000", 10), ("COPY k h#", 5), ("DUMP k", 5),
    ]),
    "fields": Subject([("HSETEX k EX 1000 FIELDS 1000 (f# #)*1000", 10)], many(
        "HSETEX k EX 2000 FIELDS 1 f# v", "HEXPIRE k 2000 FIELDS 1 f#", "HGETEX k EX 2000 FIELDS 1 f#",
    ), since="0.3"),
    "lists": Subject([("RPUSH k (job#)*1000", 100)], [
        ("LREM k 0 job999#", 100), ("LPOS k job99999", 200), ("LINSERT k BEFORE job999# new", 20),
        *many("LSET k # new", "RPUSH k <100>", "LPOP k", "LMOVE k {k}other LEFT RIGHT"),
        ("LMOVE k other LEFT RIGHT", 200),
        ("LRANGE k 0 -1", 2), ("LTRIM k -1000 -1", 1), ("SORT k ALPHA LIMIT 0 10", 1),
    ]),
    "sets": Subject([("SADD k (m#)*1000", 20), ("SADD other (m#0)*1000", 10)], [
        ("SUNIONSTORE u# k other", 5), ("SINTER k other", 5), ("SMEMBERS k", 5),
        *many("SMISMEMBER k m# n#", "SADD k n#", "SREM k m#", "SRANDMEMBER k", "SPOP k"),
    ]),
    "sorted_sets": Subject([("ZADD k (#.5 m#)*1000", 20)], [
        ("ZRANGE k 0 -1 WITHSCORES", 5), ("ZUNIONSTORE u# 2 k k", 3), ("ZREMRANGEBYSCORE k 0 15000", 1),
        ("ZADD k (#.25 n#)*1000", 20), ("ZRANGEBYSCORE k # +inf LIMIT 0 10", 2000), ("ZRANK k m#", 2000),
        *many("ZMSCORE k m# n#", "ZINCRBY k 1.5 m#", "ZPOPMIN k"),
    ]),
    "streams": Subject([("XADD k 1-# f <50>", MANY), ("XGROUP CREATE k g 0", 1)], [
        *many("XDEL k 1-#", "XADD k * f <50>", "XRANGE k 1-# + COUNT 2"),
        ("XREADGROUP GROUP g c COUNT 10 STREAMS k >", 1000), ("XREVRANGE k + -", 3), ("XTRIM k MAXLEN 10", 1),
    ]),
    "geo": Subject([("GEOADD k (<place> p#)*1000", 50)], [
        ("GEOSEARCH k FROMLONLAT 13.4 52.5 BYRADIUS 5 km ASC COUNT 5", 10),
        ("GEOSEARCH k FROMMEMBER p# BYBOX 1 1 km WITHDIST", 50),
        ("GEOSEARCH k FROMLONLAT 13.4 52.5 BYRADIUS 5 km ASC COUNT 5", 200),
        ("GEOADD k (<place> q#)*100", 100), ("GEODIST k p0 p#", 2000),
    ]),
    "hyperloglog": Subject([("PFADD k (v#)*1000", 20)], [
        ("PFADD k (w#)*100", 500), ("PFCOUNT k other", 200), ("PFMERGE u# k", 200),
    ]),
    "json": Subject([('JSON.SET d# $ {"n":#,"tags":["a","b"],"text":"<200>"}', 1000)], [
        ("JSON.NUMINCRBY d# $.n 1", 1000), ('JSON.SET e# $ {"n":#,"text":"<2000>"}', 1000),
        ("JSON.GET d# $..tags", 1000), ('JSON.ARRAPPEND d0 $.tags "t#"', 1000),
    ], since="0.3"),
    "bloom": Subject([("BF.RESERVE k 0.001 1000000", 1)], [
        ("BF.MADD k (v#)*100", 100), ("BF.ADD k v#", 2000), ("BF.MEXISTS k (v#)*100", 100),
    ], since="0.3"),
    "search": Subject([("FT.CREATE i SCHEMA t TEXT n NUMERIC", 1), ("HSET d# t word n #", 2000)], [
        ("FT.SEARCH i word SORTBY n", 100), ("FT.AGGREGATE i * GROUPBY 1 @t REDUCE COUNT 0", 10),
    ], since="0.4"),
    "lua": Subject([], [
        ("EVAL for i = 1, 50000 do bit.bxor(bit.lshift(i, 5), bit.band(i, 255)) end", 5),
        ("EVAL for i = 1, 10000 do struct.unpack('>I4d', struct.pack('>I4d', i, i)) end", 5),
        ("EVAL for i = 1, 5000 do cjson.decode(cjson.encode({i, 'text'})) end", 5),
        ("EVAL for i = 1, 5000 do cmsgpack.unpack(cmsgpack.pack({i, 'text'})) end", 5),
    ], since="0.2"),
}  # fmt: skip
"""The short form of the check sends only the first two requests of each subject."""

# These run on a node with 512 MiB.  A template for data adds about 1 MB, and is sent until the node is full.
REMOVALS = {
    "lists": ("RPUSH k (<1000>)*1000", [
        ("LTRIM k -1000 -1", 1), ("LPOP k 1000", 30), ("LREM k 0 <1000>", 1),
    ]),
    "strings": ("MSET (s# <1000>)*1000", [("DEL (s#)*1000", 50), ("FLUSHALL", 1)]),
    "hashes": ("HSET k (f# <1000>)*1000", [("HDEL k (f#)*1000", 50), ("UNLINK k", 1)]),
    "sets": ("SADD k (#<1000>)*1000", [("SPOP k 1000", 20), ("SREM k (#<1000>)*1000", 20)]),
    "sorted_sets": ("ZADD k (# #<1000>)*1000", [
        ("ZREMRANGEBYRANK k 0 -1000", 1), ("ZREMRANGEBYSCORE k 0 50000", 1),
    ]),
    "streams": ("XADD k 1-# (f <1000>)*1000", [("XTRIM k MAXLEN 10", 1), ("XDEL k 1-#", 100)]),
}  # fmt: skip
ON_A_SMALL_NODE = Subject(
    [("RPUSH k (<1000>)*1000", 130)],
    [
        ("SET page:# <10000>", 2500),
        ("HSET h# (f# <1000>)*10", 1000),
        ("LRANGE k 0 20000", 1),
        ("SET s <20000000>", 1),
    ],
)

"""Generated requests whose keys are in several groups."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from hypothesis import strategies as st

from tests.support.commands.strategies import VALUES, joined, options, request, word
from tests.support.requests import (
    bitmaps,
    consumer_groups,
    geo,
    hashes,
    lists,
    sets,
    sort,
    sorted_sets,
    streams,
    strings,
)
from tests.support.requests import hyperloglog as hyperloglogs
from tests.support.server.three_groups import Words

NAMES = (b"a", b"b", b"c", b"{a}c")
"""Keys of three groups, two of them in one slot."""
K = st.sampled_from(NAMES)
COUNT = st.sampled_from([b"1", b"2", b"2", b"3", b"x"])
SOON = st.sampled_from([b"0.001", b"1e-3", b"-1", b"x"])
SIDE = st.sampled_from([b"MIN", b"max"])
END = lists.END
WEIGHTED = st.sampled_from([b"w_*", b"h_*->f", b"*", b"none_*"])
RANGE = (st.sampled_from([b"0", b"1", b"-2"]), st.sampled_from([b"-1", b"1", b"5"]))
SEARCH = joined(geo.FROM, geo.BY)
STORED = options(word(b"ASC", b"DESC"), request(b"STORE", K), request(b"STOREDIST", K))


def keys(name: bytes, *after: st.SearchStrategy[bytes], least: int = 2) -> st.SearchStrategy[Words]:
    """Some keys, then these arguments."""
    many = st.lists(K, min_size=least, max_size=4).map(lambda drawn: [name, *drawn])
    return joined(many, st.tuples(*after).map(list))


def combined(name: bytes, *before: st.SearchStrategy[bytes]) -> st.SearchStrategy[Words]:
    """A sorted set operation; `before` comes before the number of keys."""
    return joined(request(name, *before, st.sampled_from([b"2", b"2", b"3"]), K, K), sorted_sets.COMBINED)


STREAM_IDS = st.sampled_from([b"0", b"1-1", b"3", b"$", b"x"])
GROUP_IDS = st.sampled_from([b">", b">", b"0", b"2"])
SEVERAL: Mapping[str, Mapping[str, st.SearchStrategy[Words]]] = {
    "strings": {
        "MGET": keys(b"MGET"),
        "MSET": request(b"MSET", K, VALUES, K, VALUES, K, VALUES),
        "MSETNX": request(b"MSETNX", K, VALUES, K, VALUES),
        "LCS": joined(request(b"LCS", K, K), options(word(b"LEN", b"IDX"))),
    },
    "bitmaps": {
        "BITOP": joined(request(b"BITOP", st.sampled_from([b"AND", b"OR", b"XOR", b"NOT"])), keys(b"a")),
    },
    "hyperloglogs": {"PFCOUNT": keys(b"PFCOUNT"), "PFMERGE": keys(b"PFMERGE")},
    "hashes": {
        "DEL": keys(b"DEL"),
        "UNLINK": keys(b"UNLINK"),
        "EXISTS": keys(b"EXISTS"),
        "TOUCH": keys(b"TOUCH"),
        "RENAME": request(b"RENAME", K, K),
        "RENAMENX": request(b"RENAMENX", K, K),
        "COPY": joined(request(b"COPY", K, K), options(word(b"REPLACE"))),
    },
    "sort": {
        "SORT": joined(
            request(b"SORT", K, st.just(b"BY"), WEIGHTED),
            options(
                word(b"ASC", b"DESC"),
                request(b"LIMIT", sort.LIMITS, sort.LIMITS),
                request(b"GET", st.one_of(WEIGHTED, st.just(b"#"))),
                request(b"STORE", K),
            ),
        ),
        "SORT_RO": joined(request(b"SORT_RO", K, st.just(b"BY"), WEIGHTED), options(word(b"ASC", b"DESC"))),
    },
    "geo": {
        "GEOSEARCHSTORE": joined(request(b"GEOSEARCHSTORE", K, K), SEARCH),
        "GEORADIUS": joined(request(b"GEORADIUS", K, geo.LONG, geo.LAT, geo.SIZES, geo.UNITS), STORED),
        "GEORADIUSBYMEMBER": joined(
            request(b"GEORADIUSBYMEMBER", K, geo.NAMES, geo.SIZES, geo.UNITS), STORED
        ),
    },
    "lists": {
        "LMPOP": joined(request(b"LMPOP", COUNT, K, K, END), options(request(b"COUNT", lists.COUNTS))),
        "LMOVE": request(b"LMOVE", K, K, END, END),
        "RPOPLPUSH": request(b"RPOPLPUSH", K, K),
        "BLPOP": keys(b"BLPOP", SOON),
        "BRPOP": keys(b"BRPOP", SOON),
        "BLMPOP": joined(
            request(b"BLMPOP", SOON, COUNT, K, K, END), options(request(b"COUNT", lists.COUNTS))
        ),
        "BLMOVE": request(b"BLMOVE", K, K, END, END, SOON),
        "BRPOPLPUSH": request(b"BRPOPLPUSH", K, K, SOON),
    },
    "sets": {
        "SMOVE": request(b"SMOVE", K, K, sets.MEMBERS),
        "SINTER": keys(b"SINTER"),
        "SINTERSTORE": keys(b"SINTERSTORE"),
        "SINTERCARD": joined(request(b"SINTERCARD", COUNT, K, K), options(request(b"LIMIT", lists.COUNTS))),
        "SUNION": keys(b"SUNION"),
        "SUNIONSTORE": keys(b"SUNIONSTORE"),
        "SDIFF": keys(b"SDIFF"),
        "SDIFFSTORE": keys(b"SDIFFSTORE"),
    },
    "sorted sets": {
        "ZMPOP": joined(request(b"ZMPOP", COUNT, K, K, SIDE), options(request(b"COUNT", lists.COUNTS))),
        "ZRANGESTORE": joined(request(b"ZRANGESTORE", K, K, *RANGE), options(word(b"REV", b"BYSCORE"))),
        "ZUNION": combined(b"ZUNION"),
        "ZINTER": combined(b"ZINTER"),
        "ZDIFF": joined(request(b"ZDIFF", COUNT, K, K), options(word(b"WITHSCORES"))),
        "ZUNIONSTORE": combined(b"ZUNIONSTORE", K),
        "ZINTERSTORE": combined(b"ZINTERSTORE", K),
        "ZDIFFSTORE": request(b"ZDIFFSTORE", K, COUNT, K, K),
        "ZINTERCARD": joined(request(b"ZINTERCARD", COUNT, K, K), options(request(b"LIMIT", lists.COUNTS))),
        "BZPOPMIN": keys(b"BZPOPMIN", SOON),
        "BZPOPMAX": keys(b"BZPOPMAX", SOON),
        "BZMPOP": joined(
            request(b"BZMPOP", SOON, COUNT, K, K, SIDE), options(request(b"COUNT", lists.COUNTS))
        ),
    },
    "streams": {
        "XREAD": joined(
            joined(request(b"XREAD"), options(request(b"COUNT", lists.COUNTS))),
            request(b"STREAMS", K, K, STREAM_IDS, STREAM_IDS),
        ),
        "XREADGROUP": joined(
            joined(
                request(b"XREADGROUP", st.just(b"GROUP"), st.just(b"g"), consumer_groups.CONSUMER_NAMES),
                options(request(b"COUNT", lists.COUNTS), word(b"NOACK")),
            ),
            request(b"STREAMS", K, K, GROUP_IDS, GROUP_IDS),
        ),
    },
}
"""Every command that takes several keys, with those of its type."""
FILLING: Mapping[str, st.SearchStrategy[Words]] = {
    "strings": strings.REQUESTS,
    "bitmaps": bitmaps.REQUESTS,
    "hyperloglogs": hyperloglogs.REQUESTS,
    "hashes": hashes.REQUESTS,
    "sort": st.one_of(
        sort.REQUESTS,
        request(b"MSET", st.just(b"w_1"), sort.WORDS, st.just(b"w_2"), sort.WORDS),
        request(b"HSET", st.sampled_from([b"h_1", b"h_2", b"h_-3"]), st.just(b"f"), sort.WORDS),
    ),
    "geo": geo.REQUESTS,
    "lists": lists.REQUESTS,
    "sets": sets.REQUESTS,
    "sorted sets": sorted_sets.REQUESTS,
    "streams": st.one_of(streams.REQUESTS, consumer_groups.ONE_REQUEST.map(lambda requests: requests[0])),
}
BEGINNING: Mapping[str, list[Words]] = {
    "streams": [
        words
        for key in NAMES[:3]
        for words in (
            [b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"],
            [b"XADD", key, b"1-1", b"f", b"v"],
            [b"XADD", key, b"2-1", b"f", b"w"],
        )
    ]
}


def steady(words: Words) -> bool:
    """Whether a request leaves nothing that a clock ends while the test runs, and is answered as by 7.0."""
    if words[0] in {b"PSETEX", b"PEXPIRE"} or b"PX" in words:
        return b"100" not in words
    return words[:2] != [b"OBJECT", b"REFCOUNT"]  # in MULTI Redis counts the queued argument too


def with_consumers(requests: list[Words]) -> list[Words]:
    """Create the consumers of XREADGROUP before: Redis 7.0 does so only when one gets an entry."""
    several = []
    for words in requests:
        if words[0] == b"XREADGROUP":
            keys = words[words.index(b"STREAMS") + 1 :][:2]
            several += [[b"XGROUP", b"CREATECONSUMER", key, *words[2:4]] for key in keys]
        several.append(words)
    return several


_ESTIMATE = re.compile(rb"(HYLL.{4}).{8}", re.DOTALL)
"""What PFCOUNT stores in a HyperLogLog, but not here unless it is with writes."""


def known(words: Sequence[bytes], reply: bytes) -> bytes:
    """Remove the differences that the tests of each type remove, and encodings, which a copy may lose.

    A score of -0 is kept in one encoding of sorted sets only.
    """
    if words[0] == b"OBJECT":
        return reply[:1]
    if words[0].startswith((b"Z", b"BZ")):
        reply = reply.replace(b"$2\r\n-0\r\n", b"$1\r\n0\r\n").replace(b",-0\r\n", b",0\r\n")
    reply = _ESTIMATE.sub(rb"\1", reply)
    return consumer_groups.known(words, streams.known(words, reply))

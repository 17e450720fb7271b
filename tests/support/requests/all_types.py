"""Generated sequences of requests on keys of all types together."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import strategies as st

from tests.support.commands.oracle import context, execute_one, requests_of, run, without_small_sets
from tests.support.commands.strategies import INDEXES, KEYS, TIMES, joined, options, request, sequences, word
from tests.support.requests import (
    bitmaps,
    consumer_groups,
    geo,
    hashes,
    hyperloglog,
    lists,
    sets,
    sort,
    sorted_sets,
    streams,
    strings,
)

TYPE_NAMES = st.sampled_from([b"string", b"list", b"set", b"zset", b"hash", b"stream", b"none"])


def _payloads() -> list[bytes]:
    """Return DUMP payloads of each type, and a damaged one."""
    ctx = context()
    payloads = []
    for line in (
        "SET k v", "SET k 12", "RPUSH k a 1 a", "SADD k 1 2", "SADD k 1 a b", "ZADD k 1 a 2 b",
        "HSET k a 1 b 2", "XADD k 1-1 f v", "PFADD k a b",
    ):  # fmt: skip
        run(ctx, requests_of(f"DEL k|{line}"), 2)
        payloads.append(execute_one(ctx, [b"DUMP", b"k"]).partition(b"\r\n")[2][:-2])
    return [*payloads, payloads[-1][:-1]]


FAR_AWAY = b"9223372036854775807"
"""RESTORE adds it to the clock and wraps round."""
ALL_AT_ONCE = [b"COUNT", b"1000"]
PATTERNS = st.sampled_from([b"*", b"a*", b"[^a]", b"?"])
SCANNED = options(request(b"MATCH", PATTERNS)).map(lambda words: [b"0", *ALL_AT_ONCE, *words])
KEYSPACE = st.one_of(
    joined(
        request(b"RESTORE", KEYS, TIMES.filter(lambda time: time != FAR_AWAY), st.sampled_from(_payloads())),
        options(
            word(b"REPLACE", b"ABSTTL", b"BAD"), request(b"FREQ", INDEXES), request(b"IDLETIME", INDEXES)
        ),
    ),
    request(b"DUMP", KEYS),
    request(b"TOUCH", KEYS, KEYS),
    request(b"UNLINK", KEYS, KEYS),
    request(b"SUBSTR", KEYS, INDEXES, INDEXES),
    request(b"FLUSHDB"),
    request(b"RENAMENX", KEYS, KEYS),
    joined(request(b"COPY", KEYS, KEYS), options(word(b"REPLACE"))),
    request(b"OBJECT", st.sampled_from([b"ENCODING", b"REFCOUNT", b"FREQ", b"IDLETIME"]), KEYS),
    request(b"KEYS", PATTERNS),
    joined(
        st.just([b"SCAN"]),
        st.tuples(SCANNED, options(request(b"TYPE", TYPE_NAMES))).map(lambda both: both[0] + both[1]),
    ),
    *(joined(request(name, KEYS), SCANNED) for name in (b"HSCAN", b"SSCAN", b"ZSCAN")),
)
TYPES = [
    *(
        module.REQUESTS.map(lambda words: [words])
        for module in (
            bitmaps,
            strings,
            geo,
            hashes,
            hyperloglog,
            lists,
            sets,
            sort,
            sorted_sets,
            streams,
        )
    ),
    st.one_of(consumer_groups.ONE_REQUEST, consumer_groups.FOR_A_CONSUMER),
    KEYSPACE.map(lambda words: [words]),
    # A key past its deadline counts there until it is met.
    st.just([[b"EXISTS", b"a", b"b", b"{a}c", b""], [b"DBSIZE"]]),
]
SEQUENCES = st.lists(st.sampled_from(TYPES), min_size=2, max_size=4).flatmap(
    lambda chosen: sequences(st.one_of(chosen))
)


def known(words: Sequence[bytes], reply: bytes) -> bytes:
    """Remove the differences that the tests of the types remove."""
    if words[0] == b"DUMP":  # of collections other forms are written
        return reply[:1]
    if words[0] == b"OBJECT":  # what SORT has seen has no small form any more
        reply = reply.replace(b"$8\r\nskiplist", b"$8\r\nlistpack")
        reply = reply.replace(b"$9\r\nquicklist", b"$8\r\nlistpack")  # Redis 7.0 has no other lists.
    reply = without_small_sets(words, reply)
    return consumer_groups.known(words, streams.known(words, reply))

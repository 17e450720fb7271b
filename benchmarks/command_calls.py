"""The calls that `benchmarks.commands` measures, the data that they run on, and the commands left out.

Calls are separated by `|` or a new line, and may contain these placeholders:

    KEY      a key with the sample's value
    OTHER    another such key, which has half of KEY's members
    NEW      a key that does not exist
    #        the number of a member that no earlier call has named on this key
    CURSOR   the cursor that the previous call returned
    DUMPED   the reply to DUMP KEY

A call that ends with `?` may reply with 0 or nothing.  In any other, that would mean that it found no data.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Final

CALLS: Final = 100
"""The number of calls in a round."""
FIRST: Final = 1000
"""The number of a sample's first member."""


@dataclass(frozen=True)
class Sample:
    """A value, and the commands that build it.  Their part in `<>` is repeated for each member."""

    name: str
    build: str
    members: int = 1
    keys: int = CALLS
    """The number of keys with this value, among which a round's calls are divided."""


@dataclass(frozen=True)
class Row:
    call: str
    sample: Sample

    def __str__(self) -> str:
        return f"{self.call.removesuffix(' ?')} ({self.sample.name})"


def calls_in(text: str) -> list[str]:
    return [call.strip() for call in re.split(r"[|\n]", text) if call.strip()]


def _rows(samples: list[Sample], calls: str) -> list[Row]:
    return [Row(call, sample) for sample in samples for call in calls_in(calls)]


def _both_sizes(name: str, build: str) -> list[Sample]:
    return [Sample(f"{name} of 10", build, 10), Sample(f"{name} of 1,000", build, 1000, keys=1)]


_DOCUMENT: Final = json.dumps(
    {"name": "x" * 20, "n": 2, "on": False, "tags": [1, 2, 3]}
    | {"orders": [{"id": n, "note": "x" * 64} for n in range(10)]},
    separators=(",", ":"),
)
_STRING: Final = Sample("64 bytes", "SET KEY " + "x" * 64)
_HASHES: Final = _both_sizes("hash", "HSET KEY <field:# # >")
_LISTS: Final = _both_sizes("list", "RPUSH KEY <# >")
_SETS: Final = _both_sizes("set", "SADD KEY <member:# >")
_SORTED_SETS: Final = _both_sizes("sorted set", "ZADD KEY <# member:# >")
_ENTRIES: Final = "<XADD KEY #-1 kind click user # |> XGROUP CREATE KEY group 0"
_STREAMS: Final = _both_sizes("stream", _ENTRIES)
_PENDING: Final = _both_sizes("pending stream", _ENTRIES + " | XREADGROUP GROUP group reader STREAMS KEY >")
_FEW_KEYS: Final = Sample("2,000 keys", "MSET KEY a <user:# a >", 2000, keys=1)

ROWS: Final = (
    *_rows(
        [_STRING],
        """
        GET KEY | SET KEY value | SET KEY value EX 3600 | GETEX KEY EX 3600 | GETDEL KEY | GETSET KEY value
        DELEX KEY IFNE value | DIGEST KEY | SETNX NEW value | SETEX KEY 3600 value | PSETEX KEY 3600000 value
        APPEND KEY value | STRLEN KEY | SETRANGE KEY 8 value | GETRANGE KEY 8 15 | SUBSTR KEY 8 15
        MGET KEY OTHER | MSET KEY a OTHER b | MSETNX NEW a | MSETEX 2 KEY a OTHER b EX 3600 | LCS KEY OTHER
        DEL KEY | UNLINK KEY | EXISTS KEY | TOUCH KEY | TYPE KEY | RENAME KEY NEW | RENAMENX KEY NEW
        MOVE KEY 1 | COPY KEY NEW | EXPIRE KEY 3600 | PEXPIRE KEY 3600000 | EXPIREAT KEY 9000000000
        PEXPIREAT KEY 9000000000000 | OBJECT REFCOUNT KEY
        """,
    ),
    *_rows(
        [Sample("expiring counter", "SET KEY 100 EX 3600")],
        """
        INCR KEY | DECR KEY | INCRBY KEY 5 | DECRBY KEY 5 | INCRBYFLOAT KEY 0.5 | INCREX KEY BYINT 5 EX 3600
        DELIFEQ KEY 100 | TTL KEY | PTTL KEY | EXPIRETIME KEY | PEXPIRETIME KEY | PERSIST KEY
        """,
    ),
    *_rows([_STRING, _HASHES[0]], "DUMP KEY | RESTORE NEW 0 DUMPED | OBJECT ENCODING KEY | MEMORY USAGE KEY"),
    *_rows(
        [_STRING, Sample("bitmap of 8 kB", "SET KEY <#>", 2000)],
        """
        SETBIT KEY 3 0 | GETBIT KEY 3 | BITCOUNT KEY | BITPOS KEY 1 | BITOP AND NEW KEY OTHER
        BITFIELD KEY INCRBY u8 8 1 | BITFIELD_RO KEY GET u8 8
        """,
    ),
    *_rows(
        _both_sizes("HyperLogLog", "PFADD KEY <# >"),
        "PFADD KEY new:# ? | PFCOUNT KEY | PFMERGE NEW KEY OTHER",
    ),
    *_rows(
        _HASHES,
        """
        HSET KEY new:# 1 | HMSET KEY field:# 1 new:# 2 | HSETNX KEY new:# 1 | HGET KEY field:# | HLEN KEY
        HMGET KEY field:# field:1001 | HDEL KEY field:# | HEXISTS KEY field:# | HSTRLEN KEY field:#
        HINCRBY KEY field:# 1 | HINCRBYFLOAT KEY field:# 0.5 | HGETALL KEY | HKEYS KEY | HVALS KEY
        HSCAN KEY CURSOR | HRANDFIELD KEY | HRANDFIELD KEY 5 WITHVALUES | HGETDEL KEY FIELDS 1 field:#
        """,
    ),
    *_rows(
        _both_sizes("expiring hash", "<HSETEX KEY EX 3600 FIELDS 1 field:# # |>"),
        """
        HEXPIRE KEY 7200 FIELDS 1 field:# | HPEXPIRE KEY 7200000 FIELDS 1 field:#
        HEXPIREAT KEY 9000000000 FIELDS 1 field:# | HPEXPIREAT KEY 9000000000000 FIELDS 1 field:#
        HPERSIST KEY FIELDS 1 field:# | HTTL KEY FIELDS 1 field:# | HPTTL KEY FIELDS 1 field:#
        HEXPIRETIME KEY FIELDS 1 field:# | HPEXPIRETIME KEY FIELDS 1 field:#
        HGETEX KEY EX 7200 FIELDS 1 field:# | HSETEX KEY EX 7200 FIELDS 1 field:# 1
        """,
    ),
    *_rows(
        _LISTS,
        """
        LPUSH KEY a | RPUSH KEY a | LPUSHX KEY a | RPUSHX KEY a | LPOP KEY | RPOP KEY | LMPOP 1 KEY LEFT
        LMOVE KEY OTHER LEFT RIGHT | RPOPLPUSH KEY OTHER | LLEN KEY | LRANGE KEY 0 99 | LINDEX KEY 5
        LPOS KEY # | LSET KEY 5 # | LINSERT KEY BEFORE # a | LREM KEY 1 # | LTRIM KEY 1 -1
        BLPOP KEY 1 | BRPOP KEY 1 | BLMPOP 1 1 KEY LEFT | BLMOVE KEY OTHER LEFT RIGHT 1
        BRPOPLPUSH KEY OTHER 1 | SORT KEY DESC | SORT_RO KEY LIMIT 0 10
        """,
    ),
    *_rows(
        _SETS,
        """
        SADD KEY new:# | SREM KEY member:# | SMEMBERS KEY | SISMEMBER KEY member:# | SCARD KEY | SPOP KEY
        SMISMEMBER KEY member:# new | SRANDMEMBER KEY | SRANDMEMBER KEY 5 | SMOVE KEY OTHER member:#
        SSCAN KEY CURSOR | SINTER KEY OTHER | SINTERSTORE NEW KEY OTHER | SINTERCARD 2 KEY OTHER
        SUNION KEY OTHER | SUNIONSTORE NEW KEY OTHER | SDIFF KEY OTHER | SDIFFSTORE NEW KEY OTHER
        """,
    ),
    *_rows(
        _SORTED_SETS,
        """
        ZADD KEY # new:# | ZINCRBY KEY 3 member:# | ZREM KEY member:# | ZCARD KEY | ZSCORE KEY member:#
        ZMSCORE KEY member:# new | ZRANK KEY member:# | ZREVRANK KEY member:# | ZPOPMIN KEY | ZPOPMAX KEY
        ZMPOP 1 KEY MIN | BZPOPMIN KEY 1 | BZPOPMAX KEY 1 | BZMPOP 1 1 KEY MIN | ZSCAN KEY CURSOR
        ZRANDMEMBER KEY | ZRANDMEMBER KEY 5 WITHSCORES | ZCOUNT KEY # +inf | ZRANGE KEY 0 99 WITHSCORES
        ZRANGESTORE NEW KEY 0 99 | ZREVRANGE KEY 0 9 | ZRANGEBYSCORE KEY # +inf LIMIT 0 10
        ZREVRANGEBYSCORE KEY # -inf LIMIT 0 10 | ZREMRANGEBYRANK KEY 0 1 | ZREMRANGEBYSCORE KEY -inf #
        ZUNION 2 KEY OTHER | ZINTER 2 KEY OTHER | ZDIFF 2 KEY OTHER | ZINTERCARD 2 KEY OTHER
        ZUNIONSTORE NEW 2 KEY OTHER | ZINTERSTORE NEW 2 KEY OTHER | ZDIFFSTORE NEW 2 KEY OTHER
        """,
    ),
    *_rows(
        _both_sizes("sorted names", "ZADD KEY <0 member:# >"),
        """
        ZLEXCOUNT KEY [member:# + | ZRANGEBYLEX KEY [member:# + LIMIT 0 10
        ZREVRANGEBYLEX KEY [member:# - LIMIT 0 10 | ZREMRANGEBYLEX KEY - [member:#
        """,
    ),
    *_rows(
        _both_sizes("map", "GEOADD KEY <13.# 52.# place:# >"),
        """
        GEOADD KEY 13.# 52.5 new:# | GEODIST KEY place:# place:1000 | GEOHASH KEY place:# | GEOPOS KEY place:#
        GEOSEARCH KEY FROMLONLAT 13.# 52.# BYRADIUS 70 m ASC
        GEOSEARCHSTORE NEW KEY FROMMEMBER place:# BYBOX 120 120 m
        GEORADIUS KEY 13.# 52.# 70 m | GEORADIUS_RO KEY 13.# 52.# 70 m
        GEORADIUSBYMEMBER KEY place:# 70 m | GEORADIUSBYMEMBER_RO KEY place:# 70 m
        """,
    ),
    *_rows(
        _STREAMS,
        """
        XADD KEY * kind click | XLEN KEY | XRANGE KEY # + COUNT 10 | XREVRANGE KEY + - COUNT 10 | XDEL KEY #-1
        XDELEX KEY IDS 1 #-1 | XTRIM KEY MINID # | XREAD COUNT 10 STREAMS KEY # | XINFO STREAM KEY
        XREADGROUP GROUP group reader COUNT 10 STREAMS KEY >
        """,
    ),
    *_rows(
        _STREAMS[:1],
        """
        XSETID KEY 9000-1 | XCFGSET KEY IDMP-MAXSIZE 50 | XIDMPRECORD KEY producer # #-1
        XGROUP CREATE KEY new $ | XGROUP CREATECONSUMER KEY group new | XGROUP SETID KEY group #
        XGROUP DESTROY KEY group
        """,
    ),
    *_rows(
        _PENDING,
        """
        XACK KEY group #-1 | XACKDEL KEY group IDS 1 #-1 | XNACK KEY group FAIL IDS 1 #-1 | XPENDING KEY group
        XPENDING KEY group - + 10 | XCLAIM KEY group new 0 #-1 | XAUTOCLAIM KEY group new 0 # COUNT 10
        XREADGROUP GROUP group reader COUNT 10 STREAMS KEY 0 | XINFO GROUPS KEY | XINFO CONSUMERS KEY group
        """,
    ),
    *_rows(_PENDING[:1], "XGROUP DELCONSUMER KEY group reader"),
    *_rows(
        [Sample("document of 1 kB", "JSON.SET KEY $ " + _DOCUMENT)],
        """
        JSON.SET KEY $.n 5 | JSON.MSET KEY $.n 5 OTHER $.n 5 | JSON.MERGE KEY $ {"n":5} | JSON.GET KEY
        JSON.GET KEY $.orders[3].note | JSON.MGET KEY OTHER $.name | JSON.DEL KEY $.n | JSON.FORGET KEY $.n
        JSON.CLEAR KEY $.tags | JSON.TYPE KEY $.n | JSON.NUMINCRBY KEY $.n 2 | JSON.NUMMULTBY KEY $.n 2
        JSON.NUMPOWBY KEY $.n 2 | JSON.TOGGLE KEY $.on | JSON.STRAPPEND KEY $.name "a" | JSON.RESP KEY
        JSON.STRLEN KEY $.name | JSON.ARRAPPEND KEY $.tags 4 | JSON.ARRINSERT KEY $.tags 1 4
        JSON.ARRINDEX KEY $.tags 3 | JSON.ARRLEN KEY $.tags | JSON.ARRPOP KEY $.tags | JSON.OBJKEYS KEY $
        JSON.ARRTRIM KEY $.tags 0 1 | JSON.OBJLEN KEY $ | JSON.DEBUG MEMORY KEY
        """,
    ),
    *_rows(
        [Sample("filter for 1,000", "BF.RESERVE KEY 0.01 1000 | BF.MADD KEY <# >", 10)],
        """
        BF.RESERVE NEW 0.01 1000 | BF.ADD KEY a | BF.MADD KEY a b c | BF.INSERT KEY ITEMS a b c | BF.CARD KEY
        BF.EXISTS KEY # | BF.MEXISTS KEY # a b | BF.INFO KEY | BF.DEBUG KEY | BF.SCANDUMP KEY 0
        """,
    ),
    *_rows([_FEW_KEYS], "KEYS user:10*"),
    *_rows(
        [
            _FEW_KEYS,
            Sample("100,000 keys", "MSET <user:# a >| SET KEY a EX 3600", 100_000, keys=1),
            Sample("100,000 keys of one tag", "MSET <{user}:# a >| SET KEY a EX 3600", 100_000, keys=1),
        ],
        """
        SCAN CURSOR | SCAN CURSOR COUNT 1000 | SCAN CURSOR MATCH *1 COUNT 100 TYPE string
        RANDOMKEY | DBSIZE
        """,
    ),
)

LEFT_OUT: Final = {
    "They use no keys": "@connection @pubsub wait waitaof",
    "They administer or describe servers": """
        @cluster acl bgrewriteaof bgsave command commandlog config debug info lastsave latency lolwut module
        changes monitor psync redraft replconf role save shutdown slowlog sync time
        memory|doctor memory|malloc-stats memory|purge memory|stats
    """,
    "They return a fixed text": "json.debug|help memory|help object|help xgroup|help xinfo|help",
    "They replace whole databases": "flushall flushdb swapdb",
    "They need an eviction policy": "object|freq object|idletime",
    "They move data between servers": "migrate bf.loadchunk",
    "They run other commands, and `benchmarks.workloads` measures them": "@scripting @transactions",
    "`benchmarks.search` measures indexes": "@search",
}
"""Maps each reason to the commands that have no row for it.  `@` marks a group of the command table."""

"""Templates of commands for each type of value, from which clients with a model draw their transactions."""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator

_TEXTS = (
    (
        "GET $k; MGET $k $k $k; EXISTS $k $k; STRLEN $k",
        "APPEND $k $v; SET $k $v GET; MSET $k $v $k $v; MSETNX $k $v $k $v; GETDEL $k; SETNX $k $v",
    ),
    ("GET $k; MGET $k $k", "INCRBY $k $v; INCR $k; MSET $k $v $k $v"),
    (
        "LRANGE $k 0 -1; LLEN $k; LINDEX $k -1; LRANGE $k $m 4",
        "RPUSH $k $v $v $v; LMOVE $k $k LEFT RIGHT; LPOP $k; RPOP $k; LMPOP 2 $k $k LEFT; SORT $k STORE $k",
    ),
    (
        "SMEMBERS $k; SUNION $k $k; SINTERCARD 2 $k $k; SISMEMBER $k $m",
        "SADD $k $m $v; SREM $k $m; SMOVE $k $k $m; SUNIONSTORE $k $k $k; SDIFFSTORE $k $k $k",
    ),
    ("HMGET $k 1 2 3; HLEN $k", "HSET $k $m $v; HDEL $k $m; HSET $k $m $v $m $v; HINCRBY $k $m $v"),
    (
        "ZRANGE $k 0 -1 WITHSCORES; ZUNION 2 $k $k; ZCOUNT $k 0 +inf; ZREVRANGE $k 1 $m; ZRANK $k $m",
        "ZADD $k $v $m; ZREM $k $m; ZUNIONSTORE $k 2 $k $k; ZPOPMIN $k; ZRANGESTORE $k $k 0 1",
    ),
    (
        "XRANGE $k - +; XLEN $k; XREVRANGE $k 1-$m - COUNT 2",
        "XADD $k 1-* field $v; XDEL $k 1-$m; XTRIM $k MAXLEN 2",
    ),
)
FAMILIES = [(reads.split("; "), writes.split("; ")) for reads, writes in _TEXTS]
"""The reads and writes of each type.  The first read shows a whole value, and the first write creates one.

`$k` stands for a key, `$m` for one of three members, and `$v` for a number that is used only once.
"""
ANY_TYPE = ["DEL $k $k", "COPY $a $b REPLACE", "EXPIRE $k 1000000 NX", "PERSIST $k"]
"""Writes to keys of any type.  `$a` and `$b` are different keys."""


def filled(template: str, keys: list[bytes], rng: random.Random, numbers: Iterator[int]) -> list[bytes]:
    one, other = rng.sample(keys, 2)
    words: dict[bytes, Callable[[], bytes]] = {
        b"$k": lambda: rng.choice(keys),
        b"$a": lambda: one,
        b"$b": lambda: other,
        b"$m": lambda: b"%d" % rng.randint(1, 3),
        b"$v": lambda: b"%d" % next(numbers),
    }
    return re.sub(rb"\$.", lambda found: words[found[0]](), template.encode()).split()


def whole_values(reads: list[str], keys: list[bytes]) -> list[list[bytes]]:
    """Return the commands that show all of `keys`, given the reads of their family."""
    return [reads[0].encode().replace(b"$k", key).split() for key in keys]

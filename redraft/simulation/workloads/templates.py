"""Templates of commands for each type of value, from which clients with a model draw their transactions.

(A)    A, once to three times         $k      a key                      $K   a count and as many keys
<A|B>  A or B                         $a $b   two different keys         $e   an end of a list
[A|B]  A, B or nothing                $m      one of three members       $i   a small index
$v     a number that is used once     $l      a long word                $w   $v or $l
$t     a long time to live, which exceeds all earlier ones               $g   the character >
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator

_TEXTS = (
    (
        "GET $k; MGET ($k) $k; EXISTS ($k); STRLEN $k",
        "APPEND $k $v; SET $k $v [NX|XX] [GET]; MSET ($k $v); MSETNX ($k $v); GETDEL $k; SETNX $k $v",
    ),
    ("GET $k; MGET ($k)", "INCRBY $k $v; INCR $k; MSET ($k $v)"),
    (
        "LRANGE $k 0 -1; LLEN $k; LINDEX $k $i; LRANGE $k $i $i",
        "RPUSH $k ($v) $v; LMOVE $k $k $e $e; LPOP $k [$m]; RPOP $k; LMPOP $K $e [COUNT $m]; "
        "SORT $k STORE $k",
    ),
    (
        "SMEMBERS $k; SUNION ($k); SINTERCARD $K; SISMEMBER $k $m",
        "SADD $k ($m) $v; SREM $k ($m); SMOVE $k $k $m; SUNIONSTORE $k ($k); SDIFFSTORE $k ($k)",
    ),
    ("HMGET $k 1 2 3; HLEN $k", "HSET $k ($m $v); HDEL $k ($m); HSETNX $k $m $v; HINCRBY $k $m $v"),
    (
        "ZRANGE $k 0 -1 WITHSCORES; ZUNION $K; ZCOUNT $k 0 +inf; ZREVRANGE $k $i $i; ZRANK $k $m",
        "ZADD $k ($v $m); ZREM $k ($m); ZUNIONSTORE $k $K; ZPOPMIN $k; ZRANGESTORE $k $k $i $i",
    ),
    (
        "XRANGE $k - +; XLEN $k; XREVRANGE $k 1-$m - COUNT 2",
        "XADD $k 1-* field $v; XDEL $k (1-$m); XTRIM $k MAXLEN $m",
    ),
)
FAMILIES = [(reads.split("; "), writes.split("; ")) for reads, writes in _TEXTS]
"""The reads and writes of each type.  The first read shows a whole value, and the first write creates one.

None of these commands fails.
"""
ANY_TYPE = ["DEL ($k)", "COPY $a $b [REPLACE]", "EXPIRE $k 1000000 NX", "PERSIST $k"]
_MORE_TEXTS = (
    "SET $k $w [NX|XX] [GET] [KEEPTTL|EX $t|PXAT 1]; GETRANGE $k $i $i; SETRANGE $k $m $w; GETSET $k $w; "
    "GETEX $k [PERSIST|EX $t]; SETEX $k $t $v; MSETEX 2 $k $v $k $v [NX|XX] EX $t; SETBIT $k $m <0|1>; "
    "BITCOUNT $k; BITOP <AND|OR|XOR> $k ($k); LCS $k $k LEN; BITFIELD $k (INCRBY u8 $m $m)",
    # With one key, PFCOUNT caches its estimate only if it is logged, and GET would show the difference.
    "DECRBY $k $v; INCRBYFLOAT $k 0.5; SET $k $v; GETDEL $k; PFADD $k ($v); PFCOUNT $k ($k); PFMERGE $k ($k)",
    "<LPUSH|LPUSHX|RPUSHX> $k (<$m|$w>); LTRIM $k $i $i; LREM $k $i $m; LINSERT $k <BEFORE|AFTER> $m $v; "
    "LSET $k $i $v; LPOS $k $m; RPOPLPUSH $k $k; <BLPOP|BRPOP> ($k) 0.01; BLMOVE $k $k $e $e 0.01; "
    "BLMPOP 0.01 $K $e [COUNT $m]; SORT_RO $k ALPHA [DESC] [LIMIT $m $m]; SORT_RO $a ALPHA GET $a*",
    "SADD $k ($w); SCARD $k; SMISMEMBER $k ($m); SINTERSTORE $k ($k); <SINTER|SDIFF> ($k); SORT $k ALPHA",
    "HSET $k ($v $w); HGETALL $k; HSTRLEN $k $m; HEXISTS $k $m; HGETDEL $k FIELDS 2 $m $m; "
    "HEXPIRE $k <$t|0> [NX|XX] FIELDS 2 $m $m; HPERSIST $k FIELDS 1 $m; "
    "HSETEX $k [FNX|FXX] EX $t FIELDS 1 $m $v",
    "ZADD $k [NX|XX|GT|LT] [CH] ($i <$m|$v|$w>); ZINCRBY $k $i $m; ZMSCORE $k ($m); ZPOPMAX $k $m; "
    "<ZRANGEBYSCORE $k $i +inf|ZREVRANGEBYSCORE $k +inf $i> [LIMIT $i $m]; ZREMRANGEBYRANK $k $i $i; "
    "ZREMRANGEBYSCORE $k $i $m; <ZINTERSTORE|ZDIFFSTORE> $k $K; ZMPOP $K <MIN|MAX>; BZPOPMIN ($k) 0.01",
    "XADD $k [NOMKSTREAM] [MAXLEN $m] 1-* (field $w); XGROUP CREATE $k g <0|$> [MKSTREAM]; XACK $k g (1-$m); "
    "XREADGROUP GROUP g c [COUNT $m] [BLOCK 10] STREAMS $k <$g|0>; XPENDING $k g; XCLAIM $k g d 0 1-$m; "
    "XREAD [BLOCK 10] STREAMS $a $b 1-$m 0; XTRIM $k MINID 1-$m; XGROUP DESTROY $k g",
)
MORE = [each.split("; ") for each in _MORE_TEXTS]
"""Further commands of each family, which may fail or block for a moment."""
MORE_OF_ANY_TYPE = [
    *("<RENAME|RENAMENX> $k $k", "<UNLINK|TOUCH|EXISTS> ($k)", "TYPE $k", "DEL $k"),
    *("EXPIRE $k <$t|-1> [NX|XX|GT|LT]", "PEXPIREAT $k 1"),
]
LONG_WORD_BYTES = 300
_SHORTHANDS = {"$K": "<1 $k|2 $k $k|3 $k $k $k>", "$e": "<LEFT|RIGHT>", "$w": "<$v|$v|$l>"}


def filled(template: str, keys: list[bytes], rng: random.Random, numbers: Iterator[int]) -> list[bytes]:
    """Draw a command of a template."""
    for shorthand, text in _SHORTHANDS.items():
        template = template.replace(shorthand, text)
    template = re.sub(r"\((.*?)\)", lambda found: " ".join([found[1]] * rng.randint(1, 3)), template)
    template = re.sub(r"\[(.*?)\]", r"<<\1>|>", template)
    while "<" in template:
        template = re.sub(r"<([^<>]*)>", lambda found: rng.choice(found[1].split("|")), template)
    one, other = rng.sample(keys, 2)
    words: dict[bytes, Callable[[], bytes]] = {
        b"$k": lambda: rng.choice(keys),
        b"$a": lambda: one,
        b"$b": lambda: other,
        b"$m": lambda: b"%d" % rng.randint(1, 3),
        b"$i": lambda: b"%d" % rng.randint(-3, 4),
        b"$v": lambda: b"%d" % next(numbers),
        b"$l": lambda: b"%d" % next(numbers) + b"x" * LONG_WORD_BYTES,
        b"$t": lambda: b"%d00000" % next(numbers),
        b"$g": lambda: b">",
    }
    return re.sub(rb"\$[a-z]", lambda found: words[found[0]](), template.encode()).split()


def whole_values(reads: list[str], keys: list[bytes]) -> list[list[bytes]]:
    """Return the commands that show all of `keys`, given the reads of their family."""
    return [reads[0].encode().replace(b"$k", key).split() for key in keys]

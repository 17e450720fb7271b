"""Scripted and generated requests for sets."""

from __future__ import annotations

from hypothesis import strategies as st

from tests.support.commands.strategies import ANY_KEY, KEYS, joined, options, request

LONG = "x" * 65
SCRIPTS: dict[str, str] = {
    "members": """
        SADD s a b c|SADD s a d|SADD s|SADD s {}|SMEMBERS s|SCARD s|SCARD none|SMEMBERS none|SISMEMBER s a
        SISMEMBER s z|SISMEMBER none a|SISMEMBER s|SMISMEMBER s a z b|SMISMEMBER none a b|SMISMEMBER s
        SREM s a z b a|SMEMBERS s|SREM none a|SREM s|SREM s c d {} x|EXISTS s|SADD s a a a|SCARD s|TYPE s
        SADD e a|EXPIRE e 100|SADD e b|TTL e|SREM e a|TTL e|SREM e b|TTL e|SCARD|SMEMBERS|SMEMBERS a b
        sadd S x|smembers S|SADD n 1 2 3 -5 9223372036854775807 -9223372036854775808|SMEMBERS n|SREM n 1
        SISMEMBER n 2|SISMEMBER n 02|SISMEMBER n +2|SADD n 02|SMEMBERS n|SADD n x|SMEMBERS n|SCARD n""",
    "moving": """
        SADD a 1 2 x|SADD b 1|SMOVE a b x|SMEMBERS a|SMEMBERS b|SMOVE a b 1|SMEMBERS b|SMOVE a b none
        SMOVE none b 1|SMOVE a new 2|EXISTS a|SMEMBERS new|SMOVE new new 2|SMOVE new new 3|SMOVE none none 1
        SMOVE a b|SET s v|SMOVE none s 1|SMOVE s b 1|SMOVE b s 1|SMOVE b s none|SMEMBERS b|SADD {b}2 q
        SMOVE {b}2 b q|SMEMBERS b|EXISTS {b}2|SADD t 1|EXPIRE t 100|SMOVE b t x|TTL t|SMEMBERS t""",
    "random": """
        SADD s a|SPOP s|EXISTS s|SPOP s|SPOP s 1|SADD s a b c|SPOP s 0|SPOP s -1|SPOP s x|SPOP s 1 2|SPOP s 3
        EXISTS s|SADD s a b|SPOP s 100|EXISTS s|SPOP none x|SPOP none -1|SPOP none 0|SPOP none 1 2|SPOP
        SPOP none 9223372036854775808|SADD s a|SRANDMEMBER s|SRANDMEMBER s 1|SRANDMEMBER s 5|SRANDMEMBER s -3
        SRANDMEMBER s 0|SRANDMEMBER s x|SRANDMEMBER s 1 2|SRANDMEMBER none|SRANDMEMBER none 1|SRANDMEMBER
        SRANDMEMBER none -1|SRANDMEMBER none x|SRANDMEMBER s -9223372036854775808|SSCAN s 0
        SSCAN s 0 MATCH a*|SSCAN s 0 COUNT 0|SSCAN s 0 COUNT x
        SSCAN s 0 FOO 1|SSCAN s abc|SSCAN none 0|SSCAN none abc|SSCAN s|SSCAN s 0 MATCH|SADD s b c
        SRANDMEMBER s 3|SRANDMEMBER s 9223372036854775807""",
    "wrong_type": """
        SET s v|SADD s a|SREM s a|SMEMBERS s|SISMEMBER s a|SMISMEMBER s a|SCARD s|SPOP s|SPOP s 1|SPOP s x
        SRANDMEMBER s|SRANDMEMBER s 1|SRANDMEMBER s x|SSCAN s 0|SINTER s|SUNION s|SDIFF s|SINTERCARD 1 s
        SADD a 1|SINTER a s|SINTER none s|SINTER s none|SUNION none s|SDIFF none s|SDIFF a s|SINTERSTORE d a s
        SINTERSTORE d none s|SUNIONSTORE d a s|SDIFFSTORE d a s|SDIFFSTORE d none s|EXISTS d|SINTERCARD 2 a s
        SINTERCARD 2 none s|SINTERSTORE s a|TYPE s|SET s v|SUNIONSTORE s none|EXISTS s|GET a|APPEND a x|INCR a
        HSET a f v|SADD h x|HSET h2 f v|SADD h2 x|SDIFFSTORE d|SPOP s 0""",
    "algebra": """
        SADD a 1 2 3 x y|SADD b 2 3 x|SADD c 3 x z|SINTER a b c|SINTER a|SINTER a none|SINTER none|SINTER a a
        SUNION a b c|SUNION a|SUNION none|SUNION none c|SUNION a a|SDIFF a b|SDIFF a b c|SDIFF a|SDIFF none a
        SDIFF a none|SDIFF a a|SDIFF b a|SINTERSTORE d a b c|SMEMBERS d|SUNIONSTORE d a b c|SMEMBERS d
        SDIFFSTORE d a c|SMEMBERS d|SDIFFSTORE d a a|EXISTS d|SINTERSTORE a a b|SMEMBERS a|SUNIONSTORE a a c
        SMEMBERS a|SDIFFSTORE b a b|SMEMBERS b|SINTERSTORE a none b|EXISTS a|SINTERSTORE a none|SUNIONSTORE a
        SADD e 1|EXPIRE e 100|SUNIONSTORE e e c|TTL e|EXPIRE e 100|SDIFFSTORE e e e|TTL e|SINTER|SUNION|SDIFF
        SINTERCARD 2 c e|SINTERCARD 2 c c|SINTERCARD 1 c LIMIT 2|SINTERCARD 1 c LIMIT 0|SINTERCARD 1 c LIMIT 9
        SINTERCARD 0 c|SINTERCARD -1 c|SINTERCARD x c|SINTERCARD 2 c|SINTERCARD 9223372036854775807 c
        SINTERCARD 1 c LIMIT|SINTERCARD 1 c LIMIT -1|SINTERCARD 1 c LIMIT x|SINTERCARD 1 c FOO
        SINTERCARD 1 c FOO 1|SINTERCARD 1 c limit 1 LIMIT 2|SINTERCARD 1 c e|SINTERCARD 1|SINTERCARD
        SINTERCARD 1 none|SINTERCARD 1 none LIMIT x|SINTERCARD 1.5 c""",
    "other_commands": f"""
        SADD s 1 2 3|OBJECT ENCODING s|SADD s a|OBJECT ENCODING s|SREM s a|OBJECT ENCODING s|OBJECT REFCOUNT s
        COPY s t|SMEMBERS t|SADD t q|SISMEMBER s q|RENAME t u|SMEMBERS u|OBJECT ENCODING u|SADD v 5
        SADD v {LONG}|OBJECT ENCODING v|SINTERSTORE w s s|OBJECT ENCODING w|SUNIONSTORE w s u
        OBJECT ENCODING w|SDIFFSTORE w s u|SDIFFSTORE w u s|OBJECT ENCODING w|SPOP u 100|EXISTS u|DEL v
        SADD m 01|OBJECT ENCODING m|SMOVE s m 1|SMOVE s m2 2|OBJECT ENCODING m2""",
    "many": "|".join(
        [f"SADD s {number}" for number in range(512)]
        + ["OBJECT ENCODING s", "SCARD s", "SADD s 0", "OBJECT ENCODING s", "SADD s 512", "OBJECT ENCODING s"]
        + ["SMEMBERS s", "SADD t 3 600 -1", "SINTER s t", "SDIFF t s", "SDIFF s t", "SUNIONSTORE u s t"]
        + ["OBJECT ENCODING u", "SINTERSTORE u s t", "OBJECT ENCODING u", "SREM s 512", "OBJECT ENCODING s"]
        + ["SINTERCARD 2 s s", "SINTERCARD 2 s s LIMIT 500", "SADD w x y", "SUNIONSTORE w w s", "SMEMBERS w"]
    ),
}
MEMBERS = st.sampled_from([b"a", b"b", b"", b"1", b"2", b"-7", b"01", b"x" * 65])
REQUESTS = st.one_of(
    request(b"SADD", KEYS, MEMBERS),
    request(b"SADD", KEYS, MEMBERS, MEMBERS, MEMBERS),
    request(b"SREM", KEYS, MEMBERS, MEMBERS),
    request(b"SMOVE", KEYS, KEYS, MEMBERS),
    request(b"SPOP", KEYS, st.sampled_from([b"0", b"100", b"-1", b"nan"])),
    request(b"SRANDMEMBER", KEYS, st.sampled_from([b"0", b"100", b"nan"])),
    request(b"SMEMBERS", KEYS),
    request(b"SCARD", KEYS),
    request(b"SISMEMBER", KEYS, MEMBERS),
    request(b"SMISMEMBER", KEYS, MEMBERS, MEMBERS),
    request(b"SINTER", KEYS, KEYS),
    request(b"SUNION", KEYS, KEYS, KEYS),
    request(b"SDIFF", KEYS, KEYS),
    request(b"SINTERSTORE", KEYS, KEYS, KEYS),
    request(b"SUNIONSTORE", KEYS, KEYS, KEYS),
    request(b"SDIFFSTORE", KEYS, KEYS, KEYS),
    joined(
        request(b"SINTERCARD", st.sampled_from([b"1", b"2", b"3"]), KEYS, KEYS),
        options(request(b"LIMIT", st.sampled_from([b"0", b"1", b"-1"]))),
    ),
    ANY_KEY,
)  # fmt: skip

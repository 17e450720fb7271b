"""Scripted and generated requests for HyperLogLogs."""

from __future__ import annotations

from hypothesis import strategies as st

from tests.support.commands.strategies import request

SCRIPTS = {
    "pfadd": """
        PFADD h|GET h|PFADD h|OBJECT ENCODING h|PFADD h a|GET h|PFADD h a|PFADD h a b c|GET h|PFCOUNT h
        GET h|PFADD h a|GET h|PFADD h d|GET h|PFADD h {}|PFADD h {}|GET h|PFADD|STRLEN h|TYPE h|DUMP h
        EXPIRE h 100|PFADD h more|TTL h|PFADD new x y z|GET new|PFADD new a1234567 b12345678 c123456789
        GET new|PFADD s a|SET s 123|PFADD s a|SET s HYLL|PFADD s a|SET s HYLLaaaaaaaaaaaaaaaaaaa|PFADD s a
        SET s {}|PFADD s|INCR n|PFADD n a|GET n|APPEND h x|PFADD h a|pfadd p q|GET p""",
    "wrong_type": """
        HSET x a 1|PFADD x a|PFADD x|PFCOUNT x|PFCOUNT h x|PFMERGE x|PFMERGE h x|EXISTS h|PFADD h a
        PFMERGE x h
        PFMERGE h x|PFCOUNT h x|HGETALL x|GET h""",
    "pfcount": """
        PFCOUNT h|PFCOUNT h i|PFADD h a b c|PFCOUNT h|PFCOUNT h|PFADD i c d e|PFCOUNT h i|GET h|GET i
        PFCOUNT i|GET i|PFCOUNT h h|PFCOUNT h nope|PFCOUNT nope h|PFCOUNT|SET s x|PFCOUNT s|PFCOUNT h s
        PFCOUNT s h|PFCOUNT nope s|EXPIRE i 100|PFADD i f|PFCOUNT i|TTL i|RENAME i j|PFCOUNT j|COPY j k
        PFCOUNT k h|DUMP k""",
    "pfmerge": """
        PFADD a 1 2 3|PFADD b 3 4 5|PFMERGE c a b|GET c|PFCOUNT c|GET c|PFMERGE c|GET c|PFMERGE new|GET new
        OBJECT ENCODING new|PFCOUNT new|PFMERGE a a|GET a|PFMERGE a b nope c|GET a|PFCOUNT a|EXPIRE a 100
        PFMERGE a b|TTL a|PFMERGE|SET s x|PFMERGE s|PFMERGE s a|PFMERGE a s|PFMERGE n s|EXISTS n
        PFMERGE n nope|GET n|PFCOUNT n|PFMERGE n n n|GET n|PFMERGE z b|PFMERGE z a|GET z""",
}
KEYS = st.sampled_from([b"a", b"b", b"c"])
ELEMENTS = st.integers(0, 400).map(lambda number: b"%d" % number)
REQUESTS = st.one_of(
    st.tuples(KEYS, st.lists(ELEMENTS, max_size=30)).map(lambda drawn: [b"PFADD", drawn[0], *drawn[1]]),
    st.tuples(KEYS, st.integers(0, 2**40), st.integers(1, 500)).map(
        lambda drawn: [b"PFADD", drawn[0], *(b"e%d" % (drawn[1] + number) for number in range(drawn[2]))]
    ),
    request(b"PFCOUNT", KEYS),
    request(b"PFCOUNT", KEYS, KEYS),
    request(b"PFMERGE", KEYS, KEYS),
    request(b"PFMERGE", KEYS, KEYS, KEYS),
    request(b"GET", KEYS),
    request(b"DEL", KEYS),
    request(b"HSET", KEYS, st.just(b"f"), st.just(b"v")),
    request(b"TYPE", KEYS),
    request(b"COPY", KEYS, KEYS),
    request(b"EXPIRE", KEYS, st.just(b"100")),
    request(b"TTL", KEYS),
    request(b"SET", KEYS, st.just(b"HYLL")),
    request(b"OBJECT", st.just(b"ENCODING"), KEYS),
)

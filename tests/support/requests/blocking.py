"""Scripted requests with blocking commands."""

from __future__ import annotations

SCRIPTS: dict[str, str] = {
    "lists": """
        RPUSH l a b c d e f g|BLPOP l 0|BRPOP l 0|BLPOP none l 0|BLPOP none 0.001|BRPOP none none 0.001
        BLPOP l|BLPOP l x|BLPOP l -1|BLPOP l -0.1|BLPOP none x|BLPOP l nan|BLPOP l -inf
        BLPOP l 1e5000|BLPOP l {}|BLPOP l 0x1
        BLPOP l 1e-3
        LRANGE l 0 -1|SET s v|BLPOP s 0|BLPOP none s 0|BLPOP l s 0|BLPOP s l 0|BLPOP s x
        BRPOP s -1|EXISTS l""",
    "from_one_to_another": """
        RPUSH l a b c d|BLMOVE l m LEFT LEFT 0|BLMOVE l m RIGHT LEFT 0|BLMOVE l l LEFT RIGHT 0|LRANGE m 0 -1
        BLMOVE none m LEFT LEFT 0.001|BLMOVE none m FOO LEFT 0|BLMOVE none m LEFT FOO 0|BLMOVE l m LEFT LEFT x
        BLMOVE l m FOO LEFT x|BLMOVE l m LEFT LEFT -1|BLMOVE l m LEFT LEFT|BRPOPLPUSH l m 0|BRPOPLPUSH l m x
        BRPOPLPUSH none m 0.001|BRPOPLPUSH l m -1|BRPOPLPUSH l m|SET s v|RPUSH l a|BRPOPLPUSH l s 0
        BRPOPLPUSH s l 0|BLMOVE none s LEFT LEFT 0.001|BLMOVE s s LEFT LEFT 0|LRANGE l 0 -1|LRANGE m 0 -1""",
    "several": """
        RPUSH l a b c d e|BLMPOP 0 1 l LEFT|BLMPOP 0 2 none l RIGHT COUNT 2|BLMPOP 0.001 1 none LEFT
        BLMPOP x 1 l LEFT|BLMPOP -1 1 l LEFT|BLMPOP 0 0 l LEFT|BLMPOP 0 x l LEFT|BLMPOP 0 1 l FOO
        BLMPOP x 0 l FOO|BLMPOP 0 1 l LEFT COUNT 0|BLMPOP 0 3 l LEFT|BLMPOP 0 1 l|BLMPOP 0 1 l LEFT COUNT 100
        ZADD z 1 a 2 b 3 c 4 d 5 e|BZMPOP 0 1 z MIN|BZMPOP 0 2 none z MAX COUNT 2|BZMPOP 0.001 1 none MIN
        BZMPOP x 1 z MIN|BZMPOP 0 0 z MIN|BZMPOP 0 1 z LEFT|BZMPOP 0 1 z MIN COUNT x|BZMPOP 0 1 z""",
    "sorted_sets": """
        ZADD z 1 a 2.5 b 3 c inf d|BZPOPMIN z 0|BZPOPMAX z 0|BZPOPMIN none z 0|BZPOPMIN none 0.001
        BZPOPMIN z x|BZPOPMIN z -1|BZPOPMAX none none 0.001|BZPOPMAX z|SET s v|BZPOPMIN s 0
        BZPOPMIN s z 0|BZPOPMIN z s 0|EXISTS z""",
    "streams": """
        XADD s 1-1 a 1|XREAD BLOCK 0 STREAMS s 0|XREAD BLOCK 1 STREAMS s $|XREAD BLOCK 1 STREAMS s 1-1
        XREAD BLOCK 1 STREAMS none 0|XREAD BLOCK x STREAMS s 0|XREAD BLOCK -1 STREAMS s 0|XGROUP CREATE s g 0
        XREADGROUP GROUP g c BLOCK 0 STREAMS s >|XREADGROUP GROUP g c BLOCK 1 STREAMS s >
        XREADGROUP GROUP g c BLOCK 0 STREAMS s 0|XREADGROUP GROUP g d BLOCK 0 STREAMS s 0
        XREADGROUP GROUP none c BLOCK 0 STREAMS s >|XREADGROUP GROUP g c BLOCK x STREAMS s >""",
}

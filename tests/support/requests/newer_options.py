"""Forms of requests with the options that Redis 8 and Valkey 9 have added."""

from __future__ import annotations

DIGEST_OF_1 = "65cd25028f98f158"
FORMS = """
    SET <key> <value> <expiry>|SET <key> <value> IFEQ <value> <get> <expiry>|APPEND <key> 1|TTL <key>
    MSETEX 2 <key> <value> <key> <value> <exists> <expiry>|MSETEX 1 <key> <value> <exists> <expiry>
    DEL <key>|SADD <key> m"""
FORMS_OF_REDIS = """
    SET <key> <value> <if> <expiry>|DELEX <key> <if>|DIGEST <key>|BITOP <bitop> <key> <key> <key> <more>
    INCREX <key> <by> <low> <high> <saturate> <renewal>|INCREX <key> <by> <renewal> <high> <saturate>"""
FORMS_OF_VALKEY = "DELIFEQ <key> <value>|BITCOUNT <key> <number>"
POOLS = {
    "value": "1|1|11|-3|0.25|{}|keepttl|9223372036854775807",
    "number": "0|1|-1|3|12|-9223372036854775808|9223372036854775807",
    "expiry": "||EX 100|PX 900000|EXAT 99999999999|KEEPTTL|KEEPTTL|EX 0",
    "renewal": "||EX 100|PX 900000 ENX|PXAT 1|PERSIST",
    "if": f"IFEQ <value>|IFNE <value>|IFDEQ {DIGEST_OF_1}|IFDNE {DIGEST_OF_1}",
    "by": "|BYINT <number>|BYINT <number>|BYFLOAT <number>|BYFLOAT 0.1|BYFLOAT -1e-17",
    "low": "||LBOUND <number>",
    "high": "|UBOUND <number>|UBOUND 2.5",
    "saturate": "|SATURATE",
    "exists": "|NX|XX",
    "get": "|GET",
    "bitop": "DIFF|DIFF1|ANDOR|ONE",
    "more": "|<key>",
}

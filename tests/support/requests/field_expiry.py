"""Forms of requests for the expiry of hash fields."""

from __future__ import annotations

FORMS = """
    HSET <key> <field> <value> | HSET <key> f 1 g 2 h 3 | HSETNX <key> <field> <value> | HDEL <key> <field>
    HINCRBY <key> <field> 1 | HINCRBYFLOAT <key> <field> 0.5 | HGETALL <key> | HLEN <key> | HSTRLEN <key> f
    HEXPIREAT <key> <second> <condition> <fields> | HPEXPIREAT <key> <second>000 <condition> <fields>
    HEXPIRE <key> <seconds> <plain> <fields>
    HPEXPIRE <key> <seconds>000 <plain> <fields>; HPTTL <key> <fields>
    HTTL <key> <fields> | HEXPIRETIME <key> <fields> | HPEXPIRETIME <key> FIELDS 3 f g h
    HPERSIST <key> <fields> | HGETDEL <key> <fields> | HGETEX <key> <time> <fields>
    HGETEX <key> PERSIST <fields>
    HSETEX <key> <exists> <time> <pairs> | HSETEX <key> <time> <pairs> | HSETEX <key> <exists> KEEPTTL <pairs>
    RENAME <key> <key> | COPY <key> <key> REPLACE | EXPIRE <key> 7000 | PERSIST <key> | TTL <key> | TYPE <key>
    MULTI; HSETEX <key> <time> <pairs>; HEXPIRETIME <key> <fields>; HGETDEL <key> <fields>; EXEC
    EVAL return{sp}redis.call('hexpireat',KEYS[1],ARGV[1],'fields',2,'f','g') 1 <key> <second>
"""
POOLS = {
    "field": "f | g | h",
    "value": "1 | 2 | " + "x" * 70,
    "second": "4000000000 | 4000000100 | 4000000200 | 1",
    "seconds": "1000 | 5000",
    "condition": " | NX | XX | GT | LT",
    "plain": " | NX | XX",
    "fields": "FIELDS 1 <field> | fields 2 <field> i | FIELDS 3 f g h",
    "pairs": "FIELDS 1 <field> <value> | FIELDS 2 f <value> g 1",
    "time": " | EX 1000 | PX 5000000 | EXAT <second> | PXAT <second>000",
    "exists": " | FNX | FXX",
}

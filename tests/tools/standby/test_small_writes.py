"""A script's small change to a large value reaches the standby as a small change."""

from __future__ import annotations

import json
import random

import pytest

from tests.support import campaign

SCRIPT = "for _, words in ipairs(cjson.decode(ARGV[1])) do redis.call(unpack(words)) end"
CHANGES = [
    "SETBIT flat 9 1|APPEND flat x|EXPIRE flat 900",
    "SETRANGE long 70000 x",
    "SETBIT long 9 1|SETBIT long 3000000 0",
    "LREM list 1 e700|RPUSH list z",
    "LINSERT list BEFORE e500 x|LINSERT list AFTER e1400 y|LPUSH list first",
    "LREM list 1 e1300|LPOP list",
    "XGROUP CREATE stream g 0|XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
    "XGROUP DESTROY stream g|XGROUP CREATE stream g $|XGROUP CREATE stream h 0",
    "BF.ADD filter last|BF.ADD full next-layer",
    "JSON.NUMINCRBY json $.o.é7 1|JSON.DEL json $.o.é8|JSON.SET json $.o.é8 1.0|JSON.DEL json $.o.é9",
    "JSON.ARRPOP json $.a 0|JSON.ARRAPPEND json $.a true|JSON.SET json $.a[900] {}",
    'JSON.STRAPPEND json $.s[1] "é"|JSON.ARRINSERT json $.s 0 null',
]


@pytest.mark.slow
def test_every_type_sends_only_what_a_script_changed(sites, small_pair):
    source, rng = small_pair[0], random.Random(1)
    texts = [rng.randbytes(15).hex() for _ in range(2000)]
    document = {"o": {f"é{n}": n for n in range(400)}, "a": texts, "s": [0, "".join(texts)]}
    for command in (
        ("SET", "flat", rng.randbytes(50_000)),
        ("SET", "long", rng.randbytes(100_000)),
        ("RPUSH", "list", *(f"e{n}" for n in range(2000))),
        ("XADD", "stream", 1, "f", rng.randbytes(50_000)),
        ("BF.INSERT", "filter", "CAPACITY", 50_000, "ITEMS", *range(5000)),
        ("BF.INSERT", "full", "CAPACITY", 1, "ITEMS", 1),
        ("JSON.SET", "json", "$", json.dumps(document)),
    ):
        source.tool.call(*command)
    sites.follow(*small_pair)
    for number, change in enumerate(CHANGES, 1):
        sites.requests.clear()
        source.tool.call("EVAL", SCRIPT, 0, json.dumps([*map(str.split, change.split("|")), ["INCR", "n"]]))
        sites.until(lambda number=number: small_pair[1].do("GET n") == b"%d" % number)
        assert max(map(len, sites.requests)) < 12_000, change
    sites.check_equal(*small_pair)
    assert small_pair[1].do("JSON.GET json") == source.do("JSON.GET json")
    assert not sites.count("new backup")


@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_random_changes_to_sequences_arrive_exactly(sites, small_pair, seed):
    """Some elements are repeated, and some changes are at the ends."""
    source, rng = small_pair[0], random.Random(seed)
    numbers = [str(rng.randrange(900)) for _ in range(1500)]
    source.tool.call_all([("RPUSH", "l", *numbers), ("JSON.SET", "j", "$", json.dumps([numbers, *numbers]))])
    sites.follow(*small_pair)
    lines = (
        "LREM l 1 @|LINSERT l BEFORE @ x|LSET l @ y|LPOP l|RPOP l|LPUSH l @|RPUSH l @|"
        "JSON.ARRPOP j $ -@|JSON.ARRINSERT j $ @ 1|JSON.ARRPOP j $[0] @|JSON.ARRAPPEND j $ @"
    )
    for _ in range(25):
        commands = [
            each.replace("@", rng.choice(numbers)).split() for each in rng.sample(lines.split("|"), 3)
        ]
        source.tool.call("EVAL", SCRIPT.replace("redis.call", "redis.pcall"), 0, json.dumps(commands))
    sites.check_equal(*small_pair)
    assert not sites.count("new backup")

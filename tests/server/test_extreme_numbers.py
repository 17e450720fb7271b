"""No number, however large, small or long, makes a command fail by a bug."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from random import Random

import pytest

from redraft.base.configuration.settings import SETTINGS
from redraft.base.limits import TICK_MS
from redraft.commands.errors import INTERNAL_ERROR
from redraft.commands.table.all_commands import ROWS
from redraft.commands.table.usage_syntax import Argument, arguments_of
from tests.support.campaign import first_then_slow, seeds
from tests.support.server.harness import Site
from tests.support.server.served_cluster import ServedCluster

NUMBERS = [
    *(str(sign * (2**bits + step)) for sign in (1, -1) for bits in (32, 53, 62, 63, 64) for step in (-1, 0)),
    *[
        "9223372036854775",
        "9223372036854",
        "inf",
        "-inf",
        "nan",
        "-0",
        "1e308",
        "-1.7976931348623157e308",
        "5e-324",
        "1e400",
        "1e4932",
    ],
    *("1e99999999999999999999", "0x1p99999999999999999999", "1e-99999999999999999999"),
    *("9" * 400, "9" * 5000, "0" * 5000 + "1", "1e" + "9" * 5000, "0." + "0" * 5000 + "1"),
]
NUMBERS.remove(str(2**32 - 1))  # as an offset it makes a valid string of 512 MB
FORMS = ["{}"] * 12 + ["({}", "#{}", "i{}", "{}-1", "1-{}", "{0}-{0}", "{}-*"]
USUAL = {
    "group": ["g"], "consumer": ["c"], "member": ["a", "far"], "field": ["a"],
    "encoding": ["i8", "u63", "i64"],
    "id": ["1-1", "0", ">", "*"], "start": ["0", "-"], "end": ["1", "+"], "numkeys": ["1", "1", "2"],
}  # fmt: skip
DATA = """
    SET string 1|SET bitmap abc|HSET hash a 1|RPUSH list 1 2|SADD set 1 a|ZADD sorted-set 1 a inf far
    GEOADD geo 1 1 a|ZADD geo 1e300 far|PFADD hyperloglog a|XADD stream 1-1 a 1|XADD stream 2-1 a 1
    XGROUP CREATE stream g 0|XREADGROUP GROUP g c COUNT 1 STREAMS stream >
    SET generic 1 EX 99
"""
LEFT_OUT = (b"shutdown", b"migrate", b"redraft", b"debug", b"sync", b"psync", b"client|pause", b"client|kill")
"""They end or stop the node, or leave it."""
COMMANDS = [row for name, row in ROWS.items() if row.usage and not name.startswith(LEFT_OUT)]
LUA = """
    return N|return {double=N}|return redis.call('echo', N)|return redis.call('incrbyfloat', 'string', N)
    return redis.log(N, 'x')|return redis.setresp(N)|return redis.set_repl(N)|return math.random(N)
    return math.random(N, N)|math.randomseed(N) return math.random(9)|return cjson.encode({[N]=N})
    return cjson.decode(ARGV[1])|return cmsgpack.unpack(cmsgpack.pack(N))|return bit.tohex(N, N)
    return bit.lshift(N, N)|return struct.pack('fdilb', N, N, N, N, N)|return struct.pack('i' .. ARGV[1], 1)
    return struct.unpack('b', 'a', N)|return cmsgpack.unpack_limit('a', N, N)|return unpack({}, N, N)
    return string.format('%d %x %c', N, N, N)|return cjson.encode_number_precision(N)|return select(N, 1)
    error(N)|error({err=N})|return redis.sha1hex(N)|return table.concat({}, '', N, N)
"""


def lines_of(text: str) -> list[str]:
    return [line.strip() for line in text.strip().replace("\n", "|").split("|")]


def words_for(arguments: Sequence[Argument], key: str, rng: Random) -> Iterator[str]:
    for each in arguments:
        for _ in range(rng.randint(0 if each.optional else 1, 2 if each.multiple else 1)):
            if each.token:
                yield each.token
            if each.parts:
                yield from words_for(
                    [rng.choice(each.parts)] if each.type == "oneof" else each.parts, key, rng
                )
            elif each.type == "key":
                yield key if rng.random() < 0.85 else rng.choice(("other", "list", "string"))
            elif each.type != "pure-token":
                is_extreme = rng.random() < (0.1 if each.name in USUAL else 0.45)
                extreme = rng.choice(FORMS).format(rng.choice(NUMBERS))
                yield extreme if is_extreme else rng.choice(USUAL.get(each.name, ["0", "1", "1", "2"]))


def fails(served: ServedCluster, words: Sequence[str]) -> bool:
    """On a new connection, as the command may block or change it."""
    client = served.client()
    client.post(*words)
    if not client.read():
        served.run(TICK_MS)
    with client.sock:
        return INTERNAL_ERROR in client.read()


@pytest.mark.parametrize("seed", seeds(1, 10))
@pytest.mark.parametrize("group", first_then_slow(sorted({row.group for row in COMMANDS})))
def test_commands_take_or_refuse_extreme_numbers(
    served: ServedCluster, group: str, seed: int, caplog
) -> None:
    """Each command of the table, with arguments by its syntax; later ones find what earlier ones stored."""
    rng, client = Random(seed), served.client()
    for line in lines_of(DATA):
        client.call(*line.split())
    rows = [row for row in COMMANDS if row.group == group]
    for row in rng.choices(rows, k=6 * len(rows)):
        words = [*row.name.decode().split("|"), *words_for(arguments_of(row.usage), group, rng)]
        assert not fails(served, words), [word[:30] for word in words]
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.parametrize("words", ["SCAN", "HSCAN hash", "EVAL return(redis.call('scan',ARGV[1])) 0"])
def test_long_cursor_is_invalid(served: ServedCluster, words: str) -> None:
    served.client().call("HSET", "hash", "f", "v")
    assert str(served.client().call(*words.split(), "9" * 5000)).startswith("ERR invalid cursor")


@pytest.mark.slow
def test_node_works_with_any_setting_that_it_takes(served: ServedCluster, caplog) -> None:
    client = served.client()
    for name in (each.name.replace("_", "-") for each in SETTINGS if each.live):
        [_, before] = client.call("CONFIG", "GET", name) or (None, None)
        for number in NUMBERS if before and before[0] in "-0123456789" else ():
            if client.call("CONFIG", "SET", name, number) == "OK":
                served.run(TICK_MS)
                for line in (
                    "HSET h f v",
                    "XADD s MAXLEN ~ 1 * f v",
                    "RPUSH l v",
                    "EVAL return(1) 0",
                    "INFO all",
                ):
                    assert "internal error" not in str(client.call(*line.split())), (name, number[:30])
                assert client.call("CONFIG", "SET", name, before) == "OK"
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_scripts_take_or_refuse_extreme_numbers(site: Site) -> None:
    client = site.client()
    scripts = [line.replace("N", "tonumber(ARGV[1])") for line in lines_of(LUA)]
    failed = [
        (script, number[:30])
        for script in scripts
        for number in NUMBERS
        if INTERNAL_ERROR in client.ask("EVAL", script, "0", number)
    ]
    assert not failed

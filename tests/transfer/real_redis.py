"""A redis-server as a source: keys of every type and encoding, random writes, and what a server holds."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from redraft.base.address import Address
from redraft.transfer.client import Client, Command, Endpoint, TransferError
from redraft.transfer.source import fields_of
from tests import redis_server
from tests.cluster.ports import HOST, free_ports
from tests.cluster.wait import wait_until

DATABASES = (0, 1, 15)
LATER_MS = 4_000_000_000_123


def client_of(port: int) -> Client:
    return Client(Endpoint(Address(HOST, port)))


@contextmanager
def running(directory: Path, *flags: str, program: str | None = None) -> Iterator[Client]:
    """Run a server that loads and saves `dump.rdb` in a directory."""
    directory.mkdir(exist_ok=True)
    [port] = free_ports(1)
    line = [program or redis_server.program(), "--bind", HOST, "--port", str(port), "--dir", str(directory)]
    line += ["--save", "", "--logfile", "log", "--enable-debug-command", "yes", "--hz", "100"]
    line += ["--repl-diskless-sync-delay", "0", "--sanitize-dump-payload", "yes", *flags]
    client = client_of(port)

    def answers() -> bool:
        assert process.poll() is None, (directory / "log").read_text()
        try:
            return client.call("DBSIZE") >= 0
        except TransferError:
            return False

    with subprocess.Popen(line) as process:
        try:
            wait_until(answers, timeout_s=120, what="redis-server")
            yield client
        finally:
            client.close()
            process.kill()


def library(name: str, result: int = 1) -> str:
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"


def fill(client: Client, members: int = 600) -> None:
    """Create every type in each of its encodings; the large ones have `members`."""
    rng = random.Random(1)
    commands: list[Command] = [
        ("MSET", "", "", "byte", -7, "short", 300, "int", 70_000, "long", 1 << 62, "padded", "007"),
        ("MSET", b"\xff\0\r\n", rng.randbytes(20_000), "compressed", "abc" * 30_000),
        ("SETBIT", "bitmap", 9999, 1),
        ("PFADD", "sparse", *range(20)),
        ("PFADD", "dense", *range(5000)),
        ("GEOADD", "geo", "13.36", "38.11", "Palermo"),
        ("ZADD", "scores", "-inf", "a", "inf", "b", "0.1", "c", "5e-324", "d", "1.7976931348623157e308", "e"),
        *[("SADD", f"integers:{bits}", -1, 1 << bits) for bits in (10, 20, 40)],
        ("XGROUP", "CREATE", "empty-stream", "g", "$", "MKSTREAM"),
        ("FUNCTION", "LOAD", library("first")),
        ("SET", "never", "v", "PXAT", 1 << 62),
    ]
    for size in (4, members):
        stream = f"stream:{size}"
        for n in range(size):
            word = rng.randbytes(30).hex() if n % 4 else n * n - 5
            commands += [("HSET", f"hash:{size}", word, n), ("RPUSH", f"list:{size}", word)]
            commands += [("SADD", f"set:{size}", word), ("ZADD", f"zset:{size}", repr(n / 3), word)]
            commands.append(("XADD", stream, f"{n + 1}-1", f"f{n % 3}", word, "more", rng.randbytes(20)))
        commands += [
            ("XGROUP", "CREATE", stream, "g", 0),
            ("XGROUP", "CREATECONSUMER", stream, "g", "idle"),
            ("XREADGROUP", "GROUP", "g", "busy", "COUNT", 3, "STREAMS", stream, ">"),
            ("XDEL", stream, "2-1", f"{size}-1"),  # a pending entry, and the last one
            *[("PEXPIREAT", f"{kind}:{size}", LATER_MS) for kind in ("hash", "stream")],
        ]
    client.call_in(0, commands)
    for database in DATABASES:
        client.call_in(database, [("SET", "own", database, "PXAT", LATER_MS + database)])


_WRITES = """
INCR count:# | APPEND text:# ? | SET s:# ? | SET s:# ? EX 9000 NX | SET s:# ? KEEPTTL GET | SETEX s:# 9000 ?
GETEX s:# PX 9000000 | GETEX s:# PERSIST | GETDEL s:# | GETSET s:# ? | MSET s:# ? s:# ? | MSETNX s:# ? s:# ?
INCRBYFLOAT float:# 0.1 | SETBIT bits:# ? 1 | BITOP XOR bits:# bits:# s:# | BITFIELD bits:# INCRBY u8 ? 3
DEL s:# set:# | EXPIRE hash:# 90? LT | EXPIRE list:# 90? | PERSIST list:# | EXPIRE s:# -1 | RENAME s:# s:#
COPY hash:# hash:# DB 1 REPLACE | MOVE s:# 1 | HINCRBY hash:# ? 1 | HINCRBYFLOAT hash:# f 0.5 | HDEL hash:# ?
RPUSH list:# ? ? ? | LPOP list:# | RPOPLPUSH list:# list:# | LMOVE list:# list:# LEFT RIGHT
LMPOP 2 list:# list:# RIGHT | SORT list:# STORE sorted:# | SADD set:# ? ? x? | SPOP set:# 2
SMOVE set:# set:# # | SUNIONSTORE set:# set:# set:# | ZINCRBY zset:# 0.3 ? | ZMPOP 1 zset:# MIN
ZUNIONSTORE union:# 2 zset:# zset:# | ZRANGESTORE union:# zset:# 0 2 | PFADD hll:# ? | PFCOUNT hll:#
PFMERGE hll:# hll:# | GEOADD geo:# 1.? 2.? ? | XADD x:# * limit ? | XADD x:# MAXLEN ~ 5 LIMIT 200 * f ?
XTRIM x:# MINID ~ 5 LIMIT 10 | XGROUP CREATE x:# g 0 MKSTREAM | XREADGROUP GROUP g c COUNT 2 STREAMS x:# >
XAUTOCLAIM x:# g c 0 0 COUNT 1 | PUBLISH news ? | EVAL redis.call('incr',KEYS[1]);redis.call('incr','n') 1
count:#
"""
WRITES = [each.strip() for line in _WRITES.strip().splitlines() for each in line.split("|")]
"""`#` is one of a few numbers, `?` one of many."""


def random_command(form: str, rng: random.Random) -> list[str]:
    ends = {"#": 3, "?": 100}
    return "".join(str(rng.randrange(ends[each])) if each in ends else each for each in form).split()


def write_randomly(client: Client, rng: random.Random, rounds: int) -> None:
    """Send short pipelines, some as transactions; those that Redis refuses do no harm."""
    for _ in range(rounds):
        client.select(rng.choice((0, 0, 1)))
        commands: list[Command] = [random_command(form, rng) for form in rng.choices(WRITES, k=8)]
        if rng.random() < 0.03:
            commands.insert(4, ("FUNCTION", "LOAD", "REPLACE", library("changing", rng.randrange(99))))
        if rng.random() < 0.02:
            commands.insert(2, random_command("UNLINK x:# list:# hash:# zset:#", rng))
        client.pipeline([("MULTI",), *commands, ("EXEC",)] if rng.random() < 0.3 else commands)


def _stream(reply: list[Any]) -> object:
    """Leave out how it is stored, and when consumers were seen, which Redis does not replicate."""
    stream = {name: value for name, value in fields_of(reply).items() if not name.startswith(b"radix")}
    stream[b"groups"] = [fields_of(group) for group in stream[b"groups"]]
    for group in stream[b"groups"]:
        del group[b"lag"]  # follows from the rest, by rules that differ between releases
        group[b"consumers"] = {each[1]: each[-1] for each in group[b"consumers"]}
    return stream


_READS: dict[bytes, tuple[Any, Any]] = {
    b"string": (lambda key: ("GET", key), bytes),
    b"hash": (lambda key: ("HGETALL", key), fields_of),
    b"list": (lambda key: ("LRANGE", key, 0, -1), list),
    b"set": (lambda key: ("SMEMBERS", key), set),
    b"zset": (lambda key: ("ZRANGE", key, 0, -1, "WITHSCORES"), lambda r: (r[::2], [*map(float, r[1::2])])),
    b"stream": (lambda key: ("XINFO", "STREAM", key, "FULL", "COUNT", 0), _stream),
}


def contents(client: Client) -> dict[object, Any]:
    """Return all keys and functions, read by ordinary commands and not by DUMP."""
    found: dict[object, Any] = {
        "functions": sorted(each[-1] for each in client.call_in(0, [("FUNCTION", "LIST", "WITHCODE")])[0])
    }
    for database in DATABASES:
        for _, keys in client.scan(database):
            kinds = client.call_all([("TYPE", key) for key in keys])
            deadlines = client.call_all([("PEXPIRETIME", key) for key in keys])
            values = client.call_all([_READS[kind][0](key) for key, kind in zip(keys, kinds, strict=True)])
            for key, kind, deadline, value in zip(keys, kinds, deadlines, values, strict=True):
                found[database, key] = deadline, _READS[kind][1](value)
    client.select(0)
    return found


def assert_equal(one: Client, other: Client, *, with_entries_read: bool = True) -> int:
    """Compare two servers key by key; return the number of keys."""
    ours, theirs = contents(one), contents(other)
    if not with_entries_read:  # which Redis 7.0 does not replicate
        for _, value in (each for key, each in (*ours.items(), *theirs.items()) if key != "functions"):
            for group in value.get(b"groups", ()) if isinstance(value, dict) else ():
                del group[b"entries-read"]
    differing = [key for key in ours.keys() | theirs.keys() if ours.get(key) != theirs.get(key)]
    shown = [f"{key}:\n{ours.get(key)!s:.3000}\n{theirs.get(key)!s:.3000}" for key in differing[:2]]
    assert not differing, "\n".join([f"{len(differing)} keys differ: {differing[:20]}", *shown])
    return len(ours) - 1

"""A data set with keys of every type and size: writes it, and reads it back with plain Redis commands."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Any

import redis

from tests.support.cluster.wait import wait_until

FAR_FUTURE_MS = 4_102_444_800_000
"""The year 2100."""

WITHOUT_SEARCH = {"0.1", "0.2", "0.3"}
Contents = dict[str, dict[str, Any]]
"""By key: its type, encoding, deadline and value; bytes are text in latin-1."""


def write(client: redis.Redis, release: str) -> None:
    """Write keys of every type that a release has."""
    _write_strings(client)
    _write_collections(client)
    _write_stream(client)
    if release not in {"0.1", "0.2"}:
        _write_types_of_0_3(client)
    if release not in WITHOUT_SEARCH:
        client.execute_command("FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", "title", "TEXT")
        client.hset("book:1", "title", "The Time Machine")


def check_index(client: redis.Redis, release: str) -> None:
    """Assert that the search index that `write` created finds its document."""
    if release not in WITHOUT_SEARCH:
        found = wait_until(
            lambda: client.execute_command("FT.SEARCH", "books", "machines", "NOCONTENT"),
            timeout_s=30,
            what="the index is built",
            expected=(redis.ResponseError,),
        )
        assert found == [1, b"book:1"]


def write_watched(client: redis.Redis) -> None:
    """Run a transaction with WATCH: from then on the group records when each slot was modified."""
    with client.pipeline() as pipe:
        pipe.watch("{watched}:balance")
        pipe.multi()
        pipe.incrby("{watched}:balance", 100)
        pipe.rpush("{watched}:history", "deposit 100")
        pipe.execute()


def _write_strings(client: redis.Redis) -> None:
    pipe = client.pipeline(transaction=False)
    for number in range(300):
        pipe.set(f"string:{number}", f"value {number} ".encode() * (number % 7))
    pipe.set("string:integer", 9223372036854775807)
    pipe.set("string:large", b"0123456789abcdef" * 8192)
    pipe.set(b"string:binary\r\n\x00\xff", bytes(range(256)))
    pipe.set("string:long key " + "k" * 600, "its value")
    pipe.set("string:expires", "in 2100", pxat=FAR_FUTURE_MS)
    pipe.set("string:persists", "for ever", pxat=FAR_FUTURE_MS)
    pipe.persist("string:persists")
    pipe.append("string:appended", "one")
    pipe.setrange("string:appended", 10, "two")
    pipe.incrbyfloat("string:float", "10.25")
    for bit in (0, 7, 100, 4000):
        pipe.setbit("bitmap", bit, 1)
    pipe.execute_command("BITFIELD", "bitfield", "SET", "u12", "#3", 1234, "INCRBY", "i5", 100, 11)
    pipe.pfadd("hyperloglog:sparse", *range(50))
    pipe.pfadd("hyperloglog:dense", *range(5000))
    pipe.execute()


def _write_collections(client: redis.Redis) -> None:
    pipe = client.pipeline(transaction=False)
    numbers = range(700)
    pipe.hset("hash:small", mapping={"field": "value", "empty": "", "number": "17"})
    pipe.hset("hash:large", mapping={f"field {number}": f"value {number}" for number in numbers})
    pipe.hset("hash:long field", mapping={"f" * 600: "v" * 600, "f" * 599: "other"})
    pipe.hincrby("hash:small", "number", 5)
    pipe.hdel("hash:large", "field 1", "field 2")
    pipe.rpush("list:small", "b", "c")
    pipe.lpush("list:small", "a")
    pipe.rpush("list:large", *(f"element {number}" for number in numbers))
    pipe.linsert("list:large", "BEFORE", "element 350", "inserted")
    pipe.lset("list:large", -1, "the last")
    pipe.lpop("list:large", 3)
    pipe.sadd("set:integers", *range(0, 90, 3))
    pipe.sadd("set:small", "x", "y", "z")
    pipe.sadd("set:large", *(f"member {number}" for number in numbers))
    pipe.srem("set:large", "member 5")
    pipe.zadd("sortedset:small", {"minus": "-inf", "zero": 0, "third": 1 / 3, "plus": "inf"})
    pipe.zadd("sortedset:large", {f"member {number}": number * 1.5 for number in numbers})
    pipe.zincrby("sortedset:large", 0.25, "member 3")
    pipe.geoadd("geo", (13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania"))
    pipe.pexpireat("hash:large", FAR_FUTURE_MS)
    pipe.pexpireat("sortedset:small", FAR_FUTURE_MS + 1)
    pipe.set("gone", "1")
    pipe.delete("gone")
    pipe.execute()


def _write_stream(client: redis.Redis) -> None:
    pipe = client.pipeline(transaction=False)
    for number in range(1, 251):
        pipe.xadd("stream", {"number": number, "text": f"entry {number}"}, id=f"1700000000000-{number}")
    pipe.xdel("stream", "1700000000000-9")
    pipe.xtrim("stream", maxlen=240, approximate=False)
    for group, start in (("readers", "0"), ("late", "1700000000000-100"), ("idle", "$")):
        pipe.xgroup_create("stream", group, start)
    pipe.xreadgroup("readers", "alice", {"stream": ">"}, count=20)
    pipe.xreadgroup("readers", "bob", {"stream": ">"}, count=5)
    pipe.xreadgroup("late", "carol", {"stream": ">"}, count=3)
    pipe.xack("stream", "readers", "1700000000000-12", "1700000000000-13")
    pipe.xgroup_createconsumer("stream", "readers", "waits")
    pipe.xgroup_create("stream:empty", "group", "$", mkstream=True)
    pipe.execute()


def _write_types_of_0_3(client: redis.Redis) -> None:
    """Write JSON, Bloom filters and expiring fields: alone, in a transaction over all groups, by scripts."""
    rows = [{"id": number, "name": f"r\u00f6w {number}", "share": number / 7} for number in range(300)]
    fields = [word for number in range(700) for word in (f"field {number}", number)]
    commands = (
        ("JSON.SET", "json:small", "$", '{"a": [1, 2.5, null], "b": {"c": true}}'),
        ("JSON.MERGE", "json:small", "$.b", '{"c": null, "d": "text"}'),
        ("JSON.SET", "json:large", "$", json.dumps({"rows": rows})),
        ("JSON.NUMINCRBY", "json:large", "$.rows[?(@.id > 290)].id", 1000),
        ("JSON.DEL", "json:large", "$.rows[10:20]"),
        ("PEXPIREAT", "json:large", FAR_FUTURE_MS),
        ("BF.INSERT", "bloom:grown", "CAPACITY", 10, "ITEMS", *range(200)),
        ("BF.INSERT", "bloom:large", "CAPACITY", 20_000, "NONSCALING", "ITEMS", "a", "b"),
        ("HSET", "fields:small", "stays", 1, "expires", 2),
        ("HPEXPIREAT", "fields:small", FAR_FUTURE_MS, "FIELDS", 1, "expires"),
        ("HSETEX", "fields:large", "PXAT", FAR_FUTURE_MS, "FIELDS", len(fields) // 2, *fields),
        ("HPERSIST", "fields:large", "FIELDS", 1, "field 1"),
    )
    transaction = client.pipeline()
    for name, key, *arguments in commands:
        client.execute_command(name, key, *arguments)
        transaction.execute_command(name, f"{key}:transaction", *arguments)
        client.eval(f"return redis.call('{name}', KEYS[1], unpack(ARGV))", 1, f"{key}:script", *arguments)
    transaction.execute()


def read(client: redis.Redis, keys: Iterable[str] = ()) -> Contents:
    """Read the given keys or all, with their types, encodings and deadlines; `client` comes from `raw`."""
    names = [key.encode("latin-1") for key in keys] or sorted(client.execute_command("KEYS", "*"))
    contents: Contents = {}
    for name in names:
        kind = client.execute_command("TYPE", name).decode()
        encoding = _text(client.execute_command("OBJECT", "ENCODING", name))
        contents[name.decode("latin-1")] = {
            "type": kind,
            "encoding": "quicklist" if kind == "list" else encoding,  # Releases before 0.6 name no other.
            "expires_ms": client.execute_command("PEXPIRETIME", name),
            "value": _text(_READERS[kind](client, name)),
        }
    return contents


def raw(client: redis.Redis) -> redis.Redis:
    """Make a client return replies unconverted."""
    client.response_callbacks.clear()
    return client


def as_dumped(found: Contents) -> str:
    """Leave out what DUMP and RESTORE do not keep: encodings, and when consumers last got entries."""
    return re.sub(r'"encoding": "\w+"|"active-time", -?\d+', "", json.dumps(found, sort_keys=True))


def _fields(client: redis.Redis, key: bytes) -> list[list[Any]]:
    """Return the fields of a hash with their values, and with their expiry times if it was given any."""
    flat = client.execute_command("HGETALL", key)
    columns = [flat[::2], flat[1::2]]
    if key.startswith(b"fields:"):
        columns.append(client.execute_command("HPEXPIRETIME", key, "FIELDS", len(flat) // 2, *flat[::2]))
    return sorted(map(list, zip(*columns, strict=True)))


def _filter(client: redis.Redis, key: bytes) -> list[Any]:
    """Return the description of a Bloom filter, and which of some items it claims to have."""
    items = "a", "b", *range(1000)
    return [client.execute_command("BF.DEBUG", key), client.execute_command("BF.MEXISTS", key, *items)]


def _with_17_digits(flat: list[bytes]) -> list[bytes]:
    """Write the scores as the releases 0.1 and 0.2 did."""
    return [b"%.17g" % float(word) if at % 2 else word for at, word in enumerate(flat)]


def _without_newer(info: list[Any]) -> list[Any]:
    """Leave out the fields of a stream and its groups that the releases 0.1 and 0.2 lack."""
    kept = []
    for name, value in zip(info[::2], info[1::2], strict=True):
        if not name.startswith((b"idmp-", b"pids-", b"iids-", b"nacked-")):
            kept += name, [*map(_without_newer, value)] if name == b"groups" else value
    return kept


_READERS = {
    "string": lambda client, key: client.execute_command("GET", key),
    "hash": _fields,
    "ReJSON-RL": lambda client, key: client.execute_command("JSON.GET", key),
    "MBbloom--": _filter,
    "list": lambda client, key: client.execute_command("LRANGE", key, 0, -1),
    "set": lambda client, key: sorted(client.execute_command("SMEMBERS", key)),
    "zset": lambda client, key: _with_17_digits(client.execute_command("ZRANGE", key, 0, -1, "WITHSCORES")),
    "stream": lambda client, key: _without_newer(
        client.execute_command("XINFO", "STREAM", key, "FULL", "COUNT", 0)
    ),
}


def _text(reply: Any) -> Any:
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    return [_text(each) for each in reply] if isinstance(reply, list) else reply

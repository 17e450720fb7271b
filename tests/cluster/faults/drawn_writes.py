"""Draws an application's data, and every write of the command table with arguments that fit that data."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import ROWS
from redraft.commands.table.usage_syntax import Argument, arguments_of

Words = list[bytes | str | int]

MIB = 1 << 20
WRITES = [row for row in ROWS.values() if row.kind is CommandKind.WRITE and not row.subcommands]
BULK_TYPES = ("string", "string", "list", "list", "hash", "set", "sorted-set", "stream")
VALUE_BYTES = (200, 900, 4000, 4000, 8000, 60_000, 700_000, 5 * MIB)
KEY_COUNTS = (1, 1, 6, 300, 1 << 30)
"""From one collection for all the data to a key for each value."""
NOISE = Random(0).randbytes(8 * MIB)
DOCUMENT = '{"list": [1, 2, 3], "text": "a", "number": 1, "flag": true}'
TARGETS = ("destination", "destkey", "newkey")
COUNTS = (1, 2, 100, 100_000)
FUTURE_S = 4_000_000_000
USUAL = {
    "group": ["g", "g", "g", "h"], "last-id": ["9999999-0"], "stream-id": ["1-0"], "consumer": ["c", "d"],
    "seconds": [3600], "milliseconds": [3_600_000], "ttl": [0],
    "unix-time-seconds": [FUTURE_S], "unix-time-milliseconds": [1000 * FUTURE_S], "timeout": ["0.001"],
    "count": COUNTS, "threshold": COUNTS, "start": [0, 1], "stop": [-1, -2, 9], "min": [0], "max": [1 << 30],
    "offset": [0, 1, MIB, 40 * MIB, 400 * MIB], "encoding": ["u8"], "radius": [9000], "min-idle-time": [0],
    "path": ["$.list", "$.list[*]", "$.text", "$.number", "$.flag", "$..*"], "error_rate": ["0.001"],
    "capacity": [10, 100_000, 30_000_000], "index1": [0], "destination-db": [0, 1], "pattern": ["#"],
}  # fmt: skip
"""The values of arguments, by their names.  Any other is 1."""


def size_of(words: Words) -> int:
    return sum(len(word) for word in words if not isinstance(word, int))


class Application:
    """Numbered values of about one size, most of which are in keys of one type."""

    def __init__(self, rng: Random, name: str) -> None:
        self._rng, self.name = rng, name
        self.type, self.value_bytes = rng.choice(BULK_TYPES), rng.choice(VALUE_BYTES)
        self._key_count = rng.choice(KEY_COUNTS) if self.type != "string" else rng.choice(KEY_COUNTS[3:])
        self.count = 0
        self.dump, self.chunk = b"", [1, b""]
        """The arguments for RESTORE and BF.LOADCHUNK."""

    def __str__(self) -> str:
        return f"values of {self.value_bytes} bytes in up to {self._key_count} keys of type {self.type}"

    def key(self, kind: str, number: int) -> str:
        kind = {"generic": self.type, "server": self.type, "bitmap": "string"}.get(kind, kind)
        return f"{self.name}:{kind}:{number % (self._key_count if kind == self.type else 1)}"

    def value(self, number: int, size: int = 0) -> bytes:
        start = number * 7919 % (3 * MIB)
        return NOISE[start : start + (size or self.value_bytes)]

    def next_values(self, size: int) -> list[Words]:
        """Return the commands that add about `size` bytes."""
        first, self.count = self.count, self.count + max(size // self.value_bytes, 1)
        return [self._adding(self.type, number, self.value(number)) for number in range(first, self.count)]

    def add_samples(self, send: Callable[[list[Words]], list]) -> None:
        """Give every type a key, and the first stream a group with a pending entry."""
        stream, others = (
            self.key("stream", 0),
            [kind for kind in dict.fromkeys(BULK_TYPES) if kind != self.type],
        )
        *_, dump, chunk = send([
            *(self._adding(kind, number, b"1") for kind in others for number in range(3)),
            ["XGROUP", "CREATE", stream, "g", 0],
            ["XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", stream, ">"],
            ["GEOADD", self.key("geo", 0), 1, 1, self.value(0)],
            ["JSON.SET", self.key("json", 0), "$", DOCUMENT],
            ["BF.ADD", "filter", 1],
            ["DUMP", self.key("generic", 0)],
            ["BF.SCANDUMP", "filter", 0],
        ])  # fmt: skip
        self.dump = dump if isinstance(dump, bytes) else self.dump
        self.chunk = chunk if isinstance(chunk, list) else self.chunk

    def _adding(self, kind: str, number: int, value: bytes) -> Words:
        name, *before = {
            "string": ["APPEND"],
            "list": ["RPUSH"],
            "hash": ["HSET", number],
            "set": ["SADD"],
            "sorted-set": ["ZADD", number],
            "stream": ["XADD", f"{number + 1}-0", "field"],
        }[kind]
        return [name, self.key(kind, number), *before, value]

    def commands(self, row: Command, count: int, bytes_max: int) -> list[Words]:
        """Return a command for each of up to `count` values in a row.  All have the same options."""
        first, seed = self._rng.choice((0, self._rng.randrange(self.count + 1))), self._rng.random()

        def command(number: int) -> Words:
            words = self._words(row, arguments_of(row.usage), number, Random(seed))
            return [*row.name.decode().split("|"), *words]

        count = max(min(count, bytes_max // size_of(command(first))), 1)
        return list(map(command, range(first, first + count)))

    def _words(self, row: Command, arguments: Sequence[Argument], number: int, rng: Random) -> Iterator:
        for each in arguments:
            if each.optional and rng.random() < (0.2 if each.token in ("STORE", "ITEMS") else 0.75):
                continue
            if each.token:
                yield each.token
            if each.parts:
                parts = [rng.choice(each.parts)] if each.type == "oneof" else each.parts
                yield from self._words(row, parts, number, rng)
            elif each.type != "pure-token":
                yield self._argument(row, each, number, rng)

    def _argument(self, row: Command, argument: Argument, number: int, rng: Random) -> bytes | str | int:
        name, key = argument.name, self.key(row.group, number)
        if name in TARGETS or argument.token.startswith("STORE"):
            return rng.choice((f"{key}:old", f"{{{key}}}:old", f"{key}:old"))
        if argument.type == "key":
            return key
        if name in ("member", "pivot", "item", "element"):
            return self.value(number)
        if name == "value" and row.group != "bitmap":
            value = self.value(number, rng.choice((0, 0, 1, *VALUE_BYTES)))
            return f'"{value[::2].hex()}"' if row.group == "json" else value
        if argument.token == "BLOCK":
            return 1
        own = {
            "field": [number],
            "id": [">", ">", 0] if row.name == b"xreadgroup" else [f"{number + 1}-0"],
            "serialized-value": [self.dump],
            "iterator": self.chunk[:1],
            "data": self.chunk[1:],
            "min": ["-"] if row.name.endswith(b"lex") else [],
            "max": ["+"] if row.name.endswith(b"lex") else [],
        }
        return rng.choice(own.get(name) or USUAL.get(name, [1]))

"""Makes requests with extreme sizes and counts from the usage lines of the command table.

Most arguments of a request are ordinary, so that it gets past the checks of its handler.  Its keys have large
values of the command's type, which `VALUES` builds.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import count
from random import Random

from redraft.base.limits import MIB
from redraft.commands.command import Command
from redraft.commands.table.usage_syntax import Argument, arguments_of

MEMBERS = 100_000
FAT = b"x" * MIB
REQUEST_BYTES_MAX = 24 * MIB


def _numbers(each: int = 1) -> list[bytes]:
    return [b"%d" % number for number in range(MEMBERS) for _ in range(each)]


def _stream(count: int, value: bytes) -> list[list]:
    adds = [["XADD", ..., f"{number + 1}-0", "1", value] for number in range(count)]
    return [*adds, ["XGROUP", "CREATE", ..., 1, 0], ["XREADGROUP", "GROUP", 1, 1, "STREAMS", ..., ">"]]


_STRINGS = [
    lambda: [["SET", ..., FAT * 3]],
    lambda: [["SETRANGE", ..., 30 * MIB, "x"]],
    lambda: [["SET", ..., b"ab" * 5000]],
]
VALUES = {
    "string": _STRINGS,
    "bitmap": _STRINGS,
    "hyperloglog": [lambda: [["PFADD", ..., *_numbers()]]],
    "hash": [lambda: [["HSET", ..., *_numbers(2)]], lambda: [["HSET", ..., n, FAT] for n in range(20)]],
    "list": [lambda: [["RPUSH", ..., *_numbers()]], lambda: [["RPUSH", ..., FAT]] * 20],
    "set": [lambda: [["SADD", ..., *_numbers()]], lambda: [["SADD", ..., FAT[n:]] for n in range(20)]],
    "sorted-set": [
        lambda: [["ZADD", ..., *_numbers(2)]],
        lambda: [["ZADD", ..., n, FAT[n:]] for n in range(10)],
    ],
    "geo": [lambda: [["GEOADD", ..., *(word for n in range(MEMBERS // 2) for word in (1, 1, n))]]],
    "stream": [lambda: _stream(MEMBERS // 10, b"1"), lambda: _stream(20, FAT)],
    "json": [
        lambda: [["JSON.SET", ..., "$", json.dumps([{"a": n, "b": ["c"]} for n in range(MEMBERS // 10)])]],
        lambda: [["JSON.SET", ..., "$", b'{"a":"%b","b":[[[[1]]]]}' % (FAT * 3)]],
    ],
    "bloom": [lambda: [["BF.RESERVE", ..., 0.001, 10**9]], lambda: [["BF.RESERVE", ..., 1e-90, 10**7]]],
}
"""By group of commands, functions that return the commands which build a value; `...` stands for its key."""

_NUMBERS = (0, -1, 1000, -1000, 10**6, -(10**6), 2**29 - 2, 2**32 - 9, 2**63 - 1, -(2**63))
_PATHS = ("$", "$..*", "$..a", "$..b", "$[?(@.a>=0)].a", "$..*..*", "$[" + "0,'a'," * 2000 + "0]")
_TEXTS = ("1", '"x"', "[" + "{}," * 500_000 + "1]", b'"%b"' % FAT)
_ORDINARY = {
    "start": (0,), "stop": (-1,), "end": (-1,), "min": (0, "-"), "max": (MEMBERS, "+"), "cursor": (0,),
    "pattern": ("*", "#", "*y*"), "encoding": ("u8",), "timeout": (0.01,), "min-idle-time": (0,),
    "seconds": (1000,), "milliseconds": (10**6,), "error_rate": (0.001,), "path": _PATHS, "ttl": (0,),
}  # fmt: skip


def as_bytes(word: object) -> bytes:
    return word if isinstance(word, bytes) else str(word).encode()


class Requests:
    """Makes requests of one shape for a command.  They differ in their new keys and members."""

    def __init__(self, row: Command, key: bytes, seed: str, payload: bytes = b"") -> None:
        self._row, self._key, self._seed, self._payload = row, key, seed, payload
        self._fresh = count()

    def __next__(self) -> list[bytes]:
        self._rng = Random(self._seed)
        words = self._row.name.split(b"|")
        counted_at = 0
        for argument in arguments_of(self._row.usage):
            first, times = len(words), self._times(argument)
            state, size = self._rng.getrandbits(32), 0
            for done in range(times):
                self._rng.seed(state)  # every repetition has the same shape
                part = list(self._words(argument))
                words += part
                if (size := size + sum(map(len, part))) > REQUEST_BYTES_MAX:
                    times = done + 1
                    break
            if counted_at:
                words[counted_at] = b"%d" % times
            is_count = argument.name.startswith(("numk", "numf", "numi")) and len(words) > first
            counted_at = len(words) - 1 if is_count else 0
        return words

    def _times(self, argument: Argument) -> int:
        if argument.token == "BLOCK" or (argument.optional and self._rng.random() < 0.5):
            return 0
        is_repeated = argument.multiple and not self._row.is_blocking
        return self._rng.choice((1, 2, 1000, 1000, 30_000)) if is_repeated else 1

    def _words(self, argument: Argument) -> Iterator[bytes]:
        if argument.token:
            yield argument.token.encode()
        if argument.type == "oneof":
            yield from self._words(self._rng.choice(argument.parts))
        elif argument.type == "block":
            for part in argument.parts:
                if not part.optional or self._rng.random() < 0.5:
                    yield from self._words(part)
        elif argument.type != "pure-token":
            yield as_bytes(self._value(argument))

    def _value(self, argument: Argument) -> object:
        rng, name, group = self._rng, argument.name, self._row.group
        if argument.type == "key":
            is_new = name.startswith(("dest", "new")) or self._payload or rng.random() < 0.15
            return b"%b%d" % (self._key, next(self._fresh)) if is_new else self._key
        if name == "serialized-value":
            return self._payload
        if group == "json" and name == "value":
            return rng.choice(_TEXTS)
        if (self._row.name, name) in {(b"setbit", "value"), (b"bitpos", "bit")}:
            return rng.randrange(2)
        if group == "stream" and name in {"start", "end", "group", "consumer"}:
            return {"start": "-", "end": "+"}.get(name, 1)
        if name in _ORDINARY and (name in {"timeout", "path"} or rng.random() < 0.85):
            return rng.choice(_ORDINARY[name])
        if argument.type == "integer" or name in {"capacity", "radius", "number"}:
            return rng.choice(_NUMBERS)
        return rng.choices((1, next(self._fresh), FAT, rng.choice(_NUMBERS)), (4, 12, 1, 1))[0]


ODD_SCRIPTS = (
    "local t = {} t[1] = t return t",
    "local t = {1} for _ = 1, 40 do t = {t, t} end return t",
    "local t = {} for _ = 1, 100000 do t = {t} end return t",
    "local s, t = string.rep('x', 2^20), {} for i = 1, 10000 do t[i] = s end return t",
    "local s, t = string.rep('x', 2^20), {} for i = 1, 200 do t[i] = s end return t",
    "local s, t = string.rep('x', 2^20), {} for i = 1, 7000 do t[i] = s end redis.call('mget', unpack(t))",
    "local s, t = string.rep('x', 2^20), {} for i = 1, 7000 do t[i] = s end return cjson.encode(t)",
    "local s, t = string.rep('x', 2^20), {} for i = 1, 7000 do t[i] = s end return cmsgpack.pack(t)",
    "local t = {} for i = 1, 10000 do t[i] = string.rep('x', 2^20 + i) end",
    "return string.rep(string.rep('x', 2^20), 100)",
    "return {err = string.rep(string.rep('\\r\\n', 2^19), 60)}",
    "error(setmetatable({}, {__tostring = error}))",
    "local t = {} t.map = {[t] = t} redis.setresp(3) return t",
    "return {{double = 0/0}, {big_number = '\\r\\n'}, {verbatim_string = {}}, {set = {[{}] = 1}}, {ok = ''}}",
    "return {1e308, -1/0, 0/0, function() end, {err = {}}, {ok = 1}}",
)

"""Draws scripts that run one command on each key of a loop, and checks them against their client's model.

A script returns the keys that it has visited and the reply for each.  The model repeats these commands, and
must list the same keys.  The client's *row* is a series of counters whose names a script can compute.  They
are either keys, or the fields of a hash that is too large to be fetched whole.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from typing import NamedTuple

from redraft.base.apply_format import PACKED_STRING_BYTES_MAX
from redraft.replica.state import stored_reads
from redraft.simulation.checkers.serial_order import Model, are_alike
from redraft.simulation.workloads.templates import filled
from redraft.simulation.world.server import items_of, words_in
from redraft.simulation.world.violations import Checker

SCRIPT = rb"""
local command, visits = {}, {}
for word in string.gmatch(ARGV[1], "%S+") do command[#command + 1] = word end
local function visit(key)
  local reply
  if ARGV[2] == "FIELDS" then reply = redis.call(command[1], command[2], key, unpack(command, 4))
  else reply = redis.call(command[1], key, unpack(command, 3)) end
  if string.sub(key, -1) == "3" then redis.call("TIME") end
  visits[#visits + 1] = {key, reply}
  return reply
end
if ARGV[2] == "SCAN" then
  local cursor = "0"
  repeat
    local page = redis.call("SCAN", cursor, "MATCH", unpack(ARGV, 3))
    for _, key in ipairs(page[2]) do visit(key) end
    cursor = page[1]
  until cursor == "0"
elseif ARGV[2] == "KEYS" then
  for _, key in ipairs(redis.call("KEYS", ARGV[3])) do visit(key) end
elseif ARGV[2] == "RANDOMKEY" then
  for _ = 1, ARGV[3] do
    local key = redis.call("RANDOMKEY")
    if key then visit(key) end
  end
elseif ARGV[2] == "SUM" or ARGV[2] == "FIELDS" then
  local sum = 0
  for at = ARGV[4], ARGV[5], ARGV[6] do sum = sum + visit(ARGV[3] .. at) end
else
  repeat local popped = visit(ARGV[3]) until not popped or #popped == 0
end
return visits
"""
"""ARGV has the command, the kind of loop and its arguments.  A sum fails if a counter is guessed absent.

Some turns read the time, which a run has to repeat or renew after a wrong guess.
"""
ROW_LENGTH = 12
ON_COUNTERS = ("GET $k", "INCRBY $k $v")
ON_FIELDS = ("HGET $k $m", "HINCRBY $k $m $v")
POPS = ("LPOP $k [$m]", "RPOP $k", "ZPOPMIN $k", "GETDEL $k")
TYPES = (b"string", b"string", b"list", b"set", b"hash", b"zset", b"stream")


class Loop(NamedTuple):
    command: list[bytes]
    """What runs in each turn.  A key replaces its first argument, and a field its second."""
    kind: bytes
    arguments: list[bytes]

    def call(self, declared: list[bytes]) -> list[bytes]:
        keys = [b"%d" % len(declared), *declared]
        return [b"EVAL", SCRIPT, *keys, b" ".join(self.command), self.kind, *self.arguments]

    def fails_with(self, reply: bytes, model: Model) -> bool:
        """Return whether a listed key gives the error that has ended the loop.  This may spoil the model."""
        if not (reply.startswith(b"-ERR") and self.kind in {b"SCAN", b"KEYS"}):
            return False
        name, _key, *arguments = self.command
        listed = words_in(model.execute([[b"KEYS", self.arguments[0]]])[0])
        return any(reply.startswith(model.execute([[name, key, *arguments]])[0].rstrip()) for key in listed)

    def check(self, reply: bytes, model: Model) -> None:
        visits = [(words_in(key)[0], got) for key, got in map(items_of, items_of(reply))]
        if self.kind in {b"SCAN", b"KEYS"}:
            listed = words_in(model.execute([[b"KEYS", self.arguments[0]]])[0])
            if b"TYPE" in self.arguments:
                listed = [
                    key for key in listed if words_in(*model.execute([[b"TYPE", key]])) == self.arguments[-1:]
                ]
            keys = sorted(key for key, _got in visits)
            Checker.REPLIES.require(keys == sorted(listed), f"{self} has visited {keys} instead of {listed}")
        for key, got in visits:
            words = self.command.copy()
            words[2 if self.kind == b"FIELDS" else 1] = key
            (expected,) = [b":1\r\n"] if self.kind == b"RANDOMKEY" else model.execute([words])
            Checker.REPLIES.require(
                are_alike(words, got, expected), f"in {self}, {words} got {got!r} instead of {expected!r}"
            )


class Loops:
    """The loops of a client whose keys begin with `prefix` and a digit, and suit some templates."""

    def __init__(
        self, prefix: bytes, tag: bytes, keys: list[bytes], templates: list[str], *, in_hash: bool
    ) -> None:
        self._prefix, self._stem, self._keys = prefix, b"%brow%b:" % (prefix, tag), keys
        self._templates = [each for each in templates if re.fullmatch(r"\w+ \$k(?!.*\$[kK]).*", each)]
        self._hash = b"%bhash%b" % (prefix, tag) if in_hash else b""
        self.row = [self._hash] if in_hash else [b"%b%d" % (self._stem, at) for at in range(ROW_LENGTH)]
        """The keys of the row."""

    def creation(self, model: Model, numbers: Iterator[int]) -> list[bytes]:
        """Return a command that creates the row, or [] if it exists."""
        if model.execute([[b"EXISTS", *self.row]]) == [b":%d\r\n" % len(self.row)]:
            return []
        if not self._hash:
            return [b"MSET", *(word for key in self.row for word in (key, b"%d" % next(numbers)))]
        fields = range(max(ROW_LENGTH, stored_reads.WHOLE_MEMBERS_MAX + 1))
        counters = (word for at in fields for word in (b"f%d" % at, b"%d" % next(numbers)))
        return [b"HSET", self._hash, b"unpacked", b"x" * (PACKED_STRING_BYTES_MAX + 1), *counters]

    def draw(self, rng: random.Random, numbers: Iterator[int], *, lists_keys: bool) -> Loop:
        """Return a loop.  Unless it lists keys, the row must exist."""

        def command(*templates: str) -> list[bytes]:
            return filled(rng.choice(templates), self._keys, rng, numbers)

        if lists_keys and rng.random() < 0.15:
            return Loop(command("EXISTS $k"), b"RANDOMKEY", [b"%d" % rng.randint(1, 4)])
        if lists_keys:
            pattern, templates = rng.choice(
                ((b"row*", ON_COUNTERS), (b"[0-9]*", self._templates), (b"*", ["TYPE $k"]))
            )
            options = [b"COUNT", rng.choice((b"1", b"3", b"20"))] * (rng.random() < 0.8)
            options += [b"TYPE", rng.choice(TYPES)] * (rng.random() < 0.3)
            kind = b"SCAN" if options else rng.choice((b"SCAN", b"KEYS"))
            return Loop(command(*templates), kind, [self._prefix + pattern, *options])
        if (pops := [each for each in POPS if each in self._templates]) and rng.random() < 0.5:
            return Loop(pop := command(*pops), b"POP", [pop[1]])
        first, last = rng.sample(range(ROW_LENGTH), 2)
        step = rng.choice((1, 1, 2)) * (1 if first < last else -1)
        turns = [b"%d" % each for each in (first, last, step)]
        if self._hash:
            name, _key, *arguments = command(*ON_FIELDS)
            return Loop([name, self._hash, *arguments], b"FIELDS", [b"f", *turns])
        return Loop(command(*ON_COUNTERS), b"SUM", [self._stem, *turns])

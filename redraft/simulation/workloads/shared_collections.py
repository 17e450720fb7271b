"""Hashes, sorted sets and sets on which transactions share locks (`redraft.replica.state.shared_locks`).

Each transaction adds one member to all the collections, or removes it from all.  There are few members, so
some transactions commute and others don't.  Every reader and writer must find the collections equal.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import cycle

from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker

MEMBERS = 4
REMOVES_SHARE = 0.4

_FORMS = {
    b"hash": (b"HSET {key} {member} {value}", b"HDEL {key} {member}", b"HGETALL {key}"),
    b"zset": (b"ZADD {key} {value} {member}", b"ZREM {key} {member}", b"ZRANGE {key} 0 -1 WITHSCORES"),
    b"set": (b"SADD {key} {member}", b"SREM {key} {member}", b"SMEMBERS {key}"),
}
"""Maps each collection type to the command templates that add, remove and read members."""
_ADD, _REMOVE, _READ = range(3)


class SharedCollections:
    def __init__(self, names: Sequence[bytes], rng: random.Random) -> None:
        """Name one collection in the slot of each key in `names`."""
        self._types = {kind + b":" + name: kind for name, kind in zip(names, cycle(_FORMS))}
        self._rng = rng
        self._value = 0

    def writes(self, member: bytes = b"") -> list[list[bytes]]:
        """Return a transaction that adds `member`, or by default adds or removes a random member."""
        self._value += 1
        if member:
            return self._commands(_ADD, member)
        form = _REMOVE if self._rng.random() < REMOVES_SHARE else _ADD
        return self._commands(form, b"m%d" % self._rng.randrange(MEMBERS))

    def reads(self) -> list[list[bytes]]:
        """Return the commands that read all collections."""
        return self._commands(_READ, b"")

    def _commands(self, form: int, member: bytes) -> list[list[bytes]]:
        known = {b"{member}": member, b"{value}": b"%d" % self._value}
        return [
            [key if word == b"{key}" else known.get(word, word) for word in _FORMS[kind][form].split()]
            for key, kind in self._types.items()
        ]

    def check_written(self, replies: Sequence[bytes]) -> None:
        """Check that a write found its member in either all collections or none."""
        Checker.SERIALIZABILITY.require(
            len(set(replies)) == 1, f"a transaction has found its member in some keys only: {replies}"
        )

    def check_read(self, replies: Sequence[bytes]) -> None:
        """Check that a read found the same members and values in all collections."""
        members, values = set[frozenset[bytes]](), set[frozenset[tuple[bytes, bytes]]]()
        for kind, words in zip(self._types.values(), map(words_in, replies), strict=True):
            members.add(frozenset(words if kind == b"set" else words[::2]))
            if kind != b"set":
                values.add(frozenset(zip(words[::2], words[1::2], strict=True)))
        Checker.SERIALIZABILITY.require(
            len(members) == len(values) == 1, f"keys that are written together differ: {replies}"
        )

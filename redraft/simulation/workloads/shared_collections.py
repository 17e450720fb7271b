"""Hashes, sorted sets and sets that transactions lock together (`redraft.replica.state.shared_locks`).

Each transaction adds one member to all of them, or removes it from all.  There are few members, so some
transactions commute and others don't.  Whoever reads or writes must find the collections alike.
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
"""By type: how to add, to remove, and to read."""
_ADD, _REMOVE, _READ = range(3)


class SharedCollections:
    """Makes the commands, and checks their replies."""

    def __init__(self, names: Sequence[bytes], rng: random.Random) -> None:
        """There is a collection in the slot of each name."""
        self._types = {kind + b":" + name: kind for name, kind in zip(names, cycle(_FORMS))}
        self._rng = rng
        self._value = 0

    def writes(self, member: bytes = b"") -> list[list[bytes]]:
        """Return the commands of a new transaction: one that adds this member, or any."""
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
        """The member was in all collections before, or in none."""
        Checker.SERIALIZABILITY.require(
            len(set(replies)) == 1, f"a transaction has found its member in some keys only: {replies}"
        )

    def check_read(self, replies: Sequence[bytes]) -> None:
        """All have the same members, with the same values."""
        members, values = set[frozenset[bytes]](), set[frozenset[tuple[bytes, bytes]]]()
        for kind, words in zip(self._types.values(), map(words_in, replies), strict=True):
            members.add(frozenset(words if kind == b"set" else words[::2]))
            if kind != b"set":
                values.add(frozenset(zip(words[::2], words[1::2], strict=True)))
        Checker.SERIALIZABILITY.require(
            len(members) == len(values) == 1, f"keys that are written together differ: {replies}"
        )

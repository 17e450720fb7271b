"""Rewrites LMOVE and RPOPLPUSH in a replication stream as a pop and a push.

Job queues move elements constantly, and a transaction containing such a move can't be split by group.
The stream doesn't name the moved element, so the import reads the ends of the lists and simulates the
commands on them.  This is safe because the import is the only writer.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from redraft.base.limits import MIB
from redraft.commands.command import Words
from redraft.commands.lists.table import LISTS
from redraft.commands.table.all_commands import COMMANDS
from redraft.tools.client import Client

MOVED_BYTES: Final = 8 * MIB
"""The limit per batch on the bytes of list elements read or rewritten.  Further moves are sent unchanged."""

_WRITES: Final = [row for row in LISTS.commands if row.verbatim]
MOVES: Final = frozenset(row.name for row in _WRITES if len(row.key_specs) > 1)
_POPS: Final = frozenset(row.name for row in _WRITES if row.name.endswith(b"pop"))
_PUSHES: Final = frozenset(row.name for row in _WRITES if b"push" in row.name and row.name not in MOVES)
_BEYOND_THEIR_KEYS: Final = frozenset(row.name for row in COMMANDS if row.all_groups or row.databases)


class ListEnds:
    """A local copy of both ends of the lists from which a batch of commands moves elements."""

    def __init__(self, client: Client, commands: Iterable[tuple[int, Words]]) -> None:
        """Read as much of each list as the upcoming (database, command) pairs can pop."""
        sources, popped = set(), Counter[tuple[int, bytes]]()
        for database, words in commands:
            if words[0] in MOVES:
                sources.add((database, words[1]))
                popped[database, words[1]] += 1
            elif words[0] in _POPS:
                popped[database, words[1]] += _count(words)
        self._lists: dict[tuple[int, bytes], deque[bytes]] = {}
        self._read_bytes = self._moved_bytes = 0
        for source in sources:
            self._read(client, *source, popped[source])

    def _read(self, client: Client, database: int, key: bytes, depth: int) -> None:
        kind, size = client.call_in(database, [("TYPE", key), ("MEMORY", "USAGE", key)])
        if kind == b"none":
            self._lists[database, key] = deque()
        elif kind == b"list" and self._read_bytes <= MOVED_BYTES:
            [length] = client.call_in(database, [("LLEN", key)])
            if depth == 1 or size * min(1, 2 * depth / length) <= MOVED_BYTES:
                ranges = [("LRANGE", key, 0, depth - 1), ("LRANGE", key, max(depth, length - depth), -1)]
                head, tail = client.call_in(database, ranges)
                elements = self._lists[database, key] = deque(head + tail)
                self._read_bytes += sum(map(len, elements))

    def follow(self, database: int, words: Words, keys: Iterable[tuple[int, bytes]]) -> list[Words] | None:
        """Simulate a command.  If it moves a known element, return an equivalent push and pop."""
        name = words[0]
        if name in _BEYOND_THEIR_KEYS:
            self._lists.clear()
        elif name in _POPS or name in _PUSHES:
            self._pop_or_push(database, words)
        elif name in MOVES and self._moved_bytes <= MOVED_BYTES and self._lists.get((database, words[1])):
            pop, push = [end[:1].lower() for end in words[3:]] or (b"r", b"l")
            element = self._lists[database, words[1]][0 if pop == b"l" else -1]
            self._moved_bytes += len(element)
            # Push first, so that a list that rotates its only element keeps its expiry time.
            commands = [[push + b"push", words[2], element], [pop + b"pop", words[1]]]
            for each in commands:
                self._pop_or_push(database, each)
            return commands
        else:
            for key in keys:
                self._lists.pop(key, None)
        return None

    def _pop_or_push(self, database: int, words: Words) -> None:
        if (elements := self._lists.get((database, words[1]))) is None:
            return
        is_left = words[0].startswith(b"l")
        if words[0] in _PUSHES:
            (elements.extendleft if is_left else elements.extend)(words[2:])
            return
        for _ in range(min(len(elements), _count(words))):
            (elements.popleft if is_left else elements.pop)()


def _count(pop: Words) -> int:
    return int(pop[2]) if pop[2:] else 1

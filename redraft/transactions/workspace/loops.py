"""Predicts what a loop in a script will read, so that it needs no round trip for each turn.

A loop over the result of KEYS, SCAN or RANDOMKEY fetches the keys that follow in that listing.

A loop that computes its keys reveals them only by running, and often stops at one that is guessed to be
absent.  It therefore gets a *stand-in*: what the most similar recent read has found.  The loop then goes on
and shows its next keys.  A run with a stand-in is always discarded
(`redraft.transactions.workspace.guesses`), so these predictions affect only speed.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from functools import cached_property, partial
from itertools import takewhile
from operator import eq
from typing import Any, Final

from redraft.replica.state.stored_reads import MemberRange, MemberValues
from redraft.storage.engine.value_record import HASH, LIST, SET, ZSET
from redraft.transactions.workspace.fetched_members import AHEAD_PER_MISS

LOOP_ROUNDS: Final = 6
"""Jobs that have needed this many rounds of reads probably have a loop."""
AHEAD_KEYS_MAX: Final = 1024
"""The most keys of a listing that a loop fetches before it needs them.  They take about a round trip."""
PRECEDENTS_MAX: Final = 16
"""How many recent keys are searched for a stand-in.  They should include the loop's previous turn."""

Read = tuple[Any, ...]
"""The class of a query, its key, and its other arguments."""


class ListedKeys:
    """The keys of a listing.  They are indexed only if one must be fetched."""

    def __init__(self, keys: Iterable[bytes], window: int = 1) -> None:
        self._unread, self._keys, self.window = keys, list[bytes](), window

    @cached_property
    def positions(self) -> dict[bytes, int]:
        self._keys += self._unread
        return {key: at for at, key in enumerate(self._keys)}

    def after(self, key: bytes) -> list[bytes]:
        """Return the keys to fetch with `key`, which are twice as many each time."""
        if (at := self.positions.get(key)) is None:
            return []
        self.window = min(2 * self.window, AHEAD_KEYS_MAX)
        return self._keys[at + 1 : at + self.window]


class StandIns:
    """The stand-ins of one run.  They all come from the reads before the first one, which were true."""

    def __init__(self) -> None:
        self.keys: dict[bytes, bytes] = {}
        """Maps each key that has a stand-in to the key whose record and members it shows."""
        self._count = 0
        self._precedents: dict[bytes, bytes] = {}
        """Maps the patterns of some keys that were read to the latest key with that pattern."""
        self._answers: dict[Hashable, Any] = {}

    def have_room(self, reads: int) -> bool:
        """Limit the stand-ins by the run's true reads, because a loop may end only at an absent key."""
        return self._count < AHEAD_PER_MISS * (reads - self._count)

    def precedent_of(self, key: bytes, read: Sequence[bytes]) -> bytes:
        """Return the key that an earlier turn has probably used in the place of `key`, the last of `read`."""
        if not self.keys:
            self._precedents = {_pattern_of(each): each for each in read[-PRECEDENTS_MAX:-1]}
        pattern = _pattern_of(key)
        if pattern not in self._precedents:
            pattern = max(self._precedents, key=partial(_likeness, pattern), default=pattern)
        return self._precedents.get(pattern, key)

    def add_key(self, key: bytes, precedent: bytes) -> None:
        self.keys[key] = precedent
        self._count += 1

    def note_answer(self, collection_type: int, read: Read, found: Any) -> None:
        if not self._count:
            self._answers.update(dict.fromkeys(_traits_of(collection_type, read), found))

    def answer(self, collection_type: int, read: Read) -> Any:
        """Return a stand-in for the answer to a read of members, or None."""
        for found in map(self._answers.get, _traits_of(collection_type, read)):
            if found is not None and (read[0] is not MemberValues or found.count(None) < len(found)):
                self._count += 1
                return found
        return None


def _pattern_of(key: bytes) -> bytes:
    return key.translate(None, b"0123456789")


def _likeness(first: bytes, second: bytes) -> int:
    """Return the length of the common prefix and suffix."""
    prefix, suffix = map(eq, first, second), map(eq, reversed(first), reversed(second))
    return sum(takewhile(bool, prefix)) + sum(takewhile(bool, suffix))


def _traits_of(collection_type: int, read: Read) -> list[Hashable]:
    """A read is like the same one of another collection, or else like another one of the same collection.

    Lists and ranges need no stand-ins within one collection, because they fetch ahead.
    """
    kind, key, first, *others = read
    if collection_type not in {HASH, LIST, SET, ZSET}:
        return []
    same_read = collection_type, kind, tuple(first), *others
    return (
        [same_read]
        if kind is MemberRange or collection_type == LIST
        else [same_read, (key, kind, len(first))]
    )

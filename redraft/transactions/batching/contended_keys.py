"""Remembers where there have lately been conflicts, so that new work skips its optimistic attempts.

Within a group, that is known for each key.  Work that spans groups shares its outcome with the rest of its
batch, so after one conflict all such work of the node is contended.

Running the work at one node ends the conflicts.  That delegate therefore reports the keys that the jobs of
different nodes have shared, and these count as conflicts too.

This affects only speed, so a key's hash can stand for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import compress, islice
from typing import Final

from redraft.node.runtime.scheduler import Scheduler

PERIOD_MS: Final = 1000.0
"""A key stays contended for one or two of these periods, and a kind of work for one."""
KEYS_MAX: Final = 1 << 15
"""A period ends early when it has this many keys."""


class ContendedKeys:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.hashes: set[int] = set()
        self._recent: set[int] = set()
        """Those of the hashes that were added in the current period."""
        self._spanning_until_ms = 0.0

    @property
    def spans_groups(self) -> bool:
        """Whether the work that spans groups is contended."""
        return self._scheduler.now_ms() < self._spanning_until_ms

    def note_spanning(self) -> None:
        self._spanning_until_ms = self._scheduler.now_ms() + PERIOD_MS

    def add(self, keys: Iterable[bytes]) -> None:
        added = set(map(hash, islice(keys, KEYS_MAX)))
        if added and not self.hashes:
            self._scheduler.call_later(self._end_period, PERIOD_MS)
        if len(self._recent) >= KEYS_MAX:
            self.hashes, self._recent = self._recent, set()
        self.hashes |= added
        self._recent |= added

    def among(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of `keys` that are contended, each once."""
        if not self.hashes:
            return []
        return list(dict.fromkeys(compress(keys, map(self.hashes.__contains__, map(hash, keys)))))

    def _end_period(self) -> None:
        self.hashes, self._recent = self._recent, set()
        if self.hashes:
            self._scheduler.call_later(self._end_period, PERIOD_MS)

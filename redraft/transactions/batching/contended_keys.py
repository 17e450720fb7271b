"""Remembers the keys that have lately had a conflict, so that writes on them skip their optimistic attempts.

Running those writes in one batch ends the conflicts.  The delegate therefore reports the keys that the jobs
of different nodes have shared, and these count as conflicts too.

This affects only speed, so a key's hash can stand for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import compress, islice
from typing import Final

from redraft.node.runtime.scheduler import Scheduler

PERIOD_MS: Final = 1000.0
"""A key stays contended for one or two of these periods, and a kind of whole-keyspace read for one."""
KEYS_MAX: Final = 1 << 15
"""A period ends early when it has this many keys."""
SEQUENCED_KEYS_MAX: Final = 512
"""With more keys than this, a node's writes gain more from running in C than they lose in the lock queues."""
CROWDED_MS: Final = 5000.0
"""How long all its divided writes then use the lock queues."""
LOCKING_STEPS_MIN: Final = 4
CONTENDED_STEPS_MIN: Final = 16
"""Fewer steps are quicker one by one than in a batch that first takes free locks, or queues for them."""


class ContendedKeys:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.hashes: set[int] = set()
        self._recent: set[int] = set()
        """Those of the hashes that were added in the current period."""
        self._sequenced, self._crowded_until_ms = 0, 0.0

    @property
    def is_crowded(self) -> bool:
        """Whether this node has lately had too many keys at the sequencer."""
        return self._scheduler.now_ms() < self._crowded_until_ms

    def count_sequenced(self, change: int) -> None:
        """Count the keys of divided requests that go to the sequencer or come back."""
        self._sequenced += change
        if self._sequenced > SEQUENCED_KEYS_MAX:
            self._crowded_until_ms = self._scheduler.now_ms() + CROWDED_MS

    def add(self, keys: Iterable[bytes]) -> None:
        added = set(map(hash, islice(keys, KEYS_MAX)))
        if added and not self.hashes:
            self._scheduler.call_later(self._end_period, PERIOD_MS)
        if len(self._recent) >= KEYS_MAX:
            self.hashes, self._recent = self._recent, set()
        self.hashes |= added
        self._recent |= added

    def locking_steps_min(self, keys: list[bytes]) -> int:
        """Return how many steps a pipeline on these keys needs for a batch that locks them first."""
        return CONTENDED_STEPS_MIN if self.among(keys) else LOCKING_STEPS_MIN

    def among(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of `keys` that are contended, each once."""
        if not self.hashes:
            return []
        return list(dict.fromkeys(compress(keys, map(self.hashes.__contains__, map(hash, keys)))))

    def _end_period(self) -> None:
        self.hashes, self._recent = self._recent, set()
        if self.hashes:
            self._scheduler.call_later(self._end_period, PERIOD_MS)

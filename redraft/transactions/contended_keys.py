"""Remembers the keys on which this node's transactions and scripts have conflicted with other clients.

Work on such keys goes to their leader (`redraft.transactions.delegation`), where it alternates with plain
writes.  That ends the conflicts, so a key counts as contended while it stays in use, for up to a minute.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import islice
from typing import Final

from redraft.node.runtime.scheduler import Scheduler

PERIOD_MS: Final = 500.0
"""A key is forgotten after it has been unused for one or two of these periods."""
PERIODS_MAX: Final = 120
KEYS_MAX: Final = 4096
KEY_BYTES_MAX: Final = 1024


class ContendedKeys:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.keys: set[bytes] = set()
        self._used: set[bytes] = set()
        """The keys that were used in the current period."""

    def add(self, keys: Iterable[bytes]) -> None:
        was_empty = not self.keys
        added = list(islice((key for key in keys if len(key) <= KEY_BYTES_MAX), KEYS_MAX - len(self.keys)))
        self.keys.update(added)
        assert len(self.keys) <= KEYS_MAX
        self._used.update(added)
        if was_empty and added:
            self._scheduler.call_later(partial(self._end_period, 1), PERIOD_MS)

    def among(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of `keys` that are contended, and count them as used."""
        if not self.keys:
            return []
        found = self.keys.intersection(keys)
        self._used |= found
        return sorted(found)

    def _end_period(self, number: int) -> None:
        assert self._used <= self.keys
        self.keys, self._used = self._used, set()
        if number == PERIODS_MAX:
            self.keys.clear()
        if self.keys:
            self._scheduler.call_later(partial(self._end_period, number + 1), PERIOD_MS)

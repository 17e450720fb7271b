"""Remembers the keys on which this node's transactions and scripts have conflicted with other clients.

Work on such keys goes to their leader (`redraft.transactions.delegation`), where it takes turns with plain
writes.  That ends the conflicts, so a key counts as contended for as long as it stays in use.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from redraft.node.runtime.scheduler import Scheduler

PERIOD_MS: Final = 500.0
"""A key is forgotten after it has been unused for one or two of these periods."""
KEYS_MAX: Final = 4096
KEY_BYTES_MAX: Final = 1024


class ContendedKeys:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._keys: set[bytes] = set()
        self._used: set[bytes] = set()
        """The keys that were used in the current period."""

    def add(self, keys: Iterable[bytes]) -> None:
        was_empty = not self._keys
        added = list(islice((key for key in keys if len(key) <= KEY_BYTES_MAX), KEYS_MAX - len(self._keys)))
        self._keys.update(added)
        self._used.update(added)
        if was_empty and added:
            self._scheduler.call_later(self._end_period, PERIOD_MS)

    def among(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of `keys` that are contended, and count them as used."""
        if not self._keys:
            return []
        found = self._keys.intersection(keys)
        self._used |= found
        return sorted(found)

    def _end_period(self) -> None:
        self._keys, self._used = self._used, set()
        if self._keys:
            self._scheduler.call_later(self._end_period, PERIOD_MS)

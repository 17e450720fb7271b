"""Divides the process's open files among the stores of RocksDB, whose limit is fixed when they are opened.

The stores of a start get equal parts, and some parts are kept for those that splits and moves add.  Each of
these gets a part of what is left, so all together stay within the limit until they are at RocksDB's minimum.
A store with more files than its part opens them again as it needs them, which is slower.
"""

from __future__ import annotations

import logging
import resource
from typing import Final

from redraft.base.limits import FILES_MAX, FILES_RESERVED

SPARE_PARTS: Final = 64
STORE_FILES_MIN: Final = 20
"""RocksDB takes so many in any case."""
STORE_FILES_MAX: Final = 4096

log = logging.getLogger("redraft.node")


class FileAllowance:
    """A process's; any thread may use it, as each use changes one item of a dict."""

    def __init__(self) -> None:
        self._clients = 0
        self._expected = 0
        self._granted: dict[object, int] = {}
        self._has_warned = False

    def plan(self, *, clients: int, stores: int) -> None:
        """Leave room for so many clients, in half of the files at most; so many stores will be opened."""
        self._clients, self._expected = clients, stores

    def take(self, store: object) -> int:
        """Return how many files a store may keep open until `release`."""
        limit, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        limit = FILES_MAX if limit == resource.RLIM_INFINITY else limit
        free = limit - min(self._clients + FILES_RESERVED, limit // 2) - sum(self._granted.values())
        part = free // (abs(self._expected - len(self._granted)) + SPARE_PARTS)
        granted = self._granted[store] = min(max(part, STORE_FILES_MIN), STORE_FILES_MAX)
        if granted > free and not self._has_warned:
            self._has_warned = True
            text = "the open file limit of %d is too low for %d replicas: raise it with ulimit -n"
            log.warning(text, limit, max(self._expected, len(self._granted)))
        return granted

    def release(self, store: object) -> None:
        """A store is closed."""
        self._granted.pop(store, None)


OPEN_FILES: Final = FileAllowance()

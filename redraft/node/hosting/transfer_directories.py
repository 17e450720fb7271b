"""The directories in which a store's files wait while they are sent or received.

    DIR/engine/ENGINE/outgoing/GROUP-NUMBER/          a copy of a store, made of hard links
    DIR/engine/ENGINE/incoming/GROUP-PEER-STORE_ID/   the files that have arrived

Invariant: a directory that nobody claims is removed, and that is tried until it succeeds.  Incoming files
that a start finds count as claimed for `KEEP_MS`, so that their transfer can resume.
"""

from __future__ import annotations

import logging
import math
from pathlib import Path
from typing import TYPE_CHECKING, Final

from redraft.storage.engine.disk_store import PARTIAL_SUFFIX

if TYPE_CHECKING:
    from redraft.storage.snapshot.file_tree import FileTree
    from redraft.storage.snapshot.worker import Lane, Worker

OUTGOING, INCOMING = "outgoing", "incoming"
KEEP_MS: Final = 300_000.0
"""How long the part of a snapshot that has arrived is kept while its sender says nothing."""
RETRY_MS: Final = 2000.0

log = logging.getLogger("redraft.node")


class TransferDirectories:
    """Those of one direction; `lane` of the worker removes them."""

    __slots__ = (
        "_claimed",
        "_found",
        "_found_ms",
        "_lane",
        "_now_ms",
        "_sweep_ms",
        "files",
        "path",
        "worker",
    )

    def __init__(self, path: Path, files: FileTree, worker: Worker, lane: Lane, *, resumes: bool) -> None:
        self.path = path
        self.files = files
        self.worker = worker
        self._lane = lane
        self._claimed: set[str] = set()
        self._found: set[str] | None = None if resumes else set()
        """Those of an earlier process that are kept; None until they are listed."""
        self._now_ms = self._found_ms = self._sweep_ms = 0.0

    def claim(self, name: str) -> Path:
        """Return the path of a directory, which may not exist yet, and keep it until `release`."""
        self._claimed.add(name)
        return self.path / name

    def release(self, name: str) -> None:
        """Remove a directory with the next tick, unless it is claimed again."""
        self._claimed.discard(name)
        if self._found:
            self._found.discard(name)
        self._sweep_ms = 0.0

    def tick(self, now_ms: float) -> None:
        """Remove what is due."""
        self._now_ms = now_ms
        if self._found is None:
            try:
                self._found, self._found_ms = set(self.files.children(self.path)), now_ms
            except OSError:
                return
        if self._found and now_ms - self._found_ms > KEEP_MS:
            self._found, self._sweep_ms = set(), 0.0
        if now_ms >= self._sweep_ms:
            self._sweep_ms = math.inf
            self.worker.submit(self._sweep, self._swept, self._lane)

    def _sweep(self) -> None:
        """In the worker.  A name that is claimed meanwhile is new, or its jobs come later in this lane."""
        for name in self.files.children(self.path):
            if name.removesuffix(PARTIAL_SUFFIX) not in self._claimed and name not in (self._found or ()):
                self.files.remove_tree(self.path / name)

    def _swept(self, error: OSError | None) -> None:
        if error is not None:
            log.error("the files in %s could not be removed: %s", self.path, error.strerror or error)
            self._sweep_ms = min(self._sweep_ms, self._now_ms + RETRY_MS)

"""The directories in which a store's files wait while they are sent or received.

    DIR/engine/ENGINE/outgoing/GROUP-NUMBER/          a copy of a store, made of hard links
    DIR/engine/ENGINE/incoming/GROUP-PEER-STORE_ID/   the files that have arrived

Invariant: a directory that nobody claims is removed, and that is tried until it succeeds.  Incoming files
that a start finds count as claimed for `KEEP_MS`, so that their transfer can resume.
"""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from redraft.node.runtime.scheduler import Action, Scheduler
from redraft.storage.snapshot.worker import Job, Submit
from redraft.storage.stores.disk_store import PARTIAL_SUFFIX

if TYPE_CHECKING:
    from redraft.storage.snapshot.file_tree import FileTree

OUTGOING, INCOMING = "outgoing", "incoming"
KEEP_MS: Final = 300_000.0
"""How long the part of a snapshot that has arrived is kept while its sender says nothing."""
RETRY_MS: Final = 2000.0

log = logging.getLogger("redraft.node")


def remove_in_worker(scheduler: Scheduler, submit: Submit, removal: Job, then: Action = lambda: None) -> None:
    """Submit a job that removes files, and repeat it until it succeeds.

    This is no task, because a start submits one for each group.
    """

    def ended(error: OSError | None) -> None:
        if error is None:
            then()
        else:
            log.error("the files of an engine could not be removed: %s", error)
            scheduler.call_later(partial(remove_in_worker, scheduler, submit, removal, then), RETRY_MS)

    submit(removal, ended)


class TransferDirectories:
    """Keeps the directories of one direction.  `submit` leads to the lane of the worker that uses them."""

    def __init__(
        self, path: Path, files: FileTree, submit: Submit, scheduler: Scheduler, *, resumes: bool
    ) -> None:
        self._path = path
        self.files = files
        self.submit = submit
        self._scheduler = scheduler
        self._claimed: set[str] = set()
        self._sweep_later(None, KEEP_MS if resumes else 0)

    def claim(self, name: str) -> Path:
        """Return the path of a directory, which may not exist yet, and keep it until `release`."""
        self._claimed.add(name)
        return self._path / name

    def release(self, name: str) -> None:
        """Remove a directory with the next tick, unless it is claimed again."""
        self._claimed.discard(name)
        self._sweep_later(name, 0)

    def _sweep_later(self, only: str | None, delay_ms: float) -> None:
        """Remove one directory or all, as far as they are not claimed after a delay."""

        def sweep() -> None:  # A name that is claimed meanwhile is new, or its jobs come later in this lane.
            for found in self.files.children(self._path):
                name = found.removesuffix(PARTIAL_SUFFIX)
                if name not in self._claimed and only in {None, name}:
                    self.files.remove_tree(self._path / found)

        self._scheduler.call_later(partial(remove_in_worker, self._scheduler, self.submit, sweep), delay_ms)

"""Manages the directories that hold a store's files while they are sent or received.

    DIR/engine/ENGINE/outgoing/GROUP-PEER-NUMBER/     a copy of a store, made of hard links
    DIR/engine/ENGINE/incoming/GROUP-PEER-STORE_ID/   the files that have arrived

Invariant: a directory that no transfer has claimed is eventually removed, with retries.  Those that
are found at startup are kept for a while, so that their transfer can resume.
"""

from __future__ import annotations

import logging
from contextlib import suppress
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
"""How long a partly received snapshot is kept while its sender is silent."""
COPY_KEEP_MS: Final = 60_000.0
"""How long a sender keeps its copies after a restart.  No leader waits longer for it."""
RETRY_MS: Final = 2000.0

log = logging.getLogger("redraft.node")


def remove_in_worker(scheduler: Scheduler, submit: Submit, removal: Job, then: Action = lambda: None) -> None:
    """Submit a job that removes files, and retry it until it succeeds.

    This uses callbacks instead of a task, because startup submits such a job for every group.
    """

    def ended(error: OSError | None) -> None:
        if error is None:
            then()
        else:
            log.error("the files of an engine could not be removed: %s", error)
            scheduler.call_later(partial(remove_in_worker, scheduler, submit, removal, then), RETRY_MS)

    submit(removal, ended)


class TransferDirectories:
    """The directories of all incoming or all outgoing transfers.

    `submit` must queue jobs on the worker lane that also runs the transfers' file operations.
    """

    def __init__(self, path: Path, files: FileTree, submit: Submit, scheduler: Scheduler) -> None:
        self._path = path
        self.files = files
        self.submit = submit
        self._scheduler = scheduler
        self._claimed: set[str] = set()
        self._leftovers: list[str] = []
        with suppress(OSError):
            self._leftovers = files.children(path)
        self._sweep_later(None, min(KEEP_MS, COPY_KEEP_MS) if path.name == OUTGOING else KEEP_MS)

    def has_leftover(self, prefix: str) -> bool:
        return any(each.startswith(prefix) for each in self._leftovers)

    def take_leftover(self, prefix: str) -> str:
        """Return the name of a directory from an earlier start, but only once, or "" if none has the prefix.

        The directory may have been removed, or a part of it.
        """
        name = next((each for each in self._leftovers if each.startswith(prefix)), "")
        if name:
            self._leftovers.remove(name)
        return name

    def claim(self, name: str) -> Path:
        """Protect a transfer's directory from removal until `release`, and return its path.

        The directory is not created.
        """
        self._claimed.add(name)
        return self._path / name

    def release(self, name: str) -> None:
        """Remove a transfer's directory at the next tick, unless another transfer claims it first."""
        self._claimed.discard(name)
        self._sweep_later(name, 0)

    def _sweep_later(self, only: str | None, delay_ms: float) -> None:
        """After a delay, remove the directory `only`, or all if that is None, unless they are in use."""

        # A concurrent claim is safe: either its name is new, or its jobs run after this one in the same lane.
        def sweep() -> None:
            for found in self.files.children(self._path):
                name = found.removesuffix(PARTIAL_SUFFIX)
                if name not in self._claimed and only in {None, name}:
                    self.files.remove_tree(self._path / found)

        self._scheduler.call_later(partial(remove_in_worker, self._scheduler, self.submit, sweep), delay_ms)

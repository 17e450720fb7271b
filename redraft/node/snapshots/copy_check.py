"""Has the worker read a directory with a store's files once, with the store's own checksums.

Files are sent as they are, so only this finds a block that a disk has damaged, the sender's or the
receiver's.  Invariant: it reads what is on the disk, and leaves little of it in the page cache.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from redraft.base.limits import MIB
from redraft.storage.engine.disk_store import StoreCorruptionError

if TYPE_CHECKING:
    from redraft.node.hosting.transfer_directories import TransferDirectories
    from redraft.storage.snapshot.worker import Lane

CACHED_BYTES: Final = 64 * MIB
"""After so many bytes the files leave the page cache; with more than 64 files, after 1 MiB for each."""


class CopyCheck:
    """Runs the steps of `SentStore.verify_copy`, one job at a time."""

    def __init__(
        self, steps: Generator[int, None, None], path: Path, directories: TransferDirectories, lane: Lane
    ) -> None:
        self._steps = steps
        self._path = path
        self._files, self._worker, self._lane = directories.files, directories.worker, lane
        self.is_busy = self.has_ended = self._is_closed = False
        self.failure: StoreCorruptionError | OSError | None = None
        self._room = 0
        """The bytes until the files leave the page cache."""

    def step(self, then: Callable[[int], None]) -> None:
        """Read on; `then` gets the number of bytes, unless it is closed meanwhile."""
        found: list[int | StoreCorruptionError] = []

        def read() -> None:
            try:
                if not self._is_closed:
                    found.extend(self._read())
            except StoreCorruptionError as error:
                found.append(error)

        def done(error: OSError | None) -> None:
            result = error or (found[0] if found else None)
            self.is_busy, self.has_ended = False, not isinstance(result, int)
            self.failure = None if isinstance(result, int) else result
            if not self._is_closed:
                then(result if isinstance(result, int) else 0)

        self.is_busy = True
        self._worker.submit(read, done, self._lane)

    def close(self) -> None:
        """Close the files, before any later job of the lane."""
        self._is_closed = True
        self._worker.submit(self._steps.close, lambda _error: None, self._lane)

    # ---- in the worker ----

    def _read(self) -> list[int]:
        """Return the bytes of the next step; nothing at the end."""
        if self._room <= 0:
            self._uncache()
        count = next(self._steps, None)
        if count is None:
            self._uncache()
            return []
        self._room -= count
        return [count]

    def _uncache(self) -> None:
        files = self._files
        names = files.children(self._path)
        for name in names:
            fd = files.open(self._path / name)
            try:
                files.uncache(fd)
            finally:
                files.close(fd)
        self._room = max(CACHED_BYTES, len(names) * MIB)

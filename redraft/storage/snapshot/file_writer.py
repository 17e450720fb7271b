"""Writes large files in the worker, without delaying the syncs of the log.

Invariant: a file has the suffix `.new` until it is complete and synced.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from redraft.storage.snapshot.worker import Done, Job, Submit, ignore
from redraft.storage.wal.file_system import FileSystem

SUFFIX_NEW: Final = ".new"


class FileWriter:
    """Writes one file after another.  After an error or `abort`, its remaining jobs have no effect."""

    path: Path
    """The final name of the current file."""

    def __init__(
        self, files: FileSystem, submit: Submit, sync_bytes: int, after_sync: Callable[[int], None] = ignore
    ) -> None:
        """A file is synced every `sync_bytes`, and `after_sync` then gets its descriptor."""
        self._files = files
        self._submit = submit
        self.sync_bytes = sync_bytes
        self._after_sync = after_sync
        self._is_aborted = False
        self.unwritten_bytes = 0
        """The number of bytes queued for the worker.  The caller should pause while it is large."""
        # Only the worker thread changes the attributes below.
        self.error: OSError | None = None
        self._unfinished: Path | None = None
        self._fd = -1
        self._unsynced = 0

    def begin(self, path: Path) -> None:
        """Begin the next file.  The first `write` creates it."""
        self.path, self.size = path, 0

    def write(self, *pieces: bytes | memoryview, is_last: bool = False, then: Done = ignore) -> None:
        """Append `pieces` to the current file in one job.  `is_last` also syncs and renames the file."""
        count = sum(map(len, pieces))

        def written(error: OSError | None) -> None:
            self.unwritten_bytes -= count
            then(error)

        self.submit(partial(self._write, self.path, pieces, self.size, is_last=is_last), written)
        self.size += count
        self.unwritten_bytes += count

    def submit(self, job: Job, done: Done) -> None:
        """Queue a job behind the writes.  `done` gets the first error of any job."""

        def guarded() -> None:
            if self.error is None and not self._is_aborted:
                try:
                    job()
                except OSError as error:
                    self.error = error
                    self._discard()

        self._submit(guarded, lambda _error: done(self.error))

    def abort(self) -> None:
        """Remove the unfinished file, if there is one."""
        self._is_aborted = True
        self._submit(self._discard, ignore)

    # ---- jobs for the worker ----

    def _publish(self, path: Path) -> None:
        """Sync the file that was written last, and give it its final name."""
        assert self._unfinished is not None
        self._sync()
        self._close()
        self._files.rename(self._unfinished, path)
        self._unfinished = None

    def finish(self) -> None:
        """Publish the current file, and make its name durable."""
        self._publish(self.path)
        self._files.sync_directory(self.path.parent)

    def _write(
        self, path: Path, pieces: tuple[bytes | memoryview, ...], offset: int, *, is_last: bool
    ) -> None:
        if self._fd < 0:
            unfinished = _unfinished_name(path)
            self._fd = self._files.create(unfinished)
            self._unfinished = unfinished
        if data := b"".join(pieces):
            self._files.write(self._fd, data, offset)
        self._unsynced += len(data)
        if is_last:
            self._publish(path)
        elif self._unsynced >= self.sync_bytes:
            self._sync()

    def _sync(self) -> None:
        self._files.sync(self._fd)
        self._after_sync(self._fd)
        self._unsynced = 0

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            self._files.close(fd)

    def _discard(self) -> None:
        self._close()
        unfinished, self._unfinished = self._unfinished, None
        if unfinished is not None:
            self._files.remove(unfinished)


def _unfinished_name(path: Path) -> Path:
    return path.with_name(path.name.removesuffix(".snap") + SUFFIX_NEW)

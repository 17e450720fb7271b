"""A copy of a store's files for a backup, which the node describes, checks and sends to a bucket.

The backup's command asks for one operation at a time, and repeats its request until the result is there.  An
operation runs in other threads, in steps that the pacer allows, and ends with the copy.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar
from zlib import crc32

from redraft.base.errors import CorruptionError
from redraft.base.limits import KIB, MIB
from redraft.base.resp import CommandError
from redraft.node.hosting.jobs import run_job
from redraft.node.runtime.pacer import Pacer, floor_of_copy
from redraft.node.runtime.scheduler import Task, defer, wait_until
from redraft.node.snapshots.snapshot_sources import READ_BYTES, FilesSource, SnapshotSources
from redraft.replica.snapshot_conversion import checked_view
from redraft.storage.archive.buckets import TransientStoreError
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.locations import ObjectPath, in_background
from redraft.storage.archive.shared_files import SharedFile, SharedFileWriter, StoreCopy, StoreFile, read_back
from redraft.storage.engine.count_check import MiscountError
from redraft.storage.snapshot.file_tree import OsFileTree
from redraft.storage.snapshot.worker import Submit, ignore

if TYPE_CHECKING:
    from redraft.replica.replica import Replica

UNFIT: Final = "UNFIT"
"""The code of the error with which a node leaves a group's files to the other replicas."""
STEP_BYTES: Final = 16 * MIB
TAIL_BYTES: Final = 4 * KIB
UPLOAD_RETRIES_MAX: Final = 3

_T = TypeVar("_T")
_Steps = Generator[int, None, _T]
"""An operation, which yields the bytes that each of its steps has handled."""


class BackupCopy(FilesSource):
    """Each operation returns None until it is done, and raises CommandError."""

    def __init__(self, sources: SnapshotSources, replica: Replica, index_min: int, pacer: Pacer) -> None:
        super().__init__(sources, replica, index_min, peer=0)
        self._pacer, self._budget = pacer, pacer.budget()
        self._listed: list[StoreFile] = []
        self._request: object = None
        self._operation: Task | None = None
        self._outcome: Any = None
        self._uploaded = 0

    @property
    def sent_bytes(self) -> int:
        return max(self._acked, self._uploaded)

    def describe(self, *, checks: bool) -> StoreCopy | None:
        """List the files, in place of any other operation.  With `checks`, add checksums and read all keys.

        The checksums come first and through the page cache, so they are of the bytes whose keys are read.  An
        upload reads from the disk, and fails if that has other bytes.
        """
        assert self.store is not None
        store = self._sources.storage.sent_store(self.replica.group.group_id)
        timeline = self.replica.applier.history.timeline_at(self.index) or 0
        facts = self.index, timeline, self.replica.key_count, self.store.file_format

        def steps() -> _Steps[StoreCopy]:
            files = []
            for name, size in self._files:
                checksum = (yield from _crc32_of(self._path / name)) if checks else None
                files.append(StoreFile(name, size, identity_of(self._path / name), checksum))
                yield TAIL_BYTES
            if checks:
                yield from store.verify_copy(self._path, is_own=False, check=lambda it: checked_view(it).take)
            self._listed = files
            return StoreCopy(*facts, files)

        if self._operation is not None and self._request != checks:
            self._operation.cancel()
            self._operation = None
        return self._poll(checks, steps, self._sources.storage.outgoing.submit)

    def send(self, number: int, pool: ObjectPath, keys: Keys) -> SharedFile | None:
        """Upload one of the listed files.  The earlier ones may then be freed."""
        if not (number < len(self._listed) and self.has(self._starts[number])):
            raise CommandError("GONE The node does not keep this file")
        self.release(self._starts[number])
        file = self._listed[number]

        def upload() -> _Steps[SharedFile]:
            self._uploaded = self._starts[number]
            with closing(SharedFileWriter(pool, file, keys)) as writer:
                for data in _read_uncached(self._path / file.name, file.size):
                    writer.take(data)
                    self._uploaded += len(data)
                    yield len(data)
                return writer.complete()

        def steps() -> _Steps[SharedFile]:
            for _ in range(UPLOAD_RETRIES_MAX):
                with suppress(TransientStoreError):
                    return (yield from upload())
            return (yield from upload())

        return self._poll((number, pool), steps)

    def read_back(self, path: ObjectPath, sha256: str) -> bool | None:
        """Return whether a shared file in a bucket has its checksum."""
        return self._poll((path, sha256), partial(read_back, path, sha256))

    def _poll(
        self, request: object, steps: Callable[[], _Steps[_T]], submit: Submit | None = None
    ) -> _T | None:
        """Start an operation unless it is running, and return its result if it has ended.

        Its steps go to the worker's `submit`, or else to threads that a bucket's outage can't make others
        wait for.
        """
        if self._operation is None:
            self._request, self._outcome = request, None
            self._operation = self.task.scheduler.spawn(
                self._run, steps(), submit, only_while=lambda: not self.task.has_ended
            )
        if request != self._request:
            raise CommandError("GONE Another run of this backup is using the group's files")
        if self._outcome is None:
            return None
        outcome: _T | OSError | CorruptionError = self._outcome
        self._operation = None
        if isinstance(outcome, OSError):
            raise CommandError(f"{UNFIT} {outcome.filename or self._path}: {outcome.strerror or outcome}")
        if not isinstance(outcome, CorruptionError):
            return outcome
        if isinstance(outcome, MiscountError):
            self._sources.miscounts.note(self.replica.group.group_id, outcome)
        else:  # Closing the copy now checks it again, and stops the node if its own store is damaged.
            self.is_suspect = True
        raise CommandError(f"{UNFIT} {outcome}")

    def _run(self, steps: _Steps[object], submit: Submit | None) -> None:
        step: Future[Any] | None = None

        def close() -> None:
            if submit is not None:
                submit(steps.close, ignore)
            elif step is not None:
                step.add_done_callback(lambda _step: in_background(steps.close))

        defer(close)
        while self._outcome is None:
            if self._pacer.has_clients:
                self._pacer.raise_floor(floor_of_copy(self.size, as_files=True))
            wait_until(lambda: self._budget.available > 0)
            job = partial(_advance, steps, min(self._budget.available, STEP_BYTES))
            if submit is not None:
                count, self._outcome = run_job(submit, job)
            else:
                wait_until((step := in_background(job)).done)
                count, self._outcome = step.result()
            self._budget.spend(count)


def _advance(steps: _Steps[object], bytes_max: float) -> tuple[int, object]:
    """Run some steps.  Return their bytes, and the operation's result or error if it has ended."""
    count = 0
    try:
        while count < bytes_max:
            count += next(steps)
    except StopIteration as end:
        return count, end.value
    except (OSError, CorruptionError) as error:
        return count, error
    return count, None


def _crc32_of(path: Path) -> _Steps[int]:
    checksum = 0
    with path.open("rb") as file:
        while data := file.read(READ_BYTES):
            checksum = crc32(data, checksum)
            yield len(data)
    return checksum


def _read_uncached(path: Path, size: int) -> Iterator[bytes]:
    files = OsFileTree()
    return (files.read_uncached(path, READ_BYTES, offset) for offset in range(0, size, READ_BYTES))


def identity_of(path: Path) -> str:
    """Return a hash of the name, size, time and last bytes of a store's file.

    A store never modifies a file.  Replicas and rolled-back disks write other contents under the same name,
    but not in the same instant.  The halves of a split link to the same files, and so share them.
    """
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        file.seek(max(0, status.st_size - TAIL_BYTES))
        facts = f"{path.name} {status.st_size} {status.st_mtime_ns} ".encode() + file.read()
    return hashlib.sha256(facts).hexdigest()[:32]

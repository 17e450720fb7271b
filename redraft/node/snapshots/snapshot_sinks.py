"""Where the bytes of a snapshot go while it arrives: into a staged state beside the replica's.

- `StreamSink` checks and loads the common format.  Only an engine in memory also keeps it in a file.
- `FilesSink` lets the worker write and verify a store's files, and makes their directory a generation.

Invariant: when `finish` reports a state, a restart finds that state: in a file, or in a generation with a
checkpoint.  A store's file has its name only when it is complete and synced, so a later transfer may keep it.
Files become a generation only after all of them were read back, for a restart would open it.
"""

from __future__ import annotations

import errno
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.limits import MIB
from redraft.node.snapshots.copy_check import CopyCheck
from redraft.replica.snapshot_conversion import SnapshotLoader, encode_checkpoint
from redraft.storage.engine.disk_store import DAMAGE_NOTE, IMMUTABLE_SUFFIXES
from redraft.storage.engine.interface import DurableEngine, is_durable
from redraft.storage.snapshot.format import Decoder, Header, SnapshotCorruptionError, unseal_file_chunk
from redraft.storage.snapshot.store import SUFFIX_NEW
from redraft.storage.snapshot.worker import Job, Lane

if TYPE_CHECKING:
    from redraft.node.hosting.replica_loader import ReplicaLoader
    from redraft.node.hosting.replica_storage import Staged
    from redraft.node.hosting.transfer_directories import TransferDirectories
    from redraft.node.runtime.pacer import Budget
    from redraft.node.transport.snapshot_messages import SnapshotOffer, StoreFileList
    from redraft.replica.apply import Applier
    from redraft.storage.engine.disk_store import SentStore
    from redraft.storage.snapshot.store import SnapshotStore
    from redraft.topology.cluster_map import Group

WRITE_BYTES: Final = 1 * MIB
"""Bytes of a store's file in one job of the worker."""
SYNC_BYTES: Final = 8 * MIB
"""Bytes between two syncs; then they leave the page cache.  One large sync would delay those of the log."""
FILES_MAX: Final = 100_000
_FILE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")


class SnapshotSink(ABC):
    """One snapshot, as far as it has arrived."""

    def __init__(self) -> None:
        self.offset = 0
        """The next byte that it needs."""
        self.is_ready = True
        """Whether it knows that offset."""
        self.is_complete = False
        self.on_progress: Callable[[], None] = lambda: None
        """Called when the worker has ended a job for it."""

    @property
    @abstractmethod
    def unwritten_bytes(self) -> int:
        """How much waits for the worker."""

    @property
    @abstractmethod
    def error(self) -> OSError | None:
        """Why the worker could not store it."""

    @abstractmethod
    def take(self, offset: int, data: bytes) -> None:
        """Take a chunk if it has the next bytes; raises SnapshotCorruptionError and OSError."""

    @abstractmethod
    def verify(self, budget: Budget) -> bool:
        """Go on reading the complete snapshot back, if it needs that; return whether that has ended."""

    @abstractmethod
    def finish(self, then: Staged) -> None:
        """Make the complete snapshot durable."""

    @abstractmethod
    def abort(self) -> None:
        """Discard it, instead of `finish` or after that has ended."""


class StreamSink(SnapshotSink):
    """The common format."""

    def __init__(
        self, group: Group, offer: SnapshotOffer, loader: ReplicaLoader, store: SnapshotStore
    ) -> None:
        """Raises OSError."""
        super().__init__()
        self._group = group.group_id
        self._offer = offer
        self._replicas = loader
        self._store = store
        self._decoder = Decoder()
        self._loader = SnapshotLoader(loader.stage(group))
        self._engine = self._loader.applier.keyspace.engine
        self._writer = None if self._engine.on_disk else store.create(self._group, offer.index)

    @property
    def unwritten_bytes(self) -> int:
        """See `SnapshotSink.unwritten_bytes`."""
        return self._writer.unwritten_bytes if self._writer is not None else 0

    @property
    def error(self) -> OSError | None:
        """See `SnapshotSink.error`."""
        return self._writer.error if self._writer is not None else None

    def take(self, offset: int, data: bytes) -> None:
        """See `SnapshotSink.take`."""
        if not offset <= self.offset < offset + len(data):
            return
        data = data[self.offset - offset :]
        for item in self._decoder.feed(data):
            self.is_complete = self._loader.take(item) or self.is_complete
        if self._writer is not None:
            self._writer.write(data)
        self.offset += len(data)
        header = self._loader.header
        if header is not None and header.index != self._offer.index:
            raise SnapshotCorruptionError(f"it is of entry {header.index}")
        if self.offset >= self._offer.transfer_id and not self.is_complete:  # the size, from older releases
            raise SnapshotCorruptionError(f"it ends at offset {self.offset}")

    def verify(self, budget: Budget) -> bool:  # noqa: ARG002
        """See `SnapshotSink.verify`: each block was verified as it arrived."""
        return True

    def finish(self, then: Staged) -> None:
        """See `SnapshotSink.finish`."""
        applier, header, engine = self._loader.applier, self._loader.header, self._engine
        assert header is not None

        def ended(error: OSError | None) -> None:
            then(error or (applier, header))

        def loaded(error: OSError | None) -> None:
            if (error := error or self._discarded()) is not None:
                ended(error)
                return
            assert is_durable(engine)
            engine.begin_checkpoint(
                encode_checkpoint(applier, self._group, header.term, header.configuration)
            )
            self._write_checkpoint(engine, ended, is_last_try=False)

        if self._writer is not None:
            self._writer.finish(ended)
        else:
            self._store.worker.submit(engine.finish_load, loaded)

    def _write_checkpoint(
        self, engine: DurableEngine, then: Callable[[OSError | None], None], *, is_last_try: bool
    ) -> None:
        """The first failure is no full disk yet: a B+ tree may only need a larger map."""

        def written(error: OSError | None) -> None:
            if (discarded := self._discarded()) is not None:
                then(discarded)
            elif error is not None and not is_last_try:
                self._write_checkpoint(engine, then, is_last_try=True)
            else:
                if error is None:
                    engine.finish_checkpoint()
                then(error)

        engine.recover()
        self._store.worker.submit(engine.write_checkpoint, written)

    def _discarded(self) -> OSError | None:
        is_staged = self._replicas.is_staged(self._group, self._loader.applier)
        return None if is_staged else OSError(errno.ENOENT, "The replica was dropped")

    def keep_file(self, header: Header) -> bool:
        """After `finish`: make its file, if any, the group's snapshot; False if that is a newer one."""
        writer, self._writer = self._writer, None
        return writer is None or self._store.add(header, writer.path, self.offset)

    def abort(self) -> None:
        """See `SnapshotSink.abort`."""
        if self._writer is not None:
            self._writer.abort()
            if self.is_complete:
                self._store.discard(self._group, self._writer.path)
        self._replicas.discard_staged(self._group)


def check_file_list(store: StoreFileList, file_format: str) -> str:
    """Return why a peer's files can't be taken by a node whose stores have a format; "" if they can."""
    if not file_format or store.file_format != file_format:
        return f"it can't open files of {store.file_format[:100]!r}"
    names = {name for name, _size in store.files}
    if not 0 < len(names) == len(store.files) <= FILES_MAX:
        return f"it takes 1 to {FILES_MAX} files with different names"
    for name in names:
        if not _FILE_NAME.fullmatch(name) or name.endswith(SUFFIX_NEW) or name == DAMAGE_NOTE:
            return f"it takes no file named {name[:100]!r}"
    return ""


class FilesSink(SnapshotSink):
    """A store's files, whose list has passed `check_file_list`.  It skips those that it has already."""

    def __init__(
        self,
        group: Group,
        peer: int,
        offer: SnapshotOffer,
        loader: ReplicaLoader,
        directories: TransferDirectories,
        *,
        store: SentStore,
    ) -> None:
        """`store` is any of the files' format."""
        super().__init__()
        assert offer.store is not None
        self._group = group
        self._offer = offer
        self._loader = loader
        self._directories = directories
        self._files = directories.files
        self._listed = offer.store.files
        self._path = directories.claim(f"{group.group_id}-{peer}-{offer.store.store_id}")
        steps = store.verify_copy(self._path, is_own=False)
        self._check = CopyCheck(steps, self._path, directories, Lane.RECEIVING)
        self._number = self._start = 0
        """The file that is arriving, and its offset."""
        self._gathered: list[memoryview] = []
        self._submitted = 0
        """The offset of the first gathered byte."""
        self._unwritten_bytes = 0
        self._is_aborted = self._is_staged = self.is_ready = False
        # Of the worker:
        self._error: OSError | None = None
        self._kept: set[str] = set()
        self._fd = -1
        self._unsynced = 0
        self._submit(self._prepare, self._prepared)

    @property
    def unwritten_bytes(self) -> int:
        """See `SnapshotSink.unwritten_bytes`."""
        return self._unwritten_bytes

    @property
    def error(self) -> OSError | None:
        """See `SnapshotSink.error`."""
        return self._error

    def _prepared(self) -> None:
        self.is_ready = True
        self._find_next_file()

    def take(self, offset: int, data: bytes) -> None:
        """See `SnapshotSink.take`.  After a wrong checksum it is as before, and can take the chunk again."""
        chunk = unseal_file_chunk(self._offer.transfer_id, offset, data)
        if not self.is_ready or self.is_complete or not offset <= self.offset < offset + len(chunk):
            return
        name, size = self._listed[self._number]
        end = self._start + size
        self._gathered.append(chunk[self.offset - offset : end - offset])
        self.offset += len(self._gathered[-1])
        if self.offset == end or self.offset - self._submitted >= WRITE_BYTES:
            self._submit_gathered(name, is_last=self.offset == end)
        if self.offset == end:
            self._number += 1
            self._find_next_file()

    def _find_next_file(self) -> None:
        while self._number < len(self._listed):
            name, size = self._listed[self._number]
            self._start = self._submitted = self.offset
            if name in self._kept:
                self.offset += size
            elif size:
                return
            else:
                self._submit_gathered(name, is_last=True)
            self._number += 1
        self.is_complete = True

    def _submit_gathered(self, name: str, *, is_last: bool) -> None:
        count = self.offset - self._submitted
        write = partial(self._write, name, self._gathered, self._submitted - self._start, is_last=is_last)
        self._gathered, self._submitted = [], self.offset
        self._unwritten_bytes += count

        def written() -> None:
            self._unwritten_bytes -= count

        self._submit(write, written)

    def _submit(self, job: Job, then: Callable[[], None]) -> None:
        """After an error or `abort` no job has an effect, and no `then` is called."""

        def guarded() -> None:
            if self._error is None and not self._is_aborted:
                try:
                    job()
                except OSError as error:
                    self._error = error

        def done(_error: OSError | None) -> None:
            if not self._is_aborted:
                if self._error is None:
                    then()
                self.on_progress()

        self._directories.worker.submit(guarded, done, Lane.RECEIVING)

    def verify(self, budget: Budget) -> bool:
        """See `SnapshotSink.verify`.  The lane has written all files before the first step."""

        def stepped(count: int) -> None:
            budget.spend(count)
            self.on_progress()

        check = self._check
        if not (check.is_busy or check.has_ended) and budget.available > 0:
            check.step(stepped)
        return check.has_ended

    def finish(self, then: Staged) -> None:
        """See `SnapshotSink.finish`."""

        def staged(result: tuple[Applier, Header] | Exception) -> None:
            self._directories.release(self._path.name)
            self._is_staged = not isinstance(result, Exception)
            expected = self._group.group_id, self._offer.index, self._offer.snapshot_term
            if (
                not isinstance(result, Exception)
                and (result[1].group, result[1].index, result[1].term) != expected
            ):
                result = SnapshotCorruptionError(
                    f"they are of group {result[1].group}, entry {result[1].index}"
                )
            then(result)

        def synced(error: OSError | None) -> None:
            if (failure := self._error or self._check.failure or error) is not None:
                then(failure)
            else:
                self._loader.stage_files(self._group, self._path, staged)

        self._directories.worker.submit(
            partial(self._files.sync_directory, self._path), synced, Lane.RECEIVING
        )

    def abort(self) -> None:
        """See `SnapshotSink.abort`.  A sink of the same store that is made at once keeps the files."""
        self._is_aborted, self._gathered = True, []
        self._check.close()
        self._directories.worker.submit(self._close, lambda _error: None, Lane.RECEIVING)
        self._directories.release(self._path.name)
        if self._is_staged:
            self._loader.discard_staged(self._group.group_id)

    # ---- in the worker ----

    def _prepare(self) -> None:
        """Keep the immutable files that an earlier transfer from the same store has brought."""
        files, path, sizes = self._files, self._path, dict(self._listed)
        for name in files.children(path.parent):
            if name != path.name and name.startswith(f"{self._group.group_id}-"):
                files.remove_tree(path.parent / name)
        files.make_tree(path)
        for name in files.children(path):
            if name.endswith(IMMUTABLE_SUFFIXES) and sizes.get(name) == self._size_of(name):
                self._kept.add(name)
            else:
                files.remove(path / name)
        needed, free = sum(sizes[name] for name in sizes.keys() - self._kept), files.free_bytes(path)
        if needed > free:
            raise OSError(errno.ENOSPC, f"No space left on device: it needs {needed} bytes, {free} are free")

    def _size_of(self, name: str) -> int:
        fd = self._files.open(self._path / name)
        try:
            return self._files.size(fd)
        finally:
            self._files.close(fd)

    def _write(self, name: str, pieces: list[memoryview], offset: int, *, is_last: bool) -> None:
        files, unfinished = self._files, self._path / (name + SUFFIX_NEW)
        if self._fd < 0:
            self._fd = files.create(unfinished)
        if data := b"".join(pieces):
            files.write(self._fd, data, offset)
        self._unsynced += len(data)
        if is_last or self._unsynced >= SYNC_BYTES:
            self._sync()
        if is_last:
            self._close()
            files.rename(unfinished, self._path / name)

    def _sync(self) -> None:
        self._files.sync(self._fd)
        self._files.uncache(self._fd)
        self._unsynced = 0

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            self._files.close(fd)

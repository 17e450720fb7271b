"""Produces the bytes of a snapshot while it is being sent, without writing a snapshot file.

- `StreamSource` encodes the engine-independent format from a read view, on demand, on the main thread.
- `FilesSource` concatenates the files of a hard-linked copy of a store.  The worker reads them, bypassing the
  page cache.  The copy outlasts a restart, after which the same transfer goes on.

With a disk engine, both keep the files that compactions replace.  `has_room` limits the space for those.

Invariants: a source's bytes never change and represent the state as of `header.index`, and only a bounded
number are in memory.  An engine has a single read view, so a group's streams take turns, and a stream that is
not being read loses the view.  The reader must retain the log after `index` and charge the pacer.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import accumulate, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from redraft.base.errors import CorruptionError
from redraft.base.limits import KIB, MIB, TICK_MS
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.runtime.scheduler import Event, Task, defer, sleep, wait, wait_until
from redraft.node.snapshots.copy_check import check_copy
from redraft.node.snapshots.incoming_snapshot import UNWRITTEN_BYTES_MAX
from redraft.node.snapshots.log_compactor import reserve_bytes
from redraft.node.transport.snapshot_messages import StoreFileList
from redraft.raft.log_view import matches_term
from redraft.replica.snapshot_conversion import checkpoint_header
from redraft.storage.engine.count_check import MiscountError
from redraft.storage.engine.store_format import CHECKPOINT_KEY
from redraft.storage.snapshot.file_tree import FileTree, opened, size_of
from redraft.storage.snapshot.format import (
    Header,
    SnapshotCorruptionError,
    seal_file_chunk,
    unseal_file_chunk,
)
from redraft.storage.snapshot.worker import ignore

if TYPE_CHECKING:
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.stores.disk_store import SentStore

STEP_KEYS: Final = 250
STEP_BYTES: Final = 128 * KIB
"""The approximate number of bytes that a snapshot stream encodes in one step."""
SLICE_MS: Final = TICK_MS / 2
SLICE_MS_MAX: Final = 2 * TICK_MS
"""The most time that snapshot streams may use between two ticks.

Between `SLICE_MS` and this limit, they get as much time as the rest of the node used.  Without clients, they
get at least a whole tick.
"""
KEPT_BYTES_MAX: Final = 4 * MIB
"""The number of unacknowledged bytes at which a snapshot stream stops encoding."""
UNREAD_MS_MAX: Final = 60_000.0
"""How long a snapshot stream may go unread before it is aborted to free the engine's read view."""
GIVE_WAY_MS: Final = 5000.0
"""How long a snapshot stream may go unread while another reader waits for the engine's read view."""
KEY_OVERHEAD_BYTES: Final = 8
"""The bytes of framing per key in a snapshot, used to estimate its size."""
NO_ROOM: Final = "the engine had no room for new writes meanwhile"
"""The error of a snapshot stream that was aborted for a checkpoint.  Backups match on this text."""
READ_BYTES: Final = 1 * MIB
READS_AHEAD: Final = 4
"""The number of blocks of `READ_BYTES` that a file transfer keeps buffered or being read."""
CONTENTS: Final = "contents"
"""The file that describes a copy of a store for the node's next start.  It is not sent."""


class _Contents(msgspec.Struct, array_like=True):
    number: int
    header: Header
    store: StoreFileList


class SnapshotSource(ABC):
    """The contents of one outgoing snapshot.  It is readable once its task has set `header`."""

    task: Task
    is_suspect = False
    """Whether the receiver rejected the data after getting some, so the local copy may be corrupt."""

    def __init__(self, sources: SnapshotSources, replica: Replica, index_min: int) -> None:
        self._sources = sources
        self.number = sources.new_number()
        self.replica = replica
        self.index_min = index_min
        self.index = max(self._readable_index(), index_min)
        """The index of the snapshot's last entry, or a lower bound on it until `header` is set."""
        self.header: Header | None = None
        self.size = 0
        """The snapshot's size in bytes, which is exact for store files and an estimate for a stream."""
        self.store: StoreFileList | None = None
        """The list of store files, or None for a snapshot in the engine-independent format."""
        self.released = 0
        """The lowest offset that can still be read.  Earlier bytes have been freed."""
        self.error = ""
        """The reason that the snapshot was aborted, or "" if it is still usable."""
        self.changed: Event[None] = Event()
        """Wakes the reader when the snapshot becomes readable, and whenever more data is available."""
        self.first_free_bytes = None if replica.disk is None else sources.storage.free_bytes()
        """The free space of the store's disk when the snapshot was opened, if that is known."""

    def has_room(self) -> bool:
        """Free what is possible if space gets short, and return False if the snapshot must be given up.

        That takes a loss of space, so that a node with little to begin with can still repair its peers.
        """
        first = self.first_free_bytes
        if first is None or (free := self._sources.storage.free_bytes()) is None or free >= first // 2:
            return True
        self._unpin()
        return free >= min(first // 4, self._sources.reserve_bytes(self.size))

    def _unpin(self) -> None:  # noqa: B027 - only a copy has files of its own
        """Stop keeping the files that the receiver has."""

    def _readable_index(self) -> int:
        disk = self.replica.disk
        return self.replica.applier.applied_index if disk is None else disk.durable_index

    def _has_state(self) -> bool:
        """Return whether a recent enough state is readable, and request a checkpoint if one is needed."""
        replica = self.replica
        index_min = max(self.index_min, replica.raft.log.first_index - 1, 1)
        if (
            self._readable_index() < index_min <= replica.applier.applied_index
            and not replica.is_checkpointing
        ):
            self._sources.checkpoints.request(replica.group.group_id)
        return self._readable_index() >= index_min

    def _begin(self, header: Header, size: int) -> None:
        self.header, self.index, self.size = header, header.index, size
        self.changed.notify()

    @abstractmethod
    def run(self) -> None:
        """Wait for the replica's state, and keep it readable until the task is canceled."""

    @abstractmethod
    def has(self, offset: int) -> bool:
        """Return whether reading the snapshot can continue at `offset`."""

    @abstractmethod
    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return snapshot bytes from `offset`, b"" at the end, or None if none are available yet.

        Requires that `has(offset)` is true, `header` is set and `error` is empty.
        """

    def release(self, offset: int) -> None:  # noqa: B027 - only a stream keeps bytes
        """Free the snapshot bytes before `offset`, which the receiver has acknowledged."""

    def close(self) -> None:
        """Release the snapshot's read view or files.  It is safe to call this more than once."""
        self.task.cancel()

    def fail(self, why: str) -> None:
        """Abort the snapshot, and record the reason for its reader."""
        self.error = self.error or why
        self.task.cancel()


class StreamSource(SnapshotSource):
    """A snapshot that is encoded on demand in the engine-independent format."""

    has_view = False

    def run(self) -> None:
        """Acquire the engine's read view, and abort the stream if its reader stalls before the end."""
        sources, replica = self._sources, self.replica
        wait_until(
            lambda: self._has_state() and sources.ask_for_view(replica), changed=sources.checkpoints.written
        )
        self._kept = bytearray()
        self._builder = replica.begin_snapshot()
        defer(self._builder.close)
        defer(self._kept.clear)
        self.has_view, self.advanced_ms = True, sources.now_ms()
        self._begin(self._builder.header, replica.data_bytes + replica.key_count * KEY_OVERHEAD_BYTES)
        wait_until(lambda: self.has_view and sources.now_ms() - self.advanced_ms > UNREAD_MS_MAX)
        self.fail(f"it was not read for {UNREAD_MS_MAX / 1000:.0f} s")

    def has(self, offset: int) -> bool:
        return self.released <= offset <= self.released + len(self._kept)

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return snapshot bytes, encoding more as needed while this tick's time slice lasts."""
        assert self.has(offset)
        start, kept, sources = offset - self.released, self._kept, self._sources
        end = min(start + bytes_max, KEPT_BYTES_MAX)
        while self.has_view and len(kept) < end and sources.slice_ms > 0:
            began_ms = sources.now_ms()
            try:
                for block in self._builder.step(STEP_KEYS, STEP_BYTES):
                    kept += block
            except MiscountError as error:
                sources.miscounts.note(self.replica.group.group_id, error)
                self.fail(str(error))
                return None
            self.has_view = not self._builder.finished
            self.advanced_ms = sources.now_ms()
            sources.slice_ms -= self.advanced_ms - began_ms
        data = bytes(memoryview(kept)[start : start + bytes_max])
        return data if data or not self.has_view else None

    def release(self, offset: int) -> None:
        if offset > self.released:
            del self._kept[: offset - self.released]
            self.released = offset
            self.advanced_ms = self._sources.now_ms()


class FilesSource(SnapshotSource):
    """A snapshot that consists of the files of a hard-linked copy of a store."""

    def __init__(self, sources: SnapshotSources, replica: Replica, index_min: int, peer: int) -> None:
        super().__init__(sources, replica, index_min)
        self._prefix = f"{replica.group.group_id}-{peer}-"
        self._pieces: dict[int, bytes] = {}
        self._reading: set[int] = set()
        self._suspected: Event[None] = Event()
        self._acked = 0

    def run(self) -> None:
        """Copy the store in the worker, between checkpoints, and keep the copy until the task ends."""
        sources, group = self._sources, self.replica.group.group_id
        store, directories = sources.storage.sent_store(group), sources.storage.outgoing
        submit, name = sources.checkpoints.worker.submit, f"{self._prefix}{self.number}"
        self._path = directories.claim(directories.take_leftover(self._prefix) or name)
        # Pause first, because the checkpoint that the copy may need could trigger a compaction.
        submit(store.pause_compactions, ignore)
        defer(lambda: submit(store.resume_compactions, lambda _error: directories.release(self._path.name)))
        if self._path.name == name or (contents := self._resume(store.file_format)) is None:
            if self._path.name != name:
                directories.release(self._path.name)
                self._path = directories.claim(name)
            wait_until(self._has_state, changed=sources.checkpoints.written)
            store_id = sources.store_ids.setdefault(group, self.number)
            try:
                contents = run_job(
                    submit, partial(_copy, store, self._path, directories.files, self.number, store_id)
                )
            except OSError as error:
                self.fail(f"its store could not be copied: {error.strerror or error}")
                return
        self.number, self.store, self._files = contents.number, contents.store, contents.store.files
        self._starts = list(accumulate((size for _, size in self._files), initial=0))
        """The offset at which each file starts in the transfer, followed by the total size."""
        self._begin(contents.header, self._starts[-1])
        wait(self._suspected)
        # If the local files are corrupt too, the error stops the node like any other corruption.  A copy from
        # an earlier start proves nothing, because the store may have been rebuilt since.
        if self._path.name == name and not self.released:
            with suppress(OSError, MiscountError):  # The stream that follows reports wrong counts.
                sum(check_copy(store, self._path, directories, is_own=True))

    def _resume(self, file_format: str) -> _Contents | None:
        """Return the contents of a copy from an earlier start, if it is whole and the log connects to it."""
        directories, log = self._sources.storage.outgoing, self.replica.raft.log
        with suppress(OSError, CorruptionError):
            contents = run_job(directories.submit, partial(_read_contents, self._path, directories.files))
            index, term = contents.header.index, contents.header.term
            connects = index >= log.first_index - 1 and matches_term(log, index, term)
            if connects and contents.store.file_format == file_format:
                return contents
        return None

    def close(self) -> None:
        """Remove the copy of the store, first verifying it if the receiver rejected its contents."""
        self._pieces = {}
        if self.is_suspect:
            self._suspected.set(None)
        else:
            super().close()

    def has(self, offset: int) -> bool:
        return self.released <= offset <= self.size

    def release(self, offset: int) -> None:
        self._acked = offset

    def _unpin(self) -> None:
        """Unlink the acknowledged files.  The copy can then neither be verified nor outlast a restart."""
        directories = self._sources.storage.outgoing
        # The last chunks before `_acked` may not be on the receiver's disk yet.
        safe = self._acked - UNWRITTEN_BYTES_MAX
        while self.store and safe > self.released:
            number = bisect_right(self._starts, self.released) - 1
            if self._starts[number + 1] > safe:
                return
            self.released = self._starts[number + 1]
            directories.submit(partial(directories.files.remove, self._path / self._files[number][0]), ignore)

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return buffered bytes from a single file, and have the worker read ahead."""
        if offset >= self.size:
            return b""
        wanted = list(islice(self._pieces_from(offset), READS_AHEAD))
        pieces = self._pieces = {at: self._pieces[at] for at, _ in wanted if at in self._pieces}
        for at, number in wanted:
            if at not in pieces and at not in self._reading and len(self._reading) < READS_AHEAD:
                self.task.scheduler.spawn(self._read_piece, at, number)
        first = wanted[0][0]
        return pieces[first][offset - first : offset - first + bytes_max] if first in pieces else None

    def _pieces_from(self, offset: int) -> Iterator[tuple[int, int]]:
        """Yield (start offset, file number) for each read block, beginning with the block at `offset`."""
        starts = self._starts
        for number in range(bisect_right(starts, offset) - 1, len(self._files)):
            start = starts[number] + max(0, offset - starts[number]) // READ_BYTES * READ_BYTES
            for at in range(start, starts[number + 1], READ_BYTES):
                yield at, number

    def _read_piece(self, at: int, number: int) -> None:
        directories, path = self._sources.storage.outgoing, self._path / self._files[number][0]
        length, offset = min(READ_BYTES, self._starts[number + 1] - at), at - self._starts[number]
        self._reading.add(at)
        try:
            self._pieces[at] = run_job(
                directories.submit, partial(directories.files.read_uncached, path, length, offset)
            )
            if len(self._pieces[at]) != length:
                self.fail(f"{path} can't be read: it has shrunk")
        except OSError as error:
            self.fail(f"{path} can't be read: {error.strerror}")
        self._reading.remove(at)
        self.changed.notify()


def _copy(store: SentStore, path: Path, files: FileTree, number: int, store_id: int) -> _Contents:
    """Copy a store in the worker, and describe the copy.  A crash may leave the description incomplete."""
    files.make_tree(path.parent)
    with closing(store.view()) as view:
        ((_, checkpoint),) = view.range(CHECKPOINT_KEY, CHECKPOINT_KEY + b"\0")
    store.copy_to(path)
    listed = StoreFileList(store.file_format, store_id, _sizes(path, files))
    contents = _Contents(number, checkpoint_header(checkpoint), listed)
    fd = files.create(path / CONTENTS)
    try:
        files.write(fd, seal_file_chunk(0, 0, msgspec.msgpack.encode(contents)), 0)
    finally:
        files.close(fd)
    return contents


def _read_contents(path: Path, files: FileTree) -> _Contents:
    """Return the description of a copy.  Raises OSError or CorruptionError if either is not whole."""
    with opened(files, path / CONTENTS) as fd:
        sealed = files.read(fd, files.size(fd), 0)
    try:
        contents = msgspec.msgpack.decode(unseal_file_chunk(0, 0, sealed), type=_Contents)
    except (SnapshotCorruptionError, msgspec.DecodeError) as error:
        raise CorruptionError(f"{path / CONTENTS}: {error}") from error
    if contents.store.files != _sizes(path, files):
        raise FileNotFoundError(path)
    return contents


def _sizes(path: Path, files: FileTree) -> list[tuple[str, int]]:
    return [(name, size_of(files, path / name)) for name in files.children(path) if name != CONTENTS]


class SnapshotSources:
    """Opens a node's outgoing snapshots, and shares read views and CPU time among them."""

    def __init__(
        self,
        context: NodeContext,
        storage: ReplicaStorage,
        checkpoints: Checkpoints,
        is_read: Callable[[Replica], bool],
    ) -> None:
        """Set up the sources.  `is_read` says whether a digest or local snapshot holds a read view."""
        self._context = context
        self.storage = storage
        self.checkpoints = checkpoints
        self._is_read = is_read
        self.now_ms = context.now_ms
        self.miscounts = context.miscounts
        self._open: list[SnapshotSource] = []
        self.store_ids: dict[int, int] = {}
        """An id for each group's current store, by which a receiver recognizes files that it can reuse."""
        self._count = 0
        self._renewed_ms = 0.0
        self.slice_ms = self._allowed_ms = SLICE_MS
        """The time that snapshot streams may still spend encoding before the next tick."""

    @property
    def idle(self) -> bool:
        """Whether no snapshot is open for a follower or a backup."""
        return not self._open

    def reserve_bytes(self, snapshot_bytes: int) -> int:
        return reserve_bytes(self._context.config, snapshot_bytes)

    def new_number(self) -> int:
        """Return an id below 2**62 that is unique on this node, even across restarts."""
        self._count += 1
        return (self._context.incarnation << 36 | self._count) % (1 << 62)

    def open(self, replica: Replica, index_min: int, *, files_to: int = 0) -> SnapshotSource:
        """Open a snapshot of a replica that includes at least entry `index_min`.

        `files_to` is a peer that takes the store's files.  It may get an older snapshot, whose transfer a
        restart has interrupted.
        """
        if files_to and self.storage.file_format(replica.group.group_id):
            return self.start(FilesSource(self, replica, index_min, files_to))
        return self.start(StreamSource(self, replica, index_min))

    def start(self, source: SnapshotSource) -> SnapshotSource:
        """Start the task of a new source, and return that source."""
        source.task = self._context.scheduler.spawn(self._run, source)
        return source

    def _run(self, source: SnapshotSource) -> None:
        is_behind_others = any(each.replica is source.replica for each in self._open)
        self._open.append(source)
        defer(partial(self._open.remove, source))
        if is_behind_others and isinstance(source, StreamSource):
            sleep()  # Streams that are already waiting get the read view first.
        source.run()

    def renew_slice(self) -> None:
        """Grant the snapshot streams their CPU time until the next tick."""
        others_ms = self.now_ms() - self._renewed_ms - (self._allowed_ms - self.slice_ms)
        self._renewed_ms = self.now_ms()
        least_ms = SLICE_MS if self._context.pacer.has_clients else TICK_MS
        self.slice_ms = self._allowed_ms = min(max(others_ms, least_ms), SLICE_MS_MAX)

    def stream_of(self, replica: Replica) -> StreamSource | None:
        """Return the snapshot stream that holds a replica's read view, or None."""
        streams = (each for each in self._open if isinstance(each, StreamSource))
        return next((each for each in streams if each.has_view and each.replica is replica), None)

    def ask_for_view(self, replica: Replica) -> bool:
        """Return whether a replica's read view is free, first aborting a stalled stream that holds it."""
        if (stream := self.stream_of(replica)) and self.now_ms() - stream.advanced_ms > GIVE_WAY_MS:
            stream.fail("it made no progress while others waited for the group's state")
        return not (self.stream_of(replica) or replica.is_checkpointing or self._is_read(replica))

    def take_view(self, replica: Replica, why: str) -> None:
        """Abort the snapshot stream that holds a replica's read view, if any."""
        if stream := self.stream_of(replica):
            stream.fail(why)

    def cancel(self, replica: Replica) -> None:
        """Abort all outgoing snapshots of a replica whose state is about to be replaced or dropped."""
        self.store_ids.pop(replica.group.group_id, None)
        for source in [each for each in self._open if each.replica is replica]:
            source.fail("the replica's state was replaced")

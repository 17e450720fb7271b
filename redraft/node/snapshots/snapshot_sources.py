"""Where the bytes of a snapshot come from while it is sent; none of it is written to a file.

- `StreamSource` makes the common format from a read view, as fast as it is read.
- `FilesSource` is the files of a hard-linked copy of a store, one after the other, read by the worker.

Invariants: a source's bytes never change, and are the state as of `header.index`; it keeps a bounded number
of them in memory.  An engine has one read view, so streams of a group take turns, and one that nobody reads
gives way.  Whoever reads a source keeps the log after `index`, and pays the pacer.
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

from redraft.base.limits import KIB, MIB, TICK_MS
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.runtime.scheduler import Event, Task, defer, sleep, wait, wait_until
from redraft.node.snapshots.copy_check import check_copy
from redraft.node.transport.snapshot_messages import StoreFileList
from redraft.replica.snapshot_conversion import checkpoint_header
from redraft.storage.engine.store_format import CHECKPOINT_KEY
from redraft.storage.snapshot.file_tree import FileTree, size_of
from redraft.storage.snapshot.worker import ignore

if TYPE_CHECKING:
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.format import Header
    from redraft.storage.stores.disk_store import SentStore

STEP_KEYS: Final = 250
STEP_BYTES: Final = 128 * KIB
"""A stream is made in steps of at most STEP_KEYS keys and about STEP_BYTES bytes."""
SLICE_MS: Final = TICK_MS / 2
SLICE_MS_MAX: Final = 2 * TICK_MS
"""Between two ticks all streams together get as much time as the rest of the node took, within these."""
KEPT_BYTES_MAX: Final = 4 * MIB
"""A stream makes no more while this many bytes are not released."""
UNREAD_MS_MAX: Final = 60_000.0
"""After this long without progress a stream gives up its read view."""
GIVE_WAY_MS: Final = 5000.0
"""It does so after this time if somebody waits for the view."""
KEY_OVERHEAD_BYTES: Final = 8
"""What the common format adds to each key."""
NO_ROOM: Final = "the engine had no room for new writes meanwhile"
"""Why a stream has given way to a checkpoint.  Backups look for these words."""
READ_BYTES: Final = 1 * MIB
READS_AHEAD: Final = 4
"""A source of files has this many pieces of READ_BYTES in memory, or in the worker."""


class SnapshotSource(ABC):
    """The bytes of one snapshot.  A task holds what they are read from, and then sets `header`."""

    task: Task
    is_suspect = False
    """Whether its reader has found the bytes damaged."""

    def __init__(self, sources: SnapshotSources, replica: Replica, index_min: int) -> None:
        self._sources = sources
        self.number = sources.new_number()
        self.replica = replica
        self.index_min = index_min
        self.index = self._readable_index()
        """Its last entry; until it begins, that or an earlier one."""
        self.header: Header | None = None
        self.size = 0
        """Exact for files, an estimate for a stream."""
        self.store: StoreFileList | None = None
        """None for the common format."""
        self.released = 0
        """The first offset that can be read."""
        self.error = ""
        """Why it was given up."""
        self.changed: Event[None] = Event()
        """Wakes the reader when the source has begun, and when the worker has read more."""

    def _readable_index(self) -> int:
        disk = self.replica.disk
        return self.replica.applier.applied_index if disk is None else disk.durable_index

    def _has_state(self) -> bool:
        """Whether a recent enough state can be read.  Requests the checkpoint that this may need."""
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
        """Wait for the replica's state, and keep it readable until the task is cancelled."""

    @abstractmethod
    def has(self, offset: int) -> bool:
        """Whether a reader can continue at an offset."""

    @abstractmethod
    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return bytes from an offset that it `has`: b"" at the end, None if there are none at present.

        The source must have a `header`, and no `error`.
        """

    def release(self, offset: int) -> None:  # noqa: B027 - only a stream keeps bytes
        """Forget the bytes below an offset, which have arrived."""

    def close(self) -> None:
        """Free what it holds; may be called again."""
        self.task.cancel()

    def fail(self, why: str) -> None:
        """Give it up."""
        self.error = self.error or why
        self.task.cancel()


class StreamSource(SnapshotSource):
    """Makes the common format."""

    has_view = False

    def run(self) -> None:
        """Hold the read view until all is made, or nobody reads on."""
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
        """Whether the offset is in the bytes that are made and not released, or right after them."""
        return self.released <= offset <= self.released + len(self._kept)

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Make the bytes that are missing, as long as this tick has time for streams."""
        assert self.has(offset)
        start, kept, sources = offset - self.released, self._kept, self._sources
        end = min(start + bytes_max, KEPT_BYTES_MAX)
        while self.has_view and len(kept) < end and sources.slice_ms > 0:
            began_ms = sources.now_ms()
            for block in self._builder.step(STEP_KEYS, STEP_BYTES):
                kept += block
            self.has_view = not self._builder.finished
            self.advanced_ms = sources.now_ms()
            sources.slice_ms -= self.advanced_ms - began_ms
        data = bytes(memoryview(kept)[start : start + bytes_max])
        return data if data or not self.has_view else None

    def release(self, offset: int) -> None:
        """Free the bytes below an offset that it `has`."""
        if offset > self.released:
            del self._kept[: offset - self.released]
            self.released = offset
            self.advanced_ms = self._sources.now_ms()


class FilesSource(SnapshotSource):
    """Reads a copy of a store."""

    def run(self) -> None:
        """Let the worker copy the store between its writes, and keep the copy."""
        sources, group = self._sources, self.replica.group.group_id
        store, directories = sources.storage.sent_store(group), sources.storage.outgoing
        submit = sources.checkpoints.worker.submit
        self._path = directories.claim(f"{group}-{self.number}")
        self._pieces: dict[int, bytes] = {}
        self._reading: set[int] = set()
        self._suspected: Event[None] = Event()
        submit(store.pause_compactions, ignore)  # The checkpoint that it may need could set off a compaction.
        defer(lambda: submit(store.resume_compactions, lambda _error: directories.release(self._path.name)))
        wait_until(self._has_state, changed=sources.checkpoints.written)
        try:
            header, self._files = run_job(submit, partial(_copy, store, self._path, directories.files))
        except OSError as error:
            self.fail(f"its store could not be copied: {error.strerror or error}")
            return
        self._starts = list(accumulate((size for _, size in self._files), initial=0))
        """The offset of each file, and the end."""
        self.store = StoreFileList(
            store.file_format, sources.store_ids.setdefault(group, self.number), self._files
        )
        self._begin(header, self._starts[-1])
        wait(self._suspected)
        with suppress(OSError):  # If the files are damaged here too, the node stops as for any damage.
            sum(check_copy(store, self._path, directories, is_own=True))

    def close(self) -> None:
        """Remove the copy, but verify a suspect one first."""
        self._pieces = {}
        if self.is_suspect:
            self._suspected.set(None)
        else:
            super().close()

    def has(self, offset: int) -> bool:
        """Whether the offset is in the files, or at their end."""
        return offset <= self.size

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return bytes of one file, and let the worker read ahead."""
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
        """Yield the offset of each piece with the number of its file, beginning with the one at `offset`."""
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


def _copy(store: SentStore, path: Path, files: FileTree) -> tuple[Header, list[tuple[str, int]]]:
    """Copy a store in the worker.  Return its checkpoint's header, and the names and sizes of its files."""
    files.make_tree(path.parent)
    with closing(store.view()) as view:
        ((_, checkpoint),) = view.range(CHECKPOINT_KEY, CHECKPOINT_KEY + b"\0")
    store.copy_to(path)
    return checkpoint_header(checkpoint), [
        (name, size_of(files, path / name)) for name in files.children(path)
    ]


class SnapshotSources:
    """Opens the sources of a node, and shares the read views and the time among its streams."""

    def __init__(
        self,
        context: NodeContext,
        storage: ReplicaStorage,
        checkpoints: Checkpoints,
        is_read: Callable[[Replica], bool],
    ) -> None:
        """`is_read` tells whether anything but a stream has a replica's read view."""
        self._context = context
        self.storage = storage
        self.checkpoints = checkpoints
        self._is_read = is_read
        self.now_ms = context.now_ms
        self._open: list[SnapshotSource] = []
        self.store_ids: dict[int, int] = {}
        """The id of each group's store, for `StoreFileList`."""
        self._count = 0
        self._renewed_ms = 0.0
        self.slice_ms = self._allowed_ms = SLICE_MS
        """The time that is left for streams until the next tick."""

    @property
    def idle(self) -> bool:
        """Whether no source is open."""
        return not self._open

    def new_number(self) -> int:
        """Return a number below 2**62 that this node uses once, also across its starts."""
        self._count += 1
        return (self._context.incarnation << 36 | self._count) % (1 << 62)

    def open(self, replica: Replica, index_min: int, *, prefers_files: bool = False) -> SnapshotSource:
        """Return a replica's state as of entry `index_min` or a later one."""
        sends_files = prefers_files and self.storage.file_format(replica.group.group_id)
        source = (FilesSource if sends_files else StreamSource)(self, replica, index_min)
        source.task = self._context.scheduler.spawn(self._run, source)
        return source

    def _run(self, source: SnapshotSource) -> None:
        is_behind_others = any(each.replica is source.replica for each in self._open)
        self._open.append(source)
        defer(partial(self._open.remove, source))
        if is_behind_others and isinstance(source, StreamSource):
            sleep()  # Those that wait for the read view get it first.
        source.run()

    def renew_slice(self) -> None:
        """Give the streams their time until the next tick."""
        others_ms = self.now_ms() - self._renewed_ms - (self._allowed_ms - self.slice_ms)
        self._renewed_ms = self.now_ms()
        self.slice_ms = self._allowed_ms = min(max(others_ms, SLICE_MS), SLICE_MS_MAX)

    def stream_of(self, replica: Replica) -> StreamSource | None:
        """Return the stream that has a replica's read view."""
        streams = (each for each in self._open if isinstance(each, StreamSource))
        return next((each for each in streams if each.has_view and each.replica is replica), None)

    def ask_for_view(self, replica: Replica) -> bool:
        """Return whether a replica's read view is free, after a stream without progress has given it up."""
        if (stream := self.stream_of(replica)) and self.now_ms() - stream.advanced_ms > GIVE_WAY_MS:
            stream.fail("it made no progress while others waited for the group's state")
        return not (self.stream_of(replica) or replica.is_checkpointing or self._is_read(replica))

    def take_view(self, replica: Replica, why: str) -> None:
        """Give up the stream that has a replica's read view."""
        if stream := self.stream_of(replica):
            stream.fail(why)

    def cancel(self, replica: Replica) -> None:
        """Give up the sources of a state that is about to be replaced or dropped."""
        self.store_ids.pop(replica.group.group_id, None)
        for source in [each for each in self._open if each.replica is replica]:
            source.fail("the replica's state was replaced")

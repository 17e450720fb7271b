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
from contextlib import closing
from functools import partial
from itertools import accumulate, islice
from typing import TYPE_CHECKING, Final, cast

from redraft.base.limits import KIB, MIB, TICK_MS
from redraft.node.snapshots.copy_check import CopyCheck
from redraft.node.transport.snapshot_messages import StoreFileList
from redraft.replica.snapshot_conversion import SnapshotBuilder, checkpoint_header
from redraft.storage.engine.disk_engine import CHECKPOINT_KEY, DiskEngine
from redraft.storage.engine.disk_store import StoreCorruptionError
from redraft.storage.engine.interface import is_durable
from redraft.storage.snapshot.worker import Lane

if TYPE_CHECKING:
    from redraft.node.hosting.transfer_directories import TransferDirectories
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.engine.disk_store import DiskStore, SentStore
    from redraft.storage.snapshot.format import Encoder, Header

STEP_KEYS: Final = 250
STEP_BYTES: Final = 128 * KIB
"""A stream is made in steps of so many keys, or bytes."""
SLICE_MS: Final = TICK_MS / 2
SLICE_MS_MAX: Final = 2 * TICK_MS
"""Between two ticks all streams together get as much time as the rest of the node took, within these."""
KEPT_BYTES_MAX: Final = 4 * MIB
"""A stream makes no more while so many bytes are not released."""
UNREAD_MS_MAX: Final = 60_000.0
"""After so long without progress a stream gives up its read view."""
GIVE_WAY_MS: Final = 5000.0
"""The same if somebody waits for the view."""
KEY_OVERHEAD_BYTES: Final = 8
"""In the common format."""
NO_ROOM: Final = "the engine had no room for new writes meanwhile"
"""Why a stream has given way to a checkpoint.  Backups look for these words."""
READ_BYTES: Final = 1 * MIB
READS_AHEAD: Final = 4
"""A source of files has so many pieces of READ_BYTES in memory, or in the worker."""


class SnapshotSource(ABC):
    """The bytes of one snapshot.  It begins some time after it was opened; then it has a `header`."""

    def __init__(self, sources: SnapshotSources, replica: Replica, index_min: int) -> None:
        self._sources = sources
        self.replica = replica
        self.index_min = index_min
        engine = replica.applier.keyspace.engine
        self.index = engine.durable_index if is_durable(engine) else replica.applier.applied_index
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
        self.on_ready: Callable[[], None] = _nothing
        """Called when it has begun, and when the worker has read more."""

    @abstractmethod
    def has(self, offset: int) -> bool:
        """Whether a reader can continue at an offset."""

    @abstractmethod
    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """Return bytes from an offset that it `has`: b"" at the end, None if there are none at present."""

    def release(self, offset: int) -> None:  # noqa: B027 - only a stream keeps bytes
        """The bytes below an offset have arrived."""

    def close(self) -> None:
        """Free what it holds; may be called again."""
        self._sources.forget(self)

    def fail(self, why: str) -> None:
        """Give it up."""
        self.error = self.error or why
        self.close()


class StreamSource(SnapshotSource):
    """The common format."""

    def __init__(
        self, sources: SnapshotSources, replica: Replica, index_min: int, encoder: Encoder | None
    ) -> None:
        super().__init__(sources, replica, index_min)
        self._encoder = encoder
        self._builder: SnapshotBuilder | None = None
        """Until all is made."""
        self._kept = bytearray()
        self.advanced_ms = 0.0

    @property
    def has_view(self) -> bool:
        """Whether it uses its engine's read view."""
        return self._builder is not None

    def begin(self) -> None:
        """Open the read view."""
        raft, applier = self.replica.raft, self.replica.applier
        index, keyspace = applier.applied_index, applier.keyspace
        configuration = raft.configuration_at(index).encode()
        builder = SnapshotBuilder(
            applier, self.replica.group.group_id, raft.log.term(index), configuration, self._encoder
        )
        self._builder, self.header, self.index = builder, builder.header, builder.header.index
        self.size = keyspace.data_bytes + keyspace.key_count * KEY_OVERHEAD_BYTES
        self.advanced_ms = self._sources.now_ms()
        self.on_ready()

    def has(self, offset: int) -> bool:
        """See `SnapshotSource.has`."""
        return self.released <= offset <= self.released + len(self._kept)

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """See `SnapshotSource.read`."""
        if self.header is None or self.error:
            return None
        assert self.has(offset)
        start, kept, sources = offset - self.released, self._kept, self._sources
        end = min(start + bytes_max, KEPT_BYTES_MAX)
        while (builder := self._builder) is not None and len(kept) < end and sources.slice_ms > 0:
            began_ms = sources.now_ms()
            for block in builder.step(STEP_KEYS, STEP_BYTES):
                kept += block
            if builder.finished:
                self._builder = None
            self.advanced_ms = sources.now_ms()
            sources.slice_ms -= self.advanced_ms - began_ms
        data = bytes(memoryview(kept)[start : start + bytes_max])
        return data if data or self._builder is None else None

    def release(self, offset: int) -> None:
        """See `SnapshotSource.release`."""
        count = min(offset - self.released, len(self._kept))
        if count > 0:
            del self._kept[:count]
            self.released += count
            self.advanced_ms = self._sources.now_ms()

    def close(self) -> None:
        """See `SnapshotSource.close`."""
        super().close()
        if self._builder is not None:
            self._builder.close()
        self._builder, self._kept = None, bytearray()


class FilesSource(SnapshotSource):
    """A copy of a store.  What `read` returns is of one file."""

    def __init__(
        self, sources: SnapshotSources, replica: Replica, index_min: int, directories: TransferDirectories
    ) -> None:
        super().__init__(sources, replica, index_min)
        self._directories = directories
        self._name = ""
        self._is_copying = self._is_closed = False
        self._files: list[tuple[str, int]] = []
        self._starts = [0]
        """The offset of each file, and the end."""
        self._pieces: dict[int, bytes] = {}
        """By offset."""
        self._reading: set[int] = set()
        self._check: CopyCheck | None = None
        self._sent_store = sent_store_of(replica)
        # Before the checkpoint that it may need, which could set off a compaction.
        directories.worker.submit(self._sent_store.pause_compactions, lambda _error: None)

    @property
    def has_begun(self) -> bool:
        """Whether the copy is made, or the worker is about to."""
        return bool(self._name)

    def begin(self, store: DiskStore, store_id: int, name: str) -> None:
        """Let the worker copy the store, between its writes."""
        self._name, self._is_copying = name, True
        path, files = self._directories.claim(name), self._directories.files
        found: list[tuple[Header, list[tuple[str, int]]]] = []

        def size_of(name: str) -> int:
            fd = files.open(path / name)
            try:
                return files.size(fd)
            finally:
                files.close(fd)

        def copy() -> None:
            files.make_tree(path.parent)
            with closing(store.view()) as view:
                ((_, checkpoint),) = view.range(CHECKPOINT_KEY, CHECKPOINT_KEY + b"\0")
            store.copy_to(path)
            sizes = [(name, size_of(name)) for name in files.children(path)]
            found.append((checkpoint_header(checkpoint), sizes))

        def copied(error: OSError | None) -> None:
            self._is_copying = False
            if self._is_closed:
                self.close()
            elif error is not None:
                self.fail(f"its store could not be copied: {error.strerror or error}")
            else:
                self.header, self._files = found[0]
                self._starts = list(accumulate((size for _, size in self._files), initial=0))
                self.index, self.size = self.header.index, self._starts[-1]
                self.store = StoreFileList(store.file_format, store_id, self._files)
                self.on_ready()

        self._directories.worker.submit(copy, copied)

    def has(self, offset: int) -> bool:
        """See `SnapshotSource.has`."""
        return offset <= self.size

    def read(self, offset: int, bytes_max: int) -> bytes | None:
        """See `SnapshotSource.read`."""
        if self.header is None or self._is_closed:
            return None
        if offset >= self.size:
            return b""
        wanted = list(islice(self._pieces_from(offset), READS_AHEAD))
        pieces = self._pieces = {at: self._pieces[at] for at, _ in wanted if at in self._pieces}
        for at, number in wanted:
            if at not in pieces and at not in self._reading and len(self._reading) < READS_AHEAD:
                self._read_ahead(at, number)
        first = wanted[0][0]
        return pieces[first][offset - first : offset - first + bytes_max] if first in pieces else None

    def _pieces_from(self, offset: int) -> Iterator[tuple[int, int]]:
        """Yield the offset of each piece with the number of its file, beginning with the one at `offset`."""
        starts = self._starts
        for number in range(bisect_right(starts, offset) - 1, len(self._files)):
            start = starts[number] + max(0, offset - starts[number]) // READ_BYTES * READ_BYTES
            for at in range(start, starts[number + 1], READ_BYTES):
                yield at, number

    def _read_ahead(self, at: int, number: int) -> None:
        directories, found = self._directories, list[bytes]()
        path = directories.path / self._name / self._files[number][0]
        length, offset = min(READ_BYTES, self._starts[number + 1] - at), at - self._starts[number]

        def done(error: OSError | None) -> None:
            self._reading.discard(at)
            if self._is_closed:
                return
            if error is not None or len(found[0]) != length:
                self.fail(f"{path} can't be read: {error.strerror if error else 'it has shrunk'}")
            else:
                self._pieces[at] = found[0]
                self.on_ready()

        self._reading.add(at)
        read = partial(directories.files.read_uncached, path, length, offset)
        directories.worker.submit(lambda: found.append(read()), done, Lane.SENDING)

    def verify_and_close(self) -> None:
        """A follower has found the files damaged: if they are so here, the node stops as for any damage."""
        path = self._directories.path / self._name
        steps = self._sent_store.verify_copy(path, is_own=True)
        check = self._check = CopyCheck(steps, path, self._directories, Lane.SENDING)
        self._pieces, self.on_ready = {}, _nothing

        def stepped(_count: int) -> None:
            if not check.has_ended:
                check.step(stepped)
                return
            self.close()
            if isinstance(check.failure, StoreCorruptionError):
                raise check.failure

        check.step(stepped)

    def close(self) -> None:
        """See `SnapshotSource.close`."""
        super().close()
        if not self._is_closed:
            self._directories.worker.submit(self._sent_store.resume_compactions, lambda _error: None)
        self._is_closed, self._pieces = True, {}
        if self._check is not None:
            self._check.close()
        if self._name and not self._is_copying:
            self._directories.release(self._name)


class SnapshotSources:
    """Opens the sources of a node, and begins each when its replica allows."""

    __slots__ = (
        "_allowed_ms", "_context", "_count", "_directories", "_is_view_taken", "_open", "_request_checkpoint",
        "_store_ids", "_ticked_ms", "now_ms", "slice_ms",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        directories: TransferDirectories | None,
        *,
        request_checkpoint: Callable[[int], None],
        is_view_taken: Callable[[Replica], bool],
    ) -> None:
        """`is_view_taken` tells whether anything but a stream reads a replica, or writes its checkpoint."""
        self._context = context
        self._directories = directories
        self._request_checkpoint = request_checkpoint
        self._is_view_taken = is_view_taken
        self.now_ms = context.now_ms
        self._open: list[SnapshotSource] = []
        self._store_ids: dict[int, int] = {}
        """By group; a group gets another id with another store."""
        self._count = 0
        self._ticked_ms = 0.0
        self.slice_ms = self._allowed_ms = SLICE_MS
        """The time that is left for streams until the next tick."""

    def new_id(self) -> int:
        """Return a number below 2**62 that this node uses once, also across its starts."""
        self._count += 1
        return (self._context.incarnation << 36 | self._count) % (1 << 62)

    def open_stream(self, replica: Replica, index_min: int, encoder: Encoder | None = None) -> SnapshotSource:
        """Return a replica's state in the common format, as of entry `index_min` or a later one."""
        self._open.append(StreamSource(self, replica, index_min, encoder))
        return self._open[-1]

    def open_files(self, replica: Replica, index_min: int) -> SnapshotSource | None:
        """Return the same as the files of its store; None if its engine has none to send."""
        if self._directories is None or not file_format_of(replica):
            return None
        self._open.append(FilesSource(self, replica, index_min, self._directories))
        return self._open[-1]

    def forget(self, source: SnapshotSource) -> None:
        """A source is closed."""
        if source in self._open:
            self._open.remove(source)

    def tick(self, now_ms: float) -> None:
        """Begin what can begin, and give up streams that nobody reads."""
        others_ms = now_ms - self._ticked_ms - (self._allowed_ms - self.slice_ms)
        self._ticked_ms = now_ms
        self.slice_ms = self._allowed_ms = min(max(others_ms, SLICE_MS), SLICE_MS_MAX)
        for stream in self._streams():
            if now_ms - stream.advanced_ms > UNREAD_MS_MAX:
                stream.fail(f"it was not read for {UNREAD_MS_MAX / 1000:.0f} s")
        self.advance()

    def advance(self) -> None:
        """Begin the sources whose replica has the state for it, the oldest first."""
        for source in list(self._open):
            if source.header is not None or source not in self._open:
                continue
            replica = source.replica
            group, engine = replica.group.group_id, replica.applier.keyspace.engine
            index_min = max(source.index_min, replica.raft.log.first_index - 1, 1)
            if replica.applier.applied_index < index_min:
                continue
            if is_durable(engine) and engine.durable_index < index_min:
                if not engine.checkpointing:
                    self._request_checkpoint(group)
            elif isinstance(source, StreamSource):
                self.ask_for_view(replica)
                if not self.reads(replica) and not self._is_view_taken(replica):
                    source.begin()
            elif isinstance(source, FilesSource) and not source.has_begun:
                assert isinstance(engine, DiskEngine)
                store_id = self._store_ids.setdefault(group, self.new_id())
                source.begin(engine.store, store_id, f"{group}-{self.new_id()}")

    def _streams(self, replica: Replica | None = None) -> list[StreamSource]:
        """Return the streams that have a read view, of one replica or of all."""
        return [
            each
            for each in self._open
            if isinstance(each, StreamSource) and each.has_view and replica in (None, each.replica)
        ]

    def reads(self, replica: Replica) -> bool:
        """Whether a stream has a replica's read view."""
        return bool(self._open) and bool(self._streams(replica))

    def ask_for_view(self, replica: Replica) -> None:
        """Somebody needs a replica's read view: a stream that makes no progress gives it up."""
        for stream in self._streams(replica):
            if self.now_ms() - stream.advanced_ms > GIVE_WAY_MS:
                stream.fail("it made no progress while others waited for the group's state")

    def take_view(self, replica: Replica, why: str) -> None:
        """Give up the stream that has a replica's read view."""
        for stream in self._streams(replica):
            stream.fail(why)

    def cancel(self, replica: Replica) -> None:
        """A replica's state is about to be replaced, or dropped."""
        self._store_ids.pop(replica.group.group_id, None)
        for source in [each for each in self._open if each.replica is replica]:
            source.fail("the replica's state was replaced")

    def close(self) -> None:
        """Close all read views."""
        for source in list(self._open):
            source.fail("the node stops")

    @property
    def idle(self) -> bool:
        """Whether none is open."""
        return not self._open


def file_format_of(replica: Replica) -> str:
    """Return the format of the files of a replica's store; "" if they can't be sent."""
    engine = replica.applier.keyspace.engine
    return engine.store.file_format if isinstance(engine, DiskEngine) else ""


def sent_store_of(replica: Replica) -> SentStore:
    """Return the store of a replica that has a format of files."""
    engine = replica.applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    return cast("SentStore", engine.store)


def _nothing() -> None:
    """Until somebody waits for a source."""

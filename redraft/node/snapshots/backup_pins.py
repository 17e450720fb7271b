"""Retains a group's snapshot stream or files, and the log after them, for each backup in progress.

Such a *pin* outlives the backup's connection, so that the backup can resume.  It ends when the backup
releases it, hasn't read the group for `PIN_MS`, or has lost its stream (`snapshot_sources`).  Files are
only linked, and none is written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final, TypeVar, cast

from msgspec import Struct

from redraft.base.limits import KIB, TICK_MS
from redraft.base.resp import CommandError
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import floor_of_copy
from redraft.node.snapshots.backup_copy import UNFIT, BackupCopy

if TYPE_CHECKING:
    from redraft.node.runtime.context import NodeContext
    from redraft.node.snapshots.snapshot_sources import SnapshotSource, SnapshotSources
    from redraft.raft.entry import Entry
    from redraft.raft.history import History, Position
    from redraft.replica.replica import Replica

PIN_MS: Final = 600_000
BACKUPS_MAX: Final = 16
"""The number of names under which a node keeps pins.  A standby's replicator uses two."""
READ_BYTES: Final = 512 * KIB
"""The most snapshot or log data that one request of a backup returns."""
PACED_BYTES_MIN: Final = KIB

_T = TypeVar("_T")


def check_position(group: int, history: History, position: Position) -> None:
    """Raise CommandError unless a position lies in a group's history."""
    if not history.contains(position):
        raise CommandError(f"DIVERGED Entry {position.index} of group {group} belongs to another history")


class _Pin(Struct):
    index: int
    """The index after which the backup needs the log.  An open stream's index takes precedence."""
    used_ms: float = 0.0
    stream: SnapshotSource | None = None

    def close_stream(self) -> None:
        if self.stream is not None:
            self.index = self.stream.index
            self.stream.close()
        self.stream = None


class BackupPins:
    """Serves snapshots and log entries to backups, which are identified by name.

    The methods raise CommandError.  A -GONE error tells the backup to start copying the group again.
    """

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], sources: SnapshotSources
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._sources = sources
        self._budget = context.pacer.budget()
        self._pins: dict[bytes, dict[int, _Pin]] = {}
        """Each backup's pins by group, ordered from the least recently active backup to the most."""
        self.started_over = context.measurements.started_over
        """A function with which readers of pinned data report that they had to restart a copy."""

    def has_new_stream(self, name: bytes, group: int, *, as_files: bool = False) -> bool:
        """Return whether a backup has a snapshot stream that can still be read from the beginning."""
        stream = self._pin(name, group)[0].stream
        is_of_kind = isinstance(stream, BackupCopy) == as_files
        return stream is not None and is_of_kind and not (stream.released or stream.error)

    def open_stream(self, name: bytes, group: int, index_min: int, *, as_files: bool = False) -> None:
        """Start a snapshot stream for a backup that includes at least entry `index_min`."""
        pin, replica = self._pin(name, group)
        pin.close_stream()
        if not as_files:
            pin.stream = self._sources.open(replica, index_min)
        elif self._sources.storage.file_format(group):
            pin.stream = self._sources.start(
                BackupCopy(self._sources, replica, index_min, self._context.pacer)
            )
        else:
            del self._pins[name][group]
            raise CommandError(
                f"{UNFIT} Its engine is {self._context.config.engine}, and only rocksdb can be backed up as "
                "files: leave out --files"
            )

    def stream_index(self, name: bytes, group: int) -> int | None:
        """Return the index of the last entry in a backup's snapshot, or None if it hasn't started yet."""
        pin, _replica = self._pin(name, group)
        assert pin.stream is not None
        if why := pin.stream.error:
            pin.close_stream()
            raise CommandError(f"TRYAGAIN The snapshot of group {group} was given up: {why}")
        if pin.stream.header is None and self._context.checkpoints_fail:
            pin.close_stream()
            raise CommandError("TRYAGAIN The node can't write a checkpoint: see its log")
        return None if pin.stream.header is None else pin.stream.index

    def read_snapshot(self, name: bytes, group: int, index: int, offset: int) -> bytes | None:
        """Return a backup's snapshot bytes at `offset`, and free the bytes before it.

        Returns b"" at the end of the snapshot, and None if the caller should try again later.
        """
        stream = self._stream(name, group, index, lambda stream: stream.has(offset))
        stream.release(offset)
        if self._context.pacer.has_clients:
            self._context.pacer.raise_floor(floor_of_copy(stream.size, as_files=stream.store is not None))
        if self._budget.available <= 0:
            return None
        paced = max(self._budget.bytes_per_s * TICK_MS / 1000, PACED_BYTES_MIN)
        data = stream.read(offset, int(min(READ_BYTES, 2 * paced)))
        if data == b"":
            self._pins[name][group].close_stream()
        self._budget.spend(len(data or b""))
        return data

    def use_files(self, name: bytes, group: int, index: int, operation: Callable[[BackupCopy], _T]) -> _T:
        """Start or poll an operation on a backup's copy of a store, and give the copy up if that fails."""
        stream = self._stream(name, group, index, lambda stream: isinstance(stream, BackupCopy))
        try:
            return operation(cast("BackupCopy", stream))
        except CommandError:
            self._pins[name].pop(group).close_stream()
            raise

    def _stream(
        self, name: bytes, group: int, index: int, is_usable: Callable[[SnapshotSource], bool]
    ) -> SnapshotSource:
        """Return the snapshot that a backup has begun to read, if the node still has it and its log."""
        pin = self._pins.get(name, {}).get(group)
        stream = pin.stream if pin is not None else None
        if isinstance(stream, BackupCopy) and not stream.has_room():
            stream.fail("the disk is nearly full")
        if stream is not None and stream.error:
            raise self._gone(group, f"The snapshot of group {group} was given up: {stream.error}")
        if stream is None or stream.header is None or stream.index != index or not is_usable(stream):
            raise self._gone(group, f"The node does not keep this snapshot of group {group}")
        self._check_log(name, group, self._pin(name, group)[1], index)
        return stream

    def history(self, name: bytes, group: int) -> History:
        """Return the history of the replica that supplies a group's log."""
        return self._pin(name, group)[1].applier.history

    def read_log(self, name: bytes, group: int, after: int, last: int) -> list[Entry]:
        """Return applied entries from `after + 1` up to at most `last`, and unpin the log before them."""
        pin, replica = self._pin(name, group)
        pin.close_stream()
        self._check_log(name, group, replica, after)
        pin.index, last = after, min(last, replica.applier.applied_index)
        return replica.applied_entries(after + 1, last + 1, READ_BYTES) if after < last else []

    def _check_log(self, name: bytes, group: int, replica: Replica, after: int) -> None:
        if after + 1 < replica.raft.log.first_index:
            self._pins[name].pop(group).close_stream()
            raise self._gone(group, f"The log of group {group} was compacted beyond entry {after + 1}")

    def release(self, name: bytes) -> None:
        """Close a backup's snapshot streams and let its part of the log be compacted."""
        for pin in self._pins.pop(name, {}).values():
            pin.close_stream()

    def release_silent(self) -> None:
        """Release the snapshots and logs that their backups haven't read for `PIN_MS`."""
        for name, pins in list(self._pins.items()):
            for group in [
                group for group, pin in pins.items() if self._context.now_ms() - pin.used_ms > PIN_MS
            ]:
                pins.pop(group).close_stream()
            if not pins:
                del self._pins[name]

    def holds(self, stream: SnapshotSource) -> bool:
        """Return whether a snapshot stream is a backup's."""
        return any(pin.stream is stream for pins in self._pins.values() for pin in pins.values())

    def pinned_index(self, group: int) -> int | None:
        """Return the index after which backups still need a group's log, or None if none does."""
        pins = [pins[group] for pins in self._pins.values() if group in pins]
        return min(
            ((pin.stream or pin).index for pin in pins if not (pin.stream and pin.stream.error)),
            default=None,
        )

    def progress(self) -> Iterator[tuple[int, int, int]]:
        """Yield (group, bytes read, estimated total bytes) for each snapshot that a backup is reading."""
        for pins in self._pins.values():
            for group, pin in pins.items():
                if pin.stream is not None and pin.stream.header is not None and not pin.stream.error:
                    done = (
                        pin.stream.sent_bytes if isinstance(pin.stream, BackupCopy) else pin.stream.released
                    )
                    yield group, done, pin.stream.size

    def __bool__(self) -> bool:
        return bool(self._pins)

    def _gone(self, group: int, why: str) -> CommandError:
        self.started_over(LongOperation.BACKUP, f"group {group}", why)
        return CommandError(f"GONE {why}")

    def _pin(self, name: bytes, group: int) -> tuple[_Pin, Replica]:
        replica = self._replicas.get(group)
        if replica is None or replica.raft.is_uninitialized or not replica.applier.applied_index:
            raise CommandError(f"TRYAGAIN This node has no state of group {group}")
        if name not in self._pins and len(self._pins) >= BACKUPS_MAX:
            self.release(next(iter(self._pins)))
        pins = self._pins[name] = self._pins.pop(name, {})
        pin = pins.setdefault(group, _Pin(replica.applier.applied_index))
        pin.used_ms = self._context.now_ms()
        return pin, replica

"""Compacts each replica's log up to its durable state, keeping the entries that others still need.

A replica itself needs only the entries after its last snapshot or checkpoint.  A tail is also kept for
followers that were briefly offline.  So are unarchived entries, and those after a snapshot that a follower or
a backup is reading, unless the logs would exceed `bytes_max`.  Entries that no quorum has are always kept.
A tight disk shortens the tail, and then keeps what connected followers lack, within `log_bytes_max`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from redraft.base.configuration.config import Config
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import DiskRoom
from redraft.raft.progress import ProgressState
from redraft.replica.replica import Replica
from redraft.storage.snapshot.store import SnapshotStore

PINNED_FACTOR: Final = 2
"""Followers, backups and the archive may let the logs grow to this many times `log_bytes_max`."""
RESERVE_SHARE: Final = 32
"""The copy of a snapshot leaves 1/RESERVE_SHARE of its size free on a disk, and at most `log_bytes_max`."""

Pin = Callable[[int], int | None]
"""A function that returns the index after which a reader still needs a group's log, or None."""


def tail_bytes(config: Config, room: DiskRoom, replica_count: int) -> int:
    """Return the bytes that each log always keeps.  Together, these use at most half of `log_bytes_max`."""
    return min(config.log_tail_bytes, room.log_bytes_max // (2 * max(1, replica_count)))


def reserve_bytes(config: Config, snapshot_bytes: int) -> int:
    """Return the disk space that sending or receiving a snapshot must leave to logs and compactions."""
    return min(snapshot_bytes // RESERVE_SHARE, config.log_bytes_max)


class LogCompactor:
    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        store: SnapshotStore,
        room: DiskRoom,
        *,
        copies: tuple[Pin, ...],
        give_up: Callable[[int, int, str], None],
        archived_index: Pin,
    ) -> None:
        """Set up compaction.

        `copies` report the entries that followers and backups need, and `give_up(group, index, reason)` is
        called before such entries are discarded anyway.
        """
        self._context = context
        self._replicas = replicas
        self._store = store
        self._room = room
        self._copies = copies
        self._give_up = give_up
        self._archived_index = archived_index
        self._delayed: set[int] = set()
        """The groups whose compaction was held back for a follower, a backup or the archive."""

    @property
    def tail_bytes(self) -> int:
        """The number of bytes at the end of each log that compaction always keeps."""
        return tail_bytes(self._context.config, self._room, len(self._replicas))

    def durable_index(self, replica: Replica) -> int:
        """Return the index of a replica's latest durable checkpoint or snapshot, or 0 if it has none."""
        if replica.disk is not None:
            return replica.disk.durable_index
        newest = self._store.newest.get(replica.group.group_id)
        return newest.index if newest is not None else 0

    @property
    def bytes_max(self) -> int:
        """The total log size above which entries are no longer kept for followers, backups or the archive.

        A larger group takes longer to copy, so each group that is being copied adds its size to the limit,
        as long as `log_bytes_max` of the disk stay free.
        """
        copied = sum(
            replica.stored_bytes
            for group, replica in self._replicas.items()
            if any(pin(group) is not None for pin in self._copies)
        )
        usual = self._room.log_bytes_max
        if copied:
            with suppress(OSError):
                spare = self._store.files.free_bytes(self._store.directory) - usual
                copied = min(copied, max(0, self._log_bytes() + spare - PINNED_FACTOR * usual))
        return PINNED_FACTOR * usual + copied

    @property
    def _is_tight(self) -> bool:
        """Whether the disk, rather than the setting, limits the logs."""
        return self._room.log_bytes_max < self._context.config.log_bytes_max

    def _followed_index(self, replica: Replica, index: int) -> int:
        """Lower `index` for the connected followers whose missing entries fit in `log_bytes_max`.

        Their disks are probably tight too, so they would have to discard their states for a snapshot.
        """
        raft = replica.raft
        behind = [it.match_index for it in raft.progress.values() if it.reachable and it.match_index < index]
        if not behind:
            return index
        oldest = raft.log.tail_index(max(self._room.log_bytes_max - self._log_bytes() + raft.log.bytes, 0))
        return min((each for each in behind if each >= oldest), default=index)

    def _log_bytes(self) -> int:
        return sum(each.raft.log.bytes for each in self._replicas.values())

    def _quorum_index(self, group: int) -> int | None:
        """Return the last entry that a quorum has, if this node leads and a voter may need a snapshot.

        That voter may have helped to commit later entries without having a state.  If another voter needed a
        snapshot for them, it might discard its state too, and leave only the leader with one.  A replica
        without a leader may have been that leader, so it keeps all entries.  In neither case does the log
        grow for long, because nothing commits until this index moves.
        """
        raft = self._replicas[group].raft
        if not (raft.leader_id or raft.is_uninitialized or raft.configuration.is_quorum({raft.node_id})):
            return raft.log.first_index - 1
        waiting = (
            peer
            for peer, each in raft.progress.items()
            if each.state is ProgressState.SNAPSHOT or not each.match_index
        )
        if any(map(raft.configuration.is_voter, waiting)):
            return raft.configuration.quorum_value(raft.durable_index)
        return None

    def compact(self, replica: Replica) -> None:
        """Compact a log up to the replica's durable state, keeping the tail and what other readers need."""
        group, raft_log = replica.group.group_id, replica.raft.log
        # The entry with which the tail begins may be far larger than the tail.  A tight disk can't keep it.
        index = raft_log.tail_index(self.tail_bytes)
        index += self._is_tight and raft_log.bytes > self.tail_bytes
        index = min(self.durable_index(replica), index)
        self._delayed.discard(group)
        if (quorum_index := self._quorum_index(group)) is not None and quorum_index < index:
            index = quorum_index
            self._delayed.add(group)
        if self._is_tight and (followed_index := self._followed_index(replica, index)) < index:
            index = followed_index
            self._delayed.add(group)
        pins = (*self._copies, self._archived_index)
        needed = [each for pin in pins if (each := pin(group)) is not None and each < index]
        if needed:
            bytes_max = self.bytes_max
            if self._log_bytes() <= bytes_max:
                index = min(needed)
                self._delayed.add(group)
            else:
                remedy = "free disk space" if self._is_tight else "log_bytes_max"
                why = f"the logs have outgrown {bytes_max} bytes; raise snapshot_bytes_per_s or {remedy}"
                self._give_up(group, index, why)
        # Keep the entries deferred for spare replicas, which receive them within a tick.
        if replica.raft.spare and index >= replica.raft.deferred_index:
            index = replica.raft.deferred_index - 1
            self._delayed.add(group)
        if index >= raft_log.first_index:
            assert index <= self.durable_index(replica), "a log is compacted only up to a durable state"
            assert index <= replica.applier.applied_index or replica.raft.is_uninitialized
            self._context.awake.wake(replica)
            raft_log.compact(index)
        newest = self._store.newest.get(group)
        if newest is not None and newest.index + 1 < raft_log.first_index and replica.disk is not None:
            # The log no longer connects to this snapshot, and the disk engine doesn't need it.
            self._store.drop(group)

    def compact_delayed(self) -> None:
        """Retry the log compactions that were held back for other readers."""
        self._delayed &= self._replicas.keys()
        for group in sorted(self._delayed):
            self.compact(self._replicas[group])

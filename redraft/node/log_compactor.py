"""Cuts the logs of replicas whose state is on disk, and leaves what followers still need.

A replica itself needs its log from its last durable state on.  Beyond that a tail of the log is kept for
followers that were away for a moment, and, while a snapshot is on its way to a follower, all that comes
after it.  So is what the archive or a backup still needs, unless that would let the logs fill the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from redraft.engine.interface import is_durable

if TYPE_CHECKING:
    from redraft.node.context import NodeContext
    from redraft.node.snapshot_sender import SnapshotSender
    from redraft.replica.replica import Replica
    from redraft.snapshot.store import SnapshotStore

PINNED_FACTOR: Final = 2
"""The archive and backups may let the logs grow to so many times `log_bytes_max`."""

Pin = Callable[[int], int | None]
"""Returns the entry after which somebody needs the log of a group."""


class LogCompactor:
    """Cuts the logs of a node's replicas."""

    __slots__ = ("_context", "_delayed", "_pins", "_replicas", "_sender", "_store")

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        store: SnapshotStore,
        sender: SnapshotSender,
        pins: Sequence[Pin],
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._store = store
        self._sender = sender
        self._pins = pins
        self._delayed: set[int] = set()
        """Groups with more log than their snapshot needs, for a follower or a pin."""

    @property
    def tail_bytes(self) -> int:
        """How much of each log is always kept: all tails together are at most half of `log_bytes_max`."""
        config = self._context.config
        return min(config.log_tail_bytes, config.log_bytes_max // (2 * max(1, len(self._replicas))))

    def durable_index(self, replica: Replica) -> int:
        """Return the last entry that a replica would not need its log for after a restart."""
        engine = replica.applier.keyspace.engine
        return engine.durable_index if is_durable(engine) else self.snapshot_index(replica.group.group_id)

    def snapshot_index(self, group: int) -> int:
        """Return the last entry in a group's newest snapshot, 0 when there is none."""
        newest = self._store.newest.get(group)
        return newest.index if newest is not None else 0

    def compact(self, replica: Replica) -> None:
        """Cut the log up to a replica's durable state, but for the tail and what is being sent."""
        group, raft_log = replica.group.group_id, replica.raft.log
        index = self._compactable_index(replica)
        pinned = self._sender.pinned_index(group)
        if pinned is not None and pinned < index:
            index = pinned
            self._delayed.add(group)
        needed = [each for pin in self._pins if (each := pin(group)) is not None and each < index]
        if needed and self._may_keep_more():
            index = min(needed)
            self._delayed.add(group)
        if index >= raft_log.first_index:
            raft_log.compact(index)
        newest = self._store.newest.get(group)
        if (
            newest is not None
            and newest.index + 1 < raft_log.first_index
            and replica.applier.keyspace.engine.on_disk
            and pinned is None
        ):
            self._store.drop(group)  # no follower could go on after it, and the engine does not need it

    def _may_keep_more(self) -> bool:
        size = sum(replica.raft.log.bytes for replica in self._replicas.values())
        return size <= PINNED_FACTOR * self._context.config.log_bytes_max

    def _compactable_index(self, replica: Replica) -> int:
        """The index up to which a replica's own needs let its log be cut."""
        return min(self.durable_index(replica), replica.raft.log.tail_index(self.tail_bytes))

    def compact_delayed(self) -> None:
        """Cut what was kept for a follower, once that has its snapshot and the entries after it."""
        for group in list(self._delayed):
            replica = self._replicas.get(group)
            if replica is None:
                self._delayed.discard(group)
            elif self._sender.pinned_index(group) is None and not self._is_read(replica):
                self._delayed.discard(group)
                self.compact(replica)

    def _is_read(self, replica: Replica) -> bool:
        """Whether a follower that can be reached still needs some of what would be cut."""
        index = self._compactable_index(replica)
        return any(each.reachable and each.match_index < index for each in replica.raft.progress.values())

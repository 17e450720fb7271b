"""Cuts the logs of replicas whose state is on disk, and leaves what followers still need.

A replica itself needs its log from its last durable state on.  Beyond that a tail of the log is kept for
followers that were away for a moment.  So is what the archive still needs, and all that comes after a
snapshot which a follower or a backup is taking, unless that would let the logs fill the disk (`bytes_max`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from redraft.base.configuration.config import Config
from redraft.node.runtime.context import NodeContext
from redraft.replica.replica import Replica
from redraft.storage.snapshot.store import SnapshotStore

PINNED_FACTOR: Final = 2
"""Followers, backups and the archive may let the logs grow to this many times `log_bytes_max`."""

Pin = Callable[[int], int | None]
"""Returns the entry after which somebody needs the log of a group."""


def tail_bytes(config: Config, replica_count: int) -> int:
    """Return how much of each log is always kept: all tails together are at most half of `log_bytes_max`."""
    return min(config.log_tail_bytes, config.log_bytes_max // (2 * max(1, replica_count)))


class LogCompactor:
    """Cuts the logs of a node's replicas."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        store: SnapshotStore,
        *,
        copies: tuple[Pin, ...],
        give_up: Callable[[int, int, str], None],
        archived_index: Pin,
    ) -> None:
        """`copies` are the pins of followers and backups.  `give_up` hears of a cut that ignores them."""
        self._context = context
        self._replicas = replicas
        self._store = store
        self._copies = copies
        self._give_up = give_up
        self._archived_index = archived_index
        self._delayed: set[int] = set()
        """Groups with more log than their snapshot needs, for a pin."""

    @property
    def tail_bytes(self) -> int:
        """How much of each log is always kept."""
        return tail_bytes(self._context.config, len(self._replicas))

    def durable_index(self, replica: Replica) -> int:
        """Return the last entry that a replica would not need its log for after a restart."""
        if replica.disk is not None:
            return replica.disk.durable_index
        newest = self._store.newest.get(replica.group.group_id)
        return newest.index if newest is not None else 0

    @property
    def bytes_max(self) -> int:
        """The size of all logs beyond which nothing is kept for others.

        A larger group takes longer to copy, so each group that is being copied adds its size.
        """
        copied = sum(
            replica.stored_bytes
            for group, replica in self._replicas.items()
            if any(pin(group) is not None for pin in self._copies)
        )
        return PINNED_FACTOR * self._context.config.log_bytes_max + copied

    def compact(self, replica: Replica) -> None:
        """Cut the log up to a replica's durable state, but for the tail and what others need."""
        group, raft_log = replica.group.group_id, replica.raft.log
        index = min(self.durable_index(replica), raft_log.tail_index(self.tail_bytes))
        pins = (*self._copies, self._archived_index)
        needed = [each for pin in pins if (each := pin(group)) is not None and each < index]
        self._delayed.discard(group)
        if needed:
            bytes_max = self.bytes_max
            if sum(each.raft.log.bytes for each in self._replicas.values()) <= bytes_max:
                index = min(needed)
                self._delayed.add(group)
            else:
                why = f"the logs have outgrown {bytes_max} bytes; raise snapshot_bytes_per_s or log_bytes_max"
                self._give_up(group, index, why)
        if replica.raft.spare and index >= replica.raft.deferred_index:  # they get these within a tick
            index = replica.raft.deferred_index - 1
            self._delayed.add(group)
        if index >= raft_log.first_index:
            self._context.awake.wake(replica)
            raft_log.compact(index)
        newest = self._store.newest.get(group)
        if newest is not None and newest.index + 1 < raft_log.first_index and replica.disk is not None:
            self._store.drop(group)  # no follower could go on after it, and the engine does not need it

    def compact_delayed(self) -> None:
        """Cut what was kept for others, as far as they have taken it."""
        self._delayed &= self._replicas.keys()
        for group in sorted(self._delayed):
            self.compact(self._replicas[group])

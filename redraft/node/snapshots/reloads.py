"""DEBUG RELOAD and LOADAOF: this node's replicas drop their states, and get them from disk as at a start.

A replica is reloaded within one tick, up to the entry that it had applied, so Raft notices nothing.  The node
does nothing else meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.base.errors import CorruptionError, StorageFailedError

if TYPE_CHECKING:
    from redraft.node.hosting.hosted_replicas import HostedReplicas
    from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler


class Reloads:
    """One node's."""

    def __init__(self, hosted: HostedReplicas, snapshots: SnapshotScheduler) -> None:
        self._hosted = hosted
        self._snapshots = snapshots
        self.left: list[int] = []
        """The groups that are still to be reloaded."""
        self.failure = ""

    def begin(self) -> None:
        """Reload all replicas, each as soon as nothing reads its state."""
        self.left, self.failure = list(self._hosted.replicas), ""

    def tick(self) -> None:
        """Reload the next replica."""
        if not self.left or not self._snapshots.idle:
            return
        replica = self._hosted.replicas.get(self.left[-1])
        if replica is not None and not replica.raft.is_uninitialized:
            keyspace = replica.applier.keyspace
            if keyspace.readers or keyspace.tracker is not None or replica.borrows:
                return
            try:
                self._hosted.reload(replica)
            except (CorruptionError, StorageFailedError) as error:
                if keyspace.engine.on_disk:  # it is closed: the next start repairs the replica
                    raise
                self.failure = str(error)
        self.left.pop()

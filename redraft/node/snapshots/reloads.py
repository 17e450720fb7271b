"""Implements DEBUG RELOAD and DEBUG LOADAOF, which reload the local replicas from disk.

Each replica is restored to its applied index within a single tick, so Raft is unaffected.  The node is
blocked during that time.
"""

from __future__ import annotations

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.runtime.scheduler import sleep
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler


def reload_all(hosted: HostedReplicas, snapshots: SnapshotScheduler) -> str:
    """Reload each replica once its state has no readers, and return the last error message or "".

    Must be called from a task.
    """
    failure = ""
    for replica in reversed(list(hosted.replicas.values())):
        sleep()
        while hosted.has(replica) and (replica.has_readers or replica.borrows or not snapshots.idle):
            sleep()
        if hosted.has(replica) and not replica.raft.is_uninitialized:
            try:
                hosted.reload(replica)
            except (CorruptionError, StorageFailedError) as error:
                if replica.disk is not None:  # The engine is closed, so only the next start can repair it.
                    raise
                failure = str(error)
    return failure

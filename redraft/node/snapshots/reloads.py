"""DEBUG RELOAD and LOADAOF: this node's replicas drop their states, and get them from disk as at a start.

A replica is reloaded within one tick, up to the entry that it had applied, so Raft notices nothing.  The node
does nothing else meanwhile.
"""

from __future__ import annotations

from redraft.base.errors import CorruptionError, StorageFailedError
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.runtime.scheduler import sleep
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler


def reload_all(hosted: HostedReplicas, snapshots: SnapshotScheduler) -> str:
    """Reload each replica as soon as nothing reads its state, from a task.  Return the last failure."""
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

"""Recovers a cluster in memory from one surviving node."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from redraft.node.hosting.engine_conversion import find_checkpoints
from redraft.node.hosting.quorum_recovery import Survivor, examine, lost_slots, recover
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from tests.support.node.engines import Mixed

SURVIVOR = 3


class Identity(msgspec.Struct):
    incarnation: int
    cluster_id: str = ""
    dropped: Any = None
    is_older_copy: bool = False
    incidents: tuple = ()


def recover_survivor(cluster: Mixed, missing: tuple[int, ...] = ()) -> set[int]:
    """All nodes lose their power, and one starts as the whole cluster.  Returns the slots that are lost."""
    for number in list(cluster.nodes):
        cluster.crash(number)
    cluster.incarnations[SURVIVOR] += 1
    known, log = cluster.standing(SURVIVOR), cluster.disks[SURVIVOR]
    identity = Identity(cluster.incarnations[SURVIVOR])
    directory = SimpleNamespace(path="DIR", dropped=set(), identity=identity, save=lambda _identity: None)
    metadata = cluster.memories[SURVIVOR]
    directory.discarded, directory.semantics = metadata.discarded, metadata.semantics
    directory.save_semantics = metadata.save_semantics
    directory.engine_path = cluster.path / str(SURVIVOR)
    initial = SimpleNamespace(node_id=SURVIVOR, cluster_id="", topology=known.initial_topology)
    with closing(Worker(threaded=False)) as worker:
        store = SnapshotStore(Path("/snapshots"), cluster.snapshot_files[SURVIVOR], worker)
        checkpoints = find_checkpoints(directory.engine_path)
        plan = examine(directory, initial, known.known_members.topology, log, store, checkpoints)
    assert plan.missing_groups == missing
    survivors = [Survivor(directory, plan, log)]
    lost = lost_slots(survivors)
    recover(survivors)
    cluster.start(SURVIVOR)
    return lost

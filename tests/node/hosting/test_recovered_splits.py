"""`redraft recover` in the middle of a split in place, on real node logic."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from redraft.base.errors import CorruptionError
from redraft.node.hosting.engine_conversion import find_checkpoints
from redraft.node.hosting.quorum_recovery import Survivor, examine, lost_slots, recover
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.topology.group_changes import SplitGroup
from redraft.topology.state import TOPOLOGY_GROUP, Drain
from tests.node.control.test_groups import WITHIN_MS, comes_to, put, read_all, write_all
from tests.node.control.test_splits import VALUE, check, filled
from tests.node.hosting import test_engines
from tests.node.hosting.test_engines import Make, Mixed
from tests.support.campaign import first_then_slow

made = test_engines.made
SURVIVOR = 3


class Identity(msgspec.Struct):
    incarnation: int
    cluster_id: str = ""
    dropped: Any = None
    is_older_copy: bool = False
    incidents: tuple = ()


def recover_survivor(cluster: Mixed) -> set[int]:
    """All nodes lose their power, and one starts as the whole cluster.  Returns the slots that are lost."""
    for number in list(cluster.nodes):
        cluster.crash(number)
    cluster.incarnations[SURVIVOR] += 1
    known, log = cluster.standing(SURVIVOR), cluster.disks[SURVIVOR]
    identity = Identity(cluster.incarnations[SURVIVOR])
    directory = SimpleNamespace(path="DIR", dropped=set(), identity=identity, save=lambda _identity: None)
    directory.engine_path = cluster.path / str(SURVIVOR)
    initial = SimpleNamespace(node_id=SURVIVOR, cluster_id="", topology=known.initial_topology)
    with closing(Worker(threaded=False)) as worker:
        store = SnapshotStore(Path("/snapshots"), cluster.snapshot_files[SURVIVOR], worker)
        checkpoints = find_checkpoints(directory.engine_path)
        plan = examine(directory, initial, known.known_members.topology, log, store, checkpoints)
    assert not plan.missing_groups
    survivors = [Survivor(directory, plan, log)]
    lost = lost_slots(survivors)
    recover(survivors)
    cluster.start(SURVIVOR)
    return lost


@pytest.mark.parametrize("engine", first_then_slow(["hash", "rocksdb"]))
@pytest.mark.parametrize("is_saved", [False, True])
def test_split_that_the_topology_has_missed_goes_on(made: Make, engine: str, is_saved: bool) -> None:
    """The parent has BEGIN in its log or in its state, and END in its log."""
    cluster = filled(made, engine)
    assert cluster.run(WITHIN_MS, until=lambda: cluster.leader(1) == 1)
    node = cluster.nodes[SURVIVOR]
    assert cluster.leader(TOPOLOGY_GROUP) != SURVIVOR
    on_frame = node.on_frame
    node.on_frame = lambda peer, group, message: group == TOPOLOGY_GROUP or on_frame(peer, group, message)
    for draining in (True, False):  # the split's id is not the survivor's next one
        put(cluster, Drain(2, draining))
    put(cluster, SplitGroup(1))
    parent = node.replicas[1]
    assert cluster.run(WITHIN_MS, until=lambda: parent.applier.keyspace.ownership is not None)
    if is_saved:
        node.snapshots.make(parent)
    cluster.run(500)
    assert not cluster.nodes[1].api.migrations
    assert 2 not in node.topology.records
    assert (node.snapshots.durable_index(parent) == parent.applier.applied_index) == is_saved
    assert not recover_survivor(cluster)
    comes_to(cluster, 1, 2)
    assert read_all(cluster, SURVIVOR) == VALUE
    write_all(cluster, b"w", at=SURVIVOR)


def test_child_without_a_snapshot_is_made_again(made: Make) -> None:
    cluster = filled(made, "hash")
    files = cluster.snapshot_files[SURVIVOR]
    capacity, files.capacity = files.capacity, 0
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    assert cluster.nodes[SURVIVOR].replicas[2].borrows
    files.capacity = capacity
    assert not recover_survivor(cluster)
    comes_to(cluster, 1, 2)
    assert read_all(cluster, SURVIVOR) == VALUE


def test_child_that_was_damaged_and_is_blank_is_refused(made: Make) -> None:
    """Its entries are gone, and no peer would be left to send a snapshot."""
    cluster = filled(made, "hash")
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    cluster.run(1000)
    for number in (1, 2, 3):
        cluster.crash(number)
    files = cluster.snapshot_files[SURVIVOR]
    with closing(Worker(threaded=False)) as worker:
        SnapshotStore(Path("/snapshots"), files, worker).set_aside(2)
    view = cluster.disks[SURVIVOR].group(2)
    view.restore(view.last_index, view.term(view.last_index))
    with pytest.raises(CorruptionError, match=r"log of group 2 .* Recover another node"):
        recover_survivor(cluster)

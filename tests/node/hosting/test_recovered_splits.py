"""`redraft recover` in the middle of a split in place, on real node logic."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from redraft.base.errors import CorruptionError
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.topology.group_changes import SplitGroup
from redraft.topology.state import TOPOLOGY_GROUP, Drain
from tests.support.campaign import first_then_slow
from tests.support.node.engines import Make, made
from tests.support.node.groups import WITHIN_MS, comes_to, put, read_all, write_all
from tests.support.node.recovery import SURVIVOR, recover_survivor
from tests.support.node.splits import VALUE, check, filled

__all__ = ["made"]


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

"""`redraft recover` in the middle of a split in place, on real node logic."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from redraft.base.errors import CorruptionError
from redraft.node.control.split_driver import SplitDriver
from redraft.node.runtime.scheduler import wait
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slots import SLOTS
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


@pytest.mark.parametrize("has_begin", [False, True])
def test_split_that_is_over_only_in_the_topologys_log_is_settled(made: Make, has_begin: bool) -> None:
    """The saved topology still lists the split.  The parent lacks END, and the child has no state."""
    cluster = filled(made, "hash")
    assert cluster.run(WITHIN_MS, until=lambda: cluster.leader(1) == 1)
    node, files = cluster.nodes[SURVIVOR], cluster.snapshot_files[SURVIVOR]
    capacity, files.capacity = files.capacity, 0
    on_frame, log, listing = node.on_frame, node.replicas[1].raft.log, []
    last_index = log.last_index + has_begin

    def lag(peer: int, group: int, message: object) -> None:
        if node.topology.current.migrations:
            listing.append(node.topology.current)
        if group != 2 and (group != 1 or log.last_index < last_index):
            on_frame(peer, group, message)

    node.on_frame = lag
    put(cluster, SplitGroup(1))
    assert cluster.run(WITHIN_MS, until=lambda: listing and not node.topology.current.migrations)
    cluster.memories[SURVIVOR].topology, files.capacity = listing[-1], capacity
    assert not recover_survivor(cluster)
    comes_to(cluster, 1, 2 if has_begin else 3)
    assert read_all(cluster, SURVIVOR) == VALUE
    replicas = cluster.nodes[SURVIVOR].replicas
    keyspaces = [each.applier.keyspace for group, each in replicas.items() if group != TOPOLOGY_GROUP]
    assert cluster.run(WITHIN_MS, until=lambda: sum(len(each.slots) for each in keyspaces) == SLOTS)


def test_split_that_only_the_topology_has_accepted_begins_again(made: Make) -> None:
    """The slots already belong to the child, but the survivor's parent has not received BEGIN."""
    cluster = filled(made, "hash")
    assert cluster.run(WITHIN_MS, until=lambda: cluster.leader(1) == 1)
    node = cluster.nodes[SURVIVOR]
    on_frame = node.on_frame
    node.on_frame = lambda peer, group, message: group in (1, 2) or on_frame(peer, group, message)
    with patch.object(SplitDriver, "_await_first_commit", lambda *_: wait(None)):
        put(cluster, SplitGroup(1))
        assert cluster.run(
            WITHIN_MS, until=lambda: any(each.accepted for each in node.topology.current.migrations)
        )
        cluster.run(100)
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

"""Short tests of what the simulator found in the node's logic."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest

from redraft.accel import usage
from redraft.node.node import Node
from redraft.node.transport.keyspace_messages import KeysUsed
from redraft.node.transport.node_messages import ReadIndexRequest
from redraft.node.transport.snapshot_messages import SnapshotOffer
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply, RevokeLease
from redraft.replica.topology_applier import reason_of
from redraft.topology.state import Announce, Remove
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Make, check_equal, made
from tests.support.node.scenarios import (
    in_flight,
    others,
    replies_of,
    run_until_converged,
    stable_cluster,
    state,
    without_applying,
)
from tests.support.node.snapshots import fill

__all__ = ["made"]


def test_node_with_a_full_disk_transfers_only_to_voters() -> None:
    """The group is being reconfigured: its placement names a node that is still a learner."""
    cluster = Cluster(size=4, settings={"replication_factor": 3})
    cluster.elect()
    leader = cluster.leader()
    node = cluster.nodes[leader]
    replica = node.replicas[1]
    voters = replica.raft.configuration.voters
    (outsider,) = set(cluster.nodes) - set(voters)
    assert cluster.run(2000, until=lambda: replica.raft.may_change)
    replica.raft.change(voters, (outsider,))
    node.work.stepped(replica)
    replica.group = replace(replica.group, voters=(leader, outsider))
    assert node.leader_balance.step_aside(replica.group)
    assert replica.raft.transferring_to in voters


def test_replica_can_be_dropped_while_its_snapshot_is_stored() -> None:
    """The worker has stored a snapshot that no replica needs any more."""
    settings = {"snapshot_log_bytes": 64 * 1024, "log_tail_bytes": 1024}
    cluster = Cluster(settings=settings)
    cluster.elect()
    late = next(number for number in cluster.nodes if number not in (1, cluster.leader()))
    cluster.crash(late)
    for key in range(40):
        assert cluster.call(1, [b"SET", b"key:%d" % key, b"x" * 4000], write=True) == [b"+OK\r\n"]
    node = cluster.start(late)
    receiving = node.snapshots.receiver
    with patch.object(cluster.workers[late], "step", return_value=False):
        assert cluster.run(
            20_000, until=lambda: 1 in receiving.incoming and receiving.incoming[1].is_installing
        )
        node.hosted._remove(node.replicas[1])
    assert cluster.run(2000, until=lambda: not receiving.incoming)
    assert 1 not in node.snapshots._store.newest


def test_replica_can_be_dropped_while_it_asks_for_the_read_index() -> None:
    """The leader's answer comes when the replica is gone; the read goes to the leader instead."""
    cluster, _leader, follower, _third = stable_cluster()
    read = cluster.ask(follower, [b"GET", b"a"], write=False)
    node = cluster.nodes[follower]
    node.flush()
    assert in_flight(cluster, follower, 1, ReadIndexRequest)
    node.hosted._remove(node.replicas[1])
    assert replies_of(cluster, read) == [[b"$-1\r\n"]]


@checks(raft_rules.NEW_VOTERS_REACHABLE)
@pytest.mark.parametrize("another_is_dead", [False, True])
def test_topology_group_waits_for_the_replacement_of_a_voter(*, another_is_dead: bool) -> None:
    """With two voters it would stop as soon as one of them is down, and be lost with one disk."""
    cluster = Cluster()
    cluster.elect()
    leaving = cluster.leader(0)
    dead, staying = (number for number in cluster.nodes if number != leaving)
    heir = cluster.join(leaving)
    cluster.crash(heir)
    if another_is_dead:
        cluster.crash(dead)
    assert reason_of(cluster.change(leaving, Remove(leaving))) is None
    cluster.run(2000)
    raft = cluster.nodes[leaving].replicas[0].raft
    assert raft.configuration.voters == (1, 2, 3)
    assert raft.is_settled
    assert reason_of(cluster.change(staying, Announce(dead, 1, 2, 3))) is None
    cluster.start(heir)

    def removed() -> bool:
        return cluster.nodes[staying].topology.current.was_removed(leaving)

    assert cluster.run(30_000, until=removed)
    assert set(cluster.nodes[staying].replicas[0].raft.configuration.voters) == {dead, staying, heir}


def test_leader_that_loses_its_replica_before_a_tick_acknowledges_nothing() -> None:
    """The route still names this node, because no flush has followed the removal."""
    cluster, leader, _follower, _third = stable_cluster()
    node = cluster.nodes[leader]
    write = cluster.ask(leader, [b"SET", b"a", b"x" * 200_000], [b"GETDEL", b"a"], write=True)
    cluster.settle(lambda: write.replies is not None)
    assert node.gateways[1].proposals.owes_acknowledgement
    node.hosted.stop_deleted(1)
    node.requests.time_out()
    assert not node.gateways[1].proposals.inflight


def test_snapshot_that_the_log_has_overtaken_is_not_kept() -> None:
    """A new leader sends the entries during the sync.  They must stay in the log until they are applied."""
    cluster, leader, heir, late = _cluster_with_late_node()
    with without_applying(cluster, late):
        with patch.object(cluster.workers[late], "step", return_value=False):
            node = _overtake_snapshot(cluster, leader, heir, late)
        replica, incoming = node.replicas[1], node.snapshots.receiver.incoming
        assert cluster.run(2000, until=lambda: not incoming)
        assert not node.hosted.installed_count
        node.snapshots._compactor.compact(replica)
        assert node.snapshots.durable_index(replica) <= replica.applier.applied_index
    run_until_converged(cluster)
    assert state(cluster, late) == state(cluster, heir)


def _overtake_snapshot(cluster: Cluster, leader: int, heir: int, late: int) -> Node:
    """Let a node's log catch up while its worker, which must be stopped, syncs a received snapshot."""
    node = cluster.nodes[late]
    replica, incoming = node.replicas[1], node.snapshots.receiver.incoming
    assert cluster.run(5000, until=lambda: 1 in incoming and incoming[1].is_installing)
    cluster.nodes[leader].leader_balance.transfer(replica.group, heir)
    assert cluster.run(5000, until=lambda: replica.raft.commit_index >= incoming[1].offer.index)
    return node


def _cluster_with_late_node() -> tuple[Cluster, int, int, int]:
    cluster, leader, heir, late = stable_cluster(log_tail_bytes=0)
    cluster.crash(late)
    fill(cluster, leader, 10)
    cluster.nodes[leader].snapshots.make(cluster.nodes[leader].replicas[1])
    assert cluster.run(2000, until=lambda: cluster.disks[leader].group(1).first_index > 10)
    cluster.start(late)
    return cluster, leader, heir, late


def test_transfer_lasts_until_its_unused_file_is_gone() -> None:
    """A split goes on once the transfer has ended.  A restart from that file would lose the child's state."""
    cluster, leader, heir, late = _cluster_with_late_node()
    worker = cluster.workers[late]
    with patch.object(worker, "step", return_value=False):
        snapshots = _overtake_snapshot(cluster, leader, heir, late).snapshots
    while snapshots.receiver.progress(1):
        assert worker.step()
        worker.take_done()
    store = snapshots._store
    assert not [name for name in store.files.names(store.directory) if name.startswith("00001-")]


def test_replica_writes_no_snapshot_under_the_name_of_a_received_one() -> None:
    """The removal of the received file would otherwise take the replica's own."""
    cluster, leader, heir, late = _cluster_with_late_node()
    with without_applying(cluster, late), patch.object(cluster.workers[late], "step", return_value=False):
        node = _overtake_snapshot(cluster, leader, heir, late)
        replica, index = node.replicas[1], node.snapshots.receiver.incoming[1].offer.index
        replica.applier.replay(replica.raft.log.slice(replica.applier.applied_index + 1, index + 1, 1 << 30))
        assert replica.applier.applied_index == index
        if node.snapshots._has_changes_to_save(replica):
            node.snapshots.make(replica)
        cluster.run(200)
    node.snapshots.saves.begin()
    assert cluster.run(5000, until=lambda: node.snapshots.durable_index(replica) >= index)
    cluster.run(200)
    store = node.snapshots._store
    assert store.newest[1].path.name in store.files.names(store.directory)


def test_replica_that_is_removed_during_a_sync_acknowledges_nothing() -> None:
    cluster, leader, follower, _third = stable_cluster(thrifty_delay_ms=0)
    node, raft = cluster.nodes[follower], cluster.nodes[leader].replicas[1].raft
    cluster.disks[follower].stuck = True
    cluster.call(leader, [b"SET", b"a", b"1"], write=True)
    assert node.replicas[1].raft.last_index == raft.last_index
    node.hosted.stop_deleted(1)
    cluster.disks[follower].stuck = False
    cluster.run(50)
    assert raft.progress[follower].match_index < raft.last_index


def test_holder_of_a_lease_can_be_removed() -> None:
    """Its timer and its leader's messages come too late, and writes wait only until the lease ends."""
    cluster, leader, follower, _third = stable_cluster(read_mode="local")
    node, raft = cluster.nodes[follower], cluster.nodes[leader].replicas[1].raft
    assert cluster.run(
        5000, until=lambda: cluster.call(follower, [b"GET", b"a"], write=False) and raft.grants
    )
    node.hosted.stop_deleted(1)
    node.on_frame(leader, 1, RevokeLease(raft.term))
    node.on_frame(leader, 1, InstallSnapshotReply(raft.term, 1, 1, 0, False))
    assert cluster.call(leader, [b"SET", b"a", b"1"], write=True) == [b"+OK\r\n"]
    assert cluster.call(follower, [b"GET", b"a"], write=False) == [b"$1\r\n1\r\n"]


def test_store_that_the_log_has_overtaken_is_not_installed(made: Make) -> None:
    cluster = made(1, "btree", settings={"log_tail_bytes": 0})
    cluster.elect()
    cluster.run(2000)
    leader = cluster.leader()
    heir, late = others(cluster, leader)
    cluster.crash(late)
    fill(cluster, leader, 10)
    cluster.nodes[leader].snapshots.make(cluster.nodes[leader].replicas[1])
    assert cluster.run(2000, until=lambda: cluster.disks[leader].group(1).first_index > 10)
    node = cluster.start(late)
    incoming = node.snapshots.receiver.incoming
    assert cluster.catch(5000, lambda: 1 in incoming and incoming[1].is_installing)
    with patch.object(cluster.workers[late], "step", return_value=False):
        _overtake_snapshot(cluster, leader, heir, late)
    assert cluster.run(2000, until=lambda: not incoming)
    assert not node.hosted.installed_count
    assert len(list(cluster.path.glob(f"{late}/*/1/*"))) == 1
    check_equal(cluster)


def test_late_work_for_a_removed_group_is_ignored() -> None:
    """Timers, threads and the uses of keys may all outlive the group that they name."""
    cluster = Cluster(size=4, settings={"replication_factor": 3})
    cluster.elect()
    node = cluster.nodes[cluster.leader()]
    gateway = node.gateways[1]
    node.hosted.stop_deleted(1)
    del node.gateways[1]
    gateway.close()
    node.work.wake(gateway)
    gateway.reads._ask_spare_replicas()
    node.divisions._apply_again(1)
    assert not node.work.to_apply
    node.flush()
    assert not node.work.to_pump
    assert node.key_usage._shares(KeysUsed(usage.uses_of([b"a"]))) == []


def test_stale_replies_to_chunks_do_not_multiply_the_snapshot(made: Make) -> None:
    cluster = made(1, "hash", settings={"log_tail_bytes": 0, "snapshot_log_bytes": 8192})
    cluster.elect()
    leader = cluster.leader()
    late, node = others(cluster, leader)[0], cluster.nodes[leader]
    cluster.crash(late)
    fill(cluster, leader, 200)
    cluster.run(3000)
    cluster.start(late)
    assert cluster.catch(5000, lambda: any(in_transit(InstallSnapshot, cluster, leader, late)))
    chunk = in_transit(InstallSnapshot, cluster, leader, late)[0]
    for _ in range(50):
        node.on_frame(late, 1, InstallSnapshotReply(chunk.term, chunk.index, chunk.snapshot_term, 0, False))
    assert len(in_transit(SnapshotOffer, cluster, leader, late)) <= 1
    run_until_converged(cluster)


def in_transit(kind: type, cluster: Cluster, sender: int, receiver: int) -> list:
    return [
        each for group, each in cluster.links[sender, receiver].queue if type(each) is kind and group == 1
    ]

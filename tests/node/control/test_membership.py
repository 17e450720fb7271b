"""Nodes that join and leave, and groups that change their nodes, on real node logic."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from redraft.node.runtime.context import NoClients
from redraft.raft.entry import HardState
from redraft.replica.topology_applier import reason_of
from redraft.topology.state import Forget, Place, Remove
from tests.rules import checks, cluster_rules, request_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest
from tests.support.node.membership import WITHIN_MS, grown, settles, voters, write

SEEDS = pytest.mark.parametrize("seed", seeds(1, 5))


@SEEDS
def test_join_makes_every_node_follow_the_topology(seed: int) -> None:
    """A new node gets the topology like any group's state, votes when it has caught up, serves clients."""
    print(f"seed {seed}")
    cluster = Cluster(size=3, seed=seed)
    cluster.elect()
    number = cluster.join(2)
    cluster.elect()
    assert cluster.run(
        WITHIN_MS,
        until=lambda: voters(cluster, 0) == {1, 2, 3, 4} and 0 in cluster.nodes[number].replicas,
    )
    assert cluster.run(
        WITHIN_MS,
        until=lambda: all(len(node.topology.cluster.members) == 4 for node in cluster.nodes.values()),
    )
    write(cluster, 1, at=number)
    assert cluster.call(number, [b"GET", b"k0"], write=False)[0].endswith(b"v\r\n")


def test_second_node_gets_replicas_of_all_groups() -> None:
    """One node becomes three with three replicas each, and then survives the first one's death."""
    cluster = Cluster(size=1, groups=2)
    cluster.elect()
    write(cluster, 20)
    cluster.join(1)
    cluster.join(1)
    settles(cluster, 1, 1, 2, 3)
    settles(cluster, 2, 1, 2, 3)
    assert cluster.run(WITHIN_MS, until=lambda: voters(cluster, 0) == {1, 2, 3})
    cluster.crash(1)
    assert cluster.call(3, [b"GET", b"k7"], write=False)[0].endswith(b"v\r\n")


@SEEDS
def test_group_changes_its_nodes_during_writes(seed: int) -> None:
    """All its replicas move, step by step; every write is answered, and none is lost."""
    print(f"seed {seed}")
    cluster = Cluster(size=3, groups=1, seed=seed)
    cluster.elect()
    write(cluster, 30)
    for _ in range(3):
        cluster.join(1)
    requests: list[RecordedRequest] = []

    def busy(done: Callable[[], bool]) -> None:
        def look() -> bool:
            if not requests or requests[-1].replies is not None:
                requests.append(cluster.ask(1 + len(requests) % 6, [b"INCR", b"n"], write=True))
            return done()

        assert cluster.run(WITHIN_MS, until=look)

    assert reason_of(cluster.change(2, Place(1, (4, 5, 6)))) is None
    busy(lambda: voters(cluster, 1) == {4, 5, 6})
    cluster.run(2000)
    replies = [request.replies for request in requests]
    assert replies == [[b":%d\r\n" % (number + 1)] for number in range(len(replies))]
    settles(cluster, 1, 4, 5, 6)
    assert cluster.leader(1) == 4, "the preferred leader comes first"
    assert cluster.call(1, [b"GET", b"k29"], write=False)[0].endswith(b"v\r\n")


@checks(cluster_rules.DROPPED_REPLICA_NEVER_VOTES)
def test_replica_that_comes_back_to_a_node_starts_blank() -> None:
    """A dropped replica leaves its term and vote; a new one starts with a snapshot."""
    cluster = grown()
    write(cluster, 30)
    cluster.change(1, Place(1, (1, 2, 4)))
    settles(cluster, 1, 1, 2, 4)
    assert cluster.memories[3].dropped == {1}
    log = cluster.disks[3].group(1)
    assert log.last_index == log.first_index - 1
    assert log.hard_state != HardState()
    write(cluster, 30)
    cluster.change(1, Place(1, (3, 2, 1)))
    settles(cluster, 1, 1, 2, 3)
    assert cluster.memories[3].dropped == set()
    cluster.crash(1)
    assert cluster.call(3, [b"GET", b"k29"], write=False)[0].endswith(b"v\r\n")


@checks(cluster_rules.DROPPED_REPLICA_NEVER_VOTES)
def test_replica_whose_drop_was_interrupted_is_never_opened() -> None:
    """A crash between the mark and the empty log: what is left must not vote with less than it had."""
    cluster = grown()
    write(cluster, 5)
    cluster.memories[3].mark_dropped(1)  # and no more
    cluster.crash(3)
    assert cluster.disks[3].group(1).last_index > 1
    node = cluster.start(3)
    assert 1 not in node.replicas
    log = cluster.disks[3].group(1)
    assert log.last_index == log.first_index - 1
    cluster.run(5000, until=lambda: 1 in node.replicas and not node.replicas[1].raft.is_uninitialized)
    assert cluster.memories[3].dropped == set(), "it is still placed here, so its leader gave it a snapshot"


@SEEDS
def test_node_can_be_removed_alive_or_dead(seed: int) -> None:
    """Its replicas go to other nodes, it is no member any more, and its id is never used again."""
    print(f"seed {seed}")
    cluster = Cluster(size=3, groups=2, seed=seed)
    cluster.elect()
    write(cluster, 10)
    number = cluster.join(1)
    dead = seed % 2 == 0
    if dead:
        cluster.crash(3)
    assert reason_of(cluster.change(1, Remove(3))) is None
    settles(cluster, 1, 1, 2, number)
    settles(cluster, 2, 1, 2, number)
    gone = lambda: all(  # noqa: E731
        len(node.topology.cluster.members) == 3 for number, node in cluster.nodes.items() if number != 3
    )
    assert cluster.run(WITHIN_MS, until=gone)
    assert cluster.run(WITHIN_MS, until=lambda: voters(cluster, 0) == {1, 2, 4})
    if not dead:
        assert cluster.nodes[3].topology.removed
    assert "removed already" in str(reason_of(cluster.change(2, Remove(3))))
    assert cluster.join(2) == 5
    assert cluster.call(2, [b"GET", b"k9"], write=False)[0].endswith(b"v\r\n")


@checks(cluster_rules.EVERY_NODE_REMOVABLE)
def test_leader_of_all_groups_can_be_removed() -> None:
    """It hands over all groups, learns that it is no member, and the cluster keeps working."""
    cluster = grown(joined=1)
    for group in (1, 2):
        cluster.change(1, Place(group, (1, 2, 3)))
    assert cluster.run(WITHIN_MS, until=lambda: {cluster.leader(group) for group in (0, 1, 2)} == {1})
    assert reason_of(cluster.change(1, Remove(1))) is None
    settles(cluster, 1, 4, 2, 3)
    settles(cluster, 2, 4, 2, 3)
    assert cluster.run(WITHIN_MS, until=lambda: cluster.nodes[1].topology.removed)
    cluster.crash(1)
    write(cluster, 3, at=2)


def test_two_nodes_can_be_removed_at_once() -> None:
    """Five nodes become three at once."""
    cluster = grown(joined=2)
    cluster.change(1, Remove(2))
    cluster.change(1, Remove(3))
    for group in (1, 2):
        settles(cluster, group, 1, 4, 5)
    assert cluster.run(WITHIN_MS, until=lambda: len(cluster.nodes[1].topology.cluster.members) == 3)
    assert cluster.run(WITHIN_MS, until=lambda: voters(cluster, 0) == {1, 4, 5})


def test_member_that_was_down_catches_up_with_the_topology() -> None:
    """A node that was down during joins, placements and a removal knows the cluster of today."""
    cluster = grown(joined=1)
    write(cluster, 10)
    cluster.crash(3)
    cluster.change(1, Place(1, (1, 2, 4)))
    assert cluster.run(WITHIN_MS, until=lambda: voters(cluster, 1) == {1, 2, 4})
    write(cluster, 40)
    cluster.join(1)
    cluster.start(3)
    settles(cluster, 1, 1, 2, 4)
    assert len(cluster.nodes[3].topology.cluster.members) == 5
    log = cluster.disks[3].group(1)
    assert log.last_index == log.first_index - 1, "it could not know by its own log that it is out"
    assert cluster.call(3, [b"GET", b"k39"], write=False)[0].endswith(b"v\r\n")


def test_placement_on_a_dead_node_can_be_replaced() -> None:
    """The group serves all the time, and does not wait for the dead node's replica."""
    cluster = grown(joined=2)
    cluster.crash(4)
    cluster.change(1, Place(1, (1, 2, 4)))
    cluster.run(3000)
    assert voters(cluster, 1) == {1, 2, 3}
    write(cluster, 3)
    assert "still moving" in str(reason_of(cluster.change(1, Place(1, (1, 2, 5)))))
    assert reason_of(cluster.change(1, Place(1, (1, 2, 5), replacing=True))) is None
    settles(cluster, 1, 1, 2, 5)


def test_member_with_replicas_can_not_be_forgotten() -> None:
    """Only a node that has left all groups is forgotten."""
    cluster = grown(joined=0)
    assert "a member still" in str(reason_of(cluster.change(1, Forget(3))))


def test_reads_on_a_learner_go_to_the_leader() -> None:
    """A learner would keep its clients waiting until it has caught up."""
    cluster = grown(joined=1)
    write(cluster, 50)
    cluster.change(1, Place(1, (1, 2, 3, 4)))
    node = cluster.nodes[4]
    assert cluster.run(WITHIN_MS, until=lambda: 1 in node.replicas and not node.replicas[1].is_voter)
    assert cluster.call(4, [b"GET", b"k49"], write=False, within_ms=300)[0].endswith(b"v\r\n")
    settles(cluster, 1, 1, 2, 3, 4)


def test_ports_are_announced() -> None:
    """Nodes put their ports into the topology, which has none of other nodes at first."""
    cluster = grown(joined=1)

    def announced() -> bool:
        nodes = cluster.nodes[4].topology.current.nodes
        return [node.primary_port for node in nodes] == [8001, 8002, 8003, 8004]

    assert cluster.run(WITHIN_MS, until=announced)


@checks(request_rules.SESSIONS_END_THROUGH_LOG)
def test_sessions_of_a_removed_node_end_in_every_group() -> None:
    """Their replies are not kept for ever, and batches still under way do not execute."""
    cluster = grown(joined=1)
    for group in (1, 2):
        write(cluster, 1, at=3, group=group)
    cluster.change(1, Remove(3))

    def ended() -> bool:
        return all(
            3 not in replica.applier.sessions.open_origins()
            for number, node in cluster.nodes.items()
            for replica in node.replicas.values()
            if number != 3
        )

    assert not ended()
    assert cluster.run(WITHIN_MS, until=ended)


def test_front_end_learns_of_a_changed_map() -> None:
    """It is called for each change, when the node has the new map."""
    cluster = Cluster(size=3, groups=2)
    cluster.elect()
    node = cluster.nodes[2]
    maps: list[object] = []

    class Side(NoClients):
        def map_changed(self) -> None:
            maps.append(node.topology.cluster)

    before, node.api.clients = node.topology.cluster, Side()
    cluster.join(1)
    assert cluster.run(WITHIN_MS, until=lambda: bool(maps))
    assert maps[-1] is node.topology.cluster is not before

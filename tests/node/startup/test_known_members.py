"""The check of members: unknown, newer, removed and wiped nodes."""

from __future__ import annotations

import pytest

from redraft.commands.semantics import NEWEST
from redraft.node.startup.known_members import KnownMembers
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor, Purpose, RefusalKind
from redraft.topology.records import Topology
from redraft.topology.state import Command, Forget, Remove, Settled, apply
from tests.rules import checks, cluster_rules
from tests.support.topologies import join, member, new_topology


def descriptor(
    number: int, *, node_id: int = 0, port: int = 0, cluster_id: str = "c", stage: str = "formed"
) -> NodeDescriptor:
    return NodeDescriptor(
        hex_id=f"{number:040x}",
        incarnation=1,
        host="10.0.0.1",
        client_port=port or 7000 + number,
        primary_port=8500,
        replica_port=9500,
        peer_port=17500,
        stage=BootstrapStage(stage),
        cluster_id=cluster_id,
        bootstrap_settings="",
        software="",
        node_id=node_id,
        semantics=NEWEST,
    )


def after(topology: Topology, *commands: Command) -> Topology:
    for command in commands:
        topology, _answer = apply(topology, command, topology.epoch + 1)
    return topology


def without_node_3() -> Topology:
    leaving = after(new_topology(groups=1), Remove(3))
    return after(leaving, Settled(1, leaving.epoch), Forget(3))


def members(topology: Topology) -> KnownMembers:
    return KnownMembers("c", "10.0.0.1:7001", topology, [member(1), member(2), member(3)])


def kind(known: KnownMembers, shown: NodeDescriptor, purpose: Purpose = Purpose.LINK) -> str:
    refusal = known.check_peer(shown, purpose)
    return refusal.kind if refusal is not None else ""


def test_known_members_have_their_last_known_ports() -> None:
    """Ports that the topology does not have are those of the last descriptor."""
    known = members(new_topology())
    assert not kind(known, descriptor(2, node_id=2))
    assert not known.peer_seen(descriptor(2, node_id=2)), "the members did not change"
    assert known.map().member(2).primary_port == 8500
    assert known.map().member(3).primary_port == 8000


def test_known_members_keep_their_id_after_a_late_handshake() -> None:
    """A founder has no id in its first handshakes.  With id 0 it would never be dialled."""
    known = members(new_topology())
    known.peer_seen(descriptor(3, cluster_id="", stage="new"))
    assert [each.node_id for each in known.members()] == [1, 2, 3]


def test_known_members_accept_nodes_newer_than_the_topology() -> None:
    """Otherwise a node that was down while others joined could never connect to them."""
    known = members(new_topology())
    newcomer = descriptor(11, node_id=5)
    assert not kind(known, newcomer)
    assert known.peer_seen(newcomer)
    assert not known.peer_seen(newcomer), "the second time nothing changes"
    assert [each.node_id for each in known.members()] == [1, 2, 3, 5]
    assert known.update(after(new_topology(), join(10)))
    assert [each.node_id for each in known.members()] == [1, 2, 3, 4, 5]
    assert known.update(after(new_topology(), join(10), join(11)))
    assert [each.node_id for each in known.members()] == [1, 2, 3, 4, 5]


def test_known_members_ignore_older_topologies() -> None:
    """An older topology, read from the log at startup, is ignored."""
    known = members(without_node_3())
    assert not known.update(new_topology())
    assert len(known.members()) == 2


@checks(cluster_rules.DROPPED_REPLICA_NEVER_VOTES)
def test_known_members_refuse_removed_nodes() -> None:
    """Also if another node has its address now."""
    known = members(without_node_3())
    refusal = known.check_peer(descriptor(3, node_id=3), Purpose.INTRODUCE)
    assert refusal is not None
    assert refusal.kind == RefusalKind.REMOVED
    assert "Node 3 at 10.0.0.1:7003 was removed" in refusal.reason
    known.update(after(known.topology, join(12, port=7003)))
    assert kind(known, descriptor(3, node_id=3)) == RefusalKind.REMOVED
    assert not kind(known, descriptor(12, node_id=4, port=7003))


def test_known_members_refuse_unknown_wiped_and_foreign_nodes() -> None:
    """Each one gets its own reason."""
    known = members(new_topology())
    assert kind(known, descriptor(9, cluster_id="", stage="new")) == RefusalKind.CLUSTER
    assert kind(known, descriptor(9, cluster_id="", stage="new", port=7002)) == RefusalKind.WIPED
    assert kind(known, descriptor(2, node_id=2, cluster_id="d")) == RefusalKind.CLUSTER
    assert not kind(known, descriptor(9, cluster_id="", stage="new"), Purpose.JOIN)


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
@pytest.mark.parametrize("stage", ["new", "formed"])
def test_known_members_detect_restored_directories(stage: str) -> None:
    """A member with the stage NEW has lost its votes."""
    assert members(new_topology()).is_rolled_back(descriptor(2, stage=stage)) == (stage == "new")


def test_known_members_accept_a_newer_topology_of_the_same_epoch() -> None:
    """Otherwise a new node misses a Remove in the same entry as its Join.  (Found by the simulator.)"""
    before = new_topology()
    told, _id = apply(before, join(11), before.epoch + 1)
    whole, _epoch = apply(told, Remove(3), before.epoch + 1)
    assert told.epoch == whole.epoch
    known = members(told)
    assert known.update(whole)
    assert known.topology == whole
    assert not known.update(whole), "the second time nothing changes"

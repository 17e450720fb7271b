"""Gives a fake node the map of a large cluster."""

from __future__ import annotations

from redraft.topology.cluster_map import ClusterMap, Group, Member, initial_map
from tests.support.server.fake_node import FakeNode

MEMBERS = [Member(n, f"{n:040x}", "127.0.0.1", 6378 + n, 7378 + n, 8378 + n, 16378 + n) for n in range(1, 8)]


def node_of(groups: int) -> FakeNode:
    """A node of seven, each of which leads its share."""
    node = FakeNode(members=MEMBERS, contexts={})
    show(node, initial_map("c", MEMBERS, groups=groups, replication_factor=3))
    node.led_by = {group.group_id: group.voters[0] for group in node.map.groups}
    return node


def show(node: FakeNode, cluster: ClusterMap) -> None:
    """Let a node have another map."""
    node.map, node.group_of_slot = cluster, cluster.group_of_slot


def put(node: FakeNode, at: int, group: Group) -> tuple[Group, ...]:
    return (*node.map.groups[:at], group, *node.map.groups[at + 1 :])

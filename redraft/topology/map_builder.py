"""Builds the cluster map from the topology."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from msgspec import UNSET

from redraft.topology.changes import edit_of
from redraft.topology.cluster_map import ClusterMap, Group, Member
from redraft.topology.records import GROUP_ID, GroupRecord, NodeRecord, Topology
from redraft.topology.slots import owner_table, owner_table_after, slot_count
from redraft.topology.state import TOPOLOGY_GROUP, topology_group_placement


class MappedTopology(NamedTuple):
    """A topology and the map that was built from it."""

    topology: Topology
    map: ClusterMap


def build_map(
    topology: Topology,
    cluster_id: str,
    met: Mapping[str, Member],
    before: MappedTopology | None = None,
    *,
    has_met_others: bool = False,
) -> ClusterMap:
    """Return the map of a topology.

    Ports that a member has not announced are taken from `met`, the members by hex id as they introduced
    themselves.  With `before`, what is unchanged is the same object in both maps, which saves most of the
    work: of ten thousand groups one or two have changed.  `has_met_others` means that `met` has changed since
    `before`.
    """
    if before is None or has_met_others or topology.nodes != before.topology.nodes:
        members = tuple(_member(node, met.get(node.hex_id)) for node in topology.nodes)
    else:
        members = before.map.members
    if before is None:
        groups = tuple(_group(topology, record) for record in topology.groups)
        owners = owner_table([(group.group_id, group.slots) for group in groups])
    else:
        groups, owners = _updated(topology, before)
        if not topology.gathering.has_leaders_of(before.topology.gathering):
            groups = tuple(_group(topology, record) for record in topology.groups)
    return ClusterMap(topology.epoch, cluster_id, members, groups, owners)


def topology_group(topology: Topology) -> Group:
    """Return the topology group as a `Group`; it owns no slots."""
    return Group(TOPOLOGY_GROUP, (), topology_group_placement(topology)[0])


def _updated(topology: Topology, before: MappedTopology) -> tuple[tuple[Group, ...], list[int]]:
    """Return the groups and the owner table, reusing what has not changed since `before`."""
    edit = edit_of(before.topology.groups, topology.groups, GROUP_ID).converted(partial(_group, topology))
    known, owners = before.map.groups, before.map.group_of_slot
    if not edit:
        return known, owners
    moved = [(known[at], new) for at, new in edit.replaced if new.slots != known[at].slots]
    lost = [old.slots for old, _ in moved] + [known[at].slots for at in edit.removed]
    owned = [(new.group_id, new.slots) for new in (*(new for _, new in moved), *edit.appended) if new.slots]
    groups = list(known)
    edit.apply(groups)
    return tuple(groups), owner_table_after(owners, lost, owned) if owned or any(lost) else owners


def _group(topology: Topology, record: GroupRecord) -> Group:
    """Build a group's map entry, preferring a shared leader if the layout has any.

    The first voter of the placement remains the primary for cluster clients.  A group whose replicas are
    moving keeps its own leader, so that many nodes can send snapshots at once.  So does a group with a single
    slot, which non-cluster clients hardly use.
    """
    layout = topology.gathering
    if layout.leader is UNSET or record.reconfiguring:
        return Group(record.group_id, record.slots, record.voters, record.initial)
    voters = record.voters
    if slot_count(record.slots) != 1:
        leader = next(filter(voters.__contains__, layout.leaders), 0)
        voters = tuple(sorted(voters, key=lambda voter: voter != leader))
    return Group(record.group_id, record.slots, voters, record.initial, record.voters[0])


def _member(node: NodeRecord, met: Member | None) -> Member:
    return Member(
        node.node_id,
        node.hex_id,
        node.host,
        node.client_port,
        node.primary_port or (met.primary_port if met else 0),
        node.replica_port or (met.replica_port if met else 0),
        node.peer_port or (met.peer_port if met else 0),
        node.announced,
    )

"""The initial cluster: the members and settings with which a cluster was bootstrapped.

The cluster id is a hash of those members and settings, and node ids run from 1 to n in address order, so all
founders derive the same ids independently.  Every member stores the initial cluster, even if it joined later.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import zip_longest

import msgspec
from msgspec.structs import replace

from redraft.base.address import Address
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.identity_file import (
    FORMAT,
    GATHERED_FORMAT,
    LOCATED_FORMAT,
    LOCATED_GATHERED_FORMAT,
    Identity,
    MemberRecord,
)
from redraft.node.startup.known_members import KnownMembers
from redraft.topology.cluster_map import Member, initial_map
from redraft.topology.records import Gathering, Topology
from redraft.topology.slots import SLOTS, SlotRanges, contiguous_ranges, subtract_ranges
from redraft.topology.state import initial_topology


@dataclass(frozen=True, slots=True)
class InitialCluster:
    """The members and settings with which the cluster was formed, and this node's id."""

    cluster_id: str
    node_id: int
    members: tuple[Member, ...]
    groups: int
    replication_factor: int
    gathered: bool = False
    localities: tuple[str, ...] = ()

    @property
    def topology(self) -> Topology:
        """The initial state of the topology group, the same on every node."""
        first = initial_map(
            self.cluster_id,
            self.members,
            groups=self.groups,
            replication_factor=self.replication_factor,
            localities=self.localities,
        )
        topology = initial_topology(first, self.replication_factor)
        nodes = tuple(
            replace(node, stored_locality=locality or msgspec.UNSET)
            for node, locality in zip_longest(topology.nodes, self.localities)
        )
        topology = replace(topology, nodes=nodes)
        return with_gathered_slots(topology) if self.gathered else topology


def gathered_slots(count: int) -> list[SlotRanges]:
    """Return the slots of a new cluster's groups.  The first has all but the middle of each other range."""
    middles = [(first + last) // 2 for first, last in contiguous_ranges(count)[1:]]
    kept = [(slot, slot) for slot in middles]
    return [tuple(subtract_ranges(((0, SLOTS - 1),), kept)), *((each,) for each in kept)]


def with_gathered_slots(topology: Topology) -> Topology:
    """Give nearly all slots of a new cluster to its first group."""
    owned = gathered_slots(len(topology.groups))
    groups = tuple(replace(group, slots=slots) for group, slots in zip(topology.groups, owned, strict=True))
    return replace(topology, groups=groups, stored_gathering=Gathering(home=groups[0].group_id))


class JoinInfo(msgspec.Struct, frozen=True):
    """The cluster's initial configuration and current topology, as sent to a newly admitted node."""

    cluster_id: str
    founders: tuple[MemberRecord, ...]
    groups: int
    replication_factor: int
    topology: Topology
    groups_given: bool = False
    protected: bool = False
    founded_with_users: bool = False
    founding_semantics: int = 0
    gathered: bool = False
    restored: str = ""
    localities: tuple[str, ...] = ()
    secret: str = ""


def format_of(localities: Sequence[str], *, gathered: bool) -> int:
    """Return the oldest format of an identity whose readers derive the right first topology."""
    if localities:
        return LOCATED_GATHERED_FORMAT if gathered else LOCATED_FORMAT
    return GATHERED_FORMAT if gathered else FORMAT


def address_of(member: MemberRecord) -> Address:
    """Return a founding member's original address, with its current peer port."""
    return Address(member.host, member.client_port, member.peer_port)


def cluster_id_of(
    members: Sequence[MemberRecord],
    groups: int,
    replication_factor: int,
    *,
    gathered: bool = False,
    restored: str = "",
    localities: Sequence[str] = (),
) -> str:
    """Derive a cluster's id by hashing its founding members and settings."""
    lines = [
        f"redraft cluster, {groups} groups, replication factor {replication_factor}",
        *["gathered"] * gathered,
        *filter(None, [restored]),
        *localities,
    ]
    lines += [f"{each.node_id} {address_of(each).client} {each.hex_id}" for each in members]
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:40]


def initial_cluster_of(identity: Identity) -> InitialCluster:
    """Return the founding members and settings in an identity, whose stage must be past NEW."""
    members = tuple(
        Member(
            each.node_id,
            each.hex_id,
            each.host,
            each.client_port,
            each.primary_port,
            each.replica_port,
            each.peer_port,
        )
        for each in identity.members
    )
    return InitialCluster(
        identity.cluster_id,
        identity.member_id,
        members,
        identity.groups,
        identity.replication_factor,
        identity.format in {GATHERED_FORMAT, LOCATED_GATHERED_FORMAT},
        identity.localities,
    )


def known_members_of(directory: DataDirectory) -> KnownMembers:
    """Load the cluster's last known members from a data directory."""
    first = initial_cluster_of(directory.identity)
    members = KnownMembers(first.cluster_id, directory.identity.address, first.topology, first.members)
    known = directory.topology
    if known is not None:
        members.update(known)
    return members

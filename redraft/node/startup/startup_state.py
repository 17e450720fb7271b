"""What a node knows of itself and its cluster when it starts."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Protocol

from redraft.base.address import NOT_ANNOUNCED, Address, AnnouncedAddress
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.commands.semantics import NEWEST
from redraft.node.startup.known_members import KnownMembers
from redraft.raft.configuration import Configuration
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole
from redraft.topology.state import TOPOLOGY_GROUP, topology_group_placement
from redraft.topology.users import UserRecord


class NodeMetadata(Protocol):
    """Metadata that a node keeps on disk.  Changes are durable when a method returns."""

    @property
    def dropped(self) -> Collection[int]:
        """Groups whose replica was dropped here and not created again.  Removed groups stay in it."""
        ...

    def mark_dropped(self, group: int) -> None:
        """Record that a group's replica is about to be dropped."""
        ...

    def clear_dropped(self, group: int) -> None:
        """Record that a group has a new replica here, which started from a snapshot."""
        ...

    @property
    def role(self) -> ClusterRole:
        """The cluster's role, as last saved."""

    def save_role(self, role: ClusterRole) -> None:
        """Save the cluster's role for the next start."""

    def save_topology(self, topology: Topology) -> None:
        """Save a topology for the next start."""
        ...

    @property
    def wall_offset_ms(self) -> float | None:
        """The wall clock minus the monotonic one, as saved since the machine started; None if it was not."""
        ...

    def save_wall_offset(self, offset_ms: float) -> None:
        """Save `wall_offset_ms`, unless that is impossible now."""
        ...

    @property
    def semantics(self) -> int:
        """The semantics version that the cluster used, as last saved; it never goes back."""
        ...

    def save_semantics(self, version: int) -> None:
        """Save `semantics`, unless that is impossible now."""
        ...


@dataclass(frozen=True)
class AccessSettings:
    """What decides who gets in, besides the cluster's users; the flags are those of `Identity`."""

    protected: bool = False
    founded_with_users: bool = False
    users: dict[bytes, UserRecord] | None = field(default=None, repr=False)
    """Those of `aclfile` and `requirepass`."""
    local_password: bytes = field(default=b"", repr=False)
    host_addresses: frozenset[str] = frozenset()
    """In a container, where the clients on its host come from."""


@dataclass(frozen=True)
class StartupState:
    """A node's id, cluster and metadata; `initial_topology` is the first state of the topology group."""

    node_id: int
    initial_topology: Topology
    known_members: KnownMembers
    metadata: NodeMetadata
    ports: tuple[int, int, int]
    """The primary, replica and peer port of this node."""
    announced: AnnouncedAddress = NOT_ANNOUNCED
    """The address that is announced to clients."""
    groups_given: bool = False
    """Whether the initial number of groups was given, not left at its default."""
    access: AccessSettings = field(default_factory=AccessSettings)
    address: Address | None = None
    """The address of this node, if the topology may have another one."""
    founding_semantics: int = NEWEST
    """As in `Identity`."""

    @property
    def groups_chosen(self) -> int:
        """The initial number of groups if somebody chose it, else 0: any but the default one was chosen."""
        groups = len(self.initial_topology.groups)
        default = SETTING_BY_NAME["groups"].default
        return groups if self.groups_given or groups != default else 0

    def initial_configuration(self, group: int) -> Configuration:
        """The configuration with which a group's log starts here; empty if this node is no initial voter."""
        if group == TOPOLOGY_GROUP:
            voters, learners = topology_group_placement(self.initial_topology)
        else:
            initial, current = self.initial_topology.group(group), self.known_members.topology.group(group)
            voters, learners = (initial.voters if initial is not None else ()), ()
            if current is not None and current.birth is not None:
                voters = ()  # its log does not begin with an empty state
            elif current is not None and current.initial_voters:
                voters = current.initial_voters
        configuration = Configuration(voters, (), learners)
        return configuration if self.node_id in configuration.nodes else Configuration()

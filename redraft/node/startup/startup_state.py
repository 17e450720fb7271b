"""The facts about itself and its cluster with which a node starts."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Protocol

from redraft.base.address import NOT_ANNOUNCED, Address, AnnouncedAddress
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.wiring import unwired
from redraft.commands.semantics import NEWEST
from redraft.node.startup.known_members import KnownMembers
from redraft.raft.configuration import Configuration
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole
from redraft.topology.state import TOPOLOGY_GROUP, topology_group_placement
from redraft.topology.users import UserRecord


class NodeMetadata(Protocol):
    """The metadata that a node keeps on disk.  Changes are durable on return, unless noted otherwise."""

    @property
    def dropped(self) -> Collection[int]:
        """The groups whose local replica was dropped and not recreated, including deleted groups."""
        ...

    def mark_dropped(self, group: int) -> None:
        """Record that a group's replica is about to be dropped."""
        ...

    @property
    def discarded(self) -> Collection[int]:
        """The groups whose local replica may have discarded its state to make room for a snapshot."""
        ...

    def mark_discarded(self, group: int) -> None:
        """Record that a group's replica is about to discard its state."""
        ...

    def clear_dropped(self, group: int) -> None:
        """Clear both marks of a group, because it has a state here again, which came from a snapshot."""
        ...

    @property
    def role(self) -> ClusterRole:
        """The last saved role of the cluster, primary or standby."""

    def save_role(self, role: ClusterRole) -> None:
        """Save whether the cluster is a primary or a standby, for the next start."""

    @property
    def promise_ms(self) -> int:
        """The saved length of the node's promises not to vote (`redraft.node.peers.kept_promise`)."""

    def save_promise(self, promise_ms: int) -> None:
        """Save the length of the node's promises not to vote."""

    def save_topology(self, topology: Topology) -> None:
        """Save a topology for the next start."""
        ...

    @property
    def wall_offset_ms(self) -> float | None:
        """The saved offset of the wall clock from the monotonic clock, or None if it predates this boot."""
        ...

    def save_wall_offset(self, offset_ms: float) -> None:
        """Save the wall clock's offset from the monotonic clock, on a best-effort basis."""
        ...

    @property
    def semantics(self) -> int:
        """The cluster's last saved semantics version, which never decreases."""
        ...

    def save_semantics(self, version: int) -> None:
        """Save the cluster's semantics version, on a best-effort basis."""
        ...


@dataclass(frozen=True)
class AccessSettings:
    """A node's local inputs to client authentication.  `Identity` documents the two flags."""

    protected: bool = False
    founded_with_users: bool = False
    users: dict[bytes, UserRecord] | None = field(default=None, repr=False)
    """The users configured through `aclfile`, `user` lines or `requirepass`, or None if there are none."""
    local_password: bytes = field(default=b"", repr=False)
    host_addresses: frozenset[str] = frozenset()
    """In a container, the source addresses of clients that connect from the container's host."""
    applied: dict[bytes, UserRecord] | None = field(default=None, repr=False)
    """The configured users that were applied last, if `users` differs from them."""
    save_applied: Callable[[dict[bytes, UserRecord]], None] = unwired
    new_secret: str = field(default="", repr=False)
    """A random secret to propose if the cluster needs one, or "" if the node has a configured secret."""
    save_secret: Callable[[str], None] = unwired


@dataclass(frozen=True)
class StartupState:
    """A node's id, cluster and metadata.  `initial_topology` is the topology group's first state."""

    node_id: int
    initial_topology: Topology
    known_members: KnownMembers
    metadata: NodeMetadata
    ports: tuple[int, int, int]
    """The primary, replica and peer port of this node."""
    announced: AnnouncedAddress = NOT_ANNOUNCED
    """The address that is announced to clients."""
    groups_given: bool = False
    """Whether the initial number of groups was set explicitly."""
    access: AccessSettings = field(default_factory=AccessSettings)
    address: Address | None = None
    """This node's current address, used to correct the topology if the node has moved."""
    founding_semantics: int = NEWEST
    """The newest semantics version that all founders of the cluster supported."""
    is_restored: bool = False
    """Whether the cluster was founded from a backup, which by default gives it a group for each node."""

    @property
    def groups_chosen(self) -> int:
        """The initial number of groups if it was explicit or differs from the default, and otherwise 0."""
        groups = len(self.initial_topology.groups)
        default = SETTING_BY_NAME["groups"].default
        return groups if self.groups_given or (groups != default and not self.is_restored) else 0

    def initial_configuration(self, group: int) -> Configuration:
        """Return the Raft configuration with which a group's empty log starts.

        The configuration is empty if this node is not an initial member, or if the group was split off.
        """
        if group == TOPOLOGY_GROUP:
            voters, learners = topology_group_placement(self.initial_topology)
        else:
            initial, current = self.initial_topology.group(group), self.known_members.topology.group(group)
            voters, learners = (initial.voters if initial is not None else ()), ()
            if current is not None and current.birth is not None:
                voters = ()  # A split-off group doesn't start from an empty state.
            elif current is not None and current.initial_voters:
                voters = current.initial_voters
        configuration = Configuration(voters, (), learners)
        return configuration if self.node_id in configuration.nodes else Configuration()

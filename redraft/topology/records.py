"""The topology as data: nodes, groups, migrations of slots, and their encoding.

The encoding is msgpack with field names, so the encoded name of a field is a format: it is stored in
snapshots of the topology group and in each node's topology cache.  A field that is renamed keeps its encoded
name (`field(name=...)`); a new field needs a default, for topologies that were encoded before it existed.

Records are immutable.  How commands change them is in `redraft.topology.state`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from operator import attrgetter, indexOf
from typing import Final, TypeVar

import msgspec
from msgspec import field
from msgspec.structs import replace

from redraft.base.address import NOT_ANNOUNCED, AnnouncedAddress, join_host_port
from redraft.topology.slots import SlotRanges
from redraft.topology.users import INITIAL_ACL, AclRecord

FORMAT: Final = 1
INITIAL_EPOCH: Final = 1
"""The epoch of the topology that follows from the initial configuration alone."""

NODE_ID: Final = attrgetter("node_id")
GROUP_ID: Final = attrgetter("group_id")

Record = TypeVar("Record")


class NodeRecord(msgspec.Struct, frozen=True):
    """A member of the cluster; its ports but for the client port are 0 until it has announced them.

    `leaving`: it is being removed.  `draining`: it stays a member but should hold no replica, as far as other
    nodes can take them (the balancer moves them: `redraft.node.balancer.replica_balance`).
    """

    node_id: int
    hex_id: str
    host: str
    client_port: int
    primary_port: int = 0
    replica_port: int = 0
    peer_port: int = 0
    leaving: bool = False
    announced: AnnouncedAddress = NOT_ANNOUNCED
    draining: bool = False
    stored_locality: str | msgspec.UnsetType = field(name="locality", default=msgspec.UNSET)
    """Not encoded unless there is one, so that releases without localities get the same bytes."""
    stored_machine: str | msgspec.UnsetType = field(name="machine", default=msgspec.UNSET)
    stored_process: int | msgspec.UnsetType = field(name="process", default=msgspec.UNSET)
    """Neither is encoded for a node that has named no other machine than its own."""

    @property
    def machine(self) -> str:
        """The id of the node's machine (`redraft.topology.machines`)."""
        return self.stored_machine or self.hex_id

    @property
    def process(self) -> int:
        """The node's number among the processes of its machine."""
        return self.stored_process or 0

    @property
    def locality(self) -> str:
        """Where the node stands (`redraft.base.locality`), "" if it has not said so."""
        return self.stored_locality or ""

    @property
    def address(self) -> str:
        """The client address, `HOST:PORT`, by which users know the node."""
        return join_host_port(self.host, self.client_port)


class Birth(msgspec.Struct, frozen=True):
    """The split in place that makes a group: its first state comes from the parent's, not from its log."""

    parent: int
    migration: int


class GroupRecord(msgspec.Struct, frozen=True):
    """A Raft group: the slots it owns and its placement.

    `voters` is the placement: the wanted voters, the preferred leader first.  `placed` is the epoch of the
    last change of it that changed nodes, `settled` the newest `placed` that the group's committed
    configuration was equal to.  (`settled_index`, `settled_term`) is the position in the group's log as of
    which it was.

    `dropping`: the group is removed once it owns no slots (`redraft.topology.group_changes`).
    """

    group_id: int
    slots: SlotRanges
    voters: tuple[int, ...]
    placed: int = INITIAL_EPOCH
    settled: int = INITIAL_EPOCH
    settled_index: int = 0
    settled_term: int = 0
    initial: SlotRanges | None = field(name="first", default=None)
    """The slots that the group owned before its first entry; None while `slots` are still the same."""
    initial_voters: tuple[int, ...] = field(name="founders", default=())
    """The configuration that the group's log began with; () for groups of the initial configuration."""
    dropping: bool = False
    stored_birth: Birth | msgspec.UnsetType = field(name="birth", default=msgspec.UNSET)
    """Not encoded for other groups, so that releases without such splits get the same bytes."""

    @property
    def birth(self) -> Birth | None:
        """The split in place that makes or has made the group, if any."""
        return None if self.stored_birth is msgspec.UNSET else self.stored_birth

    @property
    def initial_slots(self) -> SlotRanges:
        """The slots that the group owned before its first entry; its log has every change since."""
        return self.slots if self.initial is None else self.initial

    @property
    def reconfiguring(self) -> bool:
        """Whether the group's configuration is not yet equal to its placement."""
        return self.settled < self.placed


class MigrationRecord(msgspec.Struct, frozen=True):
    """A migration of slots between two groups.  Ids are never reused: the groups' logs refer to them."""

    migration_id: int = field(name="move_id")
    slots: SlotRanges
    source: int
    target: int
    cancelled: bool = False
    accepted: bool = False
    """The target group owns the slots."""
    stored_in_place: bool | msgspec.UnsetType = field(name="in_place", default=msgspec.UNSET)
    """Not encoded unless it is true."""

    @property
    def in_place(self) -> bool:
        """Whether it is a split that copies nothing (docs/internals/splits.md)."""
        return self.stored_in_place is True


class Gathering(msgspec.Struct, frozen=True):
    """The layout that the controller has chosen (`redraft.node.balancer.layout`)."""

    home: int = 0
    """The group in which slots are gathered; 0 while they are spread."""
    spreading: bool = False
    """They are being spread again."""
    changed_ms: int = 0
    """The Unix time at which gathering or spreading last began, or the leader followed its clients."""
    changes: int = 0
    """How often slots were gathered or the leader has moved, less what calm times have taken back."""
    leader: int | msgspec.UnsetType = msgspec.UNSET
    """The node that leads all groups that it has a replica of, from the semantics of release 0.4 on.  It is 0
    while the groups return to their own leaders, and unset afterwards."""


class Topology(msgspec.Struct, frozen=True):
    """The state of the topology group; `epoch` is the index of the last entry that changed it."""

    format: int
    epoch: int
    next_node_id: int
    replication_factor: int
    nodes: tuple[NodeRecord, ...]
    groups: tuple[GroupRecord, ...]
    migrations: tuple[MigrationRecord, ...] = field(name="moves", default=())
    next_group_id: int = 0
    """0 only as encoded by versions in which groups could not be created: see `decode_topology`."""
    next_migration_id: int = field(name="next_move_id", default=0)
    """Above the ids of all migrations so far; one entry may begin several."""
    stored_acl: AclRecord | msgspec.UnsetType = field(name="acl", default=msgspec.UNSET)
    """Not encoded until the users are first changed, so that releases without users get the same bytes."""
    settings: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    """What CONFIG SET has stored for all nodes; not encoded until then."""
    stored_gathering: Gathering | msgspec.UnsetType = field(name="gathering", default=msgspec.UNSET)
    """Not encoded until it is first set, which needs release 0.3 on all nodes."""

    @property
    def gathering(self) -> Gathering:
        """Whether slots are gathered."""
        return Gathering() if self.stored_gathering is msgspec.UNSET else self.stored_gathering

    @property
    def acl(self) -> AclRecord:
        """The users."""
        return INITIAL_ACL if self.stored_acl is msgspec.UNSET else self.stored_acl

    def node(self, node_id: int) -> NodeRecord | None:
        """Return the member with that id, None if there is none."""
        at = position_of(self.nodes, NODE_ID, node_id)
        return self.nodes[at] if at >= 0 else None

    def group(self, group_id: int) -> GroupRecord | None:
        """Return the group with that id, None if there is none."""
        return find_group(self.groups, group_id)

    def migration(self, migration_id: int) -> MigrationRecord | None:
        """Return the migration with that id, None if there is none."""
        return next((each for each in self.migrations if each.migration_id == migration_id), None)

    def was_removed(self, node_id: int) -> bool:
        """Whether a member had that id and was removed; ids are never reused."""
        return 0 < node_id < self.next_node_id and self.node(node_id) is None


def position_of(records: Sequence[Record], id_of: Callable[[Record], int], number: int) -> int:
    """Return where the record with an id is, -1 if there is none.

    Records are in the order of their ids, except for groups that `redraft recover` has replaced.
    """
    at = bisect_left(records, number, key=id_of)
    if at < len(records) and id_of(records[at]) == number:
        return at
    try:
        return indexOf(map(id_of, records), number)
    except ValueError:
        return -1


def find_group(groups: Sequence[GroupRecord], group_id: int) -> GroupRecord | None:
    """Return the group with that id, None if there is none."""
    at = position_of(groups, GROUP_ID, group_id)
    return groups[at] if at >= 0 else None


def with_groups(groups: tuple[GroupRecord, ...], *changed: GroupRecord) -> tuple[GroupRecord, ...]:
    """Return the groups with other records for some of them."""
    if not changed:
        return groups
    records = list(groups)
    for record in changed:
        at = position_of(groups, GROUP_ID, record.group_id)
        assert at >= 0
        records[at] = record
    return tuple(records)


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Topology)


def encode_topology(topology: Topology) -> bytes:
    """Return the topology as bytes; equal topologies give equal bytes on every node."""
    return _encoder.encode(topology)


def decode_topology(encoded: bytes) -> Topology:
    """Read what `encode_topology` returned; raises msgspec.MsgspecError for anything else."""
    topology = _decoder.decode(encoded)
    if topology.format != FORMAT:
        raise msgspec.ValidationError(f"topology of format {topology.format}, this version reads {FORMAT}")
    if not topology.next_group_id:
        return replace(topology, next_group_id=first_free_group_id(topology.groups))
    return topology


def first_free_group_id(groups: Sequence[GroupRecord]) -> int:
    """Return the next group's id in a cluster that has never dropped a group."""
    return max(group.group_id for group in groups) + 1

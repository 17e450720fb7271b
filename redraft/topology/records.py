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
from redraft.base.apply_format import Format
from redraft.topology.slots import SlotRanges
from redraft.topology.users import INITIAL_ACL, AclRecord

FORMAT: Final[Format] = 1
INITIAL_EPOCH: Final[Format] = 1
"""The epoch of the topology that follows from the initial configuration alone."""

NODE_ID: Final = attrgetter("node_id")
GROUP_ID: Final = attrgetter("group_id")

Record = TypeVar("Record")


class NodeRecord(msgspec.Struct, frozen=True):
    """A member of the cluster.  All ports except the client port are 0 until it announces them.

    A `leaving` node is being removed.  A `draining` node stays a member but should hold no replica, as far as
    other nodes can take them (the balancer moves them: `redraft.node.balancer.replica_balance`).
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
    """The node's locality, omitted if empty so that the encoding matches older releases."""
    stored_machine: str | msgspec.UnsetType = field(name="machine", default=msgspec.UNSET)
    stored_process: int | msgspec.UnsetType = field(name="process", default=msgspec.UNSET)
    """The node's process number.  It and the machine id are omitted for a machine's first process."""
    stored_departing: bool | msgspec.UnsetType = field(name="departing", default=msgspec.UNSET)
    """Whether the node `is_departing`.  It is omitted when false."""

    @property
    def is_departing(self) -> bool:
        """Whether the node is drained so that the controller can remove it."""
        return self.stored_departing is True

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
        """The node's locality label (`redraft.base.locality`), or "" if it has none."""
        return self.stored_locality or ""

    @property
    def address(self) -> str:
        """The client address, `HOST:PORT`, by which users know the node."""
        return join_host_port(self.host, self.client_port)


class Birth(msgspec.Struct, frozen=True):
    """Identifies the split in place that created a group, whose initial state comes from its parent."""

    parent: int
    migration: int


class GroupRecord(msgspec.Struct, frozen=True):
    """A Raft group: the slots it owns and its placement.

    `voters` is the placement: the wanted voters, the preferred leader first.  `placed` is the epoch of the
    last change to that set of nodes, and `settled` is the latest such epoch whose placement the group has
    committed.  It had done so as of (`settled_index`, `settled_term`) in its own log.

    A `dropping` group is removed once it owns no slots (`redraft.topology.group_changes`).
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
    """The split in place that created the group, omitted otherwise to match older releases' encoding."""

    @property
    def birth(self) -> Birth | None:
        """The split in place that creates or created the group, or None."""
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
    """Whether the target group has taken ownership of the slots."""
    stored_in_place: bool | msgspec.UnsetType = field(name="in_place", default=msgspec.UNSET)
    """Whether the migration is a split in place.  The encoding omits it when false."""

    @property
    def in_place(self) -> bool:
        """Whether the migration is a split that copies nothing (docs/internals/splits.md)."""
        return self.stored_in_place is True


class Trial(msgspec.Struct, frozen=True):
    """An unused record that releases up to 0.9 wrote.  Replaying their entries must give the same bytes."""

    spreads: bool
    since_ms: int
    nodes: int
    mix: tuple[float, ...]
    commands: float
    waiting: float
    failures: int = 0
    undone_at: float | None = None


class Gathering(msgspec.Struct, frozen=True):
    """The controller's choice to gather slots in one group or to spread them (`node.balancer.layout`)."""

    home: int = 0
    """The group in which slots are gathered; 0 while they are spread."""
    spreading: bool = False
    """Whether previously gathered slots are being spread over the groups again."""
    changed_ms: int = 0
    """The Unix time at which the controller last began to change the layout of slots or leaders."""
    changes: int = 0
    """The number of times that slots were gathered or the shared leader moved, decayed in calm periods."""
    leader: int | msgspec.UnsetType = msgspec.UNSET
    """The node that leads every group of which it has a replica.

    The value is 0 while the groups return to their own leaders, and unset afterward.
    """
    other_leaders: tuple[int, ...] | msgspec.UnsetType = msgspec.UNSET
    """The nodes that lead the groups that `leader` lacks."""
    trial: Trial | msgspec.UnsetType = msgspec.UNSET
    spanned_ms: int | msgspec.UnsetType = msgspec.UNSET
    """While the data is held in one group, the Unix time at which clients were last noted to span slots."""

    @property
    def leaders(self) -> tuple[int, ...]:
        """The shared leaders.  Each group is led by the first of them that has a replica of it."""
        return (self.leader, *(self.other_leaders or ())) if self.leader else ()

    @property
    def is_together(self) -> bool:
        """Whether the slots or the leaders are kept together."""
        return bool(self.leader or (self.home and not self.spreading))

    def has_leaders_of(self, other: Gathering) -> bool:
        return (self.leader, self.other_leaders) == (other.leader, other.other_leaders)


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
    """The id of the next new group.  Old encodings have 0, which `decode_topology` replaces."""
    next_migration_id: int = field(name="next_move_id", default=0)
    """A lower bound on the next migration id.  The log index won't do, as an entry may begin several."""
    stored_acl: AclRecord | msgspec.UnsetType = field(name="acl", default=msgspec.UNSET)
    """The ACL users, omitted until first changed so that the encoding matches older releases."""
    settings: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    """The cluster-wide settings from CONFIG SET, omitted from the encoding until one is set."""
    stored_gathering: Gathering | msgspec.UnsetType = field(name="gathering", default=msgspec.UNSET)
    """The controller's slot layout, omitted until first set."""
    stored_clock_steps_ms: int | msgspec.UnsetType = field(name="clock_steps_ms", default=msgspec.UNSET)
    keeps_groups: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether a manual change has fixed a layout whose groups may have any size, as they still may."""

    @property
    def clock_steps_ms(self) -> int:
        """The steady time minus Unix time, which is 0 until most wall clocks have jumped."""
        return self.stored_clock_steps_ms or 0

    @property
    def gathering(self) -> Gathering:
        """The controller's slot layout, which by default spreads slots over all groups."""
        return Gathering() if self.stored_gathering is msgspec.UNSET else self.stored_gathering

    @property
    def acl(self) -> AclRecord:
        """The ACL users, which initially are just the default user without a password."""
        return INITIAL_ACL if self.stored_acl is msgspec.UNSET else self.stored_acl

    def node(self, node_id: int) -> NodeRecord | None:
        at = position_of(self.nodes, NODE_ID, node_id)
        return self.nodes[at] if at >= 0 else None

    def group(self, group_id: int) -> GroupRecord | None:
        return find_group(self.groups, group_id)

    def migration(self, migration_id: int) -> MigrationRecord | None:
        return next((each for each in self.migrations if each.migration_id == migration_id), None)

    def was_removed(self, node_id: int) -> bool:
        """Return whether `node_id` belonged to a member that has been removed.  Ids are never reused."""
        return 0 < node_id < self.next_node_id and self.node(node_id) is None


def position_of(records: Sequence[Record], id_of: Callable[[Record], int], number: int) -> int:
    """Return the position of the record with id `number`, or -1 if there is none.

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
    at = position_of(groups, GROUP_ID, group_id)
    return groups[at] if at >= 0 else None


def with_groups(groups: tuple[GroupRecord, ...], *changed: GroupRecord) -> tuple[GroupRecord, ...]:
    """Return `groups` with the `changed` records in place of those with the same ids."""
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
    """Decode a topology, or raise msgspec.MsgspecError if it is invalid or has an unknown format."""
    topology = _decoder.decode(encoded)
    if topology.format != FORMAT:
        raise msgspec.ValidationError(f"topology of format {topology.format}, this version reads {FORMAT}")
    if not topology.next_group_id:
        return replace(topology, next_group_id=first_free_group_id(topology.groups))
    return topology


def first_free_group_id(groups: Sequence[GroupRecord]) -> int:
    """Return the next group's id in a cluster that has never dropped a group."""
    return max(group.group_id for group in groups) + 1

"""The state machine of the topology group: members, groups, placements, migrations of slots, users.

`apply` is a pure function of (topology, command, index of its entry), so every node that has applied the same
entries has the same topology.  `redraft.topology.records` has the topology itself.

Invariants:
- Node ids are never reused: an id below `next_node_id` that is not in use belonged to a removed node.  The
  same holds for groups and `next_group_id`.
- The placement of a group is never empty and never has a node that is leaving.  The group's actual Raft
  configuration follows it step by step (`redraft.topology.placement_steps`).
- No placement, nor the wanted voters of the topology group, has two nodes of one machine.
- A node is forgotten only after every group has settled without it.

This module must not know about Raft, clocks, which nodes are alive or who sent a command.  What the topology
alone can't decide (is a majority alive?) is checked before a command is proposed
(`redraft.topology.change_checks`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import takewhile
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from redraft.base.address import NOT_ANNOUNCED, AnnouncedAddress
from redraft.base.apply_format import (
    GROUPS_MAX,
    GROUPS_MAX_0_2,
    NODES_MAX,
    NODES_MAX_0_2,
    TOPOLOGY_VOTERS_FEW,
    TOPOLOGY_VOTERS_MAX,
    VOTERS_MAX,
    Format,
)
from redraft.topology.cluster_map import ClusterMap
from redraft.topology.failure_domains import failure_domains
from redraft.topology.group_changes import (
    AdoptSplit,
    AssignSlots,
    CreateGroup,
    DropGroup,
    ForgetGroup,
    GroupCommand,
    Groups,
    MergeGroups,
    SplitDecided,
    SplitGroup,
    apply_groups,
    replace_lost_groups,
)
from redraft.topology.placement import fill_groups, place_new_group, replace_node
from redraft.topology.records import (
    FORMAT,
    INITIAL_EPOCH,
    Gathering,
    GroupRecord,
    NodeRecord,
    Topology,
    first_free_group_id,
    with_groups,
)
from redraft.topology.scripts import ScriptCommand
from redraft.topology.slot_migrations import (
    BeginMigration,
    CancelMigration,
    EndMigration,
    MigrationAccepted,
    MigrationCommand,
    apply_migration,
    no_such_group,
)
from redraft.topology.users import CONFLICT, ChangeUsers, change_users

TOPOLOGY_GROUP: Final[Format] = 0


# ---- commands ----


class Join(msgspec.Struct, frozen=True, tag="join", omit_defaults=True):
    """Add a member, and reply with its id, which stays the same if the node asks again.

    `redraft.topology.machines` explains `machine` and `process`.
    """

    hex_id: str
    host: str
    client_port: int
    primary_port: int
    replica_port: int
    peer_port: int
    machine: str = ""
    process: int = 0


class Announce(msgspec.Struct, frozen=True, tag="announce"):
    """Set a member's primary, replica and peer ports, and the address that clients are given for it."""

    node_id: int
    primary_port: int
    replica_port: int
    peer_port: int
    announced: AnnouncedAddress = NOT_ANNOUNCED


class SetLocality(msgspec.Struct, frozen=True, tag="set_locality"):
    """Set a member's locality label."""

    node_id: int
    locality: str


class SetAddress(msgspec.Struct, frozen=True, tag="set_address"):
    """Set a member's address.  Another member may still be recorded there: nodes can swap addresses."""

    node_id: int
    host: str
    client_port: int


class Remove(msgspec.Struct, frozen=True, tag="remove"):
    """Take a member out of all placements; it is forgotten once its groups have settled elsewhere.

    `avoid` are nodes that don't answer: they get its replicas only where no other node can.  `together` are
    other members that are removed at the same time, and so get no replicas.
    """

    node_id: int
    avoid: tuple[int, ...] = ()
    together: tuple[int, ...] = ()


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Set whether a member is drained: whether its replicas are to be moved to other nodes.

    `together` are other members to which the change also applies.  With
    `departing`, the controller removes them once they are empty.
    """

    node_id: int
    draining: bool
    together: tuple[int, ...] = ()
    departing: bool | msgspec.UnsetType = msgspec.UNSET


class Forget(msgspec.Struct, frozen=True, tag="forget"):
    """Remove a leaving node from the members; no group has a replica on it any more."""

    node_id: int


class Place(msgspec.Struct, frozen=True, tag="place"):
    """Set a group's desired voters.  `replacing` allows this while an earlier move is in progress."""

    group_id: int
    voters: tuple[int, ...]
    replacing: bool = False


class Settled(msgspec.Struct, frozen=True, tag="settled"):
    """Record that a group has committed exactly the placement of epoch `placed`.

    This was true at the committed position (index, term) of the group's log.  A node that is about to drop
    its replica uses that position to tell whether it has since been added again.
    """

    group_id: int
    placed: int
    index: int = 0
    term: int = 0


class Recover(msgspec.Struct, frozen=True, tag="recover"):
    """Make one node the only member and the only voter of every group (`redraft recover`).

    Groups of which the node has no data are `lost` and replaced by empty ones
    (`redraft.topology.group_changes.replace_lost_groups`).  `others` lists the other processes of its
    machine, which also remain members, each with the groups whose only voter it becomes.
    """

    node_id: int
    lost: tuple[int, ...] = ()
    others: tuple[tuple[int, tuple[int, ...]], ...] = ()


class ChangeSettings(msgspec.Struct, frozen=True, tag="change_settings"):
    """Store values of settings that are `cluster_wide`, as (name, text)."""

    values: tuple[tuple[str, str], ...]
    keeps_groups: bool | msgspec.UnsetType = msgspec.UNSET
    """The new `Topology.keeps_groups`, if the values include the layout."""


class SetGathering(msgspec.Struct, frozen=True, tag="set_gathering"):
    """Store the controller's slot layout, without moving anything."""

    gathering: Gathering


class SetClockSteps(msgspec.Struct, frozen=True, tag="set_clock_steps"):
    """Record the sum of all jumps of the wall clocks."""

    steps_ms: int


Command = (
    Join
    | Announce
    | SetLocality
    | SetAddress
    | Remove
    | Drain
    | Forget
    | Place
    | Settled
    | Recover
    | BeginMigration
    | CancelMigration
    | MigrationAccepted
    | EndMigration
    | CreateGroup
    | SplitGroup
    | SplitDecided
    | AdoptSplit
    | AssignSlots
    | MergeGroups
    | DropGroup
    | ForgetGroup
    | ChangeUsers
    | ChangeSettings
    | SetGathering
    | SetClockSteps
)


class Refused(NamedTuple):
    """The reply to a rejected topology command, with a sentence that gives the reason and a remedy."""

    reason: str


Answer = int | Refused
"""A topology command's reply: the id of a new node, group or migration, else the epoch, or a refusal."""

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(Command | ScriptCommand)


def encode_command(command: Command | ScriptCommand) -> bytes:
    """Encode a topology command for a log entry."""
    return _encoder.encode(command)


def decode_command(encoded: bytes) -> Command | ScriptCommand:
    """Decode a topology command, or raise msgspec.MsgspecError."""
    command: Command | ScriptCommand = _decoder.decode(encoded)
    return command


def initial_topology(initial: ClusterMap, replication_factor: int) -> Topology:
    """Return the topology before the first entry, from the initial map: the same on all nodes.

    It has no ports but the client ports: the others are not part of the initial configuration, and nodes may
    have learned different ones when they first met.
    """
    nodes = tuple(
        NodeRecord(each.node_id, each.hex_id, each.host, each.client_port)
        for each in sorted(initial.members, key=lambda each: each.node_id)
    )
    groups = tuple(GroupRecord(each.group_id, each.slots, each.voters) for each in initial.groups)
    return Topology(
        FORMAT,
        INITIAL_EPOCH,
        nodes[-1].node_id + 1,
        replication_factor,
        nodes,
        groups,
        next_group_id=first_free_group_id(groups),
    )


def topology_group_placement(topology: Topology) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return (voters, learners) of the topology group: the first members of each failure domain vote.

    At most one process per machine votes.

    Leaving nodes don't vote, and drained ones only where there are too few others.  In zones a, a, b, c three
    voters survive the loss of any zone and four do not, so three vote.
    """
    return _topology_group_placement(topology.nodes, topology.replication_factor)


@lru_cache(maxsize=4)
def _topology_group_placement(
    nodes: tuple[NodeRecord, ...], replication_factor: int
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    domains = failure_domains(nodes)
    voters: tuple[int, ...] = ()
    for draining in (False, True):
        staying = [node.node_id for node in nodes if not node.leaving and node.draining == draining]
        voters = domains.extend(voters, staying, TOPOLOGY_VOTERS_MAX)
    few = voters[: max(TOPOLOGY_VOTERS_FEW, replication_factor)]
    if len(domains.critical(few)) < len(domains.critical(voters)):
        voters = few
    return voters, tuple(node.node_id for node in nodes if node.node_id not in voters)


def apply(
    topology: Topology, command: Command, index: int, *, release_0_3: bool = False
) -> tuple[Topology, Answer]:
    """Return the topology after a command whose entry has this index, and the answer to the command.

    `release_0_3` means that the entry has the semantics of that release, with its limits and its splits in
    place.
    """
    match command:
        case Join():
            return _join(topology, command, index, NODES_MAX if release_0_3 else NODES_MAX_0_2)
        case Announce() | SetLocality() | SetAddress():
            return _announce(topology, command, index)
        case Remove():
            return _remove(topology, command, index)
        case Drain():
            return _drain(topology, command, index)
        case Forget():
            return _forget(topology, command, index)
        case Place():
            return _place(topology, command, index)
        case Settled():
            return _settle(topology, command, index)
        case Recover():
            return _recover(topology, command, index)
        case BeginMigration() | CancelMigration() | MigrationAccepted() | EndMigration():
            return _change_migrations(topology, command, index)
        case (
            CreateGroup()
            | SplitGroup()
            | SplitDecided()
            | AdoptSplit()
            | AssignSlots()
            | MergeGroups()
            | DropGroup()
            | ForgetGroup()
        ):
            return _change_groups(topology, command, index, release_0_3)
        case ChangeUsers():
            return _change_users(topology, command, index)
        case ChangeSettings():
            settings = (topology.settings or {}) | dict(command.values)
            if "controller_layout" in dict(command.values):
                topology = replace(topology, keeps_groups=command.keeps_groups)
            return replace(topology, epoch=index, settings=settings), index
        case SetGathering():
            return replace(topology, epoch=index, stored_gathering=command.gathering), index
        case SetClockSteps():
            return replace(topology, epoch=index, stored_clock_steps_ms=command.steps_ms), index


def _join(topology: Topology, command: Join, index: int, nodes_max: int) -> tuple[Topology, Answer]:
    known = next((node for node in topology.nodes if node.hex_id == command.hex_id), None)
    if known is not None:
        return topology, known.node_id
    node = NodeRecord(
        topology.next_node_id,
        command.hex_id,
        command.host,
        command.client_port,
        command.primary_port,
        command.replica_port,
        command.peer_port,
        stored_locality=next(
            (each.stored_locality for each in topology.nodes if each.machine == command.machine),
            msgspec.UNSET,
        ),
        stored_machine=command.machine or msgspec.UNSET,
        stored_process=command.process or msgspec.UNSET,
    )
    holder = next((each for each in topology.nodes if each.address == node.address), None)
    if holder is not None:
        return topology, Refused(
            f"{node.address} is the address of node {holder.node_id}: if that node has lost its disk, remove "
            f"it first (redraft node remove {holder.node_id}); otherwise give the new node another address."
        )
    if len(topology.nodes) >= nodes_max:
        return topology, Refused(f"The cluster has {nodes_max} nodes, which is the maximum.")
    nodes = (*topology.nodes, node)
    filled = fill_groups(
        _placements(topology), node.node_id, topology.replication_factor, failure_domains(nodes)
    )
    joined = replace(
        topology,
        epoch=index,
        next_node_id=node.node_id + 1,
        nodes=nodes,
        groups=_with_placements(topology.groups, filled, index),
    )
    return joined, node.node_id


def _announce(
    topology: Topology, command: Announce | SetLocality | SetAddress, index: int
) -> tuple[Topology, Answer]:
    node = topology.node(command.node_id)
    if node is None:
        return topology, _unknown_node(topology, command.node_id)
    match command:
        case SetLocality():
            announced = replace(node, stored_locality=command.locality or msgspec.UNSET)
        case SetAddress():
            announced = replace(node, host=command.host, client_port=command.client_port)
        case Announce():
            announced = replace(
                node,
                primary_port=command.primary_port,
                replica_port=command.replica_port,
                peer_port=command.peer_port,
                announced=command.announced,
            )
    if announced == node:
        return topology, topology.epoch
    return replace(topology, epoch=index, nodes=_with_node(topology.nodes, announced)), index


def _named_nodes(topology: Topology, command: Remove | Drain) -> list[NodeRecord] | Refused:
    """Return the members that a command names, skipping those in `together` that were already removed."""
    node = topology.node(command.node_id)
    if node is None:
        return _unknown_node(topology, command.node_id)
    named = [node]
    for node_id in sorted(set(command.together) - {node.node_id}):
        other = topology.node(node_id)
        if other is not None:
            named.append(other)
        elif not topology.was_removed(node_id):
            return _unknown_node(topology, node_id)
    return named


def _remove(topology: Topology, command: Remove, index: int) -> tuple[Topology, Answer]:
    named = _named_nodes(topology, command)
    if isinstance(named, Refused):
        return topology, named
    going = [node for node in named if not node.leaving]
    if not going:
        return topology, topology.epoch
    staying = [each.node_id for each in topology.nodes if not each.leaving and each not in going]
    if not staying:
        ids = _listed([node.node_id for node in going])
        last = f"Node {ids} is the last one" if len(going) == 1 else f"Nodes {ids} are the last ones"
        return topology, Refused(f"{last}: a cluster needs at least one node.")
    drained, domains = _drained(topology), failure_domains(topology.nodes)
    remaining = [each for each in staying if each not in drained] or staying
    nodes, placements = topology.nodes, _placements(topology)
    for node in going:
        placements = replace_node(placements, node.node_id, remaining, command.avoid, domains)
        nodes = _with_node(nodes, replace(node, leaving=True))
    groups = _with_placements(topology.groups, placements, index)
    return replace(topology, epoch=index, nodes=nodes, groups=groups), index


def _drain(topology: Topology, command: Drain, index: int) -> tuple[Topology, Answer]:
    named = _named_nodes(topology, command)
    if isinstance(named, Refused):
        return topology, named
    if all(node.leaving for node in named):
        return topology, Refused(
            f"Node {command.node_id} is being removed: its replicas are moved to other nodes already."
        )
    nodes = topology.nodes
    for node in named:
        departing = (command.departing or node.stored_departing) if command.draining else msgspec.UNSET
        changed = replace(node, draining=command.draining, stored_departing=departing)
        if not node.leaving and changed != node:
            nodes = _with_node(nodes, changed)
    if nodes is topology.nodes:
        return topology, topology.epoch
    return replace(topology, epoch=index, nodes=nodes), index


def _drained(topology: Topology) -> set[int]:
    return {node.node_id for node in topology.nodes if node.draining}


def _forget(topology: Topology, command: Forget, index: int) -> tuple[Topology, Answer]:
    node = topology.node(command.node_id)
    if node is None:
        return topology, topology.epoch
    if not can_forget_node(topology, node.node_id):
        return topology, Refused(
            f"Node {node.node_id} is a member still: remove it and wait until it has no replicas."
        )
    nodes = tuple(each for each in topology.nodes if each is not node)
    return replace(topology, epoch=index, nodes=nodes), index


def can_forget_node(topology: Topology, node_id: int) -> bool:
    """Return whether a leaving node is certain to have no replicas outside the topology group."""
    node = topology.node(node_id)
    return (
        node is not None
        and node.leaving
        and not any(group.reconfiguring or node_id in group.voters for group in topology.groups)
    )


def _place(topology: Topology, command: Place, index: int) -> tuple[Topology, Answer]:
    group = topology.group(command.group_id)
    if group is None:
        return topology, Refused(no_such_group(topology.groups, command.group_id))
    refusal = _check_voters(topology, command.voters)
    if refusal is not None:
        return topology, refusal
    if command.voters == group.voters:
        return topology, topology.epoch
    refusal = _check_undrained(topology, set(command.voters).difference(group.voters))
    if refusal is not None:
        return topology, refusal
    if group.reconfiguring and not command.replacing:
        return topology, Refused(
            f"Group {group.group_id} is still moving to nodes {_listed(group.voters)}: wait for that, "
            "or use --replace to move it to other nodes instead."
        )
    groups = with_groups(topology.groups, _with_placement(group, command.voters, index))
    return replace(topology, epoch=index, groups=groups), index


def _check_voters(topology: Topology, voters: Sequence[int]) -> Refused | None:
    if not voters:
        return Refused("A group needs at least one node.")
    if len(set(voters)) != len(voters):
        return Refused(
            f"Nodes {_listed(voters)}: a node is named twice, but has one replica of a group at most."
        )
    if len(voters) > VOTERS_MAX:
        return Refused(f"A group has at most {VOTERS_MAX} replicas.")
    machines: dict[str, int] = {}
    for voter in voters:
        node = topology.node(voter)
        if node is None:
            return _unknown_node(topology, voter)
        if node.leaving:
            return Refused(f"Node {voter} is being removed: it can't be given replicas.")
        if (first := machines.setdefault(node.machine, voter)) != voter:
            return Refused(
                f"Nodes {first} and {voter} are processes of one machine, which has one replica of a group "
                "at most: choose one of them."
            )
    return None


def _check_undrained(topology: Topology, voters: set[int]) -> Refused | None:
    drained = sorted(_drained(topology) & voters)
    if not drained:
        return None
    return Refused(
        f"Node {drained[0]} is drained: to place replicas there, run redraft node undrain {drained[0]} first."
    )


def _settle(topology: Topology, command: Settled, index: int) -> tuple[Topology, Answer]:
    group = topology.group(command.group_id)
    if group is None or not group.settled < command.placed <= group.placed:
        return topology, topology.epoch  # The report is stale or a duplicate.
    settled = replace(group, settled=command.placed, settled_index=command.index, settled_term=command.term)
    return replace(topology, epoch=index, groups=with_groups(topology.groups, settled)), index


def _recover(topology: Topology, command: Recover, index: int) -> tuple[Topology, Answer]:
    node = topology.node(command.node_id)
    if node is None:
        return topology, _unknown_node(topology, command.node_id)
    staying = {node.node_id, *(other for other, _ in command.others)}
    holders = {group: other for other, held in command.others if topology.node(other) for group in held}
    kept = replace_lost_groups(
        Groups(topology.groups, topology.migrations, topology.next_group_id), command.lost
    )
    groups = tuple(
        replace(group, voters=here, placed=index, settled=index, initial_voters=here)
        for group in kept.groups
        for here in [(holders.get(group.group_id, node.node_id),)]
    )
    nodes = tuple(
        replace(each, leaving=False, draining=False, stored_departing=msgspec.UNSET)
        for each in topology.nodes
        if each.node_id in staying
    )
    return replace(
        topology,
        epoch=index,
        nodes=nodes,
        groups=groups,
        migrations=kept.migrations,
        next_group_id=kept.next_id,
    ), index


def _change_migrations(topology: Topology, command: MigrationCommand, index: int) -> tuple[Topology, Answer]:
    next_id = max(index, topology.next_migration_id)
    groups, migrations, refused = apply_migration(topology.groups, topology.migrations, command, next_id)
    if refused:
        return topology, Refused(refused)
    if groups is topology.groups and migrations is topology.migrations:
        return topology, topology.epoch
    after = replace(topology, epoch=index, groups=groups, migrations=migrations)
    if isinstance(command, BeginMigration):
        return replace(after, next_migration_id=next_id + 1), next_id
    return after, index


def _change_groups(
    topology: Topology, command: GroupCommand, index: int, release_0_3: bool
) -> tuple[Topology, Answer]:
    voters: tuple[int, ...] = ()
    if isinstance(command, CreateGroup | SplitGroup):
        parent = topology.group(command.group_id) if release_0_3 and isinstance(command, SplitGroup) else None
        present = parent.voters if parent is not None else ()
        voters = command.voters or present or _new_placement(topology)
        refusal = _check_voters(topology, voters) or _check_undrained(
            topology, {*command.voters} - {*present}
        )
        if refusal is not None:
            return topology, refusal
    groups_max = GROUPS_MAX if release_0_3 else GROUPS_MAX_0_2
    known = Groups(
        topology.groups, topology.migrations, topology.next_group_id, topology.next_migration_id, groups_max
    )
    result = apply_groups(known, command, voters, index, in_place=release_0_3)
    if isinstance(result, str):
        return topology, Refused(result)
    after, answer = result
    if after is known:
        return topology, topology.epoch
    changed = replace(
        topology,
        epoch=index,
        groups=after.groups,
        migrations=after.migrations,
        next_group_id=after.next_id,
        next_migration_id=after.next_migration_id,
    )
    return changed, answer


def _change_users(topology: Topology, command: ChangeUsers, index: int) -> tuple[Topology, Answer]:
    if command.version != topology.acl.version:
        return topology, Refused(CONFLICT)
    return replace(topology, epoch=index, stored_acl=change_users(topology.acl, command)), index


def _new_placement(topology: Topology) -> tuple[int, ...]:
    staying = [node.node_id for node in topology.nodes if not node.leaving]
    undrained = [node for node in staying if node not in _drained(topology)]
    return place_new_group(
        _placements(topology),
        undrained or staying,
        topology.replication_factor,
        failure_domains(topology.nodes),
    )


def _placements(topology: Topology) -> dict[int, tuple[int, ...]]:
    return {group.group_id: group.voters for group in topology.groups}


def _with_placements(
    groups: Sequence[GroupRecord], placements: dict[int, tuple[int, ...]], index: int
) -> tuple[GroupRecord, ...]:
    """Return the groups with new placements.  Merely reordering a group's voters leaves it settled."""
    return tuple(
        _with_placement(group, placements.get(group.group_id, group.voters), index) for group in groups
    )


def _with_placement(group: GroupRecord, voters: tuple[int, ...], index: int) -> GroupRecord:
    if voters == group.voters:
        return group
    if set(voters) == set(group.voters):
        return replace(group, voters=voters)
    return replace(group, voters=voters, placed=index)


def with_moves_of_new_groups(topology: Topology, index: int) -> Topology:
    """Mark the groups as moving that the entry at `index` has both created and given other voters.

    Such a group was placed and settled at the same index, although it starts on its first voters.
    """
    groups = topology.groups
    for group in takewhile(lambda each: each.placed == index, reversed(topology.groups)):
        if group.settled == index and set(group.voters) != set(group.initial_voters):
            groups = with_groups(groups, replace(group, settled=index - 1))
    return topology if groups is topology.groups else replace(topology, groups=groups)


def _with_node(nodes: Sequence[NodeRecord], changed: NodeRecord) -> tuple[NodeRecord, ...]:
    return tuple(changed if node.node_id == changed.node_id else node for node in nodes)


def _unknown_node(topology: Topology, node_id: int) -> Refused:
    if topology.was_removed(node_id):
        return Refused(f"Node {node_id} was removed already: node ids are never reused.")
    if len(topology.nodes) > NODES_MAX_0_2:
        return Refused(f"There is no node {node_id}: redraft status lists the members.")
    members = _listed([node.node_id for node in topology.nodes])
    return Refused(f"There is no node {node_id}: the members are {members}.")


def _listed(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers))

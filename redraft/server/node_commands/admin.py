"""Administrative commands that change the topology, such as REDRAFT REMOVE-NODE and MOVE-SLOTS.

The reply is sent once the topology has changed.  The resulting work, such as placing replicas or migrating
slots, continues in the background, and REDRAFT STATUS shows it.  DEFRAG, RECENT-LOG and SUGGEST-IP affect
only this node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from redraft.base.address import is_ip_address
from redraft.base.recent_log import RECENT_LOG
from redraft.base.resp import CommandError
from redraft.commands.errors import SYNTAX
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.topology_applier import topology_request
from redraft.server.protocol.resp_encoder import OK, Encoded, Value
from redraft.server.sessions.handler import (
    Handler,
    ask_groups,
    begin_wait,
    call_groups,
    in_task,
)
from redraft.server.sessions.session import Session
from redraft.topology.founding_ranges import after_migrations, with_founding_ranges
from redraft.topology.group_changes import CreateGroup, DropGroup, MergeGroups, SplitGroup
from redraft.topology.records import Topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.slots import SLOTS, SlotRanges, parse_ranges, slots_in
from redraft.topology.state import TOPOLOGY_GROUP, Command, Drain, Place, Refused, Remove, SetGathering, apply

_NOT_SPREAD = "ERR The gathered slots must be spread first, but %s: repeat the command later."

log = logging.getLogger("redraft.server")


@in_task
def _remove_node(connection: Session, args: list[bytes]) -> Value:
    is_forced = len(args) > 3 and args[-1].lower() == b"force"
    node_id, together = _parse_members(args[:-1] if is_forced else args)
    node = connection.front.node
    silent = [each.node_id for each in node.members if not node.heartbeat.contact(each.node_id).answers]
    removal = Remove(node_id, tuple(silent), together)
    if is_forced or node.objection(removal) is not None:
        return change_topology(connection, removal)
    begin_wait(connection)
    return change_topology(connection, node.controller.plan_removal(removal))


@in_task
def _drain_node(connection: Session, args: list[bytes]) -> Value:
    node_id, together = _parse_members(args)
    return change_topology(connection, Drain(node_id, args[1].lower() == b"drain-node", together))


def _parse_members(args: list[bytes]) -> tuple[int, tuple[int, ...]]:
    """Parse a list of node ids into the first id and the rest.

    All the nodes are changed in one log entry, so that none of them receives another's replicas.
    """
    node_id, *together = dict.fromkeys(_parse_ids(args[2:]))
    return node_id, tuple(together)


@in_task
def _move_group(connection: Session, args: list[bytes]) -> Value:
    replacing = args[-1].lower() == b"replace"
    group, *voters = _parse_ids(args[2:-1] if replacing else args[2:])
    return change_topology(connection, Place(group, tuple(voters), replacing))


@in_task
def _move_slots(connection: Session, args: list[bytes]) -> Value:
    (target,) = _parse_ids(args[3:])
    slots = _parse_slots(args[2])
    spread_if_needed(connection, partial(migration_to, target, slots), slots)
    owners = {connection.front.node.group_of_slot[slot] for slot in slots_in(slots)}
    if len(owners) > 1:
        named = ", ".join(map(str, sorted(owners)))
        raise CommandError(f"ERR These slots belong to several groups ({named}): move one group's at a time")
    return change_topology(connection, BeginMigration(slots, owners.pop(), target))


@in_task
def _cancel_move(connection: Session, args: list[bytes]) -> Value:
    (migration,) = _parse_ids(args[2:])
    return change_topology(connection, CancelMigration(migration))


@in_task
def _create_group(connection: Session, args: list[bytes]) -> Value:
    return change_topology(connection, CreateGroup(_parse_nodes(args[2:])))


@in_task
def _split_group(connection: Session, args: list[bytes]) -> Value:
    (group,), rest = _parse_ids(args[2:3]), args[3:]
    slots: SlotRanges = ()
    if len(rest) > 1 and rest[0].lower() == b"slots":
        slots, rest = _parse_slots(rest[1]), rest[2:]
    split = SplitGroup(group, slots, _parse_nodes(rest))
    spread_if_needed(connection, lambda _topology: split, slots, to_split=group)
    return change_topology(connection, split)


@in_task
def _merge_groups(connection: Session, args: list[bytes]) -> Value:
    source, target = _parse_ids(args[2:])
    return change_topology(connection, MergeGroups(source, target))


@in_task
def _drop_group(connection: Session, args: list[bytes]) -> Value:
    (group,) = _parse_ids(args[2:])
    return change_topology(connection, DropGroup(group))


def _resume_group(connection: Session, args: list[bytes]) -> Value:
    node, (group, index), how = connection.front.node, _parse_ids(args[2:4]), args[4].upper()
    if how not in {b"RETRY", b"SKIP", b"ACCEPT-LOSS"}:
        raise CommandError(SYNTAX)
    node.crash_loops.decide(group, index, skips=how != b"RETRY", accepts_loss=how == b"ACCEPT-LOSS")
    return OK


def _defrag(connection: Session, args: list[bytes]) -> Value:
    defrag = connection.front.node.defrag
    if len(args) == 2:
        defrag.begin()
    elif len(args) > 3 or args[2].lower() != b"status":
        raise CommandError(SYNTAX)
    return msgspec.json.encode(defrag.progress)


def _suggest_ip(connection: Session, args: list[bytes]) -> Value:
    node, ips = connection.front.node, [each.decode(errors="replace") for each in args[3::2]]
    if len(args) % 2 or not all(map(is_ip_address, ips)):
        raise CommandError(SYNTAX)
    node.reachability.suggest_ips(node.node_id, dict(zip(_parse_ids(args[2::2]), ips, strict=True)))
    return OK


def _recent_log(_connection: Session, _args: list[bytes]) -> Value:
    return "\n".join([*RECENT_LOG.lines, ""]).encode(errors="backslashreplace")


def migration_to(target: int, slots: SlotRanges, topology: Topology) -> BeginMigration:
    """Return the migration of slots from the group that owns the first of them."""
    owners = (each for each in topology.groups for low, high in each.slots if low <= slots[0][0] <= high)
    return BeginMigration(slots, next(owners).group_id, target)


def spread_if_needed(
    connection: Session, command_for: Callable[[Topology], Command], slots: SlotRanges, *, to_split: int = 0
) -> None:
    """Spread gathered slots and wait for them, if only that makes an operator's command valid.

    If the client leaves, the current migration ends on its own, and the command can be repeated.
    """
    node = connection.front.node

    def is_valid(topology: Topology) -> bool:
        _, answer = apply(topology, command_for(topology), topology.epoch + 1, release_0_3=True)
        return not isinstance(answer, Refused)

    if not node.topology.gathering.home or node.is_over_memory or is_valid(node.topology):
        return
    settled = after_migrations(node.topology)
    spread, migrations = with_founding_ranges(settled, len(node.initial_topology.groups), slots, to_split)
    if is_valid(spread) and not is_valid(settled):
        log.info("spreading the gathered slots first, because an operator's command needs that")
        begin_wait(connection)
        _wait_for_migrations(connection, lambda: not node.topology.migrations)
        for migration in migrations:
            if node.is_over_memory:
                raise CommandError(_NOT_SPREAD % "a node is over maxmemory")
            _carry_out(connection, migration)
            target = node.topology.group(migration.target)
            if target is None or not slots_in(migration.slots) <= slots_in(target.slots):
                raise CommandError(_NOT_SPREAD % f"the migration to group {migration.target} was cancelled")
        layout = msgspec.structs.replace(node.topology.gathering, home=0, spreading=False)
        _carry_out(connection, SetGathering(layout))


def _carry_out(connection: Session, command: Command) -> None:
    """Fix the layout and send a command.  Wait until it is applied here and its migration has ended."""
    node = connection.front.node
    if (refusal := node.objection(command)) is not None:
        raise CommandError(f"ERR {refusal.reason}")
    commands = [*node.controller.commands_to_fix_layout(), command]
    requests = [(TOPOLOGY_GROUP, topology_request(each)) for each in commands]
    number = int(call_groups(connection, requests, write=True)[-1][1:])
    _wait_for_migrations(
        connection,
        lambda: (
            max(node.topology.epoch, node.topology.next_migration_id - 1) >= number
            and node.topology.migration(number) is None
        ),
    )


def _wait_for_migrations(connection: Session, is_done: Callable[[], bool]) -> None:
    """Wait for a condition, or raise CommandError if a group that migrations need stays without a leader."""
    node = connection.front.node

    def leaderless() -> list[int]:
        groups = [group for each in node.topology.migrations for group in (each.source, each.target)]
        known = node.reachability
        return [
            group
            for group in (*groups, TOPOLOGY_GROUP)
            if not ((leader := known.leader_of(group)) and known.is_up(leader))
        ]

    while not is_done():
        wait_until(lambda: is_done() or leaderless())
        if not wait_until(lambda: is_done() or not leaderless(), node.config.capped_request_timeout_ms):
            raise CommandError(_NOT_SPREAD % f"group {leaderless()[0]} has no leader")


def change_topology(connection: Session, command: Command) -> Encoded:
    """Send a command to the topology group, or raise CommandError if it is already known to be invalid."""
    refusal = connection.front.node.objection(command)
    if refusal is not None:
        raise CommandError(f"ERR {refusal.reason}")
    return Encoded(send_placement(connection, [command])[0])


def send_placement(connection: Session, commands: Sequence[Command]) -> list[bytes]:
    """Send an operator's commands to the topology group, and return their replies.

    Placing slots or groups by hand also stops the controller from changing the layout.
    """
    count = len(commands)
    if not isinstance(commands[0], Remove | Drain):
        commands = [*commands, *connection.front.node.controller.commands_to_fix_layout()]
    requests = [(TOPOLOGY_GROUP, topology_request(command)) for command in commands]
    replies = ask_groups(connection, requests, write=True)
    connection.front.node.wait_for_topology()
    return replies[:count]


def _parse_nodes(args: Sequence[bytes]) -> tuple[int, ...]:
    """Return the ids in `[NODES id ...]`."""
    if not args:
        return ()
    if args[0].lower() != b"nodes" or len(args) < 2:
        raise CommandError(SYNTAX)
    return tuple(_parse_ids(args[1:]))


def _parse_slots(arg: bytes) -> SlotRanges:
    try:
        return parse_ranges(arg.decode(errors="replace"))
    except ValueError:
        raise CommandError(f"ERR Slots are 0 to {SLOTS - 1}, in ranges as 0-99,200") from None


def _parse_ids(args: Sequence[bytes]) -> list[int]:
    if not all(arg.isdigit() for arg in args):
        raise CommandError("ERR Nodes, groups and migrations are given by id, as REDRAFT STATUS shows them")
    return [int(arg) for arg in args]


SUBCOMMANDS: dict[bytes, Handler] = {
    b"cancel-move": _cancel_move,
    b"create-group": _create_group,
    b"defrag": _defrag,
    b"drain-node": _drain_node,
    b"drop-group": _drop_group,
    b"merge-groups": _merge_groups,
    b"move-group": _move_group,
    b"move-slots": _move_slots,
    b"recent-log": _recent_log,
    b"remove-node": _remove_node,
    b"resume-group": _resume_group,
    b"split-group": _split_group,
    b"suggest-ip": _suggest_ip,
    b"undrain-node": _drain_node,
}

"""CLUSTER MIGRATION: atomic slot migration, as in Redis 8.4.

These are the same migrations that REDRAFT MOVE-SLOTS starts.  They belong to the whole cluster, so any node
can show or cancel any of them.  IMPORT migrates slots to a group that this node leads.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands.errors import wrong_arity
from redraft.server.cluster.migration_history import Migration
from redraft.server.node_commands.admin import change_topology, migration_to, send_placement, spread_if_needed
from redraft.server.protocol.resp_encoder import Encoded, Value
from redraft.server.sessions.handler import in_task
from redraft.server.sessions.session import Session
from redraft.topology.records import MigrationRecord
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.slots import SLOTS, SlotRanges, ranges_of, slots_in

_ARITY: Final = wrong_arity(b"cluster|migration")
_UNKNOWN_ARGUMENT: Final = "ERR unknown argument"


@in_task
def migration(connection: Session, args: list[bytes]) -> Value:
    """CLUSTER MIGRATION IMPORT start end [start end ...] | STATUS ID id|ALL | CANCEL ID id|ALL."""
    match args[2].lower():
        case b"import":
            return _import(connection, args[3:])
        case b"status":
            return [_status(connection, each) for each in _select(connection, args[3:])]
        case b"cancel":
            return _cancel(connection, _select(connection, args[3:]))
    raise CommandError(_UNKNOWN_ARGUMENT)


# ---- IMPORT ----


def _import(connection: Session, args: Sequence[bytes]) -> Value:
    """Start migrating slots to this node, and reply with the migration's id."""
    slots = _parse_slots(args)
    target = _target(connection)
    spread_if_needed(connection, partial(migration_to, target, slots), slots)
    source = _source(connection, slots)
    reply = change_topology(connection, BeginMigration(slots, source, target))
    if not reply.data.startswith(b":"):
        return reply
    number = int(reply.data[1:])
    connection.front.migrations.add_started(MigrationRecord(number, slots, source, target))
    return str(number)


def _parse_slots(args: Sequence[bytes]) -> SlotRanges:
    if len(args) % 2:
        raise CommandError(_ARITY)
    slots: set[int] = set()
    for low, high in zip(map(_parse_slot, args[::2]), map(_parse_slot, args[1::2]), strict=True):
        if low > high:
            raise CommandError(f"ERR start slot number {low} is greater than end slot number {high}")
        duplicates = slots.intersection(range(low, high + 1))
        if duplicates:
            raise CommandError(f"ERR Slot {min(duplicates)} specified multiple times")
        slots.update(range(low, high + 1))
    return tuple(ranges_of(slots))


def _parse_slot(arg: bytes) -> int:
    slot = int(arg) if arg.isdigit() and len(arg) <= len(str(SLOTS)) else SLOTS
    if slot >= SLOTS:
        raise CommandError("ERR Invalid or out of range slot")
    return slot


def _target(connection: Session) -> int:
    """Choose the group to import slots into: one that this node leads, ideally as its preferred leader."""
    leaders, here = connection.front.leaders, connection.front.node.node_id
    if connection.port.role != "master":
        raise CommandError(
            "ERR CLUSTER MIGRATION IMPORT is not allowed on replica ports: use the primary port"
        )
    led = [group for group in leaders.all_groups if leaders.leads(group)]
    if not led:
        raise CommandError(
            "ERR This node leads no group that could get slots: use a node that does (CLUSTER NODES)"
        )
    return next((group for group in led if leaders.groups[group].voters[0] == here), led[0])


def _source(connection: Session, slots: SlotRanges) -> int:
    leaders = connection.front.leaders
    owners = {leaders.group_of_slot[slot] for slot in slots_in(slots)}
    if any(leaders.leads(owner) for owner in owners):
        raise CommandError("ERR This node is already the owner of the slot, or of some of them")
    if len(owners) > 1:
        named = ", ".join(map(str, sorted(owners)))
        raise CommandError(
            f"ERR slots belong to different source groups ({named}): import those of each separately"
        )
    return owners.pop()


# ---- STATUS, CANCEL ----


def _select(connection: Session, args: Sequence[bytes]) -> list[Migration]:
    """Return the migrations that `ID id` or `ALL` selects, or [] for an unknown id."""
    migrations = connection.front.migrations
    word = args[0].lower() if args else b""
    if word not in (b"id", b"all") and len(args) in (1, 2):
        raise CommandError(_UNKNOWN_ARGUMENT)
    if len(args) != (2 if word == b"id" else 1):
        raise CommandError(_ARITY)
    if word == b"all":
        return migrations.newest_first()
    number = int(args[1]) if args[1].isdigit() and len(args[1]) < 20 else 0
    found = migrations.get(number)
    return [found] if found is not None else []


def _status(connection: Session, each: Migration) -> Value:
    leaders, record = connection.front.leaders, each.record
    source, target = leaders.last_leader(record.source), leaders.last_leader(record.target)
    migrates = leaders.leads(record.source) and not leaders.leads(record.target)
    return {
        "id": str(record.migration_id),
        "slots": " ".join(f"{low}-{high}" for low, high in record.slots),
        "source": source.hex_id if source is not None else "",
        "dest": target.hex_id if target is not None else "",
        "operation": "migrate" if migrates else "import",
        "state": each.state.value,
        "last_error": "",
        "retries": 0,
        "create_time": each.seen_ms,
        "start_time": each.seen_ms,
        "end_time": each.ended_ms,
        "write_pause_ms": 0,
    }


def _cancel(connection: Session, selected: Sequence[Migration]) -> Value:
    """Cancel migrations, and reply with how many were cancelled.

    A migration can't be cancelled once it has ended or its target has accepted the slots.
    """
    commands = [CancelMigration(each.record.migration_id) for each in selected if not each.ended_ms]
    commands = [command for command in commands if connection.front.node.objection(command) is None]
    if not commands:
        return 0
    replies = send_placement(connection, commands)
    cancelled = sum(reply.startswith(b":") for reply in replies)
    failed = [reply for reply in replies if not reply.startswith((b":", b"-ERR"))]
    return Encoded(failed[0]) if failed and not cancelled else cancelled

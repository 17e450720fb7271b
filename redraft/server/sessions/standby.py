"""Applies a change of the cluster's standby role to sessions and their commands in flight."""

from __future__ import annotations

from typing import Final

from redraft.base.resp import error
from redraft.commands.command import Command
from redraft.commands.errors import READ_ONLY, SWITCHED_OVER
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.server.clients.waiting import BlockedOn
from redraft.server.sessions.session import Services, Session

_READING: Final = (BlockedOn.GROUPS, BlockedOn.SCRIPT, BlockedOn.KEYS, BlockedOn.WAKEUP, BlockedOn.BURST)


def is_outdated(connection: Session, row: Command) -> bool:
    """Return whether a command must fail because a switch has retired the cluster."""
    return _is_left_behind(connection) and row.needs_current_cluster


def _is_left_behind(connection: Session) -> bool:
    front = connection.front
    return front.node.role.is_retired and connection.is_fenced and connection.port is not front.sentinel_port


def update_role(front: Services) -> None:
    """Enforce the current standby role: fail blocked pops, and close clients with unsafe work in flight."""
    (old, was_draining), role = front.role_in_force, front.node.role
    front.role_in_force = role, front.node.drains_writes
    if role.is_standby != old.is_standby:
        for port in front.ports:
            port.limit_bulk(front.node.bulk_bytes_max)
    if not (was_draining or front.node.drains_writes or role.loads != old.loads):
        return
    front.pause.update()
    if retires := role.is_retired and not old.is_retired:
        front.tracking.invalidate_all()
    for connection in list(front.connections.values()):
        blocked = front.blocked_clients.of(connection)
        if blocked is not None and blocked.command.written:
            blocked.end(error(READ_ONLY))
        elif blocked is not None and retires:
            blocked.end(error(SWITCHED_OVER))
        connection.was_fenced_in_flight = connection.is_fenced
        # Close the client, because the rest of its pipeline wouldn't be checked again, or its read might see
        # half-loaded or outdated data.
        if (
            connection.unfinished
            or (role.loads != old.loads and _may_be_reading(connection))
            or (retires and _is_left_behind(connection) and _awaits_data(connection))
        ):
            connection.close()


def _awaits_data(connection: Session) -> bool:
    """Return whether a client has passed its checks, and would get old data or silence from now on."""
    return (
        _may_be_reading(connection)
        or connection.subscriptions is not None
        or connection.blocked_on is BlockedOn.SYNC
    )


def _may_be_reading(connection: Session) -> bool:
    is_administering = connection.last_command == COMMAND_IDS[b"redraft"] and not connection.rest_of_scan
    return connection.is_fenced and connection.blocked_on in _READING and not is_administering

"""Applies a change of the cluster's standby role to sessions and their commands in flight."""

from __future__ import annotations

from redraft.base.resp import error
from redraft.commands.errors import READ_ONLY
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.server.clients.waiting import BlockedOn
from redraft.server.sessions.session import Services, Session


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
    for connection in list(front.connections.values()):
        blocked = front.blocked_clients.of(connection)
        if blocked is not None and blocked.command.written:
            blocked.end(error(READ_ONLY))
        connection.was_fenced_in_flight = connection.is_fenced
        # Close the client, because the rest of its pipeline wouldn't be checked again, or its read might see
        # half-loaded data.
        if connection.unfinished or (role.loads != old.loads and _may_be_reading(connection)):
            connection.close()


def _may_be_reading(connection: Session) -> bool:
    is_administering = connection.last_command == COMMAND_IDS[b"redraft"] and not connection.rest_of_scan
    return (
        connection.is_fenced
        and connection.blocked_on in (BlockedOn.GROUPS, BlockedOn.SCRIPT, BlockedOn.KEYS)
        and not is_administering
    )

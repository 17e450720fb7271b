"""What a new role of the cluster does to the sessions and their commands under way."""

from __future__ import annotations

from redraft.base.resp import error
from redraft.commands.errors import READ_ONLY
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.server.clients.waiting import BlockedOn
from redraft.server.sessions.session import Services, Session


def update_role(front: Services) -> None:
    """Put the node's role in force for all connections."""
    (old, was_draining), role = front.role_in_force, front.node.role
    front.role_in_force = role, front.node.drains_writes
    if not (was_draining or front.node.drains_writes or role.loads != old.loads):
        return
    front.pause.update()
    for connection in list(front.connections.values()):
        blocked = front.blocked_clients.of(connection)
        if blocked is not None and blocked.command.written:
            blocked.end(error(READ_ONLY))
        # The rest of a pipeline would not be checked again, and a read might see half-loaded data.
        if connection.unfinished or (role.loads != old.loads and _may_be_reading(connection)):
            connection.close()


def _may_be_reading(connection: Session) -> bool:
    is_administering = connection.last_command == COMMAND_IDS[b"redraft"] and not connection.rest_of_scan
    return (
        connection.is_fenced
        and connection.blocked_on in (BlockedOn.GROUPS, BlockedOn.SCRIPT, BlockedOn.KEYS)
        and not is_administering
    )

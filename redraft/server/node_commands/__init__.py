"""The handlers of commands that a node answers itself, or by asking all groups.

Start with `connection`, which has the simplest handlers.  `redraft.server.sessions.handler` defines what a
handler may do.
"""

from __future__ import annotations

from redraft.accel.words import split_request
from redraft.base.resp import CommandError
from redraft.commands.table.all_commands import COMMAND_IDS, find_row
from redraft.node.transport.client_messages import Result
from redraft.server.node_commands import (
    acl,
    admin,
    backup,
    changes,
    client,
    client_tracking,
    cluster,
    command,
    config,
    connection,
    debug,
    diagnostics,
    durability,
    keyspace,
    migrate,
    multi,
    pubsub,
    replication,
    scripting,
    search,
    standby,
    upgrade,
)
from redraft.server.node_commands.info import cluster_probes, memory, sections
from redraft.server.node_commands.info.server_version import module_list
from redraft.server.sessions.handler import Handler, MachineCommand, container
from redraft.server.sessions.session import Services

SUBCOMMANDS: dict[bytes, dict[bytes, Handler]] = {
    b"acl": acl.SUBCOMMANDS,
    b"changes": changes.SUBCOMMANDS,
    b"client": client.SUBCOMMANDS | client_tracking.SUBCOMMANDS,
    b"commandlog": diagnostics.COMMAND_LOG,
    b"config": config.SUBCOMMANDS,
    **search.SUBCOMMANDS,
    b"function": scripting.FUNCTION,
    b"latency": diagnostics.LATENCY,
    b"module": {b"list": lambda connection, _args: module_list(connection)},
    b"pubsub": pubsub.SUBCOMMANDS,
    b"redraft": sections.SUBCOMMANDS
    | keyspace.SUBCOMMANDS
    | admin.SUBCOMMANDS
    | backup.SUBCOMMANDS
    | {b"standby": standby.standby, b"upgrade": upgrade.upgrade},
    b"script": scripting.SCRIPT,
    b"slowlog": diagnostics.COMMAND_LOG,
}

HANDLERS: dict[bytes, Handler] = {
    **connection.HANDLERS,
    **durability.HANDLERS,
    **keyspace.HANDLERS,
    **pubsub.HANDLERS,
    **multi.HANDLERS,
    **replication.HANDLERS,
    **search.HANDLERS,
    **{name: container(name, handlers) for name, handlers in SUBCOMMANDS.items()},
    b"cluster": cluster_probes.unless_hidden(container(b"cluster", cluster.SUBCOMMANDS)),
    b"command": container(b"command", command.SUBCOMMANDS, alone=command.everything),
    b"debug": debug.debug,
    b"info": sections.info,
    b"memory": memory.memory,  # Groups execute the other MEMORY subcommands.
    b"migrate": migrate.migrate,
    b"monitor": diagnostics.monitor,
    b"role": sections.role,
}
"""Maps lowercase command names to their handlers.  Arity is checked before a handler is called."""


def machine_command(row_name: bytes) -> MachineCommand | None:
    """Return the handler of a command or subcommand if all processes of a machine execute it."""
    name, _, subcommand = row_name.partition(b"|")
    handlers = memory.SUBCOMMANDS if name == b"memory" else SUBCOMMANDS.get(name)
    handler = handlers.get(subcommand) if handlers else HANDLERS.get(name)
    return handler if isinstance(handler, MachineCommand) else None


def execute_for_peer(front: Services, words: list[bytes]) -> Result:
    """Return this node's part of the reply to a command that another node has received."""
    row = find_row(words)
    try:
        if row is not None and (handler := machine_command(row.name)) is not None:
            return handler.answer(front, words)
        return client.execute_for_peer(front, words) if words[0].lower() == b"client" else None
    except CommandError:  # For example, the command may name a user that this node doesn't know yet.
        return None


def is_about_node_memory(number: int, request: bytes) -> bool:
    """Return whether a request is one of the MEMORY subcommands that the node answers itself."""
    if number != COMMAND_IDS[b"memory"]:
        return False
    words = split_request(request)
    return len(words) == 2 and words[1].lower() in memory.SUBCOMMANDS

"""The handlers of commands that a node answers itself, or by asking all groups.

Start with `connection`, which has the simplest handlers.  `redraft.server.sessions.handler` defines what a
handler may do.
"""

from __future__ import annotations

from redraft.accel.words import split_request
from redraft.base.resp import CommandError
from redraft.commands.gates import ONE_SERVER
from redraft.commands.table.all_commands import COMMAND_IDS, ROWS, find_row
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
from redraft.server.sessions.handler import ClusterCommand, Handler, container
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
    b"module": {b"list": lambda _connection, _args: module_list()},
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
    b"info": sections.INFO,
    b"memory": memory.memory,  # Groups execute the other MEMORY subcommands.
    b"migrate": migrate.migrate,
    b"monitor": diagnostics.monitor,
    b"role": sections.role,
}
"""Maps lowercase command names to their handlers.  Arity is checked before a handler is called."""


def _handler_of(row_name: bytes) -> Handler | None:
    name, _, subcommand = row_name.partition(b"|")
    handlers = memory.SUBCOMMANDS if name == b"memory" else SUBCOMMANDS.get(name)
    return handlers.get(subcommand) if handlers else HANDLERS.get(name)


CLUSTER_COMMANDS: dict[bytes, ClusterCommand] = {
    row.name: handler for row in ROWS.values() if isinstance(handler := _handler_of(row.name), ClusterCommand)
}
"""The commands and subcommands of which other nodes execute a part, by the names of their rows."""


def execute_for_peer(front: Services, words: list[bytes]) -> Result:
    """Return this node's part of the reply to a command that another node has received.  It may wait."""
    row = find_row(words)
    if row is None or row.name not in CLUSTER_COMMANDS:
        return None
    try:
        return CLUSTER_COMMANDS[row.name].answer(front, words)
    except CommandError as failure:
        return failure.reply if front.node.semantics >= ONE_SERVER else None


def is_about_node_memory(number: int, request: bytes) -> bool:
    """Return whether a request is one of the MEMORY subcommands that the node answers itself."""
    if number != COMMAND_IDS[b"memory"]:
        return False
    words = split_request(request)
    return len(words) == 2 and words[1].lower() in memory.SUBCOMMANDS

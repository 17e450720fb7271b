"""Local commands, which a node answers itself, and commands on the whole keyspace, which ask all groups."""

from __future__ import annotations

from redraft.server import multi
from redraft.server.handler import Handler, container
from redraft.server.node_commands import (
    acl,
    admin,
    client,
    cluster,
    command,
    config,
    connection,
    debug,
    info,
    keyspace,
    pubsub,
    scripting,
)

HANDLERS: dict[bytes, Handler] = {
    **connection.HANDLERS,
    **keyspace.HANDLERS,
    **pubsub.HANDLERS,
    **multi.HANDLERS,
    b"acl": container(b"acl", acl.SUBCOMMANDS),
    b"client": container(b"client", client.SUBCOMMANDS),
    b"cluster": container(b"cluster", cluster.SUBCOMMANDS),
    b"command": container(b"command", command.SUBCOMMANDS, alone=command.everything),
    b"config": container(b"config", config.SUBCOMMANDS),
    b"debug": debug.debug,
    b"function": container(b"function", scripting.FUNCTION_SUBCOMMANDS),
    b"script": container(b"script", scripting.SCRIPT_SUBCOMMANDS),
    b"info": info.info,
    b"pubsub": container(b"pubsub", pubsub.SUBCOMMANDS),
    b"redraft": container(b"redraft", {**info.SUBCOMMANDS, **keyspace.SUBCOMMANDS, **admin.SUBCOMMANDS}),
}
"""By name in lower case.  A handler gets a number of arguments that the command table accepts."""

ANYTIME = frozenset((
    b"ping", b"echo", b"time", b"lolwut", b"command", b"select", b"multi", b"discard", b"exec", b"unwatch",
))  # fmt: skip
"""Local commands that can be executed before the replies to earlier commands of the pipeline are there."""

AT_ONCE = frozenset((b"publish", b"spublish", b"pubsub"))
"""Local commands that can be in a pipeline, if no earlier command in it is for a group."""

"""Resets a running single node to its initial state, using only commands.

Keys, change rules, scripts, functions, clients and statistics are simply cleared.  Settings and users are
compared with a record made at startup, and changed back.  The comparison is then repeated, so that the caller
can start a new node if any difference remains.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from redraft.tools.client import Client, Command
from redraft.tools.transfer.change_rules import drop_rules

_DISCONNECT: Final[list[Command]] = [
    *(("CLIENT", "KILL", "TYPE", kind, "SKIPME", "yes") for kind in ("normal", "pubsub", "replica")),
    ("CLIENT", "UNPAUSE"),
]
_FLUSH: Final[list[Command]] = [("FLUSHALL",), ("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH")]
_KILL_SCRIPTS: Final[list[Command]] = [("SCRIPT", "KILL"), ("FUNCTION", "KILL")]
_FORGET: Final[list[Command]] = [
    ("ACL", "LOG", "RESET"),
    ("LATENCY", "RESET"),
    *(("COMMANDLOG", "RESET", kind) for kind in ("slow", "large-request", "large-reply")),
    ("CONFIG", "RESETSTAT"),
]


class State(NamedTuple):
    """What a test can change in a node besides its data."""

    settings: dict[bytes, bytes]
    users: dict[bytes, list[bytes]]
    """Maps each user's name to its ACL rules."""
    members: list[tuple[int, bool, bool]]
    """The id of each node of the cluster, and whether it is draining or leaving."""
    is_stopping: bool


def read_state(client: Client) -> State:
    """Read a node's settings, users and status.  Raises TransferError."""
    words, lines, text = client.call_all([("CONFIG", "GET", "*"), ("ACL", "LIST"), ("REDRAFT", "STATUS")])
    status = json.loads(text)
    settings = dict(zip(words[::2], words[1::2], strict=True))
    settings.pop(b"requirepass", None)  # `requirepass` only reflects the default user's password.
    return State(
        settings,
        {name: rules for _, name, *rules in (line.split(b" ") for line in lines)},
        [(row["id"], row["draining"], row["leaving"]) for row in status["nodes"]],
        status["stopping"],
    )


def reset(client: Client, clean: State) -> bool:
    """Reset a node, and return whether it is back in the state `clean`.  Raises TransferError."""
    client.call_all(_DISCONNECT)
    state = read_state(client)
    if state != clean:
        _restore(client, state, clean)
        if read_state(client) != clean:
            return False
    drop_rules(client, kept={})
    client.call_all(_FLUSH)
    # A script keeps running after its client is killed, and more scripts may be queued behind it.
    if not all(str(reply).startswith("NOTBUSY") for reply in client.pipeline(_KILL_SCRIPTS)):
        return False
    clear_statistics(client)
    return True


def clear_statistics(client: Client) -> None:
    """Reset a node's statistics and its ACL, latency and command logs.  Raises TransferError."""
    client.call_all(_FORGET)


def _restore(client: Client, state: State, clean: State) -> None:
    for name, value in clean.settings.items():
        if state.settings[name] != value:
            client.call("CONFIG", "SET", name, value)
    for name in state.users.keys() - clean.users.keys():
        client.call("ACL", "DELUSER", name)
    for name, rules in clean.users.items():
        if state.users.get(name) != rules:
            client.call("ACL", "SETUSER", name, "reset", *rules)

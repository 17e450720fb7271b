"""A client's line in CLIENT LIST, CLIENT INFO and ACL LOG."""

from __future__ import annotations

from redraft.commands.table.all_commands import COMMANDS
from redraft.server.clients.connection import CLOSING
from redraft.server.clients.waiting import BlockedOn
from redraft.server.ports.connection_room import fixed_bytes
from redraft.server.pubsub.channels import ChannelKind
from redraft.server.sessions.session import Session
from redraft.server.sessions.subscriptions import names


def age_s(connection: Session) -> int:
    """Return the number of whole seconds since a client connected."""
    return int((connection.front.now_ms - connection.connected_ms) / 1000)


def idle_s(connection: Session) -> int:
    """Return the number of whole seconds since a client was last active."""
    connection.leave_fast_path()
    return int((connection.front.now_ms - connection.active_ms) / 1000)


def flags_of(connection: Session) -> str:
    """Return the `flags` field of a client's line in CLIENT LIST."""
    connection.leave_fast_path()
    front, transaction = connection.front, connection.transaction
    flags = (
        ("b" if connection.blocked_on in {BlockedOn.KEYS, BlockedOn.PAUSE} else "")
        + ("P" if connection.subscriptions is not None else "")
        + ("O" if connection in front.monitors else "")
        + ("x" if transaction is not None else "")
        + ("r" if connection.readonly else "")
        + ("e" if connection.no_evict else "")
    )
    flags += ("T" if connection.no_touch else "") + ("c" if connection.state is CLOSING else "")
    flags += "S" if connection in front.rdb_sync.replicas else ""
    flags += "U" if connection.address.startswith("/") else ""
    if (tracking := connection.tracking) is not None:
        flags += "t" + "R" * tracking.is_broken + "B" * (b"bcast" in tracking.modes)
    return flags or "N"


def describe(connection: Session) -> str:
    """Return a connection's line in CLIENT LIST."""
    connection.leave_fast_path()
    transaction, watched, tracking = connection.transaction, connection.watched, connection.tracking
    waiting, unread = connection.output.waiting, connection.reader.size
    # Count the command that is being executed as input, too.
    if connection.calls is not None and not connection.blocked_on:
        unread += len(connection.calls.answered)
    socket_bytes = fixed_bytes(connection.sock) + connection.record_bytes
    fields = {
        "id": connection.number,
        "addr": connection.address,
        "laddr": connection.local_address,
        "fd": connection.fd,
        "name": connection.name.decode("ascii"),
        "age": age_s(connection),
        "idle": idle_s(connection),
        "flags": flags_of(connection),
        "db": connection.database,
        "sub": len(names(connection, ChannelKind.CHANNEL)),
        "psub": len(names(connection, ChannelKind.PATTERN)),
        "ssub": len(names(connection, ChannelKind.SHARD)),
        "multi": len(transaction.commands) if transaction is not None else -1,
        "qbuf": unread,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": connection.state_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": connection.output.count,
        "omem": waiting,
        "tot-mem": socket_bytes + waiting + unread + connection.state_bytes,
        "events": "rw" if waiting else "r",
        "cmd": _last_command(connection).decode(),
        "user": connection.user_name.decode(errors="surrogateescape"),
        "redir": tracking.redirect if tracking is not None else -1,
        "resp": connection.proto,
        "lib-name": connection.lib_name.decode("ascii"),
        "lib-ver": connection.lib_version.decode("ascii"),
        "watch": len(watched.keys) if watched is not None else 0,
    }
    # Omit non-Redis fields when they are empty, because older go-redis rejects unknown fields in CLIENT INFO.
    if connection.capabilities:
        fields["capa"] = connection.capabilities
    if connection.blocked_on:
        fields["blocked-on"] = connection.blocked_on.value
    return " ".join(f"{name}={value}" for name, value in fields.items())


def _last_command(connection: Session) -> bytes:
    """Return the name of a client's last command, in the form `container|name` for a subcommand."""
    if connection.last_command < 0:
        return b"NULL"
    return COMMANDS[connection.last_command].resolve((b"", connection.last_subcommand)).name

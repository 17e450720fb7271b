"""SYNC, PSYNC and REPLCONF; `redraft.server.clients.rdb_sync` sends the replies."""

from __future__ import annotations

import re
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.errors import SYNTAX
from redraft.commands.generic.dialects import Dialect
from redraft.server.clients import rdb_sync
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import Handler, Reply
from redraft.server.sessions.session import Session

_IGNORED_OPTIONS: Final = frozenset((b"capa", b"version", b"ip-address"))
_VALKEY_9_OR_LATER: Final = re.compile(rb"(9|[1-9]\d+)\.")


def replconf(connection: Session, args: list[bytes]) -> Value:
    """REPLCONF [option value ...]."""
    if not len(args) % 2:
        raise CommandError(SYNTAX)
    for option, value in zip(map(bytes.lower, args[1::2]), args[2::2], strict=True):
        if option == b"rdb-only":
            connection.wants_rdb_only = bool(arguments.integer(value))
        elif option == b"rdb-filter-only" and value.lower() in {b"functions", b""}:
            connection.wants_functions_only = True  # This takes effect only together with rdb-only.
        elif option == b"listening-port":  # Every replica sends this option, but redis-cli doesn't.
            connection.dialect = connection.dialect or Dialect.REDIS_7
        # Redis sends this capability from version 8.0 on.
        elif option == b"capa" and value.lower() == b"rdb-channel-repl":
            connection.dialect = Dialect.REDIS
        elif option == b"version" and _VALKEY_9_OR_LATER.match(value):  # Only Valkey sends its version.
            connection.dialect = Dialect.VALKEY_9_0 if value.startswith(b"9.0.") else Dialect.VALKEY_9_1
        elif option not in _IGNORED_OPTIONS:
            raise CommandError(b"ERR Unrecognized REPLCONF option: %b" % option)
    return OK


def sync(connection: Session, _args: list[bytes]) -> Reply:
    """SYNC.  After REPLCONF rdb-only 1, the connection is closed at the end of the RDB file."""
    front, mode = connection.front, "sync"
    if connection.wants_rdb_only:
        is_small = front.config.engine == "hash" and front.node.used_bytes() <= rdb_sync.IN_MEMORY_BYTES_MAX
        mode = "functions" if connection.wants_functions_only else "memory" if is_small else "disk"
    front.rdb_sync.add(connection, mode, _server(connection))
    return Reply.LATER


def psync(connection: Session, _args: list[bytes]) -> Reply:
    """PSYNC replicationid offset: always perform a full resynchronization."""
    try:
        connection.front.rdb_sync.add(connection, "psync", _server(connection))
    # A replica waits a second after NOMASTERLINK, but retries at once after other errors.
    except CommandError as refused:
        raise CommandError.of(refused.reply.replace(b"-ERR", b"-NOMASTERLINK", 1)) from None
    return Reply.LATER


def _server(connection: Session) -> list[str]:
    """Return a replica's RDB dialect and modules as arguments for the child process, or [] for redis-cli."""
    return [connection.dialect, *connection.front.config.replica_modules] if connection.dialect else []


HANDLERS: dict[bytes, Handler] = {b"psync": psync, b"replconf": replconf, b"sync": sync}

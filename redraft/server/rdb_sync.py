"""SYNC and REPLCONF as `redis-cli --rdb` uses them: one RDB file, and no replication stream.

A child process makes the reply.  The node only relays it, a part whenever the client has read the one before.
Always true: a node has at most one such process.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final, NoReturn

from redraft.base.limits import CLIENT_BULK_READ_BYTES, MIB
from redraft.commands import arguments
from redraft.commands.errors import SYNTAX, CommandError, error
from redraft.server.handler import Handler, Reply
from redraft.server.resp_encoder import OK, Value

if TYPE_CHECKING:
    from redraft.server.connection import Connection
    from redraft.server.frontend import FrontEnd

IN_MEMORY_BYTES_MAX: Final = 256 * MIB
"""With more data in the node, the child unpacks the keys on disk."""
UNREAD_MS_MAX: Final = 60_000
"""A client that reads nothing for so long is disconnected, as by Redis's `repl-timeout`."""

NO_REPLICAS: Final = (
    "ERR redraft replicates with Raft and can't have Redis replicas. "
    "`redraft export` or `redis-cli --rdb` (6.2 or later) writes an RDB file"
)

log = logging.getLogger("redraft.server")


class RdbSync:
    """Serves the clients of SYNC one after the other; `command` starts the child process."""

    def __init__(self, front: FrontEnd) -> None:
        self.command: Sequence[str] = ()
        self._front = front
        self._waiting: list[Connection] = []
        self._relay: _Relay | None = None

    def add(self, connection: Connection) -> None:
        """Reply to a client's SYNC when it is its turn."""
        connection.busy = True
        self._waiting.append(connection)

    def tick(self) -> None:
        """End the process of a client that is gone, and begin the next."""
        if self._relay is not None and self._relay.has_ended():
            self._relay = None
        if not self._waiting:
            return
        for connection in self._waiting:
            if connection.hung_up:
                connection.close()
        self._waiting = [each for each in self._waiting if not each.closed]
        if self._waiting and self._relay is None:
            connection = self._waiting.pop(0)
            try:
                self._relay = self._begin(connection)
            except OSError as failure:
                connection.reply(error(f"ERR The export can't be started: {failure.strerror}"))

    def close(self) -> None:
        """End the process."""
        if self._relay is not None:
            self._relay.end()

    def _begin(self, connection: Connection) -> _Relay:
        front = self._front
        is_small = front.config.engine == "hash" and front.node.used_bytes() <= IN_MEMORY_BYTES_MAX
        mode = "functions" if connection.wants_functions_only else "memory" if is_small else "disk"
        with ExitStack() as stack:
            requests, stdin = map(stack.enter_context, socket.socketpair())
            reply, stdout = map(stack.enter_context, socket.socketpair())
            process = subprocess.Popen(  # noqa: S603 - no word of it is the client's
                [*self.command, mode],
                stdin=stdin.fileno(),
                stdout=stdout.fileno(),
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )
            log.info("SYNC from %s: process %d writes an RDB file", connection.address, process.pid)
            front.adopt(socket.socket(fileno=requests.detach()), "127.0.0.1:0", front.client_port)
            return _Relay(connection, process, socket.socket(fileno=reply.detach()))


class _Relay:
    """Passes a process's output to a client, for which it is the rest of a pipeline (`Resumable`)."""

    held_bytes = 0

    def __init__(
        self, connection: Connection, process: subprocess.Popen[bytes], output: socket.socket
    ) -> None:
        self._connection, self._process, self._output = connection, process, output
        self._is_wanted = True
        self._has_begun = False
        output.setblocking(False)
        connection.front.reactor.register(output.fileno(), self._pass_on, select.EPOLLIN | select.EPOLLET)

    def resume(self, _submit: object, /) -> None:
        self._is_wanted = True
        self._pass_on()

    def _pass_on(self, _mask: int = 0) -> None:
        if not self._is_wanted or self._output.fileno() < 0:
            return
        try:
            data = self._output.recv(CLIENT_BULK_READ_BYTES)
        except BlockingIOError:
            return
        connection = self._connection
        if data:
            self._is_wanted, self._has_begun = False, True
            connection.active_ms = connection.front.now_ms
            connection.send_large_replies([data], self)
            return
        if not self._has_begun:
            connection.closing = True
            connection.reply(error("ERR The export's process has died"))
        self.end()

    def has_ended(self) -> bool:
        connection = self._connection
        is_stalled = (
            connection.output_bytes and connection.front.now_ms - connection.active_ms > UNREAD_MS_MAX
        )
        if connection.closed or connection.hung_up or is_stalled:
            self.end()
        return connection.closed and self._process.poll() is not None

    def end(self) -> None:
        if self._output.fileno() >= 0:
            self._connection.front.reactor.unregister(self._output.fileno())
            self._output.close()
            self._process.terminate()
            self._connection.close()


def replconf(connection: Connection, args: list[bytes]) -> Value:
    """REPLCONF [option value ...]."""
    if not len(args) % 2:
        raise CommandError(SYNTAX)
    for option, value in zip(map(bytes.lower, args[1::2]), args[2::2], strict=True):
        if option == b"rdb-only":
            connection.wants_rdb_only = bool(arguments.integer(value))
        elif option == b"rdb-filter-only" and value.lower() == b"functions":
            connection.wants_functions_only = True
        elif option not in {b"capa", b"version"}:
            raise CommandError(NO_REPLICAS)
    return OK


def sync(connection: Connection, _args: list[bytes]) -> Reply:
    """SYNC, after REPLCONF rdb-only 1: the connection ends with the file."""
    if not connection.wants_rdb_only or not connection.front.rdb_sync.command:
        raise CommandError(NO_REPLICAS)
    if connection.port.cluster_enabled:
        raise CommandError("ERR The RDB file has the keys of all slots: ask for it at the client port")
    connection.front.rdb_sync.add(connection)
    return Reply.LATER


def psync(_connection: Connection, _args: list[bytes]) -> NoReturn:
    """PSYNC replicationid offset: after this error code a replica waits a second, after others not at all."""
    raise CommandError(NO_REPLICAS.replace("ERR", "NOMASTERLINK", 1))


HANDLERS: dict[bytes, Handler] = {b"psync": psync, b"replconf": replconf, b"sync": sync}

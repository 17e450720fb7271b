"""Serves SYNC and PSYNC: an RDB file for `redis-cli --rdb`, followed by later writes for a replica.

A child process produces the stream (`redraft.cli.sync_child`).  The node only relays it, sending each chunk
once the client has read the previous one.  A node runs at most one child process for plain files, and
`REPLICAS_MAX` for Redis replicas.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from redraft.base.limits import CLIENT_BULK_READ_BYTES, KIB, MIB, PUBLISHED_BYTES_MAX
from redraft.base.resp import CommandError, error
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.scheduler import sleep
from redraft.node.transport.node_messages import Published
from redraft.server.clients.connection import Connection
from redraft.server.clients.waiting import BlockedOn, Wait
from redraft.server.protocol.resp_encoder import Value

IN_MEMORY_BYTES_MAX: Final = 256 * MIB
"""The data size above which the SYNC child process unpacks the keys on disk instead of in memory."""
UNREAD_MS_MAX: Final = 60_000
"""How long a SYNC client may leave its output unread before it is disconnected, like `repl-timeout`."""
STDERR_BYTES_MAX: Final = 16 * KIB
"""The number of bytes of a child process's standard error that the node logs."""
REPLICAS_MAX: Final = 3
"""The most Redis replicas that a node serves.  Each needs a process with a copy of all keys on disk."""
CHECK_MS: Final = 250
"""How often the node checks whether a SYNC client has disconnected or its child process has exited."""
MESSAGE_BYTES: Final = 200
"""The estimated memory of a queued pub/sub message, excluding its channel and payload."""

log = logging.getLogger("redraft.server")

_FOR_REPLICAS: Final = ("sync", "psync")


class WaitingMessages:
    """The published messages that have yet to enter a Redis replica's stream."""

    def __init__(self) -> None:
        self._messages: deque[Published] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._messages)

    def add(self, message: Published) -> bool:
        """Queue a message, or return False if the queue already exceeds PUBLISHED_BYTES_MAX."""
        if self._bytes > PUBLISHED_BYTES_MAX:
            return False
        self._messages.append(message)
        self._bytes += _bytes_of(message)
        return True

    def take(self, count: int) -> list[Value]:
        """Remove the `count` oldest messages, and return them as PUBLISH or SPUBLISH commands."""
        taken = [self._messages.popleft() for _ in range(count)]
        self._bytes -= sum(map(_bytes_of, taken))
        return [[b"SPUBLISH" if each.shard else b"PUBLISH", each.channel, each.message] for each in taken]


def _bytes_of(message: Published) -> int:
    return len(message.channel) + len(message.message) + MESSAGE_BYTES


class RdbSync:
    """Serves Redis replicas concurrently, and RDB downloads one at a time.

    `command` is the command line that starts a child process.
    """

    def __init__(self, adopt: Callable[[socket.socket], Connection | None]) -> None:
        self.command: Sequence[str] = ()
        self._adopt = adopt
        self._relays: dict[int, _Relay] = {}
        """The running relays, keyed by the number of the child's directory.

        Number 0 is for RDB downloads.
        """
        self.replicas: set[Connection] = set()
        self.messages: dict[Connection, WaitingMessages] = {}
        """Maps the connection of each replica's child process to the pub/sub messages that wait for it."""

    def add(self, connection: Connection, mode: str, server: Sequence[str] = ()) -> None:
        """Block a client until a child process can start in `mode`, and then relay that process's output.

        Raises CommandError if the node can't serve the request.
        """
        if not self.command:
            raise CommandError("ERR This node can't start the process for an RDB file")
        if connection.port.cluster_enabled:
            raise CommandError("ERR The RDB file has the keys of all slots: ask for it at the client port")
        if mode in _FOR_REPLICAS:
            if sum(not each.hung_up for each in self.replicas) >= REPLICAS_MAX:
                raise CommandError(
                    f"ERR A node serves at most {REPLICAS_MAX} Redis replicas: use another node"
                )
            self.replicas.add(connection)
        numbers = set(range(1, REPLICAS_MAX + 1)) if mode in _FOR_REPLICAS else {0}

        def begin() -> None:
            number = min(numbers.difference(self._relays))
            connection.clients.node.scheduler.spawn(self._serve, connection, mode, number, server)

        connection.block(BlockedOn.SYNC, Wait(begin, until=lambda: not numbers.issubset(self._relays)))

    def forget(self, connection: Connection) -> None:
        """Forget a closed connection, in case it belonged to a Redis replica or to a child process."""
        self.replicas.discard(connection)
        self.messages.pop(connection, None)

    def published(self, message: Published) -> None:
        """Queue a published message for every Redis replica.  One that has no room for it must start over."""
        for child in [child for child, messages in self.messages.items() if not messages.add(message)]:
            child.disconnect("too many messages wait for a Redis replica")

    def messages_for(self, connection: Connection) -> WaitingMessages:
        """Return the messages queued for a replica's child process, or an empty queue for other clients."""
        return self.messages.get(connection, WaitingMessages())

    def close(self) -> None:
        """Terminate all child processes."""
        for relay in self._relays.values():
            relay.end()

    def _serve(self, connection: Connection, mode: str, number: int, server: Sequence[str]) -> None:
        """Start a child process, and poll until it has exited and its client's connection is closed."""
        with ExitStack() as stack:
            try:
                requests, stdin = map(stack.enter_context, socket.socketpair())
                reply, stdout = map(stack.enter_context, socket.socketpair())
                complaints, stderr = map(stack.enter_context, socket.socketpair())
                process = subprocess.Popen(  # noqa: S603 - no word of it is the client's
                    [*self.command, mode, str(number), *server],
                    stdin=stdin.fileno(),
                    stdout=stdout.fileno(),
                    stderr=stderr.fileno(),
                    env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                )
            except OSError as failure:
                self.replicas.discard(connection)
                connection.reply(error(f"ERR The export can't be started: {failure.strerror}"))
                return
            task = "serves a replica" if mode in _FOR_REPLICAS else "writes an RDB file"
            log.info("SYNC from %s: process %d %s", connection.address, process.pid, task)
            child = self._adopt(socket.socket(fileno=requests.detach()))
            if child is not None and mode in _FOR_REPLICAS:
                self.messages[child] = WaitingMessages()
            output, errors = (socket.socket(fileno=each.detach()) for each in (reply, complaints))
        self._relays[number] = _Relay(connection, process, output, errors, is_replica=mode in _FOR_REPLICAS)
        while not self._relays[number].has_ended():
            sleep(CHECK_MS)
        del self._relays[number]


class _Relay:
    """Copies a child process's output to a client.  It is a `Resumable`, so the client sets the pace."""

    held_bytes = 0

    def __init__(
        self,
        connection: Connection,
        process: subprocess.Popen[bytes],
        output: socket.socket,
        complaints: socket.socket,
        *,
        is_replica: bool,
    ) -> None:
        self._connection, self._process, self._output = connection, process, output
        self._complaints = complaints
        self._is_replica = is_replica
        self._is_wanted = True
        self._has_begun = False
        output.setblocking(False)
        complaints.setblocking(False)
        connection.clients.reactor.register(output.fileno(), self._pass_on, select.EPOLLIN | select.EPOLLET)

    def resume(self) -> None:
        self._connection.block(BlockedOn.SYNC)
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
            connection.active_ms = connection.clients.now_ms
            connection.send_replies([data], self)
            return
        if not self._has_begun:
            connection.reply_and_close("ERR The export's process has died")
        if self._is_replica:
            self._report_restart(self._take_complaints() or "its process has died")
        self.end()

    def has_ended(self) -> bool:
        connection = self._connection
        is_stalled = (
            connection.output.waiting and connection.clients.now_ms - connection.active_ms > UNREAD_MS_MAX
        )
        if connection.closed or connection.hung_up:
            self.end()
        elif is_stalled:
            if self._is_replica:
                self._report_restart(f"it has read nothing for {UNREAD_MS_MAX // 1000} s")
            self.end()
        else:
            connection.reader.discard()  # A Redis replica reports its offset every second.
        return connection.closed and self._process.poll() is not None

    def _take_complaints(self) -> str:
        with suppress(BlockingIOError):
            return self._complaints.recv(STDERR_BYTES_MAX).decode(errors="replace").strip()
        return ""

    def _report_restart(self, why: str) -> None:
        subject = f"Redis replica at {self._connection.address}"
        self._connection.clients.node.backups.started_over(LongOperation.REPLICA_STREAM, subject, why)

    def end(self) -> None:
        if self._output.fileno() >= 0:
            if complaints := self._take_complaints():
                log.warning("process %d: %s", self._process.pid, complaints)
            self._complaints.close()
            self._connection.clients.reactor.unregister(self._output.fileno())
            self._output.close()
            self._process.terminate()
            self._connection.close()

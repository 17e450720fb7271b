"""The receiving half of a connection: the bytes that were read and are not executed yet.

In the order sent these are `unscanned` or a `partial` command, then what was read `ahead`.  The reactor is
edge-triggered, so `readable` remembers that the socket has more.

Always true: while commands are in flight, the socket is not read.  It is read ahead while the client has not
read its replies, or a client that sends all its commands before it reads a reply would wait for ever.
Whatever stays here for longer than a pipeline's flight is counted in `ClientMemory`.
"""

from __future__ import annotations

import weakref
from contextlib import suppress
from typing import TYPE_CHECKING

from redraft.accel import scan
from redraft.base.limits import (
    CLIENT_BULK_READ_BYTES,
    CLIENT_READ_BYTES,
    CLIENT_READS_PER_TURN,
    CLIENTS_READ_BYTES_PER_TURN,
    UNAUTHENTICATED_INPUT_BYTES_MAX,
)
from redraft.commands.errors import BIG_INLINE, UNBALANCED_QUOTES, protocol_error
from redraft.server.clients.waiting import BlockedOn, Wait, go_on_waiting
from redraft.server.protocol import inline_commands
from redraft.server.protocol.partial_command import PartialCommand
from redraft.storage.keyspace.budget import too_much_memory

if TYPE_CHECKING:
    from redraft.server.clients.connection import Connection


class RequestReader:
    """One connection's."""

    __slots__ = ("_connection", "_held", "_recv", "ahead", "hung_up", "partial", "readable", "unscanned")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._recv = connection.sock.recv
        self.readable = self.hung_up = False
        self.unscanned: tuple[bytes, int] | None = None  # from this offset on
        self.partial: PartialCommand | None = None
        self.ahead = bytearray()
        self._held = 0

    @property
    def size(self) -> int:
        """Bytes that were read and not yet executed."""
        return len(self.partial or b"") + len(self.ahead) + (self._held or self._unscanned_bytes)

    @property
    def _unscanned_bytes(self) -> int:
        return len(self.unscanned[0]) - self.unscanned[1] if self.unscanned else 0

    def put_back(self, data: bytes, offset: int) -> None:
        """Let `take` return these next."""
        self.unscanned = data, offset

    def take(self) -> tuple[bytes | bytearray, int] | None:
        """Return bytes that are worth a scan from an offset on; None: there will be another turn or event."""
        if self.unscanned:
            taken, self.unscanned = self.unscanned, None
            return taken
        connection, clients = self._connection, self._connection.clients
        for _ in range(CLIENT_READS_PER_TURN):
            partial = self.partial
            is_bulk = partial is not None and partial.missing > CLIENT_READ_BYTES
            wanted = CLIENT_BULK_READ_BYTES if is_bulk else CLIENT_READ_BYTES
            if self.ahead:
                data = self._take_ahead(wanted)
            elif not self.readable:
                return None
            elif clients.paused:
                break
            elif partial is not None and len(partial) > CLIENT_READ_BYTES and clients.memory.is_over:
                connection.block(BlockedOn.MEMORY, Wait(hang_up=go_on_waiting))
                clients.memory.use_reserve()
                return None
            elif not (data := self.receive(wanted)):
                return None
            if partial is None:
                return data, 0
            if complete := self._extend(partial, data):
                return complete, 0
            if connection.closed or connection.blocked_on:
                return None
        clients.schedule(connection)
        return None

    def receive(self, size: int, *, is_ahead: bool = False) -> bytes:
        """Read the socket once.  Its end closes the connection, unless there are commands to answer first."""
        connection = self._connection
        try:
            data = self._recv(size)
        except BlockingIOError:
            self.readable = False
            return b""
        except OSError as failure:
            connection.on_broken(failure)
            return b""
        if len(data) < size:
            if not data:
                if not is_ahead:
                    connection.on_end_of_input()
                return b""
            self.readable = self.hung_up
        clients = connection.clients
        clients.counters.bytes_in += len(data)
        clients.turn_bytes += len(data)
        if clients.turn_bytes > CLIENTS_READ_BYTES_PER_TURN:
            clients.paused = True
            clients.reactor.wake()
        connection.active_ms = clients.now_ms
        return data

    def read_ahead(self) -> None:
        """Read, up to the limit of the query buffer, what is to be executed later."""
        connection, clients = self._connection, self._connection.clients
        for _ in range(CLIENT_READS_PER_TURN):
            if not self.readable or len(self.ahead) >= clients.config.client_query_buffer_limit:
                return
            if clients.paused:
                break
            if clients.memory.is_over:
                clients.memory.use_reserve()
                return
            if not (data := self.receive(CLIENT_READ_BYTES, is_ahead=True)):
                return
            self.ahead += data
            clients.memory.input_buffered(len(data))
            if len(self.ahead) > UNAUTHENTICATED_INPUT_BYTES_MAX and not connection.is_logged_in:
                clients.memory.disconnect(connection, "query buffer limit before a login")
                return
        clients.schedule(connection)

    def _take_ahead(self, size: int) -> bytes:
        data = bytes(self.ahead[:size])
        del self.ahead[:size]
        self._connection.memory.buffered_bytes -= len(data)
        return data

    def _extend(self, partial: PartialCommand, data: bytes) -> bytes | bytearray | None:
        """Add bytes to the partial command; return it once it is complete (or malformed)."""
        connection, memory = self._connection, self._connection.memory
        complete = partial.add(data, connection.port.scanner)
        memory.input_buffered(len(data))
        if len(partial) > connection.clients.config.client_query_buffer_limit:
            memory.disconnect(connection, "query buffer limit")
            return None
        if len(partial) > (bytes_max := connection.clients.node.request_memory):
            connection.reply_and_close(too_much_memory(bytes_max))
            return None
        if complete is None:
            self._limit_unauthenticated(partial.data)
        else:
            self.partial = None
            memory.buffered_bytes -= len(complete)
        return complete

    def no_command(
        self, data: bytes, consumed: int, status: int, needed: int, cursor: int, left: int
    ) -> None:
        """A scan has found no complete command: a partial one, an inline one, or garbage."""
        connection = self._connection
        if status == scan.OK:
            if consumed < len(data):
                self._keep_partial(data[consumed:], needed - consumed, cursor - consumed, left)
            return
        if status != scan.INLINE:
            connection.reply_and_close(protocol_error(status, needed))
            return
        try:
            requests, end = inline_commands.translate(data, consumed)
        except inline_commands.UnbalancedError:
            connection.reply_and_close(UNBALANCED_QUOTES)
        except inline_commands.LineTooLongError:
            connection.reply_and_close(BIG_INLINE)
        else:
            rest = data[end:]
            if end > consumed:
                self.put_back(requests + rest, 0)
                connection.clients.schedule(connection)
            elif rest:
                self._keep_partial(rest, len(rest) + 1, 0, -1)

    def _keep_partial(self, data: bytes, needed: int, cursor: int, left: int) -> None:
        self.partial = PartialCommand(data, needed, cursor, left)
        self._connection.memory.buffered_bytes += len(data)
        self._limit_unauthenticated(data)

    def _limit_unauthenticated(self, data: bytes | bytearray) -> None:
        """Close the connection as soon as a partial command announces more than a login needs."""
        if text := self._connection.exceeded_limit(data):
            self._connection.reply_and_close(text)

    def hold(self, scanned_bytes: int) -> None:
        """Count the commands that wait until the client has read its replies."""
        self.end_hold()
        self._held = self._unscanned_bytes + scanned_bytes
        self._connection.memory.buffered_bytes += self._held

    def end_hold(self) -> None:
        """They go on."""
        self._connection.memory.buffered_bytes -= self._held
        self._held = 0

    def discard(self) -> None:
        """Read what follows the last command: TCP drops replies when a socket is closed with unread bytes."""
        self._take_ahead(len(self.ahead))
        with suppress(OSError):
            for _ in range(CLIENT_READS_PER_TURN):
                if not self._recv(CLIENT_BULK_READ_BYTES):
                    break

    def clear(self) -> None:
        """The connection is closed.  No cycle may keep it and its unread replies for the collector."""
        self.end_hold()
        self._connection.memory.buffered_bytes -= len(self.partial or b"") + len(self.ahead)
        self.unscanned, self.partial, self.ahead = None, None, bytearray()
        self._connection = weakref.proxy(self._connection)

"""Buffers the input that has been read from a client but not yet executed.

The oldest input is either `unscanned` or a `partial` command, and the bytes read `ahead` follow it.  The
reactor is edge-triggered, so `readable` records that the socket has more input.

Any input that stays here for longer than one pipeline's round trip counts as client memory.
"""

from __future__ import annotations

from contextlib import suppress

from redraft.accel import scan
from redraft.base.limits import CLIENT_BULK_READ_BYTES, CLIENT_READS_PER_TURN
from redraft.base.resp import CommandError
from redraft.commands.errors import protocol_error
from redraft.node.transport.tls_socket import AnySocket
from redraft.server.clients.client_memory import Holder
from redraft.server.protocol import inline_commands
from redraft.server.protocol.partial_command import PartialCommand


class RequestReader:
    """The receiving half of a connection."""

    __slots__ = ("_memory", "_sock", "_waiting", "ahead", "hung_up", "partial", "readable", "unscanned")

    def __init__(self, sock: AnySocket, memory: Holder) -> None:
        self._sock, self._memory = sock, memory
        self.readable = self.hung_up = False
        self.unscanned: tuple[bytes, int] | None = None  # Unparsed input and its start offset.
        self.partial: PartialCommand | None = None
        self.ahead = bytearray()
        self._waiting = 0

    @property
    def size(self) -> int:
        """The number of bytes that have been read but not yet executed."""
        return len(self.partial or b"") + len(self.ahead) + (self._waiting or self._unscanned_bytes)

    @property
    def _unscanned_bytes(self) -> int:
        return len(self.unscanned[0]) - self.unscanned[1] if self.unscanned else 0

    def put_back(self, data: bytes, offset: int) -> None:
        """Make `data[offset:]` the next input to be parsed."""
        self.unscanned = data, offset

    def postpone(self, data: bytes) -> None:
        """Return input to the start of the read-ahead buffer, so that it follows whatever is put back."""
        self.ahead[:0] = data
        self._memory.buffered_bytes += len(data)

    def take_ahead(self, size: int) -> bytes:
        """Remove and return up to `size` bytes from the start of the read-ahead buffer."""
        data = bytes(self.ahead[:size])
        del self.ahead[:size]
        self._memory.buffered_bytes -= len(data)
        return data

    def keep(self, data: bytes, scanned: scan.ScanResult) -> None:
        """Buffer the partial or inline commands at which parsing stopped.

        Raises CommandError on bad input.
        """
        consumed, status, needed, *_, cursor, left = scanned
        if status == scan.OK:
            self._keep_partial(data[consumed:], needed - consumed, cursor - consumed, left)
            return
        if status != scan.INLINE:
            raise CommandError(protocol_error(status, needed))
        requests, end = inline_commands.translate(data, consumed)
        if end > consumed:
            self.put_back(requests + data[end:], 0)
        else:
            self.await_more(data[end:])

    def await_more(self, data: bytes) -> None:
        """Buffer input that is not RESP, and parse it again as soon as more arrives."""
        self._keep_partial(data, len(data) + 1, 0, -1)

    def _keep_partial(self, data: bytes, needed: int, cursor: int, left: int) -> None:
        if data:
            self.partial = PartialCommand(bytearray(data), needed, cursor, left)
            self._memory.buffered_bytes += len(data)

    def count_waiting(self, scanned_bytes: int) -> None:
        """Count as client memory the commands that are suspended until the client reads its replies."""
        self.uncount_waiting()
        self._waiting = self._unscanned_bytes + scanned_bytes
        self._memory.buffered_bytes += self._waiting

    def uncount_waiting(self) -> None:
        """Stop counting the suspended commands as client memory."""
        self._memory.buffered_bytes -= self._waiting
        self._waiting = 0

    def discard(self) -> None:
        """Read and discard pending input.

        Closing a socket with unread input resets the connection, which can lose the last replies.
        """
        self.take_ahead(len(self.ahead))
        with suppress(OSError):
            for _ in range(CLIENT_READS_PER_TURN):
                if not self._sock.recv(CLIENT_BULK_READ_BYTES):
                    break

    def clear(self) -> None:
        """Drop all buffered input when the connection closes."""
        self.uncount_waiting()
        self._memory.buffered_bytes -= len(self.partial or b"") + len(self.ahead)
        self.unscanned, self.partial, self.ahead = None, None, bytearray()

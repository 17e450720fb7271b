"""A TLS connection that behaves like a non-blocking socket under an edge-triggered reactor.

`ssl.SSLSocket` does not: it returns one record at a time, and may need to read in order to write, or the
reverse.  Here OpenSSL works on memory buffers, and this class moves the bytes.

Invariants:
- A short `recv` means that all was read: more comes with an event.  After a full one the caller must read
  again without an event, for the rest may be held here, where epoll does not see it.
- A short `send` means that the socket is full.  Bytes count as sent once the kernel has their records, so the
  caller's buffer is empty only when no data is left here.  It must offer the rest again, unchanged.
- Reading never waits for writing: what OpenSSL answers by itself leaves at once or with the next `send`.
  Writing never waits for reading: only renegotiation would, and the contexts refuse it.
"""

from __future__ import annotations

import errno
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final, TypeAlias

from redraft.base.limits import CLIENT_SEND_BYTES, KIB

RECORD_BYTES: Final = 16 * KIB
"""The most data that a TLS record has."""
BATCH_BYTES: Final = 64 * KIB
"""Encrypted or received at a time.  The two memory buffers keep the size that they once had."""
RECORDS_PER_TURN: Final = 256
"""After so many, `recv` takes no more from the kernel: a record of one byte costs nearly as much as any."""
EXPANSION_MAX: Final = 32
"""Bytes received for each byte of data.  Without a limit, records without data could keep `recv` for ever."""
_X509_HAS_EXPIRED: Final = 10
_DAMAGED_RECORD: Final = b"\x17\x03\x03\x00\x40" + bytes(0x40)
"""Reading it is the only way to make OpenSSL send a fatal alert, and forget the session."""

Data: TypeAlias = bytes | bytearray | memoryview


class TlsSocket:
    """Owns a connected socket.  Methods raise BlockingIOError and OSError, of which SSLError is one."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, *, server_side: bool) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._unsent: Data = b""  # records that the kernel has not taken
        self._unreported = 0  # bytes of data that are encrypted, and that the caller will offer again
        self._ended = False
        self._failure: OSError | None = None
        self.request_event: Callable[[], None] | None = None
        """If set, a call that has worked enough for a turn ends short, and asks for a new event by this."""
        self.family = sock.family
        self.fileno = sock.fileno
        self.getsockname = sock.getsockname
        self.getpeername = sock.getpeername
        self.setblocking = sock.setblocking
        self.setsockopt = sock.setsockopt

    # ---- the handshake ----

    def handshake(self) -> None:
        """Go on with the handshake; raises BlockingIOError until it is complete."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self._flush()
            else:
                self._check_resumed()
                self._flush()
                return
            records = self._socket.recv(RECORD_BYTES)
            if not records:
                raise ConnectionResetError(errno.ECONNRESET, "the connection was closed in the TLS handshake")
            self._incoming.write(records)

    def _check_resumed(self) -> None:
        """OpenSSL checks nothing when TLS 1.2 resumes a session, and Python can't turn its cache off."""
        certificate = self._tls.getpeercert() if self._tls.session_reused else None
        if certificate and ssl.cert_time_to_seconds(str(certificate["notAfter"])) < time.time():
            self._incoming.read()
            self._incoming.write(_DAMAGED_RECORD)
            with suppress(ssl.SSLError):
                self._tls.read()
            expired = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "certificate has expired")
            expired.verify_code, expired.verify_message = _X509_HAS_EXPIRED, "certificate has expired"
            raise expired

    @property
    def wants_write(self) -> bool:
        """Whether the handshake waits for room in the socket, not for the other side."""
        return bool(self._unsent)

    @property
    def channel_binding(self) -> bytes:
        """The client's Finished message: the same at both ends, unless somebody in between decrypts."""
        binding = self._tls.get_channel_binding("tls-unique")
        assert binding, "the handshake is complete"
        return binding

    # ---- receiving ----

    def recv(self, size: int) -> bytes:
        """Return up to `size` bytes of data; none at the end of the stream."""
        pieces: list[bytes] = []
        if not self._ended:
            try:
                self._decrypt(pieces, size)
            except BlockingIOError:
                pass
            except ssl.SSLZeroReturnError:
                self._ended = True
            except OSError as failure:
                self._ended, self._failure = True, failure
            if self._outgoing.pending and not self._unreported:
                with suppress(OSError):
                    self._flush()
        if pieces:
            if self._ended:
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RD)  # makes an event, at which the caller finds the end
            return b"".join(pieces)
        if self._failure is not None:
            raise self._failure
        if not self._ended:
            raise BlockingIOError
        return b""

    def recv_into(self, buffer: memoryview) -> int:
        """Like `recv`; returns the number of bytes."""
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def _decrypt(self, pieces: list[bytes], size: int) -> None:
        """Add `size` bytes to `pieces`, or all that have arrived."""
        tls, incoming = self._tls, self._incoming
        allowed = EXPANSION_MAX * (size + RECORD_BYTES)
        drained = False
        while size and not self._ended:
            if incoming.pending or tls.pending():
                try:
                    piece = tls.read(min(size, RECORD_BYTES))
                except ssl.SSLWantReadError:
                    continue
                if piece:
                    pieces.append(piece)
                    size -= len(piece)
                else:
                    self._ended = True
            elif drained and pieces:  # without data the caller reads no more, so the end must be found now
                return
            elif len(pieces) >= RECORDS_PER_TURN and self.request_event is not None:
                self.request_event()
                return
            elif allowed < 0 or self._outgoing.pending > BATCH_BYTES:
                raise OSError(errno.EPROTO, "too many TLS records without data")
            else:
                records = self._socket.recv(BATCH_BYTES)
                # Many clients send no close_notify.  Commands and frames show by themselves if they are cut.
                self._ended = not records
                drained = len(records) < BATCH_BYTES
                allowed -= incoming.write(records)

    # ---- sending ----

    def send(self, data: Data) -> int:
        """Send as much as the socket takes; returns the number of bytes."""
        if len(data) > BATCH_BYTES or self._unreported or not data:
            return self.sendmsg((data,))
        self._unreported = self._tls.write(data)
        return self._report()

    def sendmsg(self, buffers: Iterable[Data]) -> int:
        """Like `send`, for several buffers."""
        sent = self._report()
        try:
            for batch in _batches(buffers, sent):
                self._unreported = self._tls.write(batch)
                sent += self._report()
                if sent >= CLIENT_SEND_BYTES and self.request_event is not None:
                    self.request_event()
                    break
        except BlockingIOError:
            if not sent:
                raise
        return sent

    def _report(self) -> int:
        """Flush, and return how many bytes of data are sent by that."""
        self._flush()
        sent, self._unreported = self._unreported, 0
        return sent

    def _flush(self) -> None:
        """Pass all records to the kernel, or raise BlockingIOError."""
        while self._unsent or self._outgoing.pending:
            records = self._unsent = self._unsent or self._outgoing.read()
            count = self._socket.send(records)
            self._unsent = memoryview(records)[count:] if count < len(records) else b""

    # ---- the end ----

    def shutdown(self, how: int) -> None:
        """End the stream in both directions."""
        self._notify_close()
        self._socket.shutdown(how)
        with suppress(BlockingIOError):  # TCP drops what it has not sent if it is closed with unread bytes
            self._socket.recv(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF))

    def close(self) -> None:
        """Close the connection, without waiting for the other side."""
        self._notify_close()
        self._socket.close()

    def _notify_close(self) -> None:
        """Send close_notify, or the alert that tells of a failure, if the socket has room."""
        self._incoming.read()  # OpenSSL takes data that it finds while it shuts down for an error
        self._ended = True
        with suppress(OSError):
            self._tls.unwrap()
        with suppress(OSError):
            self._flush()

    def leave_tls(self) -> tuple[socket.socket, bytes]:
        """Return the socket, and what has arrived after the last record that was read."""
        return self._socket, self._incoming.read()


AnySocket: TypeAlias = socket.socket | TlsSocket


def _batches(buffers: Iterable[Data], skip: int) -> Iterator[bytes]:
    """Yield what follows the first `skip` bytes, BATCH_BYTES at a time: small buffers share a record."""
    batch: list[memoryview] = []
    room = BATCH_BYTES
    for buffer in buffers:
        view = memoryview(buffer)
        view, skip = view[skip:], max(0, skip - len(view))
        while len(view) >= room:
            yield b"".join((*batch, view[:room]))
            view, batch, room = view[room:], [], BATCH_BYTES
        batch.append(view)
        room -= len(view)
    assert not skip, "what was not reported as sent is offered again"
    if room < BATCH_BYTES:
        yield b"".join(batch)

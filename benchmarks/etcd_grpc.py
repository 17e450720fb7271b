"""Puts and watches over etcd's gRPC interface, with as little work per request as a RESP client has.

A gRPC library would take much of the CPU time that the servers share with the client.  This module writes
HTTP/2 frames (RFC 9113) itself.  It ignores the server's flow control, so only small requests may be open.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Sequence
from itertools import count

from benchmarks.load import HOST, LoadError

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = INITIAL_WINDOW_SIZE = 4
HEAD_BYTES = 9
WINDOW_BYTES = 1 << 30
RECEIVE_BYTES = 1 << 16
FIRST_DYNAMIC_INDEX = 62
"""Where the headers that a connection has sent before begin in its table (RFC 7541 §2.3.3)."""


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def _sized(data: bytes) -> bytes:
    """Put the length before a short string, which HPACK and protobuf do alike."""
    assert len(data) < 127
    return bytes([len(data)]) + data


def _message(*fields: bytes) -> bytes:
    """Encode a protobuf message whose first fields are strings or messages."""
    return b"".join(bytes([number << 3 | 2]) + _sized(each) for number, each in enumerate(fields, 1))


class _Channel:
    """A connection for the calls of one method."""

    def __init__(self, connection: socket.socket, path: bytes) -> None:
        self._connection, self._received, self._streams = connection, b"", count(1, 2)
        self._answered: set[int] = set()
        headers = {
            b":method": b"POST", b":scheme": b"http", b":path": path, b":authority": HOST.encode(),
            b"content-type": b"application/grpc", b"te": b"trailers",
        }  # fmt: skip
        self._headers = b"".join(b"\x40" + _sized(name) + _sized(value) for name, value in headers.items())
        self._repeated = bytes(0x80 | FIRST_DYNAMIC_INDEX + at for at in reversed(range(len(headers))))
        settings = _frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        connection.sendall(PREFACE + settings + _frame(WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4)))

    def _call(self, message: bytes, flags: int) -> bytes:
        stream, headers, self._headers = next(self._streams), self._headers, self._repeated
        body = struct.pack(">BI", 0, len(message)) + message
        return _frame(HEADERS, END_HEADERS, stream, headers) + _frame(DATA, flags, stream, body)

    def _receive(self) -> tuple[bytes, int]:
        """Read once, and return the bytes of replies and the number of calls that have ended."""
        if not (more := self._connection.recv(RECEIVE_BYTES)):
            raise LoadError("etcd has closed the connection")
        data, at, replies, ended = self._received + more, 0, [], 0
        while (end := at + HEAD_BYTES + int.from_bytes(data[at : at + 3])) <= len(data):
            kind, flags, stream = struct.unpack_from(">BBI", data, at + 3)
            payload, at = data[at + HEAD_BYTES : end], end
            is_trailer = kind == HEADERS and flags & END_STREAM
            if kind == DATA:
                self._answered.add(stream)
                replies.append(payload)
            elif is_trailer and stream in self._answered:
                self._answered.remove(stream)
                ended += 1
            elif is_trailer or kind in {RST_STREAM, GOAWAY}:
                raise LoadError(f"etcd has ended a call without a reply: {payload!r}")
            elif kind in {SETTINGS, PING} and not flags & ACK:
                self._connection.sendall(_frame(kind, ACK, 0, payload if kind == PING else b""))
        self._received = data[at:]
        return b"".join(replies), ended


class EtcdWriter(_Channel):
    def __init__(self, connection: socket.socket) -> None:
        super().__init__(connection, b"/etcdserverpb.KV/Put")

    def send(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        self._connection.sendall(b"".join([self._call(_message(*pair), END_STREAM) for pair in pairs]))

    def count_replies(self) -> int:
        return self._receive()[1]


class EtcdWatch(_Channel):
    """A watch on a prefix, which etcd has confirmed when the constructor returns."""

    def __init__(self, connection: socket.socket, prefix: bytes) -> None:
        super().__init__(connection, b"/etcdserverpb.Watch/Watch")
        range_end = prefix[:-1] + bytes([prefix[-1] + 1])
        connection.sendall(self._call(_message(_message(prefix, range_end)), 0))
        while not self.read():
            pass

    def read(self) -> bytes:
        """Return the next bytes, which contain the new values."""
        return self._receive()[0]

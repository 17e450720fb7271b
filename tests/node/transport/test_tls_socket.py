"""A TLS socket keeps the promises of a plain one to a caller that acts on edge-triggered events only."""

from __future__ import annotations

import random
import select
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from redraft.node.transport import tls_socket
from redraft.node.transport.tls_socket import TlsSocket
from tests.support.campaign import seeds
from tests.support.certificates import Authority
from tests.support.polling import is_readable

Pair = tuple[TlsSocket, TlsSocket]
SIZES = (1, 100, 16_384, 16_385, 65_536, 200_000)


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def pair(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Pair]:
    """A client and a server after their handshake."""
    ca = Authority(tmp_path)
    context = ca.context(None)
    context.maximum_version = request.param
    one, other = socket.socketpair()
    client = TlsSocket(one, context, server_side=False)
    server = TlsSocket(other, ca.context(ca.issue(), server_side=True), server_side=True)
    for end in (client, server) * 3:
        with suppress(BlockingIOError):
            end.handshake()
    with closing(client), closing(server):
        yield client, server


@pytest.mark.parametrize("seed", seeds(3, 100))
def test_all_bytes_arrive_by_events_alone(pair: Pair, seed: int) -> None:
    """Both ends send at once through full sockets, and stop at each short read or write."""
    rng = random.Random(seed)
    data = rng.randbytes(1_000_000)
    ends = {end.fileno(): end for end in pair}
    sent, offered = dict.fromkeys(ends, 0), dict.fromkeys(ends, 0)
    received = {fd: bytearray() for fd in ends}
    with select.epoll() as epoll:
        for fd, end in ends.items():
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, rng.choice(SIZES))
            epoll.register(fd, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
        while events := epoll.poll(0):
            for fd, mask in events:
                with suppress(BlockingIOError):
                    while mask & select.EPOLLOUT and sent[fd] < len(data):
                        offered[fd] = min(len(data), offered[fd] + rng.choice(SIZES))
                        rest, cut = memoryview(data)[sent[fd] : offered[fd]], rng.choice((0, 0, *SIZES))
                        sent[fd] += ends[fd].sendmsg([rest[:cut], rest[cut:]]) if cut else ends[fd].send(rest)
                        if sent[fd] < offered[fd]:
                            break
                with suppress(BlockingIOError):
                    while mask & select.EPOLLIN:
                        piece = ends[fd].recv(size := rng.choice(SIZES))
                        received[fd] += piece
                        if len(piece) < size:
                            break
    assert [each == data for each in received.values()] == [True, True]


def test_long_work_is_continued_at_a_new_event(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither tiny records nor a fast reader of a large reply keep other clients waiting."""
    for name, limit in (("RECORDS_PER_TURN", 4), ("BATCH_BYTES", 200), ("CLIENT_SEND_BYTES", 400)):
        monkeypatch.setattr(tls_socket, name, limit)
    (client, server), events = pair, []
    server.request_event = lambda: events.append(True)
    for _ in range(50):
        client.send(b"x")
    received = server.recv(100)
    assert len(received) < 10
    while events and events.pop():
        received += server.recv(100)
    assert received == b"x" * 50
    assert (server.send(bytes(1000)), events) == (400, [True])


def test_error_behind_data_makes_an_event(pair: Pair) -> None:
    """The data is returned first, and the caller would not read again by itself."""
    client, server = pair
    client.send(b"good")
    client.leave_tls()[0].send(b"\x17\x03\x03\x00\x20" + bytes(32))
    assert server.recv(100) == b"good"
    assert is_readable(server)
    with pytest.raises(ssl.SSLError):
        server.recv(100)


def test_end_within_a_record_is_found(pair: Pair) -> None:
    """No further event would come."""
    client, server = pair
    with client.leave_tls()[0] as raw:
        raw.send(b"\x17\x03")
        raw.shutdown(socket.SHUT_WR)
        assert server.recv(100) == b""


def test_bytes_behind_the_last_record_are_kept(pair: Pair) -> None:
    """A keepalive message may arrive together with the end of the handshake."""
    client, server = pair
    client.send(b"welcome")
    client.leave_tls()[0].send(b"busy")
    assert server.recv(7) == b"welcome"
    assert server.leave_tls()[1] == b"busy"


def test_records_with_too_little_data_end_the_connection(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """One read does a limited amount of work."""
    monkeypatch.setattr(tls_socket, "EXPANSION_MAX", 0)
    client, server = pair
    client.leave_tls()[0].send(b"\x17\x03")
    with pytest.raises(OSError, match="without data"):
        server.recv(100)

"""Errors of system calls on a peer's sockets: they end that connection at most."""

from __future__ import annotations

import errno
import os
import socket
from typing import Any, NoReturn

import pytest

from redraft.node.transport import link
from redraft.node.transport.keepalive import KeepaliveConnections
from redraft.node.transport.link import Link
from redraft.node.transport.node_messages import ForwardBatch
from redraft.node.transport.reactor import Reactor
from redraft.raft.messages import Ping

ERRORS = [errno.EINVAL, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC, errno.EIO, errno.EMFILE]


class FailingSocket(socket.socket):
    """A connected socket of which one call fails."""

    failing = ""
    number = 0

    def _check(self, call: str) -> None:
        if call == self.failing:
            raise OSError(self.number, os.strerror(self.number))

    def recv(self, *arguments: Any) -> bytes:
        self._check("recv")
        return super().recv(*arguments)

    def recv_into(self, *arguments: Any) -> int:
        self._check("recv_into")
        return super().recv_into(*arguments)

    def send(self, *arguments: Any) -> int:
        self._check("send")
        return super().send(*arguments)

    def sendmsg(self, *arguments: Any) -> int:
        self._check("sendmsg")
        return super().sendmsg(*arguments)

    def setsockopt(self, *arguments: Any) -> None:
        self._check("setsockopt")
        super().setsockopt(*arguments)


def connected(listener: socket.socket) -> tuple[FailingSocket, socket.socket]:
    """Return both ends of a TCP connection."""
    other = socket.create_connection(listener.getsockname())
    accepted, _address = listener.accept()
    return FailingSocket(fileno=accepted.detach()), other


@pytest.mark.parametrize("call", ["recv", "recv_into", "send", "sendmsg", "setsockopt", "epoll_ctl"])
@pytest.mark.parametrize("number", ERRORS, ids=errno.errorcode.__getitem__)
def test_error_of_one_link_ends_that_link_only(
    monkeypatch: pytest.MonkeyPatch, call: str, number: int
) -> None:
    """No error reaches the reactor.  Options of a busy peer's socket may fail: the link goes on."""
    reactor = Reactor()
    closed: list[str] = []
    messages: list[object] = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ours, theirs = connected(listener)
        one, other = (
            Link(
                connection,
                node_id=peer,
                incarnation=1,
                semantics=1,
                reactor=reactor,
                on_message=lambda _peer, _group, message: messages.append(message),
                on_close=lambda _link, reason: closed.append(reason),
                queue_bytes_max=1 << 30,
            )
            for connection, peer in ((ours, 2), (theirs, 1))
        )
        reactor.add_flush(one.flush)
        reactor.add_flush(other.flush)
        ours.failing, ours.number = call, number
        if call == "epoll_ctl":

            def refuse(*_arguments: object, **_options: object) -> NoReturn:
                raise OSError(number, os.strerror(number))

            monkeypatch.setattr(Reactor, "modify", refuse)
            monkeypatch.setattr(link, "CYCLE_BYTES_MAX", 1)
        large = ForwardBatch(bytes(4 << 20))
        one.peer_is_busy()
        one.send(1, large)
        other.send(1, large)
        other.send(1, Ping(1, 1, 1, 0))
        reactor.wake()
        ended = (lambda: len(messages) == 3) if call == "setsockopt" else (lambda: len(closed) == 2)
        while not ended():
            reactor.cycle(1.0)
        one.close("the test is over")
        other.close("the test is over")
        reactor.cycle()
    reactor.close()


@pytest.mark.parametrize("number", ERRORS, ids=errno.errorcode.__getitem__)
def test_keepalive_connection_that_cannot_be_watched_is_closed(
    monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """The link beside it stays, and another connection can be made later."""
    reactor = Reactor()
    heard: list[tuple[int, int]] = []
    connections = KeepaliveConnections(reactor, lambda peer, message: heard.append((peer, message)))

    def refuse(*_arguments: object, **_options: object) -> NoReturn:
        raise OSError(number, os.strerror(number))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        ours, theirs = connected(listener)
        with monkeypatch.context() as exhausted, theirs:
            exhausted.setattr(Reactor, "register", refuse)
            connections.add(2, ours)
            assert not connections.has(2)
            assert theirs.recv(1) == b""
        ours, theirs = connected(listener)
        with theirs:
            connections.add(2, ours)
            assert connections.has(2)
            theirs.sendall((7).to_bytes(8, "little"))
            while not heard:
                reactor.cycle(1.0)
            assert heard == [(2, 7)]
            connections.close()
    reactor.close()

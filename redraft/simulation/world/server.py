"""The real front end on a simulated process, and the clients' ends of its connections.

Clients speak RESP over socket pairs, so they depend on nothing but the protocol.  The kernel passes the
bytes of a socket pair on at once and reports sockets in the order of their events, so a run still depends on
its seed only.  Requests are written at the start of a turn, and replies are read at its end.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Protocol

from redraft.base.resp import ITEMS_PER_ELEMENT, encode_request, split_replies
from redraft.commands.errors import ABANDONED
from redraft.node.flush_cycle import NextFlush
from redraft.node.node import Node
from redraft.node.transport.reactor import Reactor
from redraft.simulation.world.event_queue import EventQueue
from redraft.simulation.world.main_thread import MainThread
from redraft.simulation.world.stand_ins import bare_front_end
from redraft.simulation.world.trace import Trace
from redraft.simulation.world.violations import Checker

LIMIT_ERRORS: tuple[bytes, ...] = ()
"""The further refusals that clients accept in a run with tiny limits (`thresholds`)."""
RECEIVE_BYTES = 1 << 16
REPLY_US = 200
"""How long a reply takes to reach its client."""
REST_US = 1500
TRACED_BYTES = 200
_NEVER_IN = {2: (b"_", b"~", b"%", b","), 3: (b"$-1", b"*-1")}
"""Maps each RESP version to the reply prefixes that belong only to the other version."""

Words = Sequence[bytes]
OnReplies = Callable[[list[bytes] | None], None]
"""A callback that receives a pipeline's replies, or None if the connection closed before all arrived."""


class Host(Protocol):
    """The part of `redraft.simulation.world.machine.Process` that a front end uses."""

    number: int
    node: Node
    main_thread: MainThread

    def effect(self) -> None: ...
    def run_in_turn(self, action: Callable[[], object]) -> None: ...


class _Reactor(Reactor):
    """A reactor that runs one cycle per turn of its simulated process, and never sleeps."""

    __slots__ = ()

    @property
    def is_woken(self) -> bool:
        return self._woken


class Server:
    """The front end of one process."""

    def __init__(self, host: Host, events: EventQueue, trace: Trace | None) -> None:
        self.host = host
        self.events = events
        self.trace = trace
        self.sessions: dict[int, Session] = {}
        """The open client connections, keyed by the file descriptor of the client's end."""
        self.idle: list[Session] = []
        self.partly_answered_us = 0
        """When a pipeline last got some of its replies, but not yet all."""
        self._sockets: list[socket.socket] = []
        self._ports = count(1)
        self._replies = select.epoll()
        self._reactor = _Reactor()
        self._reactor.add_flush(self._flush_node)  # The node flushes before the front end, as in production.
        self._following = NextFlush.NOW
        self.front = bare_front_end(host.node.api, self._reactor)

    def session(self, proto: int = 2, *, port: str = "client", address: str = "") -> Session:
        """Return a free client connection, reusing an idle one if possible, like a connection pool.

        A client of another port or with an address of its own gets a new connection, which it must close.
        """
        if (
            port == "client"
            and not address
            and (alike := [each for each in self.idle if each.proto == proto])
        ):
            self.idle.remove(alike[-1])
            return alike[-1]
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        self._sockets = [*(each for each in self._sockets if each.fileno() >= 0), ours, theirs]
        self._replies.register(ours, select.EPOLLIN)
        address = address or f"127.0.0.2:{next(self._ports)}"
        session = self.sessions[ours.fileno()] = Session(self, (ours, theirs), address, proto)
        listener = getattr(self.front, f"{port}_port")
        self.host.run_in_turn(lambda: self.front.adopt(theirs, address, listener))
        return session

    def call(self, commands: Sequence[Words], then: OnReplies) -> None:
        """Send a pipeline on a pooled connection.  The commands must not leave any connection state."""
        session = self.session()

        def answered(replies: list[bytes] | None) -> None:
            session.release()
            then(replies)

        session.send(commands, answered)

    def cycle(self) -> NextFlush:
        """Run one reactor cycle and deliver the replies.  Return when the next turn is needed."""
        self._reactor.wake()
        self._reactor.cycle()
        while ready := self._replies.poll(0):
            for fd, _mask in ready:
                self.sessions[fd].receive()
        return NextFlush.NOW if self._reactor.is_woken else self._following

    def _flush_node(self) -> None:
        self._following = self.host.node.flush()

    @property
    def leftovers(self) -> list[str]:
        """What the front end must not have once all its clients are answered or gone."""
        front = self.front
        in_use = sum(each.input_bytes + each.output.waiting for each in front.connections.values())
        found = {
            "joined pipelines": front.joined_pipelines,
            "shares of bundles": len(front.fast_path._continued) + len(front.fast_path._pops),
            "bytes of refused commands": front.redirects.buffered_bytes,
            "bytes of no client": front.memory.buffered_bytes - in_use,
        }
        return [f"node {self.host.number} has {number} {what}" for what, number in found.items() if number]

    def close(self) -> None:
        """Close a dead process's sockets as the kernel would, without a graceful shutdown."""
        for session in list(self.sessions.values()):
            session.end()
        for each in self._sockets:
            each.close()
        self.front.node.scheduler.close()
        self._replies.close()
        self._reactor.close()


class Session:
    """A client's end of a connection, with one pipeline at a time."""

    def __init__(self, server: Server, ends: Sequence[socket.socket], address: str, proto: int) -> None:
        self.proto, self._address = proto, address
        self._greeting = [[b"HELLO", b"3"]] if proto == 3 else []
        self._server = server
        self._socket, self._other_end = ends
        self._received = b""
        self._count = 0
        self._switches = False
        """Whether the pipeline changes the protocol for a while, so that its sender must check the types."""
        self._then: OnReplies | None = None
        self._hear: Callable[[bytes], None] | None = None
        self._may_send = True
        self.is_open = True
        self.pushes: list[bytes] = []
        """What RESP3 has pushed between the replies."""

    def send(self, commands: Sequence[Words], then: OnReplies, *, cut: float = 1.0) -> None:
        """Send a pipeline; `then` is called once, and not from within this call.

        The fraction `cut` of its bytes arrives at once, and the rest a moment later.  SUBSCRIBE needs RESP3,
        and has no reply.
        """
        assert self._then is None, "one pipeline at a time"
        self._switches = any(each[0] == b"HELLO" for each in commands)
        commands = [*self._greeting, *commands]
        self._then, self._count = then, reply_count(commands)
        if not (self.is_open and self._may_send):
            self._answer(None)
            return
        if self._server.trace is not None:
            self._trace("sends", b", ".join(map(b" ".join, commands)))
        self.write(b"".join(map(encode_request, commands)), cut=cut)

    def write(self, data: bytes, *, cut: float = 1.0) -> None:
        """Send any bytes, of which the fraction `cut` arrives first."""
        at = int(cut * len(data))
        self._write(data[:at])
        if data[at:]:
            self._server.events.after(REST_US, partial(self._write, data[at:]))

    def _write(self, data: bytes) -> None:
        def send() -> None:
            with suppress(BrokenPipeError):  # A client that doesn't read hasn't seen the connection end.
                self._socket.sendall(data)

        if self._may_send:
            self._in_turn(send)

    def listen(self, commands: Sequence[Words], hear: Callable[[bytes], None]) -> None:
        """Subscribe, and pass all that arrives from now on to `hear`."""
        self._hear = hear
        self._write(b"".join(map(encode_request, commands)))

    def release(self) -> None:
        """Return the connection to the pool."""
        if self.is_open and self._may_send:
            self._server.idle.append(self)

    def stall(self, duration_us: int) -> None:
        """Read nothing for a while, with a socket so full that the node can't send either."""

        def fill() -> None:
            size = 0
            with suppress(OSError):
                while True:
                    size += self._other_end.send(bytes(RECEIVE_BYTES), socket.MSG_DONTWAIT)
            self._server._replies.unregister(self._socket)
            self._server.events.after(duration_us, partial(self._in_turn, partial(drain, size)))

        def drain(size: int) -> None:
            filler = self._socket.recv(size) if size else b""
            assert filler == bytes(size), "nothing was unread when the socket was filled"
            self._server._replies.register(self._socket, select.EPOLLIN)

        self._in_turn(fill)

    def kill(self) -> None:
        """Have an operator end the connection, so that the node drops it with its commands in flight."""
        if self.is_open:
            self._server.call([[b"CLIENT", b"KILL", self._address.encode()]], lambda _replies: None)

    def hang_up(self) -> None:
        """Close the sending side; a reply may still come."""
        self._may_send = False
        self._in_turn(partial(self._socket.shutdown, socket.SHUT_WR))

    def close(self) -> None:
        self._may_send = False
        self._in_turn(self.end)

    def _in_turn(self, action: Callable[[], None]) -> None:
        self._server.host.run_in_turn(lambda: action() if self.is_open else None)

    def receive(self) -> None:
        """Read from the socket, which is ready."""
        try:
            data = self._socket.recv(RECEIVE_BYTES)
        except ConnectionResetError:
            data = b""
        if not data or (ABANDONED in data and not self._may_send):  # It may count as gone once it hangs up.
            self.end()
            return
        self._received += data
        replies = split_replies(self._received)
        if self._hear is not None:
            self._received = self._received[sum(map(len, replies)) :]
            for each in replies:
                self._hear(each)
            return
        if pushes := [each for each in replies if each.startswith(b">")]:
            rest = self._received[sum(map(len, replies)) :]
            replies = [each for each in replies if not each.startswith(b">")]
            self._received = b"".join([*replies, rest])
            self.pushes += pushes
            if self._then is None and not replies:
                return
        if len(replies) < self._count:
            self._server.partly_answered_us = self._server.events.now_us
        else:
            assert self._then is not None, f"a reply without a request: {self._received!r}"
            assert len(replies) == self._count, f"too many replies: {replies}"
            if self._greeting and not replies.pop(0).startswith(b"%"):
                self.end()
                return
            self._greeting = []
            for reply in () if self._switches else replies:
                _check_protocol(reply, self.proto)
            self._server.host.effect()
            self._received = b""
            self._server.host.main_thread.at_own_time(partial(self._answer, replies))

    def end(self) -> None:
        """Close the socket immediately, and answer any pending pipeline with None."""
        self.is_open = False
        del self._server.sessions[self._socket.fileno()]
        if self in self._server.idle:
            self._server.idle.remove(self)
        self._socket.close()
        self._answer(None)

    def _answer(self, replies: list[bytes] | None) -> None:
        server, then = self._server, self._then
        self._then = None
        if then is None:
            return
        if server.trace is not None:
            self._trace("gets", b"no reply" if replies is None else b" ".join(replies))
        server.events.after(REPLY_US, partial(then, replies))

    def _trace(self, verb: str, data: bytes) -> None:
        assert self._server.trace is not None
        self._server.trace.line(f"at n{self._server.host.number}", f"a client {verb} {data[:TRACED_BYTES]!r}")


def reply_count(commands: Sequence[Words]) -> int:
    """Return how many replies commands get in RESP3, where subscriptions are confirmed by pushes."""
    return sum(each[0] != b"SUBSCRIBE" for each in commands)


def items_of(array: bytes) -> list[bytes]:
    """Return the replies in an array, a set or a map."""
    return split_replies(array, array.index(b"\n") + 1)


def words_in(reply: bytes) -> list[bytes]:
    """Flatten a reply into its strings and numbers, which hides how RESP2 and RESP3 nest differently."""
    if reply[:1] in ITEMS_PER_ELEMENT:
        return [word for item in items_of(reply) for word in words_in(item)]
    return [reply.partition(b"\n")[2][:-2] if reply.startswith(b"$") else reply[1:-2]]


def _check_protocol(reply: bytes, proto: int) -> None:
    Checker.REPLIES.require(
        not reply.startswith(_NEVER_IN[proto]), f"a client of RESP{proto} got {reply[:TRACED_BYTES]!r}"
    )
    if reply[:1] in ITEMS_PER_ELEMENT:
        for item in items_of(reply):
            _check_protocol(item, proto)

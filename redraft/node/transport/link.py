"""A link: an authenticated connection that carries all messages between this node and one peer.

`send` queues a message, and `flush` sends all queued messages in one system call at the end of a reactor
cycle.  Received messages are delivered in order.  Small frames accumulate in one buffer in the order of
`send`.  Only frames that overflow this buffer or the socket go through the priorities of a `SendQueue`.

Invariants:
- The buffer of small frames is empty whenever the queue is not.
- A closed link neither delivers nor sends anything.  Queued frames are lost, as they could be in the network.
- `on_close` is called exactly once after closing.  It is called from the reactor and never from within
  `send`, `flush` or `close`, so callers need not be reentrant.
- A link is closed if the peer violates the protocol, or reads so slowly that more than `queue_bytes_max` are
  queued.  The largest queued frame doesn't count, or a single large message could close one link after
  another.  `limit_queues` applies the same limit to all of a node's links together.
"""

from __future__ import annotations

import itertools
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from select import EPOLLERR, EPOLLET, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP

from redraft.accel.frames import append_frame
from redraft.base.timing import UNKNOWN_TIMING, Timing
from redraft.node.transport.frame_receiver import FrameReceiver
from redraft.node.transport.frames import JOIN_BYTES_MAX, URGENT, FrameError, Message, encode
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.send_queue import SendQueue
from redraft.node.transport.tls_socket import AnySocket, TlsSocket

MASK = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET
ENDING = EPOLLRDHUP | EPOLLHUP | EPOLLERR
READABLE = EPOLLIN | ENDING
RECEIVE_BYTES = 64 * 1024
"""The size of one socket read, unless a large frame needs more."""
CYCLE_BYTES_MAX = 4 * 1024 * 1024
"""The most bytes that one cycle reads from or writes to a peer, so that other sockets aren't starved."""
UNSENT_BYTES_MAX = 1024 * 1024
"""The limit on unsent bytes in the kernel's buffer, since an urgent frame can't overtake them."""
TCP_NOTSENT_LOWAT = 25
"""Linux's socket option that limits unsent bytes.  A Python built with old headers doesn't define it."""
USER_TIMEOUT_MS = 10_000
"""Close the connection if the peer's kernel acknowledges nothing for this long."""
BUSY_TIMEOUT_MS = 300_000
"""The TCP user timeout while the peer is busy, when it stops reading and its receive buffer fills up."""


_link_ids = itertools.count(1)


class Link:
    """One end of a connection to a peer, driven by a reactor.

    `node_id`, `incarnation`, `ip`, `release`, `semantics` and `timing` are the peer's.  `link_id` is unique
    in this process.
    """

    __slots__ = (
        "_blocked",
        "_largest",
        "_on_backlog",
        "_on_close",
        "_on_message",
        "_peer_busy",
        "_queue",
        "_queue_bytes_max",
        "_reactor",
        "_receiver",
        "_resuming",
        "_small",
        "_socket",
        "bytes_received",
        "bytes_sent",
        "closed",
        "incarnation",
        "ip",
        "link_id",
        "node_id",
        "release",
        "semantics",
        "timing",
        "tls",
    )

    def __init__(
        self,
        connection: AnySocket,
        *,
        node_id: int,
        incarnation: int,
        semantics: int,
        reactor: Reactor,
        on_message: Callable[[int, int, Message], None],
        on_close: Callable[[Link, str], None],
        queue_bytes_max: int,
        on_backlog: Callable[[Link], None] = lambda _link: None,
        timing: Timing = UNKNOWN_TIMING,
        release: str = "",
        ip: str = "",
    ) -> None:
        """Take ownership of `connection`.  `on_message` receives the peer's node ID, a group and a message.

        `on_backlog` is called whenever `counted_bytes` may have grown, so that idle links needn't be polled.
        """
        self._on_backlog = on_backlog
        self.node_id = node_id
        self.ip = ip
        self.release = release
        self.semantics = semantics
        self.timing = timing
        self.incarnation = incarnation
        self.link_id = next(_link_ids)
        self.tls = isinstance(connection, TlsSocket)
        self.closed = False
        self.bytes_sent = 0
        self.bytes_received = 0
        self._socket = connection
        self._reactor = reactor
        self._on_message = on_message
        self._on_close = on_close
        self._queue_bytes_max = queue_bytes_max
        self._small = bytearray()
        self._queue = SendQueue()
        self._receiver = FrameReceiver()
        self._blocked = False
        self._peer_busy = False
        self._resuming = False
        self._largest = 0  # The size of the largest frame added since the queue was last empty.
        _prepare(connection)
        reactor.register(connection.fileno(), self._ready, MASK, filtered=False)
        self._resume_soon()

    @property
    def queued_bytes(self) -> int:
        """The number of bytes not yet passed to the kernel."""
        return self._queue.queued_bytes + len(self._small)

    @property
    def counted_bytes(self) -> int:
        """The queued bytes that count toward the limit, which excludes the largest frame."""
        return max(0, self._queue.queued_bytes - self._largest)

    def send(self, group: int, message: Message) -> None:
        """Queue a message for the next `flush`.  URGENT messages may overtake others, but not each other."""
        if self.closed or (not self._queue.queued_bytes and append_frame(self._small, group, message)):
            return
        frame, queue = encode(group, message), self._queue
        if (
            not queue.queued_bytes
            and type(frame) is bytes
            and len(self._small) + len(frame) <= JOIN_BYTES_MAX
        ):
            self._small += frame
            return
        if self._small:
            self._queue_small_frames()
        before = queue.queued_bytes
        if before - self._largest > self._queue_bytes_max:
            self.close(f"the peer reads too slowly: {before} bytes are queued")
            return
        queue.add(frame, type(message) in URGENT)
        self._on_backlog(self)
        size = queue.queued_bytes - before
        if size > self._largest or not before:
            self._largest = size

    def _queue_small_frames(self) -> None:
        self._queue.begin_with(bytes(self._small))
        self._small.clear()
        self._on_backlog(self)
        self._largest = 0

    def peer_is_busy(self) -> None:
        """Extend the TCP timeout, because the peer has reported that it is too busy to read."""
        if not self._peer_busy and not self.closed:
            self._peer_busy = True
            with suppress(OSError):  # If this fails, the link may time out while the peer is still busy.
                _set_user_timeout(self._socket, BUSY_TIMEOUT_MS)

    def flush(self) -> None:
        """Send queued messages until the socket is full."""
        small = self._small
        if small:
            try:
                count = self._socket.send(small)
            except BlockingIOError:
                count = 0
            except OSError as error:
                self.close(f"sending failed: {error.strerror or error}")
                return
            self.bytes_sent += count
            del small[:count]
            if small:
                self._blocked = True
                self._queue_small_frames()
        elif self._queue.queued_bytes and not self._blocked:
            self._send()

    def close(self, reason: str) -> None:
        """Close the link.  Does nothing if it is closed already."""
        if self.closed:
            return
        self.closed = True
        self._reactor.unregister(self._socket.fileno())
        self._socket.close()
        self._small, self._queue = bytearray(), SendQueue()
        self._reactor.call_soon(lambda: self._on_close(self, reason))

    def _send(self) -> None:
        queue = self._queue
        enough = self.bytes_sent + CYCLE_BYTES_MAX
        while queue.queued_bytes:
            if self.bytes_sent >= enough:
                self._blocked = True
                self._continue_in_next_cycle()
                return
            buffers = queue.take()
            size = sum(map(len, buffers))
            try:
                if len(buffers) == 1:
                    count = self._socket.send(buffers[0])
                elif size <= JOIN_BYTES_MAX:
                    count = self._socket.send(b"".join(buffers))
                else:
                    count = self._socket.sendmsg(buffers)
            except BlockingIOError:
                self._blocked = True
                return
            except OSError as error:
                self.close(f"sending failed: {error.strerror or error}")
                return
            self.bytes_sent += count
            queue.sent(count)
            if count < size:
                self._blocked = True
                return

    def _ready(self, events: int) -> None:
        if events & EPOLLOUT and self._blocked:
            self._blocked = False
            self._send()
        if not events & READABLE or self.closed:
            return
        receiver, left = self._receiver, CYCLE_BYTES_MAX
        while True:
            size, buffer = RECEIVE_BYTES, None
            if receiver.is_within_frame:
                size, buffer = max(size, receiver.missing_bytes), receiver.buffer
            try:
                if buffer is None:
                    data = self._socket.recv(size)
                    count = len(data)
                    messages = receiver.receive(data)
                else:
                    size, count = len(buffer), self._socket.recv_into(buffer)
                    messages = receiver.received_into_buffer(count)
            except BlockingIOError:
                return
            except FrameError as error:
                self.close(f"the peer broke the protocol: {error}")
                return
            except OSError as error:
                self.close(f"receiving failed: {error.strerror or error}")
                return
            if not count:
                self.close("the peer closed the connection")
                return
            self.bytes_received += count
            if self._peer_busy:
                self._peer_busy = False
                with suppress(OSError):
                    _set_user_timeout(self._socket, USER_TIMEOUT_MS)
            for group, message in messages:
                self._on_message(self.node_id, group, message)
                if self.closed:
                    return
            if count < size and not events & ENDING:
                return  # The socket is drained, so epoll will report more data as a new edge.
            left -= count
            if left <= 0:
                self._resume_soon()
                self._continue_in_next_cycle()
                return

    def _continue_in_next_cycle(self) -> None:
        try:  # Modifying the registration re-arms the edge trigger.
            self._reactor.modify(self._socket.fileno(), MASK)
        except OSError as error:
            self.close(f"polling failed: {error.strerror or error}")

    def _resume_soon(self) -> None:
        """Schedule another read, because the TLS layer may have buffered data that epoll can't see."""
        if self.tls and not self._resuming:
            self._resuming = True
            self._reactor.call_soon(self._resume)

    def _resume(self) -> None:
        self._resuming = False
        self._ready(EPOLLIN)


def limit_queues(links: Collection[Link], bytes_max: int) -> None:
    """Close the link that has the most unsent bytes if all links together have more than `bytes_max`."""
    total = sum([link.counted_bytes for link in links])
    if total > bytes_max:
        largest = max(links, key=lambda link: link.counted_bytes)
        largest.close(
            f"the peers read too slowly: {total} bytes are queued, and this peer has the largest share"
        )


def _prepare(connection: AnySocket) -> None:
    connection.setblocking(False)
    if connection.family != socket.AF_UNIX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        _set_user_timeout(connection, USER_TIMEOUT_MS)


def _set_user_timeout(connection: AnySocket, timeout_ms: int) -> None:
    if connection.family != socket.AF_UNIX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)

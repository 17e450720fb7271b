"""The clients' sockets: when they are read, when commands are taken, and how replies and messages are sent.

The reactor reports what the socket is ready for.  `on_event` and `advance` pass the bytes that the
`RequestReader` has to `execute`, which blocks the connection (`waiting`) until `send_replies`.

    OPEN <--> FAST_PATH      the multiplexer has the socket, from whenever the connection is idle
     |  \\
     |   CLOSING             no more commands are taken; the last reply is still to be sent
     |  /
    CLOSED

Always true: commands are taken in the order received, and only while the connection is OPEN and not blocked.
So at most one pipeline is in flight.  No command is taken before the client has read the replies to the
earlier ones, as far as the kernel does not hold them.

Must not know: what commands mean, and what they have set up (`redraft.server.sessions.session`).
"""

from __future__ import annotations

import logging
import math
import select
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Any, Final, Protocol, Self

from redraft.accel.scan import ScanResult
from redraft.base.address import Audience
from redraft.base.limits import (
    CLIENT_BULK_READ_BYTES,
    CLIENT_READ_BYTES,
    CLIENT_READS_PER_TURN,
    CLIENT_RESERVE_SHARE,
    CLIENTS_READ_BYTES_PER_TURN,
    FAST_PATH_REPLY_BYTES_MAX,
    HTTP_WARNING_MS,
    PIPELINES_PER_TURN,
    UNAUTHENTICATED_INPUT_BYTES_MAX,
    WITHHELD_BYTES_MAX,
)
from redraft.base.resp import CommandError, error
from redraft.commands.semantics import RELEASE_0_2
from redraft.node.node_api import NodeApi
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.tls_socket import AnySocket, TlsSocket
from redraft.server.clients.client_memory import EVICTED, ClientMemory, Holder
from redraft.server.clients.request_reader import RequestReader
from redraft.server.clients.waiting import BlockedOn, Wait, go_on_waiting
from redraft.server.diagnostics.audit_log import AuditLog
from redraft.server.diagnostics.client_counters import ClientCounters
from redraft.server.diagnostics.command_stats import Calls
from redraft.server.ports.client_ports import Port
from redraft.server.ports.client_sockets import EVENTS, format_address
from redraft.server.protocol.output_buffer import OutputBuffer, join_small
from redraft.server.protocol.partial_command import PartialCommand
from redraft.storage.keyspace.budget import too_much_memory

log = logging.getLogger("redraft.server")

_HANGUP: Final = select.EPOLLRDHUP | select.EPOLLHUP | select.EPOLLERR
_IN: Final = select.EPOLLIN


class State(Enum):
    """Where a connection is in its life."""

    OPEN = auto()
    FAST_PATH = auto()
    CLOSING = auto()
    CLOSED = auto()


OPEN, FAST_PATH, CLOSING, CLOSED = State  # the hot paths save a lookup


class Resumable(Protocol):
    """Commands that go on when the client has read the replies so far."""

    @property
    def held_bytes(self) -> int:
        """The estimated memory that they need until then."""

    def resume(self) -> None:
        """Go on."""


class Connection:
    """A client's connection; `number` is its CLIENT ID.  A subclass has the methods of the last section."""

    __slots__ = (
        "__weakref__", "_execute", "_has_large_replies", "_is_taking", "_pushed", "_timer", "_wait",
        "_withheld", "_withheld_bytes", "active_ms", "address", "audience", "blocked_on", "calls", "clients",
        "fd", "local_address", "login_rank", "may_wait", "memory", "number", "output", "port", "proto",
        "reader", "rest_of_scan", "sock", "state", "subscriber_mode", "tls", "unfinished",
    )  # fmt: skip

    def __init__(
        self,
        clients: ConnectionSet,
        port: Port,
        sock: AnySocket,
        address: str,
        number: int,
        execute: Callable[[Self, bytes | bytearray, int], None],
    ) -> None:
        """`execute` begins the commands in some bytes from an offset on, and leaves the rest to `reader`."""
        self.clients, self.memory = clients, clients.memory
        self.port, self.sock, self.fd, self.number = port, sock, sock.fileno(), number
        self.tls = isinstance(sock, TlsSocket)
        if isinstance(sock, TlsSocket):
            sock.request_event = self._request_event
        self.address = address
        self.local_address = format_address(sock.getsockname())  # queued commands may outlive the socket
        self.audience = Audience.TLS if self.tls else Audience.ANNOUNCED
        self.proto = 2
        self.subscriber_mode = False  # RESP2 with subscriptions: few commands are allowed
        self.state = OPEN
        self.blocked_on: BlockedOn | None = None
        self._wait: Wait | None = None
        self._timer = 0  # of that wait
        self.may_wait = True  # False while a local command of a transaction or a script is executed
        self.login_rank = 0  # among the logins that wait after failed ones
        self.active_ms = clients.now_ms
        self._execute: Callable[[Any, bytes | bytearray, int], None] = execute
        self.reader = RequestReader(sock, self.memory)
        self.rest_of_scan: Resumable | None = None  # commands that follow the pipeline in flight
        self.unfinished: Resumable | None = None  # of that pipeline, until the client has read its replies
        self.calls: Calls | None = None  # the commands in flight
        self._is_taking = False  # commands are being begun: it is not idle, even if they have replied
        self._has_large_replies = False  # the last ones were too large for the fast path
        self.output = OutputBuffer(sock)
        self._pushed: list[bytes] = []  # sent before the next reply, or at the end of the flush cycle
        self._withheld: list[list[bytes]] = []  # follow _pushed; a list for each call of `withhold`
        self._withheld_bytes = 0

    @property
    def writes_several_groups(self) -> bool:
        """Whether a transaction may write or watch keys of several groups."""
        return self.port.splits_commands and self.clients.node.semantics >= RELEASE_0_2

    # ---- states ----

    @property
    def closed(self) -> bool:
        """Whether replies are dropped."""
        return self.state is CLOSED

    @property
    def hung_up(self) -> bool:
        """Whether the client sends nothing more, or is gone."""
        return self.reader.hung_up

    @property
    def input_bytes(self) -> int:
        """The memory of the client's unexecuted commands, and of what it has set up."""
        return self.reader.size + self.state_bytes

    def join_fast_path(self) -> None:
        """Let the fast path serve the connection, if it is idle and that can."""
        reader = self.reader
        if self.blocked_on or self.state is not OPEN or self._is_taking or self._has_large_replies:
            return
        if reader.readable or reader.unscanned or reader.partial or reader.ahead or self.rest_of_scan:
            return
        if not (self.output.waiting or self._pushed or self._withheld) and self._attach():
            self.state = FAST_PATH

    def leave_fast_path(self) -> None:
        """Serve the connection here again, if it is on the fast path."""
        if self.state is FAST_PATH:
            self.state = OPEN
            if self._detach():  # the event that follows need not be one for input
                self.clients.schedule(self)

    def close_after_reply(self) -> None:
        """Take no more commands, and close the connection once the next reply is sent."""
        self.leave_fast_path()
        if self.state is OPEN:
            self.state = CLOSING

    def close(self) -> None:
        """Close the connection; replies to commands in flight are dropped."""
        if self.state is CLOSED:
            return
        self.leave_fast_path()
        self.state = CLOSED
        self._on_close()
        if self._wait is not None:
            self._end_wait(self._wait)
        self.reader.clear()
        self.memory.forget(self)
        self._pushed, self._withheld = [], []
        self.calls = self.rest_of_scan = self.unfinished = None
        self.clients.reactor.unregister(self.fd)
        self.sock.close()

    def _on_end_of_input(self) -> None:
        """The client has closed its end, and all its commands are answered."""
        log.debug("client %d at %s has closed its connection", self.number, self.address)
        if self._withheld:  # it may still read
            self._release(self._withheld[-1])
            self.send_pushed()
        self.close()

    def _on_broken(self, failure: OSError) -> None:
        """The socket has failed."""
        log.debug("lost client %d at %s: %s", self.number, self.address, failure.strerror or failure)
        self.close()

    def disconnect(self, reason: str) -> None:
        """Close the connection because it is over a limit."""
        log.warning(
            "disconnected client %d at %s: %s (%d bytes of replies, %d of requests)",
            self.number,
            self.address,
            reason,
            self.output.waiting,
            self.reader.size,
        )
        counters = self.clients.counters
        counters.evicted_clients += reason == EVICTED
        if self.output.waiting:
            counters.disconnected_for_output += 1
        else:
            counters.disconnected_for_input += 1
        self.close()

    def _finish(self) -> None:
        """A client that has read the reply to QUIT finds the connection closed, not open for a moment."""
        with suppress(OSError):  # the client may be gone
            self.sock.shutdown(socket.SHUT_WR)
        self.reader.discard()
        self.close()

    # ---- waiting ----

    def block(self, reason: BlockedOn, wait: Wait | None = None) -> None:
        """Take no command until the next reply, or until `unblock` (`redraft.server.clients.waiting`)."""
        assert self._wait is None
        if self.state is FAST_PATH:
            self.leave_fast_path()
        self.blocked_on = reason
        if wait is not None:
            self._wait = wait
            self.clients.waiting[self] = None
            self._start_timer(wait)
            if self.state is CLOSED:
                self._end_wait(wait)
            elif self.reader.hung_up and wait.hang_up is None:
                self.close()

    def unblock(self) -> None:
        """Go on without a reply, in the next flush."""
        if self._wait is not None:
            self._end_wait(self._wait)
        self.blocked_on = None
        self.clients.schedule(self)

    def _start_timer(self, wait: Wait) -> None:
        node = self.clients.node
        if wait.until is not None:
            self._timer = node.scheduler.call_later(partial(self._poll, wait, wait.until))
        elif wait.deadline_ms < math.inf:
            self._timer = node.scheduler.call_later(wait.then, wait.deadline_ms - node.now_ms())

    def _poll(self, wait: Wait, until: Callable[[], bool]) -> None:
        if until() or self.clients.node.now_ms() >= wait.deadline_ms:
            wait.then()
        else:
            self._start_timer(wait)

    def _end_wait(self, wait: Wait) -> None:
        self._wait = None
        del self.clients.waiting[self]
        self.clients.node.scheduler.cancel_timer(self._timer)
        if wait.end is not None:
            wait.end()
        if self.state is CLOSED:  # No reply will come.
            self.clients.audit.finish(self, b"")

    # ---- taking commands ----

    def on_event(self, mask: int) -> None:
        """The socket became readable, writable or broken."""
        reader = self.reader
        if self.state is FAST_PATH:
            self.state = OPEN
            if self._detach() and not mask & _HANGUP:
                self.advance()
                return
        if self.output.waiting:
            self._drain()
            if self.state is CLOSED:
                return
        if mask & _HANGUP:
            reader.hung_up = True  # the end of input may come without another event, so read until it
        elif not mask & _IN:
            return
        reader.readable = True
        if not self.blocked_on:
            self.advance()
        elif self.state is CLOSING:
            reader.discard()
        elif self.output.unread:
            self._read_ahead()
        elif reader.hung_up and self._wait is not None:
            (self._wait.hang_up or self.close)()

    def advance(self) -> None:
        """Execute what was read already, then read on, until the connection is blocked or nothing is left."""
        clients = self.clients
        if clients.paused:
            clients.schedule(self)
            return
        self._is_taking = True
        self._take_commands()
        self._is_taking = False
        if not self.blocked_on:
            self.join_fast_path()

    def _take_commands(self) -> None:
        clients = self.clients
        for _ in range(PIPELINES_PER_TURN):
            if self.state is not OPEN:
                return
            if self.blocked_on:
                if self.output.unread:
                    self._read_ahead()
                elif self.unfinished is not None:
                    unfinished, self.unfinished = self.unfinished, None
                    unfinished.resume()
                return
            if self.rest_of_scan is not None:
                self.rest_of_scan.resume()
            elif (taken := self._next_input()) is not None:
                self._execute(self, *taken)
            else:
                return
        if not self.blocked_on:
            clients.schedule(self)

    # ---- reading ----

    def _next_input(self) -> tuple[bytes | bytearray, int] | None:
        """Return bytes that are worth a scan from an offset on, or None until another turn or event."""
        reader, clients = self.reader, self.clients
        if reader.unscanned:
            taken, reader.unscanned = reader.unscanned, None
            return taken
        for _ in range(CLIENT_READS_PER_TURN):
            begun = reader.partial
            is_bulk = begun is not None and begun.needed - len(begun) > CLIENT_READ_BYTES
            wanted = CLIENT_BULK_READ_BYTES if is_bulk else CLIENT_READ_BYTES
            if reader.ahead:
                data = reader.take_ahead(wanted)
            elif not reader.readable:
                return None
            elif clients.paused:
                break
            elif begun is not None and len(begun) > CLIENT_READ_BYTES and self.memory.is_over:
                self.block(BlockedOn.MEMORY, Wait(hang_up=go_on_waiting))
                clients.use_reserve()
                return None
            elif not (data := self._receive(wanted)):
                return None
            if begun is None:
                return data, 0
            if complete := self._extend(begun, data):
                return complete, 0
            if self.closed or self.blocked_on:
                return None
        clients.schedule(self)
        return None

    def _receive(self, size: int, *, is_ahead: bool = False) -> bytes:
        """Read the socket once.  Its end closes the connection, unless there are commands to answer first."""
        reader, clients = self.reader, self.clients
        try:
            data = self.sock.recv(size)
        except BlockingIOError:
            reader.readable = False
            return b""
        except OSError as failure:
            self._on_broken(failure)
            return b""
        if not data:
            if not is_ahead:
                self._on_end_of_input()
            return b""
        if len(data) < size:
            reader.readable = reader.hung_up
        clients.counters.bytes_in += len(data)
        clients.turn_bytes += len(data)
        if clients.turn_bytes > CLIENTS_READ_BYTES_PER_TURN:
            clients.paused = True
            clients.reactor.wake()
        self.active_ms = clients.now_ms
        return data

    def _read_ahead(self) -> None:
        """Read commands for later, or a client that sends all before it reads a reply would wait for ever."""
        reader, clients = self.reader, self.clients
        for _ in range(CLIENT_READS_PER_TURN):
            if not reader.readable or len(reader.ahead) >= clients.config.client_query_buffer_limit:
                return
            if clients.paused:
                break
            if self.memory.is_over:
                clients.use_reserve()
                return
            if not (data := self._receive(CLIENT_READ_BYTES, is_ahead=True)):
                return
            reader.ahead += data
            clients.input_buffered(len(data))
            if len(reader.ahead) > UNAUTHENTICATED_INPUT_BYTES_MAX and not self.is_logged_in:
                self.disconnect("query buffer limit before a login")
                return
        clients.schedule(self)

    def _extend(self, begun: PartialCommand, data: bytes) -> bytes | bytearray | None:
        """Add bytes to the partial command, and return it once it is complete or malformed."""
        complete = begun.add(data, self.port.scanner)
        self.clients.input_buffered(len(data))
        if len(begun) > self.clients.config.client_query_buffer_limit:
            self.disconnect("query buffer limit")
        elif len(begun) > (bytes_max := self.clients.node.request_memory):
            self.reply_and_close(too_much_memory(bytes_max))
        elif complete is not None:
            self.reader.partial = None
            self.memory.buffered_bytes -= len(complete)
            return complete
        elif text := self.exceeded_limit(begun.data):
            self.reply_and_close(text)
        return None

    def keep_unscanned(self, data: bytes, scanned: ScanResult) -> None:
        """Keep bytes in which a scan has found no command, unless they are garbage or too long."""
        try:
            self.reader.keep(data, scanned)
        except CommandError as failure:
            self.reply_and_close(failure.args[0])
        if self.reader.partial and (text := self.exceeded_limit(self.reader.partial.data)):
            self.reply_and_close(text)

    # ---- replies ----

    def reply(self, data: bytes) -> None:
        """Send the reply of a command that is executed alone, at any time."""
        if self.state is CLOSING:
            with suppress(OSError):  # for TCP only: the last reply leaves with the end of the stream
                self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self.send_replies([data])
        if self.state is CLOSING:
            self.blocked_on = BlockedOn.CLOSE
            if not self.output.waiting:
                self._finish()

    def reply_and_close(self, text: bytes | str) -> None:
        """Send an error, and then close the connection."""
        self.close_after_reply()
        self.reply(error(text))

    def send_replies(self, replies: list[bytes], rest: Resumable | None = None) -> None:
        """Send the next replies of a pipeline.  Any `rest` is resumed when the client has read them."""
        if self.clients.audit.pending and replies:
            self.clients.audit.finish(self, replies[0])
        if self._wait is not None:
            self._end_wait(self._wait)
        self.blocked_on = None if rest is None else BlockedOn.GROUPS
        if self.state is CLOSED:
            return
        self.unfinished = rest
        replies = self._answered(replies, is_complete=rest is None)
        output, before, size = self.output, self.output.waiting, 0
        try:
            for data in join_small(replies) if len(replies) > 1 else replies:
                size += len(data)
                output.write(data)
        except OSError as failure:
            self.memory.buffered_bytes += output.waiting - before
            self._on_broken(failure)
            return
        self.clients.counters.bytes_out += size
        self._has_large_replies = size > FAST_PATH_REPLY_BYTES_MAX
        if output.waiting and replies:
            is_shared = replies[0] is self.memory.shared_reply and len(replies) == output.count == 1
            self._wait_for_reader(
                self.memory.share(self, replies[0]) if is_shared else output.waiting - before
            )
            return
        self.memory.buffered_bytes += output.waiting - before  # A long reply also sends what was buffered.
        reader = self.reader
        if rest or reader.readable or reader.unscanned or reader.ahead or self.rest_of_scan:
            self.clients.schedule(self)
        else:
            self.join_fast_path()

    def _wait_for_reader(self, added: int) -> None:
        """Replies are buffered, `added` bytes by the last pipeline: take no commands until they are read."""
        self.output.unread = self.output.waiting  # first, or they would count as a subscriber's messages
        self.memory.output_buffered(self, added)
        if self.state is CLOSED:
            return
        self.blocked_on = BlockedOn.OUTPUT
        self.reader.count_waiting(
            sum(each.held_bytes for each in (self.rest_of_scan, self.unfinished) if each)
        )
        if self.reader.readable:
            self.clients.schedule(self)  # what is there to read makes no event of its own
        if self.output.interrupted:
            self._request_event()

    def _drain(self) -> None:
        output = self.output
        before, unread = output.waiting, output.unread
        try:
            output.drain()
        except OSError as failure:
            self.memory.output_drained(self, before - output.waiting)
            self._on_broken(failure)
            return
        if output.waiting < before:
            self.memory.output_drained(self, before - output.waiting)
            self.active_ms = self.clients.now_ms
        if not output.waiting:
            self.memory.forget(self)
            if self.state is CLOSING:
                self._finish()
                return
        if unread and not output.unread and self.state is not CLOSING:
            self.reader.uncount_waiting()
            self.blocked_on = None if self.unfinished is None else BlockedOn.GROUPS
            self.clients.schedule(self)
        elif output.interrupted:
            self._request_event()

    def _request_event(self) -> None:
        """Have the socket reported as ready again, after the other sockets."""
        self.clients.reactor.modify(self.fd, EVENTS)

    # ---- messages ----

    def push(self, data: bytes) -> None:
        """Send a message that is no reply: before the next reply, or at the end of this flush cycle.

        The connection is never closed in this call.
        """
        if self.state is not OPEN:
            if self.state is not FAST_PATH:
                return
            self.leave_fast_path()
        if self._withheld:
            last = self._withheld[-1]
            self._withheld_bytes += len(data) if last else 0  # the first has the confirmations
            last.append(data)
            if self._withheld_bytes > WITHHELD_BYTES_MAX:
                self._release(last)
            return
        if not self._pushed:
            self.clients.schedule_push(self)
        self._pushed.append(data)

    @property
    def withholds(self) -> bool:
        """Whether messages are kept back."""
        return bool(self._withheld)

    def withhold(self) -> Callable[[], None]:
        """Keep back the messages from now on, until a reply, too many, or a call of what is returned."""
        messages: list[bytes] = []
        self._withheld.append(messages)
        return lambda: self._release(messages)

    def _release(self, last: list[bytes]) -> None:
        """Push withheld messages, up to these."""
        count = next((at + 1 for at, each in enumerate(self._withheld) if each is last), 0)
        if count:
            self._pushed += [data for each in self._withheld[:count] for data in each]
            del self._withheld[:count]
            self._withheld_bytes = 0
            self.clients.schedule_push(self)

    def _after_messages(self, replies: list[bytes]) -> list[bytes]:
        """Return replies with the messages that go before them."""
        if self._withheld:
            if any(replies):
                self._release(self._withheld[-1])
            else:
                replies = []
        self._pushed, replies = [], [*self._pushed, *replies]
        return replies

    def send_pushed(self) -> None:
        """Send the messages that did not go out with a reply."""
        if self._pushed:
            data, self._pushed = b"".join(self._pushed), []
            self.clients.counters.bytes_out += len(data)
            try:
                self.output.write(data)
            except OSError as failure:
                self._on_broken(failure)
                return
            if self.output.waiting:
                self.memory.output_buffered(self, min(self.output.waiting, len(data)))

    # ---- what depends on the client's earlier commands ----

    @property
    def is_logged_in(self) -> bool:
        """Whether the client may send more than a login needs."""
        raise NotImplementedError

    def exceeded_limit(self, request: bytes | bytearray) -> bytes | None:
        """Return the error if a request, or its start, is too large for a client that is not logged in."""
        raise NotImplementedError

    @property
    def state_bytes(self) -> int:
        """The memory of what the client has set up."""
        raise NotImplementedError

    @property
    def listens(self) -> bool:
        """Whether the client waits for messages, so that it is never idle."""
        raise NotImplementedError

    def _answered(self, replies: list[bytes], *, is_complete: bool) -> list[bytes]:
        """The commands in flight have replies: return what is sent (`_after_messages`)."""
        raise NotImplementedError

    def _attach(self) -> bool:
        """Give the socket to the fast path, if that can serve the client; return whether it has."""
        raise NotImplementedError

    def _detach(self) -> bool:
        """Take it back; return whether it was read there for the event that follows."""
        raise NotImplementedError

    def _on_close(self) -> None:
        """Undo what the client has set up."""
        raise NotImplementedError


class ConnectionSet:
    """What the connections of a node share: their turns, their clock and their memory.

    The owner updates `now_ms`, `config` and `by_number`.  While `paused`, no socket is read and no command is
    begun.  That holds for all clients alike, so they keep their turns instead of being blocked one by one.
    """

    def __init__(
        self, node: NodeApi, reactor: Reactor, by_number: Mapping[int, Connection], refused: Holder
    ) -> None:
        self.node, self.reactor, self.by_number = node, reactor, by_number
        self.now_ms, self.config = node.now_ms(), node.config
        self.paused = False
        self.turn_bytes = 0  # read since `paused` was last set anew
        self.audit = AuditLog()
        self.counters = ClientCounters(self.now_ms)
        self.memory: ClientMemory[Connection] = ClientMemory(node, by_number, refused)
        self.reserve_end = 0  # in `memory.held_bytes`, while that is over the limit
        self.waiting: dict[Connection, None] = {}  # those with a `Wait`
        self.scheduled: dict[Connection, None] = {}
        self.pushed: list[Connection] = []
        self._http_warning_ms = -math.inf

    def schedule(self, connection: Connection) -> None:
        """Give a connection a turn in the next flush."""
        if connection not in self.scheduled:
            self.scheduled[connection] = None
            self.reactor.wake()

    def take_turns(self) -> None:
        """Let the connections go on that are scheduled by now; after a pause, the rest are first."""
        self.reactor.wake()  # what they submit reaches the node in the next cycle
        for connection in list(self.scheduled):
            if self.paused:
                return
            del self.scheduled[connection]
            connection.advance()

    def schedule_push(self, connection: Connection) -> None:
        """Let a connection send its pushed messages at the end of the cycle."""
        if not self.pushed:
            self.reactor.wake()
        self.pushed.append(connection)

    def send_pushed(self) -> None:
        """The cycle ends."""
        pushed, self.pushed = self.pushed, []
        for connection in pushed:
            connection.send_pushed()

    def blocked(self, reason: BlockedOn) -> list[Connection]:
        """Return the connections that are blocked with a `Wait` for this reason, the longest first."""
        return [connection for connection in self.waiting if connection.blocked_on is reason]

    def input_buffered(self, size: int) -> None:
        """Count bytes that a client has sent, and that can't be executed yet."""
        self.memory.buffered_bytes += size
        if self.memory.is_over:
            self.use_reserve()

    def use_reserve(self) -> None:
        """Let small requests go on beyond `maxmemory_clients`, and pause all when a reserve is used up.

        The reserve begins where the limit was passed, because a single reply may pass it by far.
        """
        memory = self.memory
        if not memory.is_over:
            self.reserve_end = 0
            for connection in self.blocked(BlockedOn.MEMORY):
                connection.unblock()
            for connection in memory.slow:  # They read ahead again.
                self.schedule(connection)
        elif not self.reserve_end:
            self.reserve_end = memory.held_bytes + self.config.clients_bytes_max // CLIENT_RESERVE_SHARE
        elif memory.held_bytes > self.reserve_end:
            self.paused = True

    def close_idle(self) -> None:
        """Close the connections that have done nothing for `timeout` seconds."""
        since_ms = self.now_ms - self.config.timeout * 1000
        for connection in list(self.by_number.values()) if self.config.timeout else ():
            if connection.active_ms < since_ms:
                connection.leave_fast_path()  # it may have been active there
                is_idle = connection.output.waiting or connection.blocked_on in {None, BlockedOn.MEMORY}
                if is_idle and connection.active_ms < since_ms and not connection.listens:
                    connection.close()

    def abort_http(self, connection: Connection) -> None:
        """Close the connection of a web browser: what follows could be commands that a web page sends."""
        if self.now_ms - self._http_warning_ms >= HTTP_WARNING_MS:
            self._http_warning_ms = self.now_ms
            log.warning(
                "possible cross-protocol attack: %s sent an HTTP request to the %s port, which is how a "
                "web page could inject commands; closed the connection",
                connection.address,
                connection.port.name,
            )
        connection.close()

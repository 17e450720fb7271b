"""The state machine of one client's socket, which alternates between taking commands and sending replies.

The reactor reports when the socket is ready.  `on_event` and `advance` pass the input from the
`RequestReader` to `execute`, which blocks the connection until `send_replies` is called.  A connection is in
one of four states:

    OPEN <--> FAST_PATH
     |  \\
     |   CLOSING
     |  /
    CLOSED

    OPEN        Python serves the connection.  It accepts commands unless it is blocked.
    FAST_PATH   The native multiplexer owns the socket.  Only an idle connection enters this state.
    CLOSING     No more commands are accepted, but the last reply has yet to be sent.
    CLOSED      The socket is closed, and late replies are dropped.

A block ends with a reply, a call to `unblock`, or the closing of the connection (see `waiting`).

Invariants: commands start in the order received, and only while the connection is OPEN and not blocked, so at
most one pipeline is in flight.  No command starts until the kernel has accepted all earlier replies, or the
client has gone.  A client's leaving ends its input, but doesn't drop the commands that have arrived.

This module doesn't know what commands mean or what state they set up (`redraft.server.sessions.session`), or
which connection runs next (`connection_set`).
"""

from __future__ import annotations

import logging
import math
import select
import socket
from collections.abc import Callable, Sequence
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
    CLIENTS_READ_BYTES_PER_TURN,
    FAST_PATH_REPLY_BYTES_MAX,
    PIPELINES_PER_TURN,
    UNAUTHENTICATED_INPUT_BYTES_MAX,
)
from redraft.base.long_reply import Reply, whole
from redraft.base.resp import CommandError, error
from redraft.commands.acl.throttle import Attempt
from redraft.node.transport.tls_socket import AnySocket, TlsSocket
from redraft.server.clients.client_memory import EVICTED
from redraft.server.clients.connection_set import ConnectionSet
from redraft.server.clients.pipeline import Pipeline
from redraft.server.clients.pushed_messages import PushedMessages
from redraft.server.clients.request_reader import RequestReader
from redraft.server.clients.waiting import BlockedOn, Wait, keep_waiting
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
    OPEN = auto()
    FAST_PATH = auto()
    CLOSING = auto()
    CLOSED = auto()


OPEN, FAST_PATH, CLOSING, CLOSED = State  # Module-level names save an attribute lookup on the hot paths.


class Resumable(Protocol):
    """Commands that are suspended until the client has read the replies sent so far."""

    @property
    def held_bytes(self) -> int:
        """The estimated memory that the suspended commands occupy."""

    def resume(self) -> None:
        """Continue executing the suspended commands."""


class Connection:
    """A client's connection.  `number` is its CLIENT ID.  `Session` implements the abstract methods."""

    __slots__ = (
        "__weakref__", "_execute", "_has_large_replies", "_is_taking", "_timer", "_wait", "active_ms",
        "address", "audience", "backlog_slot", "blocked_on", "calls", "clients", "delayed_login", "fd",
        "has_missed", "local_address", "may_wait", "memory", "no_evict", "number", "output", "port", "proto",
        "pushed", "reader", "rest_of_scan", "sock", "state", "subscriber_mode", "tls", "unfinished",
        "visible_databases", "was_fenced_in_flight",
    )  # fmt: skip

    def __init__(
        self,
        clients: ConnectionSet[Connection],
        port: Port,
        sock: AnySocket,
        address: str,
        number: int,
        execute: Callable[[Self, bytes | bytearray, int], None],
    ) -> None:
        """`execute(connection, data, offset)` starts commands, and puts unused input back into `reader`."""
        self.clients, self.memory = clients, clients.memory
        self.port, self.sock, self.fd, self.number = port, sock, sock.fileno(), number
        self.tls = isinstance(sock, TlsSocket)
        if isinstance(sock, TlsSocket):
            sock.request_event, sock.count_held = self._request_event, self.memory.count
            self.memory.count(sock.held_bytes)
        self.address = address
        # The address is saved because queued commands may outlive the socket.
        self.local_address = format_address(sock.getsockname())
        self.audience = Audience.TLS if self.tls else Audience.ANNOUNCED
        self.proto = 2
        self.no_evict = False
        self.visible_databases: frozenset[int] | None = None  # With None, pushes may name keys of any.
        self.subscriber_mode = False  # A RESP2 client with subscriptions may send only a few commands.
        self.state = OPEN
        self.blocked_on: BlockedOn | None = None
        self._wait: Wait | None = None
        self._timer = 0  # The scheduler's timer for `_wait`.
        self.may_wait = True  # This is False while a transaction or a script runs a node-local command.
        self.backlog_slot = -1  # Where the last blocking command found data without waiting for it.
        self.has_missed = False  # Whether the fast path has already tried the next blocking pop.
        self.delayed_login: Attempt | None = None  # The login that need not wait again.
        self.active_ms = clients.now_ms
        self._execute: Callable[[Any, bytes | bytearray, int], None] = execute
        self.reader = RequestReader(sock, self.memory)
        self.rest_of_scan: Resumable | None = None  # Parsed commands that follow the pipeline in flight.
        # The rest of the pipeline in flight, which is suspended until the client has read its replies.
        self.unfinished: Resumable | None = None
        self.was_fenced_in_flight = False  # Whether the client has lost the right to write since `block`.
        self.calls: Calls | None = None  # The statistics record of the commands in flight.
        # While commands are being started, the connection isn't idle, even if they have already replied.
        self._is_taking = False
        self._has_large_replies = False  # Whether the last replies were too large for the fast path.
        self.output = OutputBuffer(sock)
        self.pushed = PushedMessages()

    # ---- states ----

    @property
    def closed(self) -> bool:
        return self.state is CLOSED

    @property
    def hung_up(self) -> bool:
        """Whether the client has closed its sending side or has disconnected."""
        return self.reader.hung_up

    @property
    def is_abandoned(self) -> bool:
        """Whether the client's costly reads should fail, because it has gone or may have."""
        return self.closed or (self.hung_up and not self.clients.admission.keeps_reads(self))

    @property
    def is_deferred(self) -> bool:
        """Whether the client's costly reads should run after those of other clients."""
        return self.reader.hung_up and self.clients.admission.defers(self)

    @property
    def input_bytes(self) -> int:
        """The memory used by the client's unexecuted commands, its session state and its TLS records."""
        return self.reader.size + self.state_bytes + self.record_bytes

    @property
    def record_bytes(self) -> int:
        """The memory of the TLS records that are on their way in or out."""
        return self.sock.held_bytes if isinstance(self.sock, TlsSocket) else 0

    def join_fast_path(self) -> None:
        """Hand the connection to the fast path, if the connection is idle and eligible."""
        reader = self.reader
        if self.blocked_on or self.state is not OPEN or self._is_taking or self._has_large_replies:
            return
        if reader.readable or reader.unscanned or reader.partial or reader.ahead or self.rest_of_scan:
            return
        if not (self.output.waiting or self.pushed.ready or self.pushed.withheld) and self._attach():
            self.state = FAST_PATH

    def leave_fast_path(self) -> None:
        """Take the connection back from the fast path, if it is attached."""
        if self.state is FAST_PATH:
            self.state = OPEN
            if self._detach():  # Input was already read, so no input event may follow.
                self.clients.schedule(self)

    def close_after_reply(self) -> None:
        """Stop accepting commands, and close the connection once the next reply is sent."""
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
        self.pushed = PushedMessages()
        if isinstance(self.unfinished, Pipeline):
            self.unfinished.close()
        self.calls = self.rest_of_scan = self.unfinished = None
        self.clients.admission.on_close(self)
        self.clients.reactor.unregister(self.fd)
        self.sock.close()

    def _on_end_of_input(self) -> None:
        """Close the connection after the client has closed its end and all its commands are answered."""
        log.debug("client %d at %s has closed its connection", self.number, self.address)
        if self.pushed.withheld:  # A client that has stopped sending may still be reading.
            self._release()
            self.send_pushed()
        self.close()

    def _on_broken(self, failure: OSError) -> None:
        log.debug("lost client %d at %s: %s", self.number, self.address, failure.strerror or failure)
        self.close()

    def disconnect(self, reason: str) -> None:
        """Close the connection for exceeding a limit, and log and count the event."""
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
        """Close the connection after its last reply.

        The socket is shut down first, so that a client that has read the reply to QUIT never finds it still
        open.
        """
        with suppress(OSError):  # The client may have disconnected.
            self.sock.shutdown(socket.SHUT_WR)
        self.reader.discard()
        self.close()

    # ---- waiting ----

    def block(self, reason: BlockedOn, wait: Wait | None = None) -> None:
        """Stop accepting commands until the next reply or a call to `unblock` (see `waiting`)."""
        assert self._wait is None
        if self.state is FAST_PATH:
            self.leave_fast_path()
        self.blocked_on, self.was_fenced_in_flight = reason, False
        if wait is not None:
            self._wait = wait
            self.clients.waiting[self] = None
            self._start_timer(wait)
            if self.state is CLOSED:
                self._end_wait(wait)
            elif self.reader.hung_up and wait.hang_up is None:
                self.close()

    def unblock(self) -> None:
        """End the block without a reply.  The connection resumes in the next flush cycle."""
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
        if self.state is CLOSED:  # No reply will come, so the audit log records an unknown outcome.
            self.clients.audit.finish(self, b"")

    # ---- taking commands ----

    def on_event(self, mask: int) -> None:
        """Handle an epoll event: the socket has become readable, writable or broken."""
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
            if not reader.hung_up:
                self.clients.admission.on_hang_up(self)
                if self.closed:
                    return
            reader.hung_up = True  # No further event may announce the end of input, so read until EOF.
        elif not mask & _IN:
            return
        reader.readable = True
        if not self.blocked_on:
            self.advance()
        elif self.blocked_on is BlockedOn.BURST:
            self._extend_burst()
        elif self.state is CLOSING:
            reader.discard()
        elif self.output.unread:
            self._read_ahead()
        elif reader.hung_up and self._wait is not None:
            (self._wait.hang_up or self.close)()

    def advance(self) -> None:
        """Execute buffered input and read more, until the connection blocks or runs out of input."""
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
        """Return the next input to parse and its start offset, or None to wait for another turn or event."""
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
                self.block(BlockedOn.MEMORY, Wait(hang_up=keep_waiting))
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
        """Read from the socket once.  EOF closes the connection, unless this is a read-ahead."""
        reader, clients = self.reader, self.clients
        try:
            data = self.sock.recv(size)
        except BlockingIOError:
            reader.readable = False
            return b""
        except ConnectionError:
            data = b""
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

    def await_burst(self, requests: bytes, due_ms: float) -> None:
        """Scan `requests`, which are all the buffered input, again when more arrives or at `due_ms`."""
        timers = self.clients.node.timers
        self.reader.put_back(requests, 0)
        timers.start(self._extend_burst, due_ms)
        self.block(
            BlockedOn.BURST, Wait(hang_up=keep_waiting, end=partial(timers.cancel, self._extend_burst))
        )
        self.clients.reactor.wake()  # The node may already have looked at its timers in this cycle.

    def _extend_burst(self) -> None:
        reader = self.reader
        if self.blocked_on is BlockedOn.BURST and reader.unscanned:
            self.unblock()
            if reader.readable and (more := self._receive(CLIENT_READ_BYTES, is_ahead=True)):
                reader.put_back(reader.unscanned[0] + more, 0)

    def _read_ahead(self) -> None:
        """Buffer input while replies are unread.

        Otherwise a client that sends all its commands before reading any reply would deadlock.
        """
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

    @property
    def request_bytes_max(self) -> int:
        """The size of the largest request that this client may send."""
        return self.clients.config.client_query_buffer_limit

    @property
    def request_memory(self) -> int:
        """The number of bytes that one request of this client may allocate."""
        return self.clients.node.request_memory

    def _extend(self, begun: PartialCommand, data: bytes) -> bytes | bytearray | None:
        """Append bytes to a partial command, and return the command once it is complete or malformed."""
        try:
            begun.data += data
        except MemoryError:  # Under `ulimit`, the free memory may be in pieces that are too small.
            self.refuse_input(begun.data, too_much_memory(len(begun)))
            return None
        complete = begun.whole(self.port.scanner)
        self.clients.input_buffered(len(data))
        if len(begun) > self.request_bytes_max:
            self.on_refused(begun.data, b"-ERR")
            self.disconnect("query buffer limit")
        elif len(begun) > (bytes_max := self.request_memory):
            self.refuse_input(begun.data, too_much_memory(bytes_max))
        elif complete is not None:
            self.reader.partial = None
            self.memory.buffered_bytes -= len(complete)
            return complete
        elif text := self.exceeded_limit(begun.data):
            self.refuse_input(begun.data, text)
        return None

    def keep_unscanned(self, data: bytes, scanned: ScanResult) -> None:
        """Buffer input that holds no complete RESP command.

        Close the connection if it is invalid or too long.
        """
        try:
            self.reader.keep(data, scanned)
        except CommandError as failure:
            self.refuse_input(data[scanned[0] :], failure.args[0])
        if self.reader.partial and (text := self.exceeded_limit(self.reader.partial.data)):
            self.refuse_input(self.reader.partial.data, text)

    def refuse_input(self, data: bytes | bytearray, text: bytes | str) -> None:
        """Close the connection with an error, instead of planning the commands in `data`."""
        self.on_refused(data, error(text))
        self.reply_and_close(text)

    def refuse_unscanned(self, text: bytes) -> None:
        data, offset = self.reader.unscanned or (b"", 0)
        self.refuse_input(data[offset:], text)

    # ---- replies ----

    def reply(self, data: Reply) -> None:
        """Send the reply to a command that runs alone, outside a pipeline.

        This may be called at any time.
        """
        if self.state is CLOSING:
            # Corking sends the last reply together with the FIN.  It fails on Unix sockets.
            with suppress(OSError):
                self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self.send_replies([data])
        if self.state is CLOSING:
            self.blocked_on = BlockedOn.CLOSE
            if not self.output.waiting:
                self._finish()

    def reply_and_close(self, text: bytes | str) -> None:
        self.close_after_reply()
        self.reply(error(text))

    def send_replies(
        self, replies: Sequence[Reply], rest: Resumable | None = None, *, is_due: bool = False
    ) -> None:
        """Send a pipeline's next replies.  If `rest` is given, resume it once the client has read them.

        Unless they are due, they first wait until other nodes have the messages that the client published.
        """
        if self.number in self.clients.unconfirmed and not is_due and self.state is not CLOSED:
            self.hold_replies(replies, rest)
            return
        if self in self.clients.audit.pending and replies:
            self.clients.audit.finish(self, whole(replies[0]))
        if self._wait is not None:
            self._end_wait(self._wait)
        self.blocked_on = None if rest is None else BlockedOn.GROUPS
        if self.state is CLOSED:
            return
        self.unfinished = rest
        if self.was_fenced_in_flight and isinstance(rest, Pipeline) and rest.has_postponed_writes:
            self.close()
            return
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
                self.memory.share(self, whole(replies[0])) if is_shared else output.waiting - before
            )
            return
        # Writing a long reply also flushes earlier output, so the difference may be negative.
        self.memory.buffered_bytes += output.waiting - before
        reader = self.reader
        if rest or reader.readable or reader.unscanned or reader.ahead or self.rest_of_scan:
            self.clients.schedule(self)
        else:
            self.join_fast_path()

    def _wait_for_reader(self, added: int) -> None:
        """Block the connection until the client has read its replies, of which `added` bytes are new."""
        # Set this first, or the replies would count as pub/sub messages.
        self.output.unread = self.output.waiting
        self.memory.output_buffered(self, added)
        if self.state is CLOSED:
            return
        self.blocked_on = BlockedOn.OUTPUT
        self.reader.count_waiting(
            sum(each.held_bytes for each in (self.rest_of_scan, self.unfinished) if each)
        )
        if self.reader.readable:
            self.clients.schedule(self)  # Input that has already arrived triggers no new event.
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
        """Make epoll report this socket again, after the other ready sockets."""
        self.clients.reactor.modify(self.fd, EVENTS)

    # ---- messages ----

    def push(self, data: bytes) -> None:
        """Queue an out-of-band message, to be sent before the next reply or at the end of this flush cycle.

        This call never closes the connection.
        """
        if self.state is not OPEN:
            if self.state is not FAST_PATH:
                return
            self.leave_fast_path()
        pushed = self.pushed
        if not pushed.withheld:
            if not pushed.ready:
                self.clients.schedule_push(self)
            pushed.ready.append(data)
        elif not pushed.add_withheld(data):
            self._release()

    def withhold(self) -> Callable[[], None]:
        """Hold back pushed messages from now on, and return a function that releases them.

        A reply also releases them, and so does exceeding WITHHELD_BYTES_MAX.
        """
        messages: list[bytes] = []
        self.pushed.withheld.append(messages)
        return partial(self._release, messages)

    def _release(self, last: list[bytes] | None = None) -> None:
        """Queue the withheld messages for sending, up to and including the list `last`, or else all."""
        if self.pushed.release(self.pushed.withheld[-1] if last is None else last):
            self.clients.schedule_push(self)

    def _after_messages(self, replies: Sequence[Reply]) -> Sequence[Reply]:
        """Return the replies together with the pushed messages, including those that were withheld."""
        if self.pushed.withheld:
            if any(replies):
                self._release()
            else:
                replies = []
        return self.pushed.take(replies)

    def send_pushed(self) -> None:
        """Send the pushed messages that didn't go out with a reply."""
        pushed = self.pushed
        # A client's own message follows the reply that is being held.
        is_held = self.blocked_on is BlockedOn.PEERS and self.number in self.clients.unconfirmed
        if is_held and pushed.own_at is not None:
            return
        if pushed.ready:
            data, pushed.ready, pushed.own_at = b"".join(pushed.ready), [], None
            self.clients.counters.bytes_out += len(data)
            try:
                self.output.write(data)
            except OSError as failure:
                self._on_broken(failure)
                return
            if self.output.waiting:
                self.memory.output_buffered(self, min(self.output.waiting, len(data)))

    # ---- implemented by the session ----

    @property
    def noloop_author(self) -> int:
        """The client's id if it tracks keys with NOLOOP, or else 0.

        A transaction with an author can't be delegated, so those of other tracking clients have none.
        """
        raise NotImplementedError

    @property
    def is_logged_in(self) -> bool:
        """Whether the client is exempt from the input limits for unauthenticated clients."""
        raise NotImplementedError

    def exceeded_limit(self, request: bytes | bytearray) -> bytes | None:
        """Return an error if a complete or partial request is too large for an unauthenticated client."""
        raise NotImplementedError

    def on_refused(self, data: bytes | bytearray, reply: bytes) -> None:
        """Tell the audit log of input that is refused before it is planned."""
        raise NotImplementedError

    @property
    def state_bytes(self) -> int:
        """The memory used by the client's session state, such as queued commands and subscriptions."""
        raise NotImplementedError

    @property
    def listens(self) -> bool:
        """Whether the client waits for pushed messages, which exempts it from the idle timeout."""
        raise NotImplementedError

    def _answered(self, replies: Sequence[Reply], *, is_complete: bool) -> Sequence[Reply]:
        """Record the replies to the commands in flight, and return the data to send, including messages."""
        raise NotImplementedError

    def hold_replies(self, replies: Sequence[Reply], rest: Resumable | None) -> None:
        """Block the connection, and send these replies once the client's messages are confirmed."""
        raise NotImplementedError

    def on_admitted(self) -> None:
        """End the wait for admission, and start the connection's commands."""
        raise NotImplementedError

    def _attach(self) -> bool:
        """Hand the socket to the fast path if the client is eligible, and return whether that succeeded."""
        raise NotImplementedError

    def _detach(self) -> bool:
        """Take the socket back from the fast path, and return whether its pending input was already read."""
        raise NotImplementedError

    def _on_close(self) -> None:
        """Release the client's session state."""
        raise NotImplementedError

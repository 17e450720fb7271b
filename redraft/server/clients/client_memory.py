"""Enforces the limits on the memory that a node buffers for each client and for all clients together.

`buffered_bytes` counts the buffers of all clients, and `refused` counts the commands that groups have
rejected and that wait to be resent.  While the sum exceeds `maxmemory_clients`, the node stops buffering
input, and groups stop producing large replies.  It then disconnects clients that aren't reading their
replies, slowest first, and if there are none, the clients with the most input.  It spares those that have set
CLIENT NO-EVICT.

A reply that is shared by many clients is counted once, in full, until the last client has read it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Generic, Protocol, TypeVar

from redraft.base.limits import CLIENT_READS_WITHIN_SECONDS
from redraft.node.node_api import NodeApi
from redraft.server.protocol.output_buffer import OutputBuffer

_NOT_JUDGED: Final = -1
EVICTED: Final = "memory of all clients"


class Holder(Protocol):
    """An object that counts the bytes that it buffers on behalf of clients."""

    buffered_bytes: int


class Client(Protocol):
    """The part of a connection's interface that memory accounting needs."""

    output: OutputBuffer
    no_evict: bool

    @property
    def input_bytes(self) -> int:
        """The memory that the client uses, excluding its output buffer."""

    def disconnect(self, reason: str) -> None:
        """Close the connection because it exceeds a limit."""


_Client = TypeVar("_Client", bound=Client)


class ClientMemory(Generic[_Client]):
    def __init__(self, node: NodeApi, by_number: Mapping[int, _Client], refused: Holder) -> None:
        self._node, self._by_number, self._refused = node, by_number, refused
        self.buffered_bytes = 0
        # Maps each client with unread output to the number of bytes that it had read at the last check.
        self.slow: dict[_Client, int] = {}
        # The time at which each client exceeded the soft limit.
        self._over_soft_limit_ms: dict[_Client, float] = {}
        # Callers set this before sending a reply that other clients may also get.
        self.shared_reply: bytes | None = None
        # Maps a client to the shared reply at the start of its output, and the number of bytes still unsent.
        self._shared: dict[_Client, tuple[bytes, int]] = {}
        self._readers: Counter[int] = Counter()  # Maps the id() of a shared reply to its number of readers.

    @property
    def held_bytes(self) -> int:
        """The total memory that counts toward `maxmemory_clients`."""
        return self.buffered_bytes + self._refused.buffered_bytes

    @property
    def is_over(self) -> bool:
        """Whether the memory used for clients exceeds `maxmemory_clients`."""
        kept = self.buffered_bytes + self._refused.buffered_bytes
        return kept > 0 and 0 < self._node.config.clients_bytes_max < kept

    def count(self, change: int) -> None:
        """Count a change in the size of a client's TLS records."""
        self.buffered_bytes += change

    def output_buffered(self, connection: _Client, added: int) -> None:
        """Count `added` bytes of output that the socket didn't accept, and enforce the hard limits."""
        self.slow.setdefault(connection, _NOT_JUDGED)
        self.buffered_bytes += added
        config, output = self._node.config, connection.output
        if 0 < config.client_output_buffer_limit < output.waiting:
            connection.disconnect("output buffer limit")
        elif 0 < config.pubsub_output_buffer_limit < output.message_bytes:
            connection.disconnect("output buffer limit of subscribers")
        elif output.message_bytes and self.is_over:  # Publishers don't wait for the slowest subscriber.
            behind = [each for each in self.slow if each.output.message_bytes and not each.no_evict]
            if behind:
                max(behind, key=lambda each: each.output.message_bytes).disconnect(EVICTED)

    def share(self, connection: _Client, reply: bytes) -> int:
        """Record that a client's buffered output is the remainder of a shared reply.

        Return the number of bytes to count, which is 0 if another client already accounts for the reply.
        """
        self._shared[connection] = reply, connection.output.waiting
        self._readers[id(reply)] += 1
        return len(reply) if self._readers[id(reply)] == 1 else 0

    def output_drained(self, connection: _Client, size: int) -> None:
        """Stop counting `size` bytes that have left a client's output buffer."""
        if connection in self._shared:
            reply, unsent = self._shared[connection]
            if size < unsent:
                self._shared[connection] = reply, unsent - size
                return
            size -= unsent
            del self._shared[connection]
            self._readers[id(reply)] -= 1
            if not self._readers[id(reply)]:
                del self._readers[id(reply)]
                size += len(reply)
        self.buffered_bytes -= size

    @property
    def _output_bytes(self) -> int:
        """The part of `buffered_bytes` that is output."""
        shared = {id(reply): len(reply) for reply, _unsent in self._shared.values()}
        own = sum(each.output.waiting for each in self.slow) - sum(
            unsent for _, unsent in self._shared.values()
        )
        return own + sum(shared.values())

    def forget(self, connection: _Client) -> None:
        """Stop tracking the output of a client that has read all of it or is being closed."""
        self.slow.pop(connection, None)
        self._over_soft_limit_ms.pop(connection, None)
        self.output_drained(connection, connection.output.waiting)

    def check(self) -> None:
        """Enforce the soft output limits and evict clients.  Call this every CLIENTS_CRON_MS."""
        config, now = self._node.config, self._node.now_ms()
        for connection in list(self.slow):
            if 0 < config.client_output_buffer_soft_limit < connection.output.waiting:
                seconds = config.client_output_buffer_soft_seconds
            elif 0 < config.pubsub_output_buffer_soft_limit < connection.output.message_bytes:
                seconds = config.pubsub_output_buffer_soft_seconds
            else:
                self._over_soft_limit_ms.pop(connection, None)
                continue
            if now - self._over_soft_limit_ms.setdefault(connection, now) > seconds * 1000:
                connection.disconnect("soft output buffer limit")
        self._evict()

    def _evict(self) -> None:
        """If `maxmemory_clients` is exceeded, disconnect slow readers, and then clients with much input."""
        paces = {
            connection: connection.output.drained - before
            for connection, before in self.slow.items()
            if before != _NOT_JUDGED and not connection.no_evict
        }
        self.slow = {connection: connection.output.drained for connection in self.slow}
        if not self.is_over:
            return
        limit = self._node.config.clients_bytes_max
        enough = limit * 3 // 4
        slow = [
            each for each, pace in paces.items() if pace * CLIENT_READS_WITHIN_SECONDS < each.output.waiting
        ]
        slow.sort(key=lambda each: each.output.waiting / (paces[each] + 1))
        while slow and self.held_bytes > enough:
            slow.pop().disconnect(EVICTED)
        unexecuted = self.buffered_bytes - self._output_bytes
        if unexecuted > limit // 2:
            senders = (each for each in self._by_number.values() if each.input_bytes and not each.no_evict)
            by_size = sorted(senders, key=lambda each: each.input_bytes)
            while by_size and self.held_bytes > enough:
                by_size.pop().disconnect(EVICTED)

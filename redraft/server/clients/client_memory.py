"""The limits on what a node buffers for one client, and for all of them.

Always true: `buffered_bytes` counts what the buffers of all clients hold, and `refused` what groups have
refused.  While both together are over `maxmemory_clients`, no input is buffered and groups make no more large
replies.  Clients that do not read theirs are disconnected then, the slowest first; if there are none, the one
that has sent most.

A reply that many clients get counts once, and in full, until the last client has read it.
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
    """Counts bytes that are kept for clients."""

    buffered_bytes: int


class Client(Protocol):
    """A connection, as far as its memory is concerned."""

    output: OutputBuffer

    @property
    def input_bytes(self) -> int:
        """The memory of everything but its output."""

    def disconnect(self, reason: str) -> None:
        """Close it because it is over a limit."""


_Client = TypeVar("_Client", bound=Client)


class ClientMemory(Generic[_Client]):
    """Counts the buffers of a node's clients, and disconnects those that are over a limit."""

    def __init__(self, node: NodeApi, by_number: Mapping[int, _Client], refused: Holder) -> None:
        self._node, self._by_number, self._refused = node, by_number, refused
        self.buffered_bytes = 0
        self.slow: dict[_Client, int] = {}  # have unread output; how much they had read at the last check
        self._over_soft_limit_ms: dict[_Client, float] = {}  # since when
        self.shared_reply: bytes | None = None  # set before a client is given bytes that others may get too
        self._shared: dict[_Client, tuple[bytes, int]] = {}  # with which its output begins; what is unsent
        self._readers: Counter[int] = Counter()  # of each shared reply, by its id

    @property
    def held_bytes(self) -> int:
        """The bytes of all that is kept for clients."""
        return self.buffered_bytes + self._refused.buffered_bytes

    @property
    def is_over(self) -> bool:
        """Whether more is kept for clients than `maxmemory_clients`."""
        kept = self.buffered_bytes + self._refused.buffered_bytes
        return kept > 0 and 0 < self._node.config.clients_bytes_max < kept

    def output_buffered(self, connection: _Client, added: int) -> None:
        """A client has not read its output, and `added` more bytes of it are buffered."""
        self.slow.setdefault(connection, _NOT_JUDGED)
        self.buffered_bytes += added
        config, output = self._node.config, connection.output
        if 0 < config.client_output_buffer_limit < output.waiting:
            connection.disconnect("output buffer limit")
        elif 0 < config.pubsub_output_buffer_limit < output.message_bytes:
            connection.disconnect("output buffer limit of subscribers")
        elif output.message_bytes and self.is_over:  # what is published does not wait for the slowest
            max(self.slow, key=lambda each: each.output.message_bytes).disconnect(EVICTED)

    def share(self, connection: _Client, reply: bytes) -> int:
        """A client's buffered output is the rest of a shared reply; return the bytes that this adds."""
        self._shared[connection] = reply, connection.output.waiting
        self._readers[id(reply)] += 1
        return len(reply) if self._readers[id(reply)] == 1 else 0

    def output_drained(self, connection: _Client, size: int) -> None:
        """Count bytes that have left a client's buffer."""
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
        """A client has read all its output, or never will."""
        self.slow.pop(connection, None)
        self._over_soft_limit_ms.pop(connection, None)
        self.output_drained(connection, connection.output.waiting)

    def check(self) -> None:
        """Enforce the limits that depend on time; to be called every CLIENTS_CRON_MS."""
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
        """Disconnect clients while all together are over the limit, but none that reads its replies."""
        paces = {
            connection: connection.output.drained - before
            for connection, before in self.slow.items()
            if before != _NOT_JUDGED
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
            by_size = sorted(self._by_number.values(), key=lambda each: each.input_bytes)
            while by_size and self.held_bytes > enough:
                by_size.pop().disconnect(EVICTED)

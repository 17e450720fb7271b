"""Decides whether a node has room for another connection, and records the refusals.

A connection needs a place below `maxclients`, a file descriptor and memory.  The memory is checked against
the heap's real size and the kernel's limits, because `maxmemory` may leave any amount of it unused.
"""

from __future__ import annotations

import logging
import math
from enum import Enum
from typing import Final

from redraft.base.limits import (
    CONNECTION_BYTES,
    CONNECTIONS_BYTES_MIN,
    MIB,
    REFUSAL_WARNING_MS,
    REFUSING_MS,
    TICK_MS,
    TLS_CONNECTION_BYTES,
)
from redraft.base.resp import error
from redraft.commands.errors import MAX_CLIENTS
from redraft.node.node_api import NodeApi
from redraft.node.transport.tls_socket import AnySocket, TlsSocket
from redraft.server.diagnostics.client_counters import ClientCounters
from redraft.server.ports import open_files

GRANT_BYTES: Final = MIB
"""One measurement of the heap covers connections of this size together, within one tick."""
HEADROOM_SHARE: Final = 4
"""A quarter of the connections' memory must be free besides, because they need buffers once they work."""

log = logging.getLogger("redraft.server")


def fixed_bytes(sock: AnySocket) -> int:
    """Return the memory that a connection uses even while it is idle."""
    return TLS_CONNECTION_BYTES if isinstance(sock, TlsSocket) else CONNECTION_BYTES


class Shortage(Enum):
    """What a node lacks for another connection.  The value explains it in the log."""

    PLACES = "the node has maxclients clients"
    FILES = (
        "too many files are open: the remaining descriptors are reserved for the log, the engine and the "
        "peers. Raise the limit with ulimit -n"
    )
    MEMORY = "the node's memory is nearly used up. Give it more, or lower maxmemory"

    @property
    def reply(self) -> bytes:
        detail = b": the node has no memory for another connection" if self is Shortage.MEMORY else b""
        return error(MAX_CLIENTS + detail)


class ConnectionRoom:
    """The resources that connections take.  Their owners keep `used_bytes` current."""

    def __init__(self, node: NodeApi, counters: ClientCounters) -> None:
        self._node, self._counters = node, counters
        self.descriptor_end = open_files.descriptor_end()  # Clients get only descriptors below this number.
        self.used_bytes = 0
        """The fixed memory of all connections, including those in their TLS handshake."""
        self._granted_bytes, self._granted_ms = 0, -math.inf
        self._refused: tuple[Shortage | None, float] = None, -math.inf
        self._warned_ms: dict[Shortage, float] = {}

    @property
    def shortage(self) -> Shortage | None:
        """Why the node has refused a connection within the last REFUSING_MS, or None if it has not."""
        shortage, refused_ms = self._refused
        return shortage if self._node.now_ms() - refused_ms < REFUSING_MS else None

    def has_descriptor(self, sock: AnySocket) -> bool:
        """Return whether a socket's descriptor is outside the range that is reserved for the node."""
        return sock.fileno() < self.descriptor_end - open_files.reserved_for_peers(len(self._node.members))

    def has_memory(self, size: int) -> bool:
        """Return whether a connection may take `size` more bytes."""
        now_ms = self._node.now_ms()
        if self.used_bytes + size <= CONNECTIONS_BYTES_MIN:
            return True
        if self._granted_bytes < size or now_ms - self._granted_ms > TICK_MS:
            needed = GRANT_BYTES + self.used_bytes // HEADROOM_SHARE
            if not self._node.memory.has_room(needed):
                return False
            self._granted_bytes, self._granted_ms = GRANT_BYTES, now_ms
        self._granted_bytes -= size
        return True

    def refused(self, shortage: Shortage) -> None:
        """Count a refused connection, and warn occasionally."""
        now_ms = self._node.now_ms()
        self._counters.rejected += 1
        self._refused = shortage, now_ms
        if now_ms - self._warned_ms.get(shortage, -math.inf) >= REFUSAL_WARNING_MS:
            self._warned_ms[shortage] = now_ms
            log.warning("refused a client because %s", shortage.value)

"""Dials and accepts peer connections through to the end of the handshake, and logs failures.

Invariants:
- At most HANDSHAKES_MAX incoming connections are unauthenticated at a time.
- A dial that reaches the wrong node ends before WELCOME.  Otherwise that node would replace a healthy link at
  every retry, for as long as a name resolves to the wrong address.
- A node drops a connection that was meant for another.  Otherwise a process that listens on the port of a
  stopped member could relay a dial to a third member, send WELCOME itself, and keep the link.

`redraft.node.transport.peers` decides what each connection is used for.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, TypeAlias

import trio
from msgspec.structs import replace

from redraft.base.errors import PeerRefusedError
from redraft.base.greetings import GreetingLog
from redraft.node.transport.handshake import (
    HandshakeConfig,
    HandshakeResult,
    NodeDescriptor,
    Purpose,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
)
from redraft.node.transport.handshake_io import OtherProtocolError, PeerTls, accept, dial
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import AnySocket

HANDSHAKES_MAX: Final = 64
"""The maximum number of incoming handshakes in progress.  A further connection closes the oldest."""
LOGGED_MAX: Final = 256
"""The number of peers whose last log message is remembered in order to suppress repeats."""

Contact: TypeAlias = tuple[HandshakeResult, AnySocket]
"""An authenticated connection."""

log = logging.getLogger("redraft.peers")


class Contacts:
    """Establishes authenticated connections to peers.

    When a dial reaches the wrong node, `on_stray` receives that node's descriptor and the dialed host name.
    """

    def __init__(
        self, reactor: Reactor, config: HandshakeConfig, on_stray: Callable[[NodeDescriptor, str], None]
    ) -> None:
        self._reactor = reactor
        self.config = config
        self.tls = PeerTls()
        self._on_stray = on_stray
        # Incoming handshakes are kept in order, oldest first.
        self._handshakes: dict[trio.CancelScope, None] = {}
        self._greetings = GreetingLog()
        self._logged: dict[str, str] = {}

    def secure(self, security: Security) -> None:
        """Use these secrets and certificates for new connections."""
        config, contexts = security.config, security.contexts
        self.config = self.config._replace(
            secret=config.cluster_secret.encode(), other_secret=config.cluster_other_secret.encode()
        )
        self.tls = PeerTls(contexts.acceptor, contexts.dialer, required=config.tls_cluster == "yes")

    async def dial(self, name: str, host: str, port: int, purpose: Purpose, *, offers_link: bool) -> Contact:
        """Connect to the node whose client address is `name`.  Raises OSError or PeerRefusedError."""
        own = self.config

        def check_peer(peer: NodeDescriptor, _purpose: Purpose) -> Refusal | None:
            refusal = own.check_peer(peer, purpose)
            if refusal is not None or peer.address == name:
                return refusal
            self._on_stray(peer, host)
            return Refusal(
                RefusalKind.ADDRESS,
                f"{peer.address} answers there instead of {name}: a host name still resolves to an old IP "
                "address, or the two nodes have the same peer port.",
            )

        config = own._replace(
            check_peer=check_peer,
            descriptor=lambda: replace(own.descriptor(), offers_link=offers_link, dialed=name),
        )
        try:
            with self._reactor.prioritize_tasks():
                contact = await dial(host, port, config, purpose, self.tls)
        except RemoteRefusalError as error:
            if error.kind != RefusalKind.NOT_READY:
                self.log_once(name, "refused by", str(error))
            raise
        except PeerRefusedError as error:
            self.log_once(name, "refusing", str(error))
            raise
        except OSError as error:
            self.log_once(name, "no connection to", error.strerror or str(error), logging.DEBUG)
            raise
        self._logged.pop(name, None)
        return contact

    async def accept(self, stream: trio.SocketStream) -> Contact | None:
        """Authenticate an incoming connection, or return None if that fails.

        At the limit the oldest handshake is aborted, so that idle connections can't lock out peers.
        """
        if len(self._handshakes) >= HANDSHAKES_MAX:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
        contact: Contact | None = None
        with trio.CancelScope() as scope:
            self._handshakes[scope] = None
            contact = await self._run_handshake(stream)
        self._handshakes.pop(scope, None)
        if contact is None:
            return None
        result, connection = contact
        if result.peer.dialed and result.peer.dialed != self.config.descriptor().address:
            connection.close()
            return None
        self._logged.pop(result.peer.address, None)
        return contact

    async def _run_handshake(self, stream: trio.SocketStream) -> Contact | None:
        name = "an unknown address"
        try:
            name = str(stream.socket.getpeername()[0])
            with self._reactor.prioritize_tasks():
                return await accept(stream, self.config, self.tls)
        except OtherProtocolError as error:
            self._greetings.warn(name, "peer", error.greeting, trio.current_time() * 1000)
        except PeerRefusedError as error:
            if getattr(error, "kind", "") not in {RefusalKind.NOT_READY, RefusalKind.ADDRESS}:
                self.log_once(name, "refusing a connection from", str(error))
        except OSError as error:
            self.log_once(name, "a handshake failed with", error.strerror or str(error), logging.DEBUG)
        return None

    def log_once(self, name: str, what: str, reason: str, level: int = logging.WARNING) -> None:
        """Log a message about a peer, unless it repeats the previous reason for that peer."""
        if self._logged.get(name) != reason:
            if len(self._logged) >= LOGGED_MAX:
                self._logged.clear()
            self._logged[name] = reason
            log.log(level, "%s %s: %s", what, name, reason)

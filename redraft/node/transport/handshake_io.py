"""The socket I/O of the peer handshake: listening, dialing and TLS negotiation.

Invariants:
- A handshake ends within HANDSHAKE_TIMEOUT_MS, whatever the peer does.
- No bytes that follow the handshake are lost.
- A socket is either returned or closed.
- Without a secret, only loopback addresses are accepted.

TLS and plain connections share the peer port, and are distinguished by their first byte.  A dialer never
falls back from TLS to plain text, because anyone who can break a connection could then disable encryption.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple, NoReturn

import trio

from redraft.base.address import join_host_port
from redraft.base.errors import AddressError, PeerRefusedError
from redraft.base.greetings import GREETING_BYTES, Greeting, greeting_of
from redraft.base.limits import ADMISSION_BYTES_MAX, ADMISSION_TIMEOUT_MS, HANDSHAKE_TIMEOUT_MS
from redraft.node.transport.certificates import explain
from redraft.node.transport.handshake import (
    LENGTH,
    WELCOME,
    Admitted,
    HandshakeConfig,
    HandshakeResult,
    HandshakeSteps,
    LocalRefusalError,
    Purpose,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
    acceptor_handshake,
    decode_frame_length,
    decode_join_reply,
    decode_welcome,
    dialer_handshake,
    encode_join_reply,
)
from redraft.node.transport.listening import bind_all
from redraft.node.transport.tls_socket import AnySocket, TlsSocket

DIAL_TIMEOUT_MS = 2000
"""The time limit for connecting to a peer, covering all addresses of its host name."""
BACKLOG = 128
TLS_FIRST_BYTE = b"\x16"
"""The first byte of a TLS connection.  A plain one starts with HELLO's length, which is always larger."""

_TLS_REQUIRED = Refusal(
    RefusalKind.TLS,
    "One node has tls_cluster yes, and the other connects without TLS: set tls_cluster on every node.",
)


class OtherProtocolError(PeerRefusedError):
    """A connection to the peer port began with the greeting of another protocol."""

    def __init__(self, greeting: Greeting) -> None:
        super().__init__(f"it sent {greeting.value}")
        self.greeting = greeting


class PeerTls(NamedTuple):
    """A node's TLS contexts for accepting and dialing peers.  None disables TLS in that direction."""

    acceptor: ssl.SSLContext | None = None
    dialer: ssl.SSLContext | None = None
    required: bool = False


def open_listeners(host: str, port: int) -> list[trio.SocketListener]:
    """Bind the peer port on every address of `host`; raises AddressError."""
    try:
        bound = bind_all(host, port)
        for each in bound:
            each.listen(BACKLOG)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            what = "is in use: stop the process that uses it, or choose another port with --peer-port."
        else:
            what = f"can't be bound ({error.strerror or error}): correct --listen or --peer-port."
        raise AddressError(f"Peer port {port} on {host} {what}") from error
    return [trio.SocketListener(trio.socket.from_stdlib_socket(each)) for each in bound]


async def dial(
    host: str, port: int, config: HandshakeConfig, purpose: Purpose, tls: PeerTls
) -> tuple[HandshakeResult, AnySocket]:
    """Connect and do the handshake.  Raises OSError (including TimeoutError) or PeerRefusedError."""
    with _time_limit(DIAL_TIMEOUT_MS):
        sock = _detached(await _connect(host, port))
    connection: AnySocket = sock
    try:
        if not config.secret and not is_loopback(sock):
            raise LocalRefusalError(_not_loopback(host))
        config = config._replace(acceptor_socket=join_host_port(*sock.getpeername()[:2]).encode())
        with _time_limit(HANDSHAKE_TIMEOUT_MS), _explained_tls_errors():
            if tls.dialer is not None:
                connection = TlsSocket(sock, tls.dialer, server_side=False)
                config = config._replace(channel_binding=await _offer_tls(connection))
            result = await _run_handshake(connection, dialer_handshake(config, purpose))
            await _send_all(connection, WELCOME)
    except BaseException:
        connection.close()
        raise
    return result, connection


async def _connect(host: str, port: int) -> trio.SocketStream:
    try:
        return await trio.open_tcp_stream(host, port)
    except RuntimeError as error:  # No thread could be started to resolve the host name.
        raise OSError(errno.EAGAIN, str(error)) from error


async def accept(
    stream: trio.SocketStream, config: HandshakeConfig, tls: PeerTls
) -> tuple[HandshakeResult, AnySocket]:
    """Do the handshake with an incoming peer.  Raises OSError or PeerRefusedError."""
    sock = _detached(stream)
    connection: AnySocket = sock
    try:
        with _time_limit(HANDSHAKE_TIMEOUT_MS), _explained_tls_errors():
            if not config.secret and not is_loopback(sock):
                await _refuse(sock, _not_loopback("the connecting node's address"))
            config = config._replace(acceptor_socket=join_host_port(*sock.getsockname()[:2]).encode())
            if await _begins_with_tls(sock):
                if tls.acceptor is None:
                    raise LocalRefusalError(None, "it uses TLS: set tls_cert_file and tls_ca_cert_file here")
                connection = TlsSocket(sock, tls.acceptor, server_side=True)
                config = config._replace(channel_binding=await _run_tls_handshake(connection))
            elif tls.required:
                await _refuse(sock, _TLS_REQUIRED)
            return await _run_handshake(connection, acceptor_handshake(config)), connection
    except BaseException:
        connection.close()
        raise


async def receive_join_reply(connection: AnySocket) -> Admitted:
    """Wait for the cluster's reply to a JOIN handshake, and close the connection.

    Raises OSError or PeerRefusedError.
    """
    with closing(connection), _time_limit(ADMISSION_TIMEOUT_MS):
        size = decode_frame_length(await _receive_exactly(connection, LENGTH.size), ADMISSION_BYTES_MAX)
        return decode_join_reply(await _receive_exactly(connection, size))


async def send_join_reply(connection: AnySocket, answer: Admitted | Refusal) -> None:
    """Send the cluster's decision to a node that asked to join, and close the connection."""
    with closing(connection), trio.move_on_after(HANDSHAKE_TIMEOUT_MS / 1000):
        await _send_last_frame(connection, encode_join_reply(answer))


def take_offer(connection: AnySocket) -> bool:
    """Tell the dialer, without blocking, that its connection is now the link.  Return False on failure."""
    try:
        return connection.send(WELCOME) == len(WELCOME)
    except OSError:
        return False


async def is_offer_taken(connection: AnySocket) -> bool:
    """Wait to learn whether the peer accepts this connection as the link, and close it if not."""
    is_taken = False
    try:
        with suppress(OSError, PeerRefusedError), _time_limit(HANDSHAKE_TIMEOUT_MS):
            size = decode_frame_length(await _receive_exactly(connection, LENGTH.size))
            decode_welcome(await _receive_exactly(connection, size))
            is_taken = True
    finally:
        if not is_taken:
            connection.close()
    return is_taken


def is_loopback(sock: socket.socket) -> bool:
    try:
        host = sock.getpeername()[0]
    except OSError:
        return False
    return ipaddress.ip_address(host.partition("%")[0]).is_loopback


# ---- TLS ----


async def _begins_with_tls(sock: socket.socket) -> bool:
    await trio.lowlevel.wait_readable(sock)
    first = sock.recv(GREETING_BYTES, socket.MSG_PEEK)
    greeting = greeting_of(first)
    if greeting and greeting not in {Greeting.PEER, Greeting.TLS, Greeting.BINARY}:
        raise OtherProtocolError(greeting)
    return first.startswith(TLS_FIRST_BYTE)


async def _offer_tls(connection: TlsSocket) -> bytes:
    try:
        return await _run_tls_handshake(connection)
    except ConnectionError:
        raise LocalRefusalError(
            None, "it closed the connection during the TLS handshake, as a node without a certificate does"
        ) from None


async def _run_tls_handshake(connection: TlsSocket) -> bytes:
    """Complete the TLS handshake, and return the connection's channel binding."""
    while True:
        with suppress(BlockingIOError):
            connection.handshake()
            if binding := connection.channel_binding:
                return binding
            raise LocalRefusalError(None, "this node's Python has no TLS channel binding: use an older one")
        wait = trio.lowlevel.wait_writable if connection.wants_write else trio.lowlevel.wait_readable
        await wait(connection.fileno())


@contextmanager
def _explained_tls_errors() -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        refusal = Refusal(RefusalKind.TLS, explain(error, own="this node", other="the other node"))
        if "_ALERT_" in (error.reason or ""):
            raise RemoteRefusalError(refusal) from None
        if isinstance(error, ssl.SSLCertVerificationError):
            raise LocalRefusalError(refusal) from None
        raise LocalRefusalError(None, refusal.reason) from None


# ---- frames ----


async def _run_handshake(connection: AnySocket, steps: HandshakeSteps) -> HandshakeResult:
    """Exchange frames with the peer until `steps` returns."""
    try:
        frame = next(steps)
        while True:
            # Keep reading, because the peer may have sent its reason for closing.
            with suppress(ConnectionError):
                await _send_all(connection, frame)
            size = decode_frame_length(await _receive_exactly(connection, LENGTH.size))
            frame = steps.send(await _receive_exactly(connection, size))
    except StopIteration as end:
        result: HandshakeResult = end.value
        return result
    except LocalRefusalError as error:
        await _send_last_frame(connection, error.frame)
        raise


async def _refuse(sock: socket.socket, refusal: Refusal) -> NoReturn:
    error = LocalRefusalError(refusal)
    await _send_last_frame(sock, error.frame)
    raise error


async def _receive_exactly(connection: AnySocket, size: int) -> bytes:
    received = bytearray()
    while len(received) < size:
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            piece = connection.recv(size - len(received))
        except BlockingIOError:
            await trio.lowlevel.wait_readable(connection.fileno())
            continue
        if not piece:
            raise ConnectionResetError(errno.ECONNRESET, "the connection was closed in the handshake")
        received += piece
    return bytes(received)


async def _send_all(connection: AnySocket, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[connection.send(rest) :]
        except BlockingIOError:
            await trio.lowlevel.wait_writable(connection.fileno())


async def _send_last_frame(connection: AnySocket, frame: bytes) -> None:
    with suppress(OSError):
        await _send_all(connection, frame)
        connection.shutdown(socket.SHUT_WR)


@contextmanager
def _time_limit(limit_ms: int) -> Iterator[None]:
    with trio.move_on_after(limit_ms / 1000) as scope:
        yield
    if scope.cancelled_caught:
        raise TimeoutError(errno.ETIMEDOUT, "no answer in time")


def _detached(stream: trio.SocketStream) -> socket.socket:
    sock = socket.socket(fileno=stream.socket.detach())
    sock.setblocking(False)
    return sock


def _not_loopback(host: str) -> Refusal:
    return Refusal(
        RefusalKind.LOCAL,
        f"Without a cluster secret, nodes connect to loopback addresses only, and {host} is not one: give "
        "every node the same cluster_secret_file.",
    )

"""A small, generic HTTP/1.1 server for GET and HEAD, built on h11 and Trio.

There are at most CONNECTIONS_MAX connections, each with one request and one response in memory.  A new
connection beyond that evicts the least recently used, preferring those that haven't logged in, so stalled
connections can't lock out health checks or Prometheus.  No failure here stops the node.
"""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final, NamedTuple

import h11
import trio

from redraft.base.greetings import GREETING_BYTES, Greeting, GreetingLog, greeting_of
from redraft.server.diagnostics import audit_log
from redraft.server.ports.client_sockets import format_address

CONNECTIONS_MAX: Final = 64
REQUEST_BYTES_MAX: Final = 16 * 1024
REQUEST_SECONDS_MAX: Final = 10.0
"""The timeout for the TLS handshake and an HTTP request together, and separately for the response."""
IDLE_SECONDS_MAX: Final = 300.0
ACCEPT_RETRY_SECONDS: Final = 0.5

_HEADERS: Final = (
    ("Cache-Control", "no-store"),
    ("X-Content-Type-Options", "nosniff"),
    ("Content-Security-Policy", "default-src 'self'; base-uri 'none'; frame-ancestors 'none'"),
)

log = logging.getLogger("redraft.server")


class Response(NamedTuple):
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    status: HTTPStatus = HTTPStatus.OK
    headers: tuple[tuple[str, str], ...] = ()


class HttpError(Exception):
    """Raised to answer an HTTP request with an error status and a one-sentence body."""

    def __init__(self, status: HTTPStatus, sentence: str, *headers: tuple[str, str]) -> None:
        super().__init__(sentence)
        self.response = Response(f"{sentence}\n".encode(), status=status, headers=headers)


@dataclass(eq=False)
class HttpClient:
    """An HTTP connection.  `login` is a digest of the credentials that it last authenticated with."""

    address: str
    local_address: str
    tls: bool
    login: bytes | None = None
    used_at: float = field(default_factory=trio.current_time)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class HttpServer:
    """Serves HTTP on any number of listening sockets, which share one connection limit."""

    def __init__(self, respond: Callable[[HttpClient, h11.Request], Awaitable[Response]]) -> None:
        self._respond = respond
        self._clients: set[HttpClient] = set()
        self._greetings = GreetingLog()

    async def serve(self, listener: socket.socket, tls: Callable[[], ssl.SSLContext | None]) -> None:
        """Accept connections until cancelled.

        `tls` returns the current TLS context, or None for plain HTTP.
        """
        listener.setblocking(False)
        async with trio.open_nursery() as nursery:
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    sock, address = listener.accept()
                except (BlockingIOError, ConnectionError):
                    continue
                except OSError:  # The process is out of file descriptors or memory.
                    await trio.sleep(ACCEPT_RETRY_SECONDS)
                    continue
                context = tls()
                client = HttpClient(
                    format_address(address), format_address(sock.getsockname()), bool(context)
                )
                self._admit(client)
                nursery.start_soon(self._serve_socket, client, sock, context)

    def _admit(self, client: HttpClient) -> None:
        if len(self._clients) >= CONNECTIONS_MAX:
            oldest = min(self._clients, key=lambda each: (each.login is not None, each.used_at))
            oldest.scope.cancel()
            self._clients.remove(oldest)
        self._clients.add(client)

    async def _serve_socket(
        self, client: HttpClient, sock: socket.socket, context: ssl.SSLContext | None
    ) -> None:
        with sock, client.scope:
            try:
                plain = trio.SocketStream(trio.socket.from_stdlib_socket(sock))
                client.scope.deadline = trio.current_time() + REQUEST_SECONDS_MAX
                self._warn_of_greeting(client, await plain.socket.recv(GREETING_BYTES, socket.MSG_PEEK))
                stream: trio.abc.Stream = plain
                if context is not None:
                    stream = trio.SSLStream(stream, context, server_side=True, https_compatible=True)
                await self._converse(client, stream)
            except (trio.BrokenResourceError, OSError) as error:
                audit_log.record_handshake(client.address, error.__cause__)
                log.debug("lost the HTTP client at %s: %r", client.address, error.__cause__ or error)
            except Exception:
                log.exception("an HTTP connection failed")
            finally:
                self._clients.discard(client)

    def _warn_of_greeting(self, client: HttpClient, first: bytes) -> None:
        """Log a connection that begins with another protocol, which h11 or OpenSSL will then reject."""
        port, expected = ("HTTPS", Greeting.TLS) if client.tls else ("HTTP", Greeting.HTTP)
        greeting = greeting_of(first)
        if greeting and greeting is not expected:
            self._greetings.warn(client.address, port, greeting, trio.current_time() * 1000)

    async def _converse(self, client: HttpClient, stream: trio.abc.Stream) -> None:
        protocol = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        while True:
            try:
                request = await _receive(protocol, stream)
            except h11.RemoteProtocolError as error:
                sentence = f"This port expects an HTTP request of at most {REQUEST_BYTES_MAX} bytes."
                await _send(
                    protocol, stream, HttpError(HTTPStatus(error.error_status_hint), sentence).response
                )
                break
            if request is None:
                return
            client.scope.deadline = trio.current_time() + REQUEST_SECONDS_MAX
            response = await self._answer(client, protocol, request)
            await _send(protocol, stream, response, with_body=request.method != b"HEAD")
            if protocol.our_state is not h11.DONE:
                break
            protocol.start_next_cycle()
            if not protocol.trailing_data[0]:
                client.scope.deadline = trio.current_time() + IDLE_SECONDS_MAX
                protocol.receive_data(bytes(await stream.receive_some(REQUEST_BYTES_MAX)))
            client.used_at = trio.current_time()
            client.scope.deadline = client.used_at + REQUEST_SECONDS_MAX
        if isinstance(stream, trio.SocketStream):  # Closing with unread input would reset the connection.
            await stream.send_eof()
            while await stream.receive_some():
                pass

    async def _answer(self, client: HttpClient, protocol: h11.Connection, request: h11.Request) -> Response:
        try:
            if request.method not in (b"GET", b"HEAD"):
                raise HttpError(
                    HTTPStatus.METHOD_NOT_ALLOWED, "This port is read-only.", ("Allow", "GET, HEAD")
                )
            if b"transfer-encoding" in dict(request.headers) or not isinstance(
                protocol.next_event(), h11.EndOfMessage
            ):
                raise HttpError(HTTPStatus.BAD_REQUEST, "A request must have no body.")
            return await self._respond(client, request)
        except HttpError as error:
            return error.response
        except Exception:
            log.exception("an HTTP request failed")
            return HttpError(HTTPStatus.INTERNAL_SERVER_ERROR, "See the node's log.").response


async def _receive(protocol: h11.Connection, stream: trio.abc.Stream) -> h11.Request | None:
    while (event := protocol.next_event()) is h11.NEED_DATA:
        received, _ = protocol.trailing_data
        if received.startswith(b"*"):  # A Redis client would otherwise hang, waiting for a reply.
            raise h11.RemoteProtocolError("a Redis client")
        room = REQUEST_BYTES_MAX - len(received)
        protocol.receive_data(bytes(await stream.receive_some(max(1, room))))
    return event if isinstance(event, h11.Request) else None


async def _send(
    protocol: h11.Connection, stream: trio.abc.Stream, response: Response, *, with_body: bool = True
) -> None:
    body, content_type, status, extra = response
    headers = [("Content-Type", content_type), ("Content-Length", str(len(body))), *_HEADERS, *extra]
    if protocol.their_state is not h11.DONE:
        headers.append(("Connection", "close"))
    head = h11.Response(status_code=status, reason=status.phrase, headers=headers)
    events = (head, h11.Data(body if with_body else b""), h11.EndOfMessage())
    await stream.send_all(b"".join([protocol.send(event) or b"" for event in events]))

"""The blocking RESP client that all CLI commands and tools use, for both redraft and Redis."""

from __future__ import annotations

import os
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self, TypeVar

import hiredis
import msgspec

from redraft.base.address import Address
from redraft.base.errors import RedraftError
from redraft.base.limits import KIB, MIB
from redraft.base.local_login import LOCAL_USER
from redraft.commands.semantics import FLOOR, FLOOR_RELEASE
from redraft.node.transport.certificates import explain

CONNECT_SECONDS_MAX: Final = 10.0
RETRY_FIRST_SECONDS: Final = 0.02
RETRY_LAST_SECONDS: Final = 1.0
RECEIVE_BYTES: Final = 256 * KIB
SEND_BYTES: Final = MIB
"""Requests are sent in chunks of this size, each with its own timeout, so large requests don't time out."""
SCAN_KEYS: Final = 1000
ERROR_CHARACTERS_MAX: Final = 400

_TEMPORARY: Final = ("CLUSTERDOWN", "TRYAGAIN", "TIMEOUT", "LOADING", "BUSY ", "NOMASTERLINK", "MASTERDOWN")
_NO_ACCESS: Final = ("NOAUTH", "NOPERM", "WRONGPASS", "DENIED")
_FAREWELLS: Final = ("DENIED", "ERR max number of clients")
"""The errors with which a server turns a connection away, whatever its first command is."""
_LACKS_QUESTION: Final = "ERR wrong number of arguments for 'redraft|status'"
"""How releases 0.1 and 0.2 reply to `OneCluster.QUESTION`."""

Word = bytes | str | int
Command = Sequence[Word]
T = TypeVar("T")


class TransferError(RedraftError):
    """A tool failed to read or write data."""


class UnavailableError(TransferError):
    """A server is temporarily unavailable.  Commands already sent may or may not have been executed."""


class RefusedError(TransferError):
    """A server replied with an error that retrying won't fix."""

    def __init__(self, message: str, reply: str) -> None:
        super().__init__(message)
        self.reply = reply


class OtherClusterError(TransferError):
    """An address leads to another cluster than the one that the command has talked to so far."""


class OldReleaseError(TransferError):
    """A node runs a release that this release's tools can't work with."""

    def __init__(self, address: Address) -> None:
        super().__init__(
            f"The node at {address.client} runs a release before {FLOOR_RELEASE}. Run this command with the "
            f"node's own release, or upgrade the cluster to {FLOOR_RELEASE} first."
        )


def release_numbers(release: str) -> list[int]:
    """Return the numbers in a release's name, by which releases are ordered."""
    return list(map(int, re.findall(r"\d+", release)))


class _Identity(msgspec.Struct):
    cluster_id: str
    version: str = ""
    semantics: int = FLOOR


def identify(address: Address, reply: object, *, must_have_switched: bool = False) -> str:
    """Return the cluster ID in a status report, or raise OldReleaseError.

    Return "" for a refusal, and for the reply of another kind of server.
    """
    if isinstance(reply, Exception) and str(reply).startswith(_LACKS_QUESTION):
        raise OldReleaseError(address)
    try:
        node = msgspec.json.decode(reply if isinstance(reply, bytes) else b"", type=_Identity)
    except msgspec.MsgspecError:
        return ""
    # The semantics version can't tell, because a new node of 0.9 has the oldest at first.
    if node.cluster_id and release_numbers(node.version) < release_numbers(FLOOR_RELEASE):
        raise OldReleaseError(address)
    if must_have_switched and node.semantics < FLOOR:
        raise not_switched(address)
    return node.cluster_id


def not_switched(address: Address) -> UnavailableError:
    """Return the error for a cluster that still behaves like a release before the previous one."""
    return UnavailableError(
        f"The cluster at {address.client} has not switched to release {FLOOR_RELEASE} yet. Wait for that, or "
        f"run this command with {FLOOR_RELEASE}."
    )


class OneCluster:
    """Keeps all connections of a command with the cluster that has answered first."""

    QUESTION: Final = ("REDRAFT", "STATUS", "OWN")

    def __init__(self) -> None:
        self.first: tuple[Address, str] | None = None
        """The address and the cluster ID of the first answer."""
        self._lock = threading.Lock()

    def check(self, address: Address, reply: object) -> None:
        """Raise OtherClusterError if a status report names another cluster.  Also raises OldReleaseError."""
        if not (found := identify(address, reply)):
            return
        with self._lock:
            first, meant = self.first = self.first or (address, found)
        if found != meant:
            raise OtherClusterError(
                f"The node at {address.client} is in cluster {found[:12]}, but this command began with "
                f"cluster {meant[:12]} at {first.client}."
            )


@dataclass(frozen=True)
class Endpoint:
    """How to reach a server and log in."""

    address: Address
    login: tuple[str, ...] = field(default=(), repr=False)
    """The arguments of AUTH."""
    tls: ssl.SSLContext | None = None
    server_name: str | None = None
    """The name expected in the server's certificate, if it differs from the host."""
    timeout_s: float = 60.0
    """How long to wait for a silent server, and how long `Client.retry` keeps trying."""
    role: str = "node"
    """The word for this server in error messages, such as "node" or "source"."""
    login_hint: str = ""
    """The advice appended to the error message when access is denied."""
    tls_hint: str = "If that is a TLS port, add --tls."
    """The advice appended to the error message when a non-TLS connection closes before the first reply."""
    cluster_login: tuple[str, ...] | None = field(default=None, repr=False)
    """The AUTH arguments for other nodes when `login` is a node's local user, or None if unknown."""
    password_file: Path | None = None
    """The file from which a long-running tool rereads the password."""
    load_tls: Callable[[], ssl.SSLContext | None] | None = None
    """A function with which a long-running tool rereads the certificates.  It raises ConfigError."""
    greeting: Command = ()
    """Each new connection sends this command after its login."""
    cluster: OneCluster | None = field(default=None, compare=False)
    """If set, each new connection first checks the cluster and release.  Copies of the endpoint share it."""

    @property
    def login_elsewhere(self) -> tuple[str, ...] | None:
        """The AUTH arguments for a node on another machine, or None if no valid login is known."""
        return self.cluster_login if self.login[:1] == (LOCAL_USER.decode(),) else self.login

    def __str__(self) -> str:
        return f"{self.role} at {self.address.client}"


class Client:
    """A blocking RESP2 connection.  It closes after a failure, and the next request reconnects."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint = endpoint
        self._socket: socket.socket | None = None
        self._reader = hiredis.Reader()
        self._database = 0
        self._has_replied = False

    def __enter__(self) -> Self:
        """Connect, so that a wrong address or password is an error at once."""
        self._connected()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection, and drop the replies that were not read."""
        if self._socket is not None:
            self._socket.close()
        self._socket, self._reader, self._database = None, hiredis.Reader(), 0

    def select(self, database: int) -> None:
        """Switch to a database for the rest of this connection.

        SELECT is not pipelined, because after a refusal later writes would go to the wrong database.
        """
        if database != self._database:
            self.checked(self.pipeline([("SELECT", database)])[0], f"database {database}")
            self._database = database

    def call(self, *words: Word) -> Any:
        """Return the reply to a command; raises for an error reply."""
        return self.checked(self.pipeline([words])[0])

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands and return their replies, with errors as `hiredis.ReplyError` objects."""
        self.send(encode(commands))
        return self.receive(len(commands))

    def call_all(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies to commands; raises for the first error reply."""
        return [self.checked(reply) for reply in self.pipeline(commands)]

    def info(self, *sections: str) -> dict[str, str]:
        """Fetch the given INFO sections, and return their fields as a dict."""
        text = b"\n".join(self.call_all([("INFO", section) for section in sections])).decode(errors="replace")
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)

    def call_in(self, database: int, commands: Sequence[Command]) -> list[Any]:
        """Run idempotent commands in a database, with retries.  Raises for the first permanent error."""
        return [self.checked(reply) for reply in self.pipeline_in(database, commands)]

    def pipeline_in(self, database: int, commands: Sequence[Command]) -> list[Any]:
        """Run idempotent commands in a database, with retries.  Permanent errors are returned as replies."""

        def attempt() -> list[Any]:
            self.select(database)
            replies = self.pipeline(commands)
            for reply in replies:
                if isinstance(reply, hiredis.ReplyError):
                    with suppress(RefusedError):
                        self.checked(reply)
            return replies

        return self.retry(attempt)

    def scan(self, database: int, *options: Word, cursor: int = 0) -> Iterator[tuple[int, list[bytes]]]:
        """Scan a database, yielding (next cursor, keys) for each page.  The last page's cursor is 0."""
        while True:
            [(following, keys)] = self.call_in(database, [("SCAN", cursor, "COUNT", SCAN_KEYS, *options)])
            cursor = int(following)
            yield cursor, keys
            if not cursor:
                return

    def checked(self, reply: Any, subject: str = "") -> Any:
        """Return a successful reply, or raise UnavailableError or RefusedError for an error reply.

        `subject` names the request in the error message.
        """
        if not isinstance(reply, hiredis.ReplyError):
            return reply
        text = "".join(each if each.isprintable() else "?" for each in str(reply)[:ERROR_CHARACTERS_MAX])
        verb = f"refuses {subject}" if subject else "answers"
        message = f"The {self.endpoint} {verb}: {text.rstrip('. ')}."
        if text.startswith(_TEMPORARY):
            raise UnavailableError(message)
        if text.startswith(_NO_ACCESS):
            message = f"{message} {self.endpoint.login_hint}".rstrip()
        raise RefusedError(message, text)

    def retry(self, attempt: Callable[[], T]) -> T:
        """Call `attempt` and return its result, reconnecting and retrying while the server is unavailable."""
        deadline, pause_s = None, RETRY_FIRST_SECONDS
        while True:
            try:
                return attempt()
            except UnavailableError as error:
                self.close()
                deadline = deadline or time.monotonic() + self.endpoint.timeout_s
                if time.monotonic() >= deadline:
                    raise TransferError(f"{error} Gave up after {self.endpoint.timeout_s:g} s.") from None
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_LAST_SECONDS)

    def send(self, requests: bytes) -> None:
        """Send encoded commands without waiting for their replies."""
        connection, view = self._connected(), memoryview(requests)
        with self._failures():
            for start in range(0, len(view), SEND_BYTES):
                connection.sendall(view[start : start + SEND_BYTES])

    def receive(self, count: int) -> list[Any]:
        """Read the next `count` replies."""
        replies: list[Any] = []
        with self._failures():
            while len(replies) < count:
                if (reply := self._reader.gets()) is False:
                    self._reader.feed(self.receive_bytes())
                else:
                    replies.append(reply)
                    self._has_replied = True
        return replies

    def receive_bytes(self, wait_s: float | None = None) -> bytes:
        """Read raw bytes from the connection.  With `wait_s`, return b"" if nothing arrives in that time."""
        with self._failures():
            if (connection := self._socket) is None:
                raise ConnectionError("the connection was lost")
            connection.settimeout(self.endpoint.timeout_s if wait_s is None else wait_s)
            try:
                data = connection.recv(RECEIVE_BYTES)
            except (TimeoutError, BlockingIOError, ssl.SSLWantReadError):
                if wait_s is None:
                    raise
                return b""
            finally:
                connection.settimeout(self.endpoint.timeout_s)
            if not data:
                raise ConnectionError("it closed the connection")
            return data

    def open_socket(self) -> socket.socket:
        """Return a new connection, before TLS and the login; raises OSError."""
        timeout_s = min(self.endpoint.timeout_s, CONNECT_SECONDS_MAX)
        connection = socket.create_connection(self.endpoint.address[:2], timeout_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def _connected(self) -> socket.socket:
        if self._socket is not None:
            return self._socket
        endpoint = self.endpoint
        with self._failures(is_connecting=True):
            self._socket = self.open_socket()
            if endpoint.tls is not None:
                self._socket = endpoint.tls.wrap_socket(
                    self._socket, server_hostname=endpoint.server_name or endpoint.address.host
                )
            self._socket.settimeout(endpoint.timeout_s)
        try:
            if endpoint.login:
                self.call("AUTH", *map(os.fsencode, endpoint.login))
            if endpoint.cluster is not None:
                [report] = self.pipeline([OneCluster.QUESTION])
                if isinstance(report, Exception) and str(report).startswith(_FAREWELLS):
                    self.checked(report)
                endpoint.cluster.check(endpoint.address, report)
            if endpoint.greeting:
                self.call(*endpoint.greeting)
        except TransferError:
            self.close()
            raise
        return self._socket

    @contextmanager
    def _failures(self, *, is_connecting: bool = False) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, hiredis.ProtocolError) as error:
            self.close()
            raise self.error_for(error, is_connecting) from None

    def error_for(self, error: Exception, is_connecting: bool) -> Exception:
        """Return the exception that explains a failure of the connection."""
        endpoint = self.endpoint
        hint = "" if self._has_replied or endpoint.tls else f" {endpoint.tls_hint}"
        if isinstance(error, ConnectionError | ssl.SSLEOFError) and not is_connecting:
            return UnavailableError(f"The {endpoint} has closed the connection.{hint}")
        if isinstance(error, hiredis.ProtocolError):
            return TransferError(f"The {endpoint} does not speak the Redis protocol.{hint}")
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
            return TransferError(explain(error, own="this client", other=f"the {endpoint}"))
        return UnavailableError(no_answer(endpoint, error))


def encode(commands: Sequence[Command]) -> bytes:
    """Encode commands as RESP requests."""
    return b"".join(map(encode_command, commands))


def encode_command(words: Command) -> bytes:
    """Encode one command as a RESP request."""
    return hiredis.pack_command(tuple(words))  # type: ignore[arg-type, no-any-return]  # a wrong stub


def no_answer(endpoint: Endpoint, error: Exception) -> str:
    """Return the sentence that says why a server can't be reached."""
    if isinstance(error, TimeoutError):
        cause = "timed out"
    elif isinstance(error, socket.gaierror) or not isinstance(error, OSError):
        cause = "the host name can't be resolved"
    elif error.errno and not isinstance(error, ssl.SSLError):
        cause = os.strerror(error.errno).lower()
    else:
        cause = str(error).lower()
    return f"No {endpoint.role} answers at {endpoint.address.client} ({cause})."

"""Connects `tools.client` to a node, with the login and the TLS options of the running command."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import click
import hiredis
import trio

from redraft.base.address import Address
from redraft.base.errors import ConfigError, RedraftError
from redraft.base.limits import MIB
from redraft.cli.client.credentials import (
    HOW_TO_LOG_IN,
    WITHOUT_QUORUM,
    Credentials,
    cluster_credentials,
    given_credentials,
)
from redraft.cli.client.kept_options import command_state
from redraft.cli.client.own_node import own_node
from redraft.cli.client.tls_options import given_context, given_server_name
from redraft.commands.errors import NOT_CURRENT
from redraft.node.transport.certificates import explain
from redraft.tools.client import Client, Endpoint, OldReleaseError, OneCluster, OtherClusterError, no_answer

POLL_S: Final = 0.25
"""The pause before a command that waits for something asks the node again."""
REPLY_BYTES_MAX: Final = 16 * MIB
TIMEOUT_SECONDS_MAX: Final = 1_000_000


class NoAnswerError(RedraftError):
    """A node could not be reached, or did not answer as a redraft node does."""


class NotRunningError(NoAnswerError):
    """The connection to a node could not be established."""


class UnsupportedError(NoAnswerError):
    """The server can't do what the command asks, so waiting would not help."""


class AccessDeniedError(NoAnswerError):
    """A node has refused the login, or the user may not execute the command."""

    def __init__(self, address: Address, reply: Exception) -> None:
        hint = WITHOUT_QUORUM if str(reply).startswith(NOT_CURRENT) else HOW_TO_LOG_IN
        super().__init__(f"The node at {address.client} answers: {str(reply).rstrip('.')}. {hint}")


def node_endpoint(address: Address, timeout_s: float) -> Endpoint:
    """Return a node's endpoint, with the command line's login and TLS options.  Raises ConfigError."""
    if not 0 < timeout_s <= TIMEOUT_SECONDS_MAX:
        raise ConfigError(f"--timeout must be above 0 and at most {TIMEOUT_SECONDS_MAX:,} seconds.")
    return Endpoint(
        address,
        _words(given_credentials(address)),
        given_context(),
        given_server_name(),
        timeout_s,
        login_hint=HOW_TO_LOG_IN,
        cluster_login=None if own_node() is None else _words(cluster_credentials()),
        cluster=_one_cluster(),
    )


def _one_cluster() -> OneCluster:
    cluster: OneCluster = command_state().setdefault("redraft.cluster", OneCluster())
    return cluster


def _words(credentials: Credentials | None) -> tuple[str, ...]:
    return (credentials.user, credentials.password) if credentials else ()


async def send_command(
    address: Address, timeout_s: float, *words: str, login: Credentials | None = None, via: Path | None = None
) -> object:
    """Send a command to a node and return the reply.  Raises NoAnswerError.

    An error reply is returned as an exception object.  `login` overrides the credentials on the command line.
    `via` is the path of a Unix socket to use instead of TCP.
    """
    # A node's own socket can't lead to another node, and a status report names its cluster anyway.
    cluster, is_report = None if via else _one_cluster(), words[:2] == ("REDRAFT", "STATUS")
    endpoint = Endpoint(
        address,
        _words(login or given_credentials(address)),
        None if via else given_context(),
        given_server_name(),
        min(timeout_s, TIMEOUT_SECONDS_MAX) + 1,  # The extra second lets Trio's timeout fire first.
        cluster=None if is_report else cluster,
    )
    try:
        with trio.fail_after(timeout_s), await _connect(endpoint, via) as connection:
            reply = await _OneCommand(endpoint, connection).execute(words)
        if cluster is not None and is_report:
            cluster.check(address, reply)
    except OtherClusterError as error:
        _warn_once(address, error)
        raise NoAnswerError(str(error)) from None
    except OldReleaseError as error:
        raise UnsupportedError(str(error)) from None
    except trio.TooSlowError:
        raise NoAnswerError(f"The {endpoint} did not answer within {timeout_s:g} s.") from None
    if isinstance(reply, Exception) and str(reply).startswith(("NOAUTH", "NOPERM", "DENIED", NOT_CURRENT)):
        raise AccessDeniedError(address, reply)
    return reply


def _warn_once(address: Address, error: OtherClusterError) -> None:
    """Name a stranger at a member's address, because most commands go on without nodes that don't answer."""
    warned, first = command_state().setdefault("redraft.strangers", set()), _one_cluster().first
    if address not in warned and first is not None and address != first[0]:
        warned.add(address)
        click.echo(f"Warning: {error}", err=True)


async def fetch(address: Address, timeout_s: float, *words: str, login: Credentials | None = None) -> bytes:
    """Return the reply to a command that answers with a string; raises NoAnswerError for other replies."""
    reply = await send_command(address, timeout_s, *words, login=login)
    if isinstance(reply, Exception):
        raise NoAnswerError(f"The server at {address.client} is not a redraft node: it answered {reply}.")
    if not isinstance(reply, bytes):
        raise NoAnswerError(f"The server at {address.client} is not a redraft node.")
    return reply


async def _connect(endpoint: Endpoint, via: Path | None) -> socket.socket:
    """Connect to a node.

    Trio tries a host's addresses concurrently, so a dead address can't use up the timeout.
    """
    try:
        if via is None:
            stream = await trio.open_tcp_stream(endpoint.address.host, endpoint.address.port)
        else:
            stream = await trio.open_unix_socket(via)
    except OSError as error:
        first = error.__cause__.exceptions[0] if isinstance(error.__cause__, ExceptionGroup) else error
        raise NotRunningError(no_answer(endpoint, first)) from None
    return socket.socket(fileno=stream.socket.detach())


class _OneCommand(Client):
    """Sends one command over a given connection, and raises the errors of this module."""

    def __init__(self, endpoint: Endpoint, connection: socket.socket) -> None:
        super().__init__(endpoint)
        self._connection = connection
        self._received_bytes = 0
        connection.settimeout(endpoint.timeout_s)

    async def execute(self, words: Sequence[str]) -> object:
        # Don't queue behind threads that are stuck on unresponsive nodes.
        own_thread = trio.CapacityLimiter(1)
        try:
            return await trio.to_thread.run_sync(self._run, words, abandon_on_cancel=True, limiter=own_thread)
        finally:
            with suppress(OSError):  # Stop an abandoned thread, which might still send the command.
                self._connection.shutdown(socket.SHUT_RDWR)

    def _run(self, words: Sequence[str]) -> object:
        with closing(self):
            return self.pipeline([words])[0]

    def open_socket(self) -> socket.socket:
        return self._connection.dup()

    def receive_bytes(self, wait_s: float | None = None) -> bytes:
        data = super().receive_bytes(wait_s)
        self._received_bytes += len(data)
        if self._received_bytes > REPLY_BYTES_MAX:
            raise hiredis.ProtocolError("the reply is too long")
        return data

    def checked(self, reply: Any, _subject: str = "") -> None:
        """Raise AccessDeniedError for an error reply.  This is called only for the reply to the login."""
        if isinstance(reply, Exception):
            raise AccessDeniedError(self.endpoint.address, reply)

    def error_for(self, error: Exception, _is_connecting: bool) -> Exception:
        endpoint = self.endpoint
        hint = "" if endpoint.tls else f" {endpoint.tls_hint}"
        if isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError):
            return NoAnswerError(explain(error, own="this client (--cert)", other=f"the {endpoint}"))
        if isinstance(error, OSError):
            return NoAnswerError(no_answer(endpoint, error) + hint)
        if isinstance(error, ValueError):
            return click.BadParameter("it is not a host name", param_hint="--sni")
        return NoAnswerError(
            f"The server at {endpoint.address.client} does not speak the Redis protocol.{hint}"
        )

"""Sends a command to a node and returns its reply: the client that the admin commands use."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import hiredis
import trio

from redraft.base.address import Address
from redraft.base.errors import RedraftError
from redraft.base.limits import MIB
from redraft.base.resp import encode_request
from redraft.cli.client.credentials import HOW_TO_LOG_IN, Credentials, given_credentials
from redraft.cli.client.tls_options import open_stream, uses_tls
from redraft.commands.errors import NOT_CURRENT
from redraft.node.transport.certificates import explain

REPLY_BYTES_MAX: Final = 16 * MIB


class NoAnswerError(RedraftError):
    """A node could not be reached, or did not answer as a redraft node does."""


class NotRunningError(NoAnswerError):
    """Nothing has accepted the connection."""


class AccessDeniedError(NoAnswerError):
    """A node has refused the login, or the user may not execute the command."""

    def __init__(self, address: Address, reply: Exception) -> None:
        super().__init__(f"The node at {address.client} answers: {str(reply).rstrip('.')}. {HOW_TO_LOG_IN}")


async def send_command(
    address: Address, timeout_s: float, *words: str, login: Credentials | None = None, via: Path | None = None
) -> object:
    """Return the reply to a command, an error reply as an exception; raises NoAnswerError.

    `login` takes the place of the credentials on the command line.  `via` is the node's Unix socket.
    """
    login = login or given_credentials(address)
    stream = None
    tls_hint = "" if uses_tls() else " If that is a TLS port, add --tls."
    try:
        with trio.fail_after(timeout_s):
            stream = await _connect(address, via)
            async with stream:
                return await _execute(stream, address, words, login)
    except trio.TooSlowError:
        raise NoAnswerError(f"The node at {address.client} did not answer within {timeout_s:g} s.") from None
    except (OSError, trio.BrokenResourceError) as error:
        if isinstance(cause := error.__cause__, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError):
            sentence = explain(cause, own="this client (--cert)", other=f"the node at {address.client}")
            raise NoAnswerError(sentence) from None
        sentence = f"No node answers at {address.client} ({_cause(error)})."
        raise (NotRunningError(sentence) if stream is None else NoAnswerError(sentence + tls_hint)) from None
    except hiredis.ProtocolError:
        sentence = f"The server at {address.client} does not speak the Redis protocol."
        raise NoAnswerError(sentence + tls_hint) from None


async def _connect(address: Address, via: Path | None) -> trio.abc.Stream:
    if via is not None:
        return await trio.open_unix_socket(via)
    return await open_stream(address.host, address.port)


async def _execute(
    stream: trio.abc.Stream, address: Address, words: Sequence[str], login: Credentials | None
) -> object:
    if login is not None:
        await stream.send_all(encode_request([b"AUTH", os.fsencode(login.user), os.fsencode(login.password)]))
        if isinstance(reply := await _receive_reply(stream), Exception):
            raise AccessDeniedError(address, reply)
    await stream.send_all(encode_request([word.encode() for word in words]))
    reply = await _receive_reply(stream)
    if isinstance(reply, Exception) and str(reply).startswith(("NOAUTH", "NOPERM", "DENIED", NOT_CURRENT)):
        raise AccessDeniedError(address, reply)
    return reply


async def fetch(address: Address, timeout_s: float, *words: str, login: Credentials | None = None) -> bytes:
    """Return the reply to a command that answers with a string; raises NoAnswerError for other replies."""
    reply = await send_command(address, timeout_s, *words, login=login)
    if isinstance(reply, Exception):
        raise NoAnswerError(f"The server at {address.client} is not a redraft node: it answered {reply}.")
    if not isinstance(reply, bytes):
        raise NoAnswerError(f"The server at {address.client} is not a redraft node.")
    return reply


async def _receive_reply(stream: trio.abc.Stream) -> object:
    reader = hiredis.Reader()
    received = 0
    while True:
        data = await stream.receive_some()
        if not data:
            raise trio.BrokenResourceError("it closed the connection")
        received += len(data)
        if received > REPLY_BYTES_MAX:
            raise hiredis.ProtocolError("the reply is too long")
        reader.feed(bytes(data))
        reply = reader.gets()
        if reply is not False:
            return reply


def _cause(error: BaseException) -> str:
    """Return the cause in a few words; Trio's own message lists every address it tried."""
    inner: BaseException | None = error
    while inner is not None:
        if isinstance(inner, BaseExceptionGroup):
            inner = inner.exceptions[0]
        elif isinstance(inner, socket.gaierror):
            return "the host name can't be resolved"
        elif isinstance(inner, OSError) and inner.errno and inner.__cause__ is None:
            return os.strerror(inner.errno).lower()
        elif inner.__cause__ is None:
            return str(inner)
        else:
            inner = inner.__cause__
    return str(error)

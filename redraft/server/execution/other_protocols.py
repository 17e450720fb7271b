"""Closes the connections to a Redis port that speak another protocol, before any of it runs as a command.

Any line of text is an inline command.  The PROXY protocol's header contains QUIT, whose +OK would pass for
the reply to the client's first command, and a web page can put commands into the body of an HTTP request.
"""

from __future__ import annotations

import re
from typing import Final

from redraft.base.greetings import PROXY_SIGNATURE, Greeting, greeting_of
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.server.sessions.session import Session

HTTP_WORDS: Final = frozenset((b"post", b"host:"))
"""The command names that reveal an HTTP request at any point of a connection, as in Redis."""
_HTTP_METHODS: Final = frozenset((b"GET", b"COPY", b"MOVE", b"UNLINK", b"SUBSCRIBE", b"UNSUBSCRIBE"))
"""The methods of HTTP and its extensions that are also the names of commands."""
_FIRST_WORD: Final = re.compile(rb"[\s\0]*([^\s\0]*)")


def intercept(connection: Session, data: bytes) -> bool:
    """Take over a connection's first input if it is, or may become, a greeting.  Return whether it did."""
    if data and len(data) < len(PROXY_SIGNATURE) and PROXY_SIGNATURE.startswith(data):
        connection.reader.await_more(data)
        return True
    greeting = greeting_of(data)
    if greeting is None or greeting is Greeting.RESP or _is_command(greeting, data):
        return False
    refuse(connection, greeting)
    return True


def _is_command(greeting: Greeting, data: bytes) -> bool:
    """Return whether a line such as `SET /protocol HTTP/1.1` only looks like a greeting."""
    word = _FIRST_WORD.findall(data[:64])[0]
    is_method = greeting is Greeting.HTTP and word in _HTTP_METHODS
    return word.lower() in COMMAND_IDS and not is_method and greeting is not Greeting.PROXY


def refuse(connection: Session, greeting: Greeting) -> None:
    """Log the cause, and close the connection."""
    clients = connection.clients
    clients.greetings.warn(connection.address, connection.port.name, greeting, clients.now_ms)
    if greeting is Greeting.HTTP:  # A client may take any text for a successful response of HTTP/0.9.
        connection.close()
    else:
        connection.reply_and_close(f"ERR Protocol error: expected a Redis command, got {greeting.value}")

"""A connection that begins with another protocol gets no success, and none of its commands run."""

from __future__ import annotations

import pytest

from redraft.base.greetings import PROXY_SIGNATURE
from redraft.node.transport.handshake import MAGIC, NONCE_BYTES, Hello, _encode
from tests.support.server.harness import Site, request

GREETINGS = [
    (b"PROXY TCP4 192.0.2.1 192.0.2.2 5000 6379\r\n", "a PROXY protocol header"),
    (b"PROXY UNKNOWN\r\n", "a PROXY protocol header"),
    (PROXY_SIGNATURE + b"\x20\x00\x00\x00", "a PROXY protocol header"),
    (b"\x16\x03\x01\x02\x00\x01\n", "a TLS handshake"),
    (b"GET /healthz HTTP/1.0\r\n\r\n", "an HTTP request"),
    (b"OPTIONS * HTTP/1.0\r\n\r\n", "an HTTP request"),
    (b"CONNECT example.test:443 HTTP/1.1\r\n\r\n", "an HTTP request"),
    (b"UNLINK /key HTTP/1.1\r\n\r\n", "an HTTP request"),
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/2"),
    (_encode(Hello(MAGIC, 1, 1, b"\n" * NONCE_BYTES)), "redraft's peer protocol"),
    (b"SSH-2.0-client\r\n", "SSH"),
    (b"\0\0\0\x08\x04\xd2\x16\x2f\n", "an unknown binary protocol"),
]


@pytest.mark.parametrize(("greeting", "cause"), GREETINGS)
def test_greeting_ends_the_connection(
    site: Site, caplog: pytest.LogCaptureFixture, greeting: bytes, cause: str
) -> None:
    """Also if it arrives byte by byte.  The log names the cause once."""
    data = greeting + request("SET", "written", "1")
    for size in (len(data), len(data), 1):
        client = site.client()
        for at in range(0, len(data), size):
            if not client.closed:
                client.send(data[at : at + size])
        assert client.closed
        assert client.read().startswith(b"-ERR Protocol error") or cause == "an HTTP request"
        assert client.read().count(b"\n") == (cause != "an HTTP request")
    assert site.client().ask("EXISTS", "written") == b":0\r\n"
    assert caplog.text.count(f"sent {cause} to the client port") == 1


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        (b"GET /key", b"$-1"),
        (b"GET HTTP/1.1", b"$-1"),
        (b"SET /protocol HTTP/1.1", b"+OK"),
        (b"SET k \x01\0\0", b"+OK"),
        (b"\r\n\r\nPING", b"+PONG"),
        (b"\0\0PING", b"+PONG"),
        (b"\x1b[A", b"-ERR unknown command"),
    ],
)
def test_inline_commands_keep_working(site: Site, line: bytes, reply: bytes) -> None:
    client = site.client()
    client.send(line + b"\r\n")
    assert client.reply().startswith(reply)
    assert not client.closed

"""What the client says when a connection fails."""

from __future__ import annotations

import socket

import pytest

from redraft.base.address import Address
from redraft.tools.client import Client, Endpoint, TransferError

TLS_ALERT = b"\x15\x03\x03\x00\x02\x02\x46"


@pytest.mark.parametrize(
    ("answer", "ending"),
    [
        (b"", "has closed the connection. If that is a TLS port, add --tls."),
        (TLS_ALERT, "does not speak the Redis protocol. If that is a TLS port, add --tls."),
        (b"+PONG\r\n", "has closed the connection."),
    ],
)
def test_a_server_that_never_replies_may_want_tls(
    monkeypatch: pytest.MonkeyPatch, answer: bytes, ending: str
) -> None:
    """One that has replied before does not, and neither is said to be absent."""
    ours, theirs = socket.socketpair()
    monkeypatch.setattr(Client, "open_socket", lambda _: ours)
    with theirs, Client(Endpoint(Address("127.0.0.1", 1))) as client:
        theirs.sendall(answer)
        theirs.shutdown(socket.SHUT_WR)
        with pytest.raises(TransferError) as raised:
            client.pipeline([("PING",), ("PING",)])
    assert str(raised.value).endswith(ending)

"""Binding a port on every address of a host name."""

from __future__ import annotations

import errno
import os
import socket

import pytest

from redraft.node.transport import listening

V4 = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))
ABSENT = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("192.0.2.1", 0))
"""An address of the range for documentation, which no machine has."""


def resolve_to(monkeypatch: pytest.MonkeyPatch, *found: object) -> None:
    monkeypatch.setattr(listening.socket, "getaddrinfo", lambda *_args, **_options: list(found))


def test_bind_all_binds_every_address_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A name with several addresses gets a socket for each, and none for an address that is not here."""
    second = (*V4[:4], ("127.0.0.2", 0))
    resolve_to(monkeypatch, ABSENT, V4, V4, second)
    bound = listening.bind_all("several.example", 0)
    assert [each.getsockname()[0] for each in bound] == ["127.0.0.1", "127.0.0.2"]
    for each in bound:
        each.close()


def test_bind_all_fails_without_any_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """The error says that the address is not one of this machine."""
    resolve_to(monkeypatch, ABSENT)
    with pytest.raises(OSError, match=os.strerror(errno.EADDRNOTAVAIL)):
        listening.bind_all("elsewhere.example", 0)

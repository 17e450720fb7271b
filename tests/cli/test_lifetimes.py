"""Notifications to systemd."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path

import pytest

from redraft.cli.serve.lifetimes import notify_systemd


def test_busy_systemd_hears_every_state_in_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller doesn't wait for room in the socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path := str(tmp_path / "notify"))
        manager.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", path)
        queued = 0
        with suppress(BlockingIOError):
            while True:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other:
                    other.sendto(b"STATUS=another service", path)
                queued += 1
        states = ["READY=1", "STATUS=serving", "STOPPING=1"]
        for state in states:
            notify_systemd(state)
        assert [manager.recv(100).decode() for _ in range(queued + len(states))][queued:] == states

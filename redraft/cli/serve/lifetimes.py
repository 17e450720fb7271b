"""Ties the life of Trio tasks to a block, an event or the parent process, and reports to systemd."""

from __future__ import annotations

import logging
import os
import socket
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cache
from queue import SimpleQueue

import trio

log = logging.getLogger("redraft.server")


@asynccontextmanager
async def background_tasks() -> AsyncIterator[trio.Nursery]:
    """Return a nursery whose tasks are cancelled at the end of the block."""
    async with trio.open_nursery() as nursery:
        yield nursery
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def move_on_when(wait: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Leave the block as soon as `wait` returns."""

    async def cancel() -> None:
        await wait()
        nursery.cancel_scope.cancel()

    async with background_tasks() as nursery:
        nursery.start_soon(cancel)
        yield


async def until_stdin_closes() -> None:
    """Wait until standard input closes, which tells a child process that its parent has exited."""
    descriptor = sys.stdin.fileno()
    while True:
        await trio.lowlevel.wait_readable(descriptor)
        if not os.read(descriptor, 4096):
            return


def notify_systemd(state: str) -> None:
    """Send a state notification to systemd, if the unit has `Type=notify`.  This never blocks."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        _notifications(address).put(state)


@cache
def _notifications(address: str) -> SimpleQueue[str]:
    """Return a queue whose states a thread sends in order.  It waits while systemd's socket is full."""
    states: SimpleQueue[str] = SimpleQueue()

    def send() -> None:
        for state in iter(states.get, None):
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                    sock.sendto(state.encode(), "\0" + address[1:] if address.startswith("@") else address)
            except OSError as error:
                log.warning("can't report %s to systemd at %s: %s", state, address, error)

    threading.Thread(target=send, name="systemd", daemon=True).start()
    return states

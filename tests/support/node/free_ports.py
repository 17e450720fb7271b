"""Finds ports for nodes that listen in the process of the test."""

from __future__ import annotations

import trio
import trio.testing


async def free_ports(count: int) -> list[int]:
    """Ports that are free now."""
    listeners = [(await trio.open_tcp_listeners(0, host="127.0.0.1"))[0] for _ in range(count)]
    ports = [int(listener.socket.getsockname()[1]) for listener in listeners]
    for listener in listeners:
        await listener.aclose()
    return ports

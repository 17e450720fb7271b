"""A client's socket: its options, the events that it is watched for, and its address."""

from __future__ import annotations

import select
import socket
from typing import Final, cast

from redraft.base.address import join_host_port
from redraft.base.limits import KEEPALIVE_SECONDS_MAX
from redraft.node.transport.tls_socket import AnySocket

EVENTS: Final = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET


def set_options(sock: AnySocket, keepalive_s: int) -> None:
    """Disable Nagle's algorithm and enable TCP keepalive.

    As in Redis, probing starts after `keepalive_s` idle seconds, and three probes take that long again.
    """
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if seconds := min(keepalive_s, KEEPALIVE_SECONDS_MAX):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(seconds // 3, 1))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def format_address(address: tuple[object, ...] | str) -> str:
    """Format a socket address as Redis does: `host:port`, with an IPv6 host in brackets."""
    if isinstance(address, str):  # The address is the path of a Unix socket.
        return f"{address}:0"
    return join_host_port(str(address[0]), cast("int", address[1]))

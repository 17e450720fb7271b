"""Binds the ports of a node.

A host name such as `localhost` often has an IPv4 and an IPv6 address.  Clients and peers may use either, so
a node listens on all addresses of its host, except those that this machine does not have.
"""

from __future__ import annotations

import errno
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

from redraft.base.address import ALL_ADDRESSES
from redraft.base.errors import AddressError


def bind_all(host: str, port: int, *, shared: bool = False, exclusive: bool = False) -> list[socket.socket]:
    """Bind a port on every address of a host, without listening yet.  Raises OSError.

    With `shared`, other processes may listen on the port too, and the kernel distributes the connections.
    With `exclusive`, binding fails even if the port is merely bound or has connections in TIME_WAIT.
    """
    name = None if host == ALL_ADDRESSES else host
    found = dict.fromkeys(
        (family, address)
        for family, _, _, _, address in socket.getaddrinfo(
            name, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    )
    bound: list[socket.socket] = []
    absent: OSError | None = None
    for family, address in found:
        try:
            bound.append(_bind(family, address, shared, exclusive))
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                for each in bound:
                    each.close()
                raise
            absent = error
    if absent is not None and not bound:
        raise absent
    return bound


def reserve_port(host: str, port: int) -> list[socket.socket]:
    """Reserve a port for SO_REUSEPORT listeners, for as long as the returned sockets stay open.

    These sockets accept no connections, but make any other bind fail, even while nothing is listening.
    Raises OSError if the port is in use.
    """
    with ExitStack() as on_failure:
        sockets = [on_failure.enter_context(each) for each in bind_all(host, port)]
        for each in sockets:
            each.listen()  # Only one socket can listen, which settles a race between two starting servers.
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
            each.shutdown(socket.SHUT_RD)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        on_failure.pop_all()
    return sockets


def _bind(family: int, address: tuple[object, ...], shared: bool, exclusive: bool) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, not exclusive)
        if shared:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock


def listen_unix(path: Path, mode: int, backlog: int) -> socket.socket:
    """Listen on a non-blocking Unix socket, replacing a stale socket file.  Raises AddressError."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if path.is_socket() and probe.connect_ex(str(path)) == errno.ECONNREFUSED:
                path.unlink()
        sock.bind(str(path.absolute()))
        if mode:
            path.chmod(mode)
        sock.listen(backlog)
    except OSError as failure:
        sock.close()
        raise AddressError(
            f"The Unix socket {path} can't be bound: {failure.strerror or failure}."
        ) from failure
    sock.setblocking(False)
    return sock


def close_listener(sock: socket.socket) -> None:
    """Close a listening socket, and remove its file if it has one."""
    if sock.family == socket.AF_UNIX:
        with suppress(OSError):
            Path(sock.getsockname()).unlink()
    sock.close()

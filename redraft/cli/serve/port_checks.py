"""Checks that a node's ports are free before anything is written or started.

A port can still be taken a moment later; then the node's own bind fails.  This check is for the usual
mistake, another Redis server that is running, and names the port.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from redraft.base.configuration.config import Config
from redraft.base.errors import AddressError
from redraft.node.transport.listening import bind_all

NAMES = {
    "listen": "client",
    "primary_port": "primary",
    "replica_port": "replica",
    "peer_port": "peer",
    "sentinel_port": "Sentinel",
    "sentinel_replica_port": "Sentinel replica",
    "http_port": "HTTP",
    "https_port": "HTTPS",
    "tls_port": "TLS client",
    "tls_primary_port": "TLS primary",
    "tls_replica_port": "TLS replica",
}


def check_ports(configs: Iterable[Config], remedy: str) -> None:
    """Raise AddressError if a port of these nodes can't be bound; the message ends with `remedy`."""
    for config in configs:
        for setting, port in config.open_ports.items():
            is_optional = setting.startswith(("tls_", "sentinel_", "http"))
            _check(config.host, port, NAMES[setting], f"set another {setting}" if is_optional else remedy)


def _check(host: str, port: int, name: str, remedy: str) -> None:
    try:
        for probe in bind_all(host, port):
            probe.close()
    except socket.gaierror:
        raise AddressError(f"The host name {host} can't be resolved: {remedy}.") from None
    except OSError as error:
        raise AddressError(f"{_reason(error, host, port, name)} {remedy}.") from None


def _reason(error: OSError, host: str, port: int, name: str) -> str:
    if error.errno == errno.EADDRINUSE:
        return f"Port {port} of {host} (the {name} port) is in use: stop the program that uses it, or"
    if error.errno == errno.EADDRNOTAVAIL:
        return f"{host} is not an address of this machine:"
    if error.errno == errno.EACCES:
        return f"Port {port} (the {name} port) needs root privileges:"
    return f"Port {port} of {host} can't be used ({error.strerror}):"

"""Decides which of the addresses that a cluster's members announce can be used from this machine."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from redraft.base.address import Address, parse_address
from redraft.base.errors import ConfigError
from redraft.tools.client import Endpoint
from redraft.tools.status import NodeRow


def is_tunnel(asked: Address, announced: Collection[Address]) -> bool:
    """Return whether we seem to reach the cluster through a tunnel, so its loopback addresses are remote."""
    hosts = ("localhost", "127.0.0.1", "::1") if asked.host == "localhost" else (asked.host,)
    is_announced = any(each.port == asked.port and each.host in hosts for each in announced)
    return bool(announced) and not is_announced and all(each.is_loopback for each in announced)


def member_address(member: NodeRow, asked: Endpoint) -> Address | None:
    """Return a member's client address, or None if the address is unusable from this machine."""
    with suppress(ConfigError):
        host, port, _ = address = parse_address(member.address)
        # A multi-process machine announces only its TLS ports for cluster clients, so reuse the given port.
        if asked.tls is not None:
            port = asked.address.port if member.machine else member.tls_port
        is_elsewhere = address.is_loopback and not asked.address.is_loopback
        if port and host.isprintable() and not (is_elsewhere or address.is_wildcard):
            return Address(host, port)
    return None

"""Parses and formats node addresses as users write them.

`HOST:PORT[@PEERPORT]` identifies a node by its client port, as in CLUSTER NODES.  The peer port, on which
nodes connect to each other, defaults to the client port + 10000.  The URL `redis://HOST[:PORT]`
means the same as `HOST:PORT`.

`HOST[:PORT[:PRIMARY:REPLICA]]` is the address that a node announces to clients if they can't use the one that
it listens on, for example behind NAT or in a container.

Nothing here resolves host names.
"""

from __future__ import annotations

import ipaddress
import re
from enum import Enum, auto
from typing import Final, NamedTuple

from redraft.base.errors import ConfigError
from redraft.base.limits import PEER_PORT_OFFSET, PORT_MAX

ALL_ADDRESSES: Final = "*"
"""A node with this host listens on all IPv4 and IPv6 addresses."""
_ANNOUNCED: Final = re.compile(r"(?:\[([^\[\]]+)\]|([^:\[\]\s]+))(?::(\d+)(?::(\d+):(\d+))?)?")
_URL: Final = re.compile(r"(?:redis|valkey)://(\[[^\[\]@]+\]|[^:/@?]+)(:\d+)?(?:/0?)?")


def join_host_port(host: str, port: object) -> str:
    """Return `HOST:PORT`, with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Address(NamedTuple):
    """A node's client address.  `given_peer_port` is 0 if the peer port is derived from the client port."""

    host: str
    port: int
    given_peer_port: int = 0

    def __str__(self) -> str:
        bus = f"@{self.given_peer_port}" if self.given_peer_port else ""
        return f"{self.client}{bus}"

    @property
    def client(self) -> str:
        """`HOST:PORT` without the peer port; an IPv6 host is in brackets."""
        return join_host_port(self.host, self.port)

    @property
    def peer_port(self) -> int:
        """The port that other nodes connect to."""
        return self.given_peer_port or self.port + PEER_PORT_OFFSET

    @property
    def is_loopback(self) -> bool:
        """Whether the address is reachable only from this machine."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    @property
    def is_wildcard(self) -> bool:
        """Whether the host means every interface: a node can listen on it, but not connect to it."""
        try:
            return ipaddress.ip_address(self.host).is_unspecified
        except ValueError:
            return self.host == ALL_ADDRESSES


def is_ip_address(host: str) -> bool:
    """Return whether a host is given by its IP address, and not by a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def parse_address(text: str, *, any_port: bool = False) -> Address:
    """Parse `HOST:PORT[@PEERPORT]` or `redis://HOST[:PORT]`, or raise ConfigError.

    An IPv6 host needs brackets, and port 0 is allowed only with `any_port`.
    """
    if "://" in text:
        text = _without_scheme(text.strip())
    where, _, bus = text.strip().partition("@")
    host, colon, port = where.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ConfigError(f'"{text}" is ambiguous: write an IPv6 address in brackets, as in [::1]:6379.')
    if not colon or not host:
        raise ConfigError(f'"{text}" is not an address: write HOST:PORT, as in 127.0.0.1:6379.')
    return Address(host, 0 if any_port and port == "0" else _port(text, port), _port(text, bus) if bus else 0)


def _without_scheme(url: str) -> str:
    """Return a URL's `HOST:PORT`, or raise ConfigError.  Errors omit the URL, which may hold a password."""
    if found := _URL.fullmatch(url):
        return found[1] + (found[2] or ":6379")
    if url.startswith(("rediss:", "valkeys:")):
        raise ConfigError(
            "An address can't ask for TLS: write HOST:PORT, and add --tls to a command that connects to a "
            "TLS port. Nodes name each other by their plain ports, and use TLS if tls_cluster is set."
        )
    raise ConfigError(
        "This URL is not an address: write HOST:PORT or redis://HOST:PORT, without a login or a database. "
        "Commands log in with --user and --askpass, and nodes with the cluster secret."
    )


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Parse a comma-separated list of addresses."""
    return tuple(parse_address(part) for part in text.split(",") if part.strip())


class AnnouncedAddress(NamedTuple):
    """The host and the three client ports that a node announces to clients.  Unset parts are "" or 0."""

    host: str
    client_port: int = 0
    primary_port: int = 0
    replica_port: int = 0

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        ports = self[1:] if self.primary_port else self[1:2] if self.client_port else ()
        return ":".join((host, *map(str, ports)))

    def with_ports(self, client_port: int, primary_port: int, replica_port: int) -> AnnouncedAddress:
        """Fill in the missing announced ports from the ports that the node listens on.

        If only the client port is announced, the primary and replica ports keep their offsets from it.
        """
        if self.primary_port:
            return self
        shift = self.client_port - client_port if self.client_port else 0
        return AnnouncedAddress(self.host, client_port + shift, primary_port + shift, replica_port + shift)


NOT_ANNOUNCED: Final = AnnouncedAddress("")
"""The announced address of a node that has none, so that clients get the address it listens on."""


class Audience(Enum):
    """A class of clients, which determines which of a node's addresses they are given."""

    ANNOUNCED = auto()
    DIRECT = auto()
    """Clients that get the addresses that nodes use among themselves (see the `announce_to` setting)."""
    TLS = auto()


class TlsPorts(NamedTuple):
    """What a node with TLS ports tells its peers about them."""

    port: int
    """The node's TLS client port, or its TLS primary port if other processes share the client port."""
    announced: AnnouncedAddress
    exclusive: bool
    """Whether the node accepts clients only over TLS."""


def parse_announced(text: str) -> AnnouncedAddress:
    """Parse `HOST[:PORT[:PRIMARY:REPLICA]]` or raise ConfigError.  An IPv6 host needs brackets."""
    if "://" in text:
        text = _without_scheme(text.strip())
    found = _ANNOUNCED.fullmatch(text.strip())
    digits = found.groups()[2:] if found is not None else ()
    if found is None or not all(1 <= int(each) <= PORT_MAX for each in digits if each is not None):
        raise ConfigError(
            f'"{text}" is not an address to announce: write HOST, HOST:PORT or HOST:PORT:PRIMARY:REPLICA, '
            "an IPv6 host in brackets."
        )
    return AnnouncedAddress(found[1] or found[2], *(int(each or 0) for each in digits))


def _port(text: str, digits: str) -> int:
    if not (digits.isascii() and digits.isdigit()) or not 1 <= int(digits) <= PORT_MAX:
        raise ConfigError(f'"{text}" has no valid port: it must be a number from 1 to {PORT_MAX}.')
    return int(digits)

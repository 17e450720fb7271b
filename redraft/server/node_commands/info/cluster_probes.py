"""Decides which clients on the client port are told that cluster support is disabled.

Some clients send CLUSTER to detect the kind of server, and refuse multi-slot commands once they get an
answer.  Clients that are configured for a cluster send the same command, and need the answer.  Only the name
that a client reports tells the two kinds apart.

Releases before 0.3 answered every client.  Programs depend on that, so clusters founded by those releases
still do by default.

A node in a container can't know which of its ports are published, or under which numbers.  Until that is
configured, it appears as a standalone server to outside clients, because a cluster map would send them to the
wrong addresses.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from redraft.base.resp import CommandError
from redraft.commands.gates import CLIENT_DETECTION
from redraft.server.protocol.resp_encoder import Value
from redraft.server.sessions.handler import Handler, Reply
from redraft.server.sessions.session import Services, Session

DISABLED: Final = "ERR This instance has cluster support disabled"
_SEVERAL_ADDRESSES: Final = ". Give the client one address, or primary ports, or set client_port_mode cluster"


class Probe(NamedTuple):
    """The regular expressions that recognize a client library which probes for cluster mode."""

    lib_name: bytes
    name: bytes = b""
    """A pattern for the library's default connection name, for versions without CLIENT SETINFO."""
    subcommand: bytes = b""
    """The only CLUSTER subcommand to refuse, if the library also has a cluster client.  Empty means all."""
    remedy: str = ""
    """Advice to append to the error, if the library may show the error and doesn't compare its whole text."""

    def matches(self, connection: Session, subcommand: bytes) -> bool:
        """Return whether the connection uses this library, and must be refused this CLUSTER subcommand."""
        return self.subcommand in {b"", subcommand} and bool(
            re.search(self.lib_name, connection.lib_name)
            or (self.name and re.search(self.name, connection.name))
        )


PROBES: Final = (
    # rueidis and valkey-go probe with CLUSTER SLOTS or SHARDS.
    Probe(rb"^(rueidis|valkey)($|\()", remedy=_SEVERAL_ADDRESSES),
    Probe(rb"^SE\.Redis", name=rb"\(SE\.Redis-v"),  # StackExchange.Redis probes with CLUSTER NODES.
    # JuiceFS probes with CLUSTER INFO, whereas go-redis's ClusterClient starts with CLUSTER SLOTS.
    Probe(rb"^go-redis\(", subcommand=b"info"),
)


def client_port_mode(front: Services) -> str:
    """Return the `client_port_mode` setting, with `auto` resolved from the cluster's founding release."""
    if front.config.client_port_mode != "auto":
        return front.config.client_port_mode
    return "detect" if front.node.founding_semantics >= CLIENT_DETECTION else "cluster"


def _has_no_address_for(connection: Session) -> bool:
    config = connection.front.config
    is_inside = connection.local_address.startswith(("127.", "[::1]", "/"))
    return config.published and config.client_port_mode == "auto" and not is_inside


def cluster_refusal(connection: Session, subcommand: bytes = b"") -> str:
    """Return the error that hides a CLUSTER subcommand from a client, or "" if the client may use it.

    Without `subcommand`, return an error only if all subcommands are hidden.
    """
    mode = "standalone" if _has_no_address_for(connection) else client_port_mode(connection.front)
    if connection.port.cluster_enabled or mode == "cluster":
        return ""
    for probe in PROBES:
        if probe.matches(connection, subcommand):
            return DISABLED + probe.remedy
    return DISABLED if mode == "standalone" else ""


def unless_hidden(handler: Handler) -> Handler:
    """Wrap the CLUSTER handler so that it fails for clients that should see a standalone server."""

    def handle(connection: Session, args: list[bytes]) -> Value | Reply:
        if refusal := cluster_refusal(connection, args[1].lower()):
            raise CommandError(refusal)
        return handler(connection, args)

    return handle

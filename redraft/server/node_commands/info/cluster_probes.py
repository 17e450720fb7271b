"""Which clients are told on the client port that there is no cluster.

Some clients ask CLUSTER to find out what kind of server they have, and refuse commands on several slots once
they get an answer.  Clients that were set up for a cluster ask the same, and need the answer.  Only the name
that a client gives itself tells them apart.

Releases before 0.3 answered everybody, and programs depend on that: so do their clusters, by default.

A node in a container can't know which ports are published, or under which numbers.  Until it is told, it is a
plain server to the clients outside, as a map of the cluster would send them to the wrong place.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from redraft.base.resp import CommandError
from redraft.commands import semantics
from redraft.server.protocol.resp_encoder import Value
from redraft.server.sessions.handler import Handler, Reply
from redraft.server.sessions.session import Services, Session

DISABLED: Final = "ERR This instance has cluster support disabled"
_SEVERAL_ADDRESSES: Final = ". Give the client one address, or primary ports, or set client_port_mode cluster"


class Probe(NamedTuple):
    """How a kind of client is recognized; the patterns are searched for."""

    lib_name: bytes
    name: bytes = b""
    """The default name of its connections, for versions without CLIENT SETINFO."""
    subcommand: bytes = b""
    """The only one to refuse, if the same library also has a client for clusters."""
    remedy: str = ""
    """Added to the error, for a client that may show it and does not compare the whole text."""

    def matches(self, connection: Session, subcommand: bytes) -> bool:
        """Whether the connection is of this kind, and must not get an answer."""
        return self.subcommand in {b"", subcommand} and bool(
            re.search(self.lib_name, connection.lib_name)
            or (self.name and re.search(self.name, connection.name))
        )


PROBES: Final = (
    Probe(rb"^(rueidis|valkey)($|\()", remedy=_SEVERAL_ADDRESSES),  # and valkey-go: CLUSTER SLOTS or SHARDS
    Probe(rb"^SE\.Redis", name=rb"\(SE\.Redis-v"),  # StackExchange.Redis: CLUSTER NODES
    Probe(rb"^go-redis\(", subcommand=b"info"),  # JuiceFS; the ClusterClient starts with CLUSTER SLOTS
)


def client_port_mode(front: Services) -> str:
    """Return the setting, with `auto` resolved."""
    if front.config.client_port_mode != "auto":
        return front.config.client_port_mode
    return "detect" if front.node.founding_semantics >= semantics.RELEASE_0_3 else "cluster"


def _has_no_address_for(connection: Session) -> bool:
    config = connection.front.config
    is_inside = connection.local_address.startswith(("127.", "[::1]", "/"))
    return config.published and config.client_port_mode == "auto" and not is_inside


def cluster_refusal(connection: Session, subcommand: bytes = b"") -> str:
    """Return a client's error for this subcommand of CLUSTER, or for all; empty if it gets an answer."""
    mode = "standalone" if _has_no_address_for(connection) else client_port_mode(connection.front)
    if connection.port.cluster_enabled or mode == "cluster":
        return ""
    for probe in PROBES:
        if probe.matches(connection, subcommand):
            return DISABLED + probe.remedy
    return DISABLED if mode == "standalone" else ""


def unless_hidden(handler: Handler) -> Handler:
    """Wrap the handler of CLUSTER."""

    def handle(connection: Session, args: list[bytes]) -> Value | Reply:
        if refusal := cluster_refusal(connection, args[1].lower()):
            raise CommandError(refusal)
        return handler(connection, args)

    return handle

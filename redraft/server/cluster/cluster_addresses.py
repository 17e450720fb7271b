"""Presents a node's ports as separate Redis Cluster nodes, each with its own id and a single role.

    primary port  The master of the groups that the node leads.  It has the node's own id.
    replica port  A replica of the groups that the node follows.
    client port   A replica of the node's own primary port.  It serves all slots, so it is shown only to its
                  own clients: `redis-cli --cluster` expects the port that it queries to be a node.

CLUSTER NODES allows one master per replica.  A node that follows several leaders names the one with the next
higher id, so that every master has a replica.  CLUSTER SLOTS and SHARDS describe groups, and list all
replicas.

A client is shown the ports that match how it connected (`Audience`).  A port that a node lacks is shown as 0.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from redraft.server.clients.connection import Connection
from redraft.server.cluster.reply_cache import ClusterView, GroupLeader
from redraft.server.ports.known_leaders import endpoints
from redraft.server.protocol.resp_encoder import Encoded
from redraft.topology.cluster_map import Member


def _derived_id(member: Member, what: str) -> str:
    return hashlib.sha1(f"{member.hex_id} {what}".encode(), usedforsecurity=False).hexdigest()


def replica_id(member: Member) -> str:
    """Return the Redis Cluster node id (40 hex digits) of a node's replica port."""
    return _derived_id(member, "replica")


def id_of_port(member: Member, port: str) -> str:
    """Return the Redis Cluster node id (40 hex digits) of the port named `port`."""
    return member.hex_id if port == "primary" else _derived_id(member, port)


class NodeRoles:
    """A summary, over all groups, of the slots that each node leads and the leaders that it follows."""

    def __init__(self, view: ClusterView, groups: Iterable[GroupLeader]) -> None:
        self.view = view
        self.slots: defaultdict[int, list[str]] = defaultdict(list)
        """Maps each node to the slot ranges for which clients are sent to it."""
        self.followers: defaultdict[int, set[int]] = defaultdict(set)
        """Maps each node to the other voters of the groups that it leads."""
        self.followed: defaultdict[int, set[int]] = defaultdict(set)
        """Maps each node to the other nodes that lead a group in which it votes."""
        self.slot_counts: defaultdict[int, int] = defaultdict(int)
        """Maps each node to the number of slots that it leads.  Key 0 counts slots with no known leader."""
        self.nodes_replies: dict[object, tuple[float, Encoded]] = {}
        """Maps a port and protocol to the creation time and text of a CLUSTER NODES reply.

        Clients that ask at the same moment share the reply.
        """
        for group, leader, acting_leader, voters in groups:
            self.slot_counts[leader] += sum([last - first + 1 for first, last in group.slots])
            self.slots[acting_leader] += [_range(*pair) for pair in group.slots]
            for voter in voters:
                if voter != acting_leader:
                    self.followers[acting_leader].add(voter)
                    self.followed[voter].add(acting_leader)


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


class ClusterAddress(Struct, frozen=True):
    """A port presented as a Redis Cluster node.  A master has `slots`, and its `master` is None."""

    hex_id: str
    member: Member
    port: int
    master: Member | None
    slots: Sequence[str]
    myself: bool

    @property
    def shard_id(self) -> str:
        """The id (40 hex digits) that a master shares with its replicas."""
        return _derived_id(self.master or self.member, "shard")


def addresses(connection: Connection, roles: NodeRoles) -> Iterator[ClusterAddress]:
    """Yield the cluster addresses to show to a client, node by node, with each primary port first."""
    node = connection.clients.node
    members = {member.node_id: member for member in node.members}
    asked_port = connection.port.name
    for member in node.members:
        here = member.node_id == node.node_id
        ports = endpoints(member, roles.view.tls_ports, connection.audience)
        slots = roles.slots.get(member.node_id, ())
        yield ClusterAddress(
            member.hex_id, member, ports.primary_port, None, slots, here and asked_port == "primary"
        )
        master = members.get(_next_master(roles, member.node_id))
        myself = here and asked_port == "replica"
        if master is not None or myself:
            yield ClusterAddress(replica_id(member), member, ports.replica_port, master or member, (), myself)
        if here and asked_port == "client":
            yield ClusterAddress(id_of_port(member, "client"), member, ports.client_port, member, (), True)


def own_address(connection: Connection, roles: NodeRoles) -> ClusterAddress:
    """Return the address that the client is connected to."""
    return next(each for each in addresses(connection, roles) if each.myself)


def _next_master(roles: NodeRoles, node_id: int) -> int:
    """Return the leader with the next higher id among those that a node follows, wrapping around, or 0."""
    followed = roles.followed.get(node_id, ())
    return min(followed, key=lambda leader: (leader < node_id, leader), default=0)

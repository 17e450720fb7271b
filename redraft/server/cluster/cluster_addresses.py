"""The addresses of a node as clients of Redis Cluster know nodes: each with an id and one role.

    primary port  master of the groups the node leads, under the node's own id
    replica port  replica of the groups it follows
    client port   replica of its own primary port; shown only to clients that ask there, as it serves all
                  slots, and `redis-cli --cluster` takes the port it asks for a node

In CLUSTER NODES a replica has one master.  A node that follows several leaders names the next one by id,
so that each master has a replica; SLOTS and SHARDS are by group and name them all.

A client is given the ports of its own kind (`Audience`).  Those that a node does not have are 0.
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
    """Return the 40-hex id of a node's replica port."""
    return _derived_id(member, "replica")


def id_of_port(member: Member, port: str) -> str:
    """Return the 40-hex id of one of a node's ports, by the port's name."""
    return member.hex_id if port == "primary" else _derived_id(member, port)


class NodeRoles:
    """What each node leads and follows, summed up over all groups."""

    def __init__(self, view: ClusterView, groups: Iterable[GroupLeader]) -> None:
        self.view = view
        self.slots: defaultdict[int, list[str]] = defaultdict(list)
        """The ranges of slots for which clients are sent to a node."""
        self.followers: defaultdict[int, set[int]] = defaultdict(set)
        """The nodes that have replicas of the same groups."""
        self.followed: defaultdict[int, set[int]] = defaultdict(set)
        """The leaders of the groups that a node has replicas of, without itself."""
        self.slot_counts: defaultdict[int, int] = defaultdict(int)
        """How many slots a node leads; under 0 those whose leader was never known."""
        self.nodes_replies: dict[object, tuple[float, Encoded]] = {}
        """The reply to CLUSTER NODES, by port and protocol, and when it was made: for clients that ask at
        the same moment."""
        for group, leader, acting_leader in groups:
            self.slot_counts[leader] += sum([last - first + 1 for first, last in group.slots])
            if acting_leader:
                self.slots[acting_leader] += [_range(*pair) for pair in group.slots]
                for voter in group.voters:
                    if voter != acting_leader:
                        self.followers[acting_leader].add(voter)
                        self.followed[voter].add(acting_leader)


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


class ClusterAddress(Struct, frozen=True):
    """One address; `master` is None for a master, `slots` are the ranges that it leads."""

    hex_id: str
    member: Member
    port: int
    master: Member | None
    slots: Sequence[str]
    myself: bool

    @property
    def shard_id(self) -> str:
        """The 40-hex id that a master and its replicas have in common."""
        return _derived_id(self.master or self.member, "shard")


def addresses(connection: Connection, roles: NodeRoles) -> Iterator[ClusterAddress]:
    """Yield all addresses that a client is to see, by node, masters first."""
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
    """Return the next id among the leaders that a node follows, in a circle; 0 when it follows none."""
    followed = roles.followed.get(node_id, ())
    return min(followed, key=lambda leader: (leader < node_id, leader), default=0)

"""Builds the cached replies that cover all groups: CLUSTER SLOTS, CLUSTER SHARDS and the node roles.

`CachedSlots` and `CachedShards` keep the encoding of each group and each node, so an update encodes only what
has changed and then joins the parts.  `NodeRoles` and the per-primary shards are only aggregates, and are
rebuilt every time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from redraft.base.address import AnnouncedAddress, Audience
from redraft.server.cluster.cluster_addresses import NodeRoles, replica_id
from redraft.server.cluster.reply_cache import CachedReply, ClusterView, GroupLeader
from redraft.server.ports.known_leaders import endpoints
from redraft.server.protocol.resp_encoder import Encoded, Value, encode
from redraft.topology.cluster_map import Member


class _GroupPart(NamedTuple):
    """A group's encoded share of a reply, with its number of array elements and its source data."""

    source: GroupLeader
    elements: int
    data: bytes


class _ReplyByGroup(CachedReply[Encoded]):
    """A reply that is an array with one or more elements for each group."""

    keeps_parts = True
    _building: ClusterView

    def __init__(self, proto: int, audience: Audience) -> None:
        super().__init__(proto, audience)
        self.parts: dict[int, _GroupPart] = {}
        """Maps group ids, in ascending order, to their encoded parts.  Later builds reuse the parts."""
        self._nodes: dict[int, object] = {}  # Maps each member to the inputs of its encodings.
        self._as_leader: dict[int, bytes] = {}
        self._as_replica: dict[int, bytes] = {}

    def build(self, view: ClusterView, groups: Iterable[GroupLeader], *, is_whole: bool) -> Encoded:
        """Encode the nodes and groups that have changed, and join all parts."""
        self._building = view
        changed = self._encode_nodes(view) if is_whole else set()
        parts = {} if is_whole else self.parts
        for led in groups:
            part = self.parts.get(led.group.group_id)
            if part is None or part.source != led or not changed.isdisjoint((led.leader, *led.group.voters)):
                part = self._part(led)
            parts[led.group.group_id] = part
        self.parts = parts
        return self._join()

    def _encode_nodes(self, view: ClusterView) -> set[int]:
        """Encode the nodes that have changed since the last build, and return their ids."""
        members = {member.node_id: member for member in view.cluster.members}
        nodes: dict[int, object] = {
            each: (member, view.tls_ports.get(each), each in view.answering, each in view.failed)
            for each, member in members.items()
        }
        changed = {each for each in nodes.keys() | self._nodes if nodes.get(each) != self._nodes.get(each)}
        self._nodes = nodes
        for each in changed:
            for encoded, leads in ((self._as_leader, True), (self._as_replica, False)):
                encoded.pop(each, None)
                if each in members and (shown := self._node(members[each], leads=leads)):
                    encoded[each] = encode(shown, self.proto)
        return changed

    def _join(self) -> Encoded:
        parts = self.parts.values()
        head = b"*%d\r\n" % sum([part.elements for part in parts])
        return Encoded(b"".join([head, *[part.data for part in parts]]))

    def _endpoints(self, member: Member) -> AnnouncedAddress:
        return endpoints(member, self._building.tls_ports, self.audience)

    def _followers(self, led: GroupLeader) -> list[int]:
        """Return the followers of a group that this reply should list."""
        return [each for each in sorted(led.voters) if each != led.leader and each in self._as_replica]

    def _node(self, member: Member, *, leads: bool) -> Value:
        """Describe a node as a master or a replica, or return None to leave it out of the reply."""
        raise NotImplementedError

    def _part(self, led: GroupLeader) -> _GroupPart:
        raise NotImplementedError


class CachedSlots(_ReplyByGroup):
    """The reply to CLUSTER SLOTS.

    It omits unresponsive replicas, but lists a leader until it is replaced.
    """

    def _node(self, member: Member, *, leads: bool) -> Value:
        shown = self._endpoints(member)
        if not shown.client_port or not (leads or member.node_id in self._building.answering):
            return None
        if leads:
            return [shown.host, shown.primary_port, member.hex_id, {}]
        return [shown.host, shown.replica_port, replica_id(member), {}]

    def _part(self, led: GroupLeader) -> _GroupPart:
        leader = self._as_leader.get(led.acting_leader)
        if leader is None:
            return _GroupPart(led, 0, b"")
        nodes = [leader, *map(self._as_replica.__getitem__, self._followers(led))]
        tail, ranges = b"".join(nodes), led.group.slots
        head = b"*%d\r\n" % (2 + len(nodes))
        return _GroupPart(
            led,
            len(ranges),
            b"".join([b"%b:%d\r\n:%d\r\n%b" % (head, first, last, tail) for first, last in ranges]),
        )


class CachedShards(_ReplyByGroup):
    """The reply to CLUSTER SHARDS with one shard per group."""

    def _node(self, member: Member, *, leads: bool) -> Value:
        shown = self._endpoints(member)
        plain = Audience.ANNOUNCED if self.audience is Audience.TLS else self.audience
        ports = {
            name: found.primary_port if leads else found.replica_port
            for name, audience in (("port", plain), ("tls-port", Audience.TLS))
            if (found := endpoints(member, self._building.tls_ports, audience)).client_port
        }
        return {
            "id": member.hex_id if leads else replica_id(member),
            **ports,
            "ip": shown.host,
            "endpoint": shown.host,
            "role": "master" if leads else "replica",
            "replication-offset": 0,
            "health": "fail" if member.node_id in self._building.failed else "online",
        }

    def _part(self, led: GroupLeader) -> _GroupPart:
        return _GroupPart(led, 1, self._shard(led.group.slots, led.acting_leader, self._followers(led)))

    def _shard(self, ranges: Sequence[tuple[int, int]], primary: int, replicas: Sequence[int]) -> bytes:
        leader = self._as_leader.get(primary)
        nodes = [leader] if leader is not None else []
        nodes += [self._as_replica[each] for each in replicas]
        slots = b"".join([b":%d\r\n:%d\r\n" % pair for pair in ranges])
        head = b"%2" if self.proto == 3 else b"*4"
        return b"%b\r\n$5\r\nslots\r\n*%d\r\n%b$5\r\nnodes\r\n*%d\r\n%b" % (
            head, 2 * len(ranges), slots, len(nodes), b"".join(nodes),
        )  # fmt: skip


class CachedPrimaryShards(CachedShards):
    """The reply to CLUSTER SHARDS with one shard per primary.

    A shard's replicas are the nodes that replicate all of its slots.
    """

    def _part(self, led: GroupLeader) -> _GroupPart:
        return _GroupPart(led, 0, b"")

    def _join(self) -> Encoded:
        led_by: defaultdict[int, list[GroupLeader]] = defaultdict(list)
        for part in self.parts.values():
            led_by[part.source.acting_leader].append(part.source)
        shards = []
        for primary, groups in led_by.items():
            voters = [led.voters for led in groups if led.group.slots] or [groups[0].voters]
            replicas = (self._nodes.keys() & set(voters[0]).intersection(*voters)) - {primary}
            ranges = sorted([pair for led in groups for pair in led.group.slots])
            shards.append(self._shard(ranges, primary, sorted(replicas)))
        return Encoded(b"".join([b"*%d\r\n" % len(shards), *shards]))


class CachedNodeRoles(CachedReply[NodeRoles]):
    """The cached `NodeRoles`, from which CLUSTER NODES, CLUSTER INFO and similar commands are answered."""

    depends_on_client = False

    def build(self, view: ClusterView, groups: Iterable[GroupLeader], *, is_whole: bool) -> NodeRoles:
        assert is_whole
        return NodeRoles(view, groups)

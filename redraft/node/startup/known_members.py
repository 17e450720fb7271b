"""Tracks the cluster's members as this node knows them, and checks whether a peer is one of them.

The members are those in the newest known topology, plus any that joined later and have contacted this node.
Peers are authenticated before they are checked, so their descriptors are trusted.  That includes a changed
address, which the topology can't record until a majority is connected.

Invariants: `topology` never returns to an older epoch, and node ids are assigned in ascending order and never
reused.  An unknown node therefore joined later if its id is not yet assigned, and otherwise was removed.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter

from redraft.commands import semantics
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor, Purpose, Refusal, RefusalKind
from redraft.topology.cluster_map import ClusterMap, Member
from redraft.topology.map_builder import MappedTopology, build_map
from redraft.topology.records import NodeRecord, Topology

RESTART = (
    "(If the cluster was never used: run `redraft rebuild --offline` on all nodes and start them again.)"
)
_ADDRESS = attrgetter("host", "client_port")


class KnownMembers:
    def __init__(self, cluster_id: str, own_name: str, topology: Topology, seen: Iterable[Member]) -> None:
        """Start from a topology.

        `own_name` is this node's address, for messages, and `seen` supplies the members' last known ports.
        """
        self.cluster_id = cluster_id
        self.topology = topology
        self.semantics = semantics.FLOOR
        """The semantics version that the cluster uses.  Peers that don't support it are rejected."""
        self._own_name = own_name
        self._seen_members = {member.hex_id: member for member in seen}
        self._mapped: MappedTopology | None = None
        # Whether a member's address or ports have changed since the last map was built.
        self._has_met_others = False
        self._newer: dict[str, Member] = {}  # The members that joined after `topology`.
        # The members as they described themselves in handshakes since this node started.
        self._met: dict[str, Member] = {}
        # The map's members, and the result that `members` has cached for them.
        self._linked: tuple[tuple[Member, ...], list[Member]] | None = None

    def is_newer(self, topology: Topology) -> bool:
        """Return whether a topology differs from the current one and has at least the same epoch."""
        return (
            topology is not self.topology
            and topology.epoch >= self.topology.epoch
            and topology != self.topology
        )

    def update(self, topology: Topology) -> bool:
        """Adopt a topology if it is newer, and return whether it was adopted.

        A different topology of the same epoch counts as newer.  A joining node receives the result of its own
        command, and other commands may have followed in the same log entry.
        """
        if not self.is_newer(topology):
            return False
        if topology.nodes != self.topology.nodes:
            self._forget_outdated_contacts(topology)
        self.topology = topology
        self._newer = {
            hex_id: member
            for hex_id, member in self._newer.items()
            if member.node_id >= topology.next_node_id
        }
        return True

    def _forget_outdated_contacts(self, topology: Topology) -> None:
        known = {(each.hex_id, each.address) for each in self.topology.nodes}
        known |= {(each.hex_id, each.address) for each in self._met.values()}
        self._linked = None
        self._met = {  # An address that first appears in this topology may be newer than the last handshake.
            node.hex_id: self._met[node.hex_id]
            for node in topology.nodes
            if node.hex_id in self._met and (node.hex_id, node.address) in known
        }

    def map(self) -> ClusterMap:
        """Return the current cluster map.  Unchanged parts are shared with the previous map."""
        if self._mapped is None or self._mapped.topology is not self.topology or self._has_met_others:
            cluster_map = build_map(
                self.topology,
                self.cluster_id,
                self._seen_members,
                self._mapped,
                has_met_others=self._has_met_others,
            )
            self._mapped, self._has_met_others = MappedTopology(self.topology, cluster_map), False
        return self._mapped.map

    def members(self) -> list[Member]:
        """Return the nodes to connect to, plus this one.  Omits members whose address was taken over."""
        mapped, met = self.map().members, self._met
        if self._linked is None or self._linked[0] is not mapped:
            taken = set(map(_ADDRESS, met.values()))
            members = [each for each in mapped if each.hex_id in met or _ADDRESS(each) not in taken]
            self._linked = mapped, [met.get(each.hex_id, each) for each in members]
        return [*self._linked[1], *self._newer.values()]

    def peer_seen(self, peer: NodeDescriptor) -> bool:
        """Record a peer's address and ports.  Returns whether the members or their addresses changed."""
        record = self._by_id(peer.hex_id)
        # A founder's handshake may have begun before it had an id.
        member = _member(peer, peer.node_id if record is None else record.node_id)
        if record is not None:
            if self._met.get(peer.hex_id) == member:
                return False
            before, address = self._addresses(), _ADDRESS(member)
            self._has_met_others |= self._seen_members.get(peer.hex_id) != member
            self._seen_members[peer.hex_id] = member
            self._met = {hex_id: each for hex_id, each in self._met.items() if _ADDRESS(each) != address}
            self._met[peer.hex_id], self._linked = member, None
            return self._addresses() != before
        if peer.node_id < self.topology.next_node_id or peer.cluster_id != self.cluster_id:
            return False
        if self._newer.get(peer.hex_id) == member:
            return False
        self._newer[peer.hex_id] = member
        return True

    def _addresses(self) -> list[tuple[int, str, int]]:
        return [(each.node_id, each.host, each.client_port) for each in self.members()]

    def check_peer(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        """Return the reason to reject a peer as a member of this cluster, or None to accept it."""
        if peer.cluster_id and peer.cluster_id != self.cluster_id:
            return Refusal(
                RefusalKind.CLUSTER,
                f"{peer.address} belongs to cluster {peer.cluster_id[:12]}, {self._own_name} to cluster "
                f"{self.cluster_id[:12]}: correct --cluster or --dir on the node that is wrong. {RESTART}",
            )
        member = self._by_id(peer.hex_id)
        is_newer = peer.cluster_id and peer.node_id >= self.topology.next_node_id
        if member is not None or is_newer or purpose == Purpose.JOIN:
            return check_release(peer, self.semantics)
        if self.topology.was_removed(peer.node_id):
            return Refusal(
                RefusalKind.REMOVED,
                f"Node {peer.node_id} at {peer.address} was removed from the cluster: its data directory "
                "can no longer be used. To add the machine again, run `redraft rebuild --offline` there, and "
                "start it with --join.",
            )
        is_wiped = any(peer.address == each.address for each in self.topology.nodes)
        if peer.auto_join and peer.stage == BootstrapStage.NEW:
            kind = RefusalKind.WIPED if is_wiped else RefusalKind.CLUSTER
            return Refusal(kind, f"{peer.address} is a new node, and is about to ask to join.")
        if is_wiped:
            return Refusal(
                RefusalKind.WIPED,
                f"{peer.address} was wiped: its cluster knows it by another node ID, and a node without its "
                "log must not vote. Start it with its old data directory, or as a new node with --join. "
                f"{RESTART}",
            )
        return Refusal(
            RefusalKind.CLUSTER,
            f"{peer.address} is not a member of the cluster of {self._own_name}: "
            "to add a node, start it with --join.",
        )

    def _by_id(self, hex_id: str) -> NodeRecord | None:
        return next((node for node in self.topology.nodes if node.hex_id == hex_id), None)

    def is_rolled_back(self, peer: NodeDescriptor) -> bool:
        """Return whether a known member claims to be new, which suggests that its directory was restored."""
        return peer.stage == BootstrapStage.NEW and self._by_id(peer.hex_id) is not None


def check_release(peer: NodeDescriptor, version: int) -> Refusal | None:
    """Return the reason to reject a peer that doesn't support a semantics version, or None if it does."""
    if peer.semantics >= version:
        return None
    return Refusal(
        RefusalKind.VERSION,
        f"The cluster uses semantics version {version}, and {peer.address} supports only "
        f"{peer.semantics}: install the release that the other nodes run.",
    )


def _member(peer: NodeDescriptor, node_id: int) -> Member:
    return Member(
        node_id,
        peer.hex_id,
        peer.host,
        peer.client_port,
        peer.primary_port,
        peer.replica_port,
        peer.peer_port,
    )

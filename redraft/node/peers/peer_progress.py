"""How far the replicas of all nodes are, for what waits for more than a quorum: WAIT, CONFIG SET, probes."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from redraft.commands import semantics
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import ProgressReply, ProgressRequest
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.replica import Replica


def index_of(replica: Replica) -> int:
    """Return the last entry that a replica has on disk and has applied."""
    return min(replica.applier.applied_index, replica.synced_index)


class PeerProgress:
    """The last answers of the linked peers."""

    def __init__(self, context: NodeContext, replicas: Mapping[int, Replica], links: Links) -> None:
        self._context = context
        self._replicas = replicas
        self._links = links
        self._asked: set[int] = set()
        self.replies: dict[int, ProgressReply] = {}

    def ask(self, peers: Collection[int] | None = None) -> None:
        """Bring `replies` up to date: those of these peers or all soon; with all, this node's at once."""
        if peers is None:
            self.replies[self._context.node_id] = self._own()
            peers = self._links.by_peer
        for peer in peers:
            if peer not in self._asked and self.can_ask(peer):
                self._asked.add(peer)
                self._links.send(peer, NO_GROUP, ProgressRequest())

    def can_ask(self, peer: int) -> bool:
        """Whether a peer is linked, and the cluster is new enough for the question."""
        return peer in self._links.by_peer and self._context.semantics >= semantics.RELEASE_0_2

    def nodes_at(self, group: int, index: int) -> set[int]:
        """Return the nodes that have a group's entry on disk, and have applied it."""
        return {node for node, reply in self.replies.items() if reply.indexes.get(group, -1) >= index}

    def _own(self) -> ProgressReply:
        indexes = {group: index_of(each) for group, each in self._replicas.items()}
        config = self._context.config
        port = config.sentinel_replica_port if config.sentinel_port else 0
        return ProgressReply(
            indexes, config.sentinel_port, port and port + config.announced.client_port - config.port
        )

    def on_request(self, peer: int, _group: int, _message: ProgressRequest) -> None:
        """A peer asks."""
        self._links.send(peer, NO_GROUP, self._own())

    def on_reply(self, peer: int, _group: int, message: ProgressReply) -> None:
        """A peer answers."""
        self._asked.discard(peer)
        self.replies[peer] = message

    def link_down(self, peer: int) -> None:
        """A peer may be gone."""
        self._asked.discard(peer)
        self.replies.pop(peer, None)

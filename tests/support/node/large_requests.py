"""Clients and clusters for the tests of large requests and replies."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.commands import semantics
from redraft.node.runtime.context import NoClients
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest


class Reader(RecordedRequest):
    """A client that reads its replies at once and asks for the others; if it `waits`, not after the first."""

    __slots__ = ("cluster", "node", "parts", "waits")

    def __init__(
        self,
        cluster: Cluster,
        node: int,
        commands: Sequence[Sequence[bytes]],
        *,
        write: bool = False,
        waits: bool = False,
    ) -> None:
        super().__init__(1, commands, write=write)
        self.cluster = cluster
        self.node = node
        self.parts: list[list[bytes]] = []
        self.waits = waits

    def complete_part(self, replies: list[bytes]) -> None:
        self.parts.append(replies)
        self.leave_out(len(replies))
        if not self.waits:
            self.submit()
        self.waits = False

    def submit(self) -> None:
        self.cluster.nodes[self.node].api.submit(self)

    def all_replies(self) -> list[bytes]:
        assert self.cluster.run(5000, until=lambda: self.replies is not None)
        assert self.replies is not None
        return [reply for part in (*self.parts, self.replies) for reply in part]


def kinds_of_node(cluster: Cluster) -> dict[str, int]:
    """The leader, a follower, and a node without a replica, which forwards its reads."""
    leader = cluster.leader()
    voters = [number for number, node in cluster.nodes.items() if 1 in node.replicas and number != leader]
    strangers = [number for number, node in cluster.nodes.items() if 1 not in node.replicas]
    return {"leader": leader, "follower": voters[0], "stranger": strangers[0]}


class Memory(NoClients):
    """Clients that hold too much at times."""

    over_memory = False


def started(seed: int = 1, groups: int = 1) -> Cluster:
    """Return a cluster that uses the newest semantics version."""
    cluster = Cluster(seed=seed, groups=groups)
    cluster.elect()
    nodes = cluster.nodes.values()
    assert cluster.run(5000, until=lambda: {node.context.semantics for node in nodes} == {semantics.NEWEST})
    return cluster

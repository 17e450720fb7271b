"""Grows a cluster in memory, and waits until its groups have their members."""

from __future__ import annotations

from tests.support.node.cluster_in_memory import Cluster

WITHIN_MS = 30_000


def grown(nodes: int = 3, joined: int = 1, **settings: int) -> Cluster:
    """A cluster of some nodes that some more have joined."""
    cluster = Cluster(size=nodes, groups=2, settings=settings)
    cluster.elect()
    for _ in range(joined):
        cluster.join(1)
    return cluster


def voters(cluster: Cluster, group: int) -> set[int]:
    """The committed voters of a group, as its leader has them."""
    leader = cluster.leader(group)
    if not leader:
        return set()
    raft = cluster.nodes[leader].replicas[group].raft
    return set(raft.configuration.voters) if raft.is_settled else set()


def settles(cluster: Cluster, group: int, *nodes: int) -> None:
    """Wait until a group has replicas on exactly these nodes."""

    def settled() -> bool:
        hosts = {number for number, node in cluster.nodes.items() if group in node.replicas}
        return voters(cluster, group) == set(nodes) and hosts == set(nodes) & cluster.nodes.keys()

    assert cluster.run(WITHIN_MS, until=settled), f"group {group} stands on {voters(cluster, group)}"


def write(cluster: Cluster, count: int, at: int = 1, group: int = 1) -> None:
    for number in range(count):
        assert cluster.call(at, [b"SET", b"k%d" % number, b"v" * 100], write=True, group=group) == [
            b"+OK\r\n"
        ]

"""Brings the replicas of a cluster in memory to rest."""

from __future__ import annotations

from tests.support.node.cluster_in_memory import Cluster


def rests(cluster: Cluster) -> bool:
    return not any(node.context.awake.replicas for node in cluster.nodes.values())


def resting_cluster(groups: int = 1, seed: int = 1, **settings: object) -> Cluster:
    cluster = Cluster(groups=groups, seed=seed, settings=settings)
    cluster.elect()
    assert cluster.run(30_000, until=lambda: rests(cluster))
    return cluster

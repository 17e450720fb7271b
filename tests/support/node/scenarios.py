"""Helpers that bring a cluster in memory to the point at which a failure could happen."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from redraft.node.requests.group_gateway import GroupGateway
from redraft.simulation.world.patching import replaced
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest


def others(cluster: Cluster, number: int) -> list[int]:
    """Return the numbers of the other running nodes."""
    return [each for each in cluster.nodes if each != number]


def stable_cluster(**settings: Any) -> tuple[Cluster, int, int, int]:
    """Return a cluster of three nodes with one group, and the numbers of the leader and the other nodes."""
    cluster = Cluster(settings=settings)
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.run(2000)
    return cluster, 1, 2, 3


def deliver(cluster: Cluster, sender: int, receiver: int, last: type | None = None) -> None:
    """Deliver the messages in flight from one node to another, up to the first one of type `last`."""
    queue = cluster.links[sender, receiver].queue
    while queue:
        group, message = queue.popleft()
        cluster.nodes[receiver].on_frame(sender, group, message)
        if last is not None and isinstance(message, last):
            return
    assert last is None, f"no {last.__name__} was in flight"


def in_flight(cluster: Cluster, sender: int, receiver: int, kind: type) -> list[Any]:
    """Return the messages of a type in flight from one node to another."""
    return [message for _group, message in cluster.links[sender, receiver].queue if isinstance(message, kind)]


def replies_of(cluster: Cluster, *requests: RecordedRequest, within_ms: float = 20_000) -> list[list[bytes]]:
    """Run until all requests have replies, and return these."""
    assert cluster.run(within_ms, until=lambda: all(each.replies is not None for each in requests)), (
        "no reply"
    )
    return [each.replies or [] for each in requests]


def bulk_reply(value: bytes) -> list[bytes]:
    """Return the replies to one GET of a value."""
    return [b"$%d\r\n%s\r\n" % (len(value), value)]


def run_until_converged(cluster: Cluster, within_ms: float = 20_000) -> None:
    """Run until all replicas of the group have applied the whole log."""

    def converged() -> bool:
        replicas = [node.replicas[1] for node in cluster.nodes.values()]
        reached = {(each.applier.applied_index, each.raft.last_index) for each in replicas}
        whole = not any(each.raft.is_uninitialized for each in replicas)
        return whole and len(reached) == 1 and all(applied == last for applied, last in reached)

    assert cluster.run(within_ms, until=converged), "the replicas did not converge"


def state(cluster: Cluster, number: int) -> dict[bytes, Any]:
    """Return the records of a node's replica by key."""
    keyspace = cluster.nodes[number].replicas[1].applier.keyspace
    engine = keyspace.engine
    return {key: record for slot in engine.table.used_slots() for key, record in engine.items(slot)}


@contextmanager
def without_applying(cluster: Cluster, number: int) -> Iterator[None]:
    """Let a node do everything except apply committed entries."""
    node = cluster.nodes[number]
    slow, apply = node.gateways[1], GroupGateway.apply
    with replaced(
        GroupGateway, apply=lambda gateway, replica: gateway is not slow and apply(gateway, replica)
    ):
        yield
    node.work.to_apply[slow] = None

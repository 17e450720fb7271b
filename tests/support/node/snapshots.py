"""Makes nodes in memory need snapshots, and disturbs and watches their transfers."""

from __future__ import annotations

from collections.abc import Callable

from redraft.accel.scan import key_slot
from redraft.node.runtime.measurements import LongOperation
from redraft.raft.messages import InstallSnapshot
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Mixed

SETTINGS = {"snapshot_log_bytes": 64 * 1024, "log_tail_bytes": 8 * 1024}


def fill(cluster: Cluster, number: int, count: int, size: int = 2000, first: int = 0) -> None:
    """SET `count` keys through a node."""
    for key in range(first, first + count):
        assert cluster.call(number, [b"SET", b"key:%d" % key, b"x" * size], write=True) == [b"+OK\r\n"]


def first_index(cluster: Cluster, number: int) -> int:
    return cluster.disks[number].group(1).first_index


def keys(cluster: Cluster, number: int) -> int:
    return cluster.nodes[number].replicas[1].applier.keyspace.key_count


def others(cluster: Cluster, number: int) -> list[int]:
    return [each for each in cluster.nodes if each != number]


def led_where_it_belongs(cluster: Cluster) -> int:
    """Let time pass until the preferred leader leads, so that nobody hands the group over by itself."""
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    return 1


def run_until_in_step(cluster: Cluster) -> None:
    """Let time pass until every replica has applied all."""

    def in_step() -> bool:
        replicas = [node.replicas[1] for node in cluster.nodes.values()]
        reached = {(each.applier.applied_index, each.raft.last_index) for each in replicas}
        return len(reached) == 1 and not any(each.raft.is_uninitialized for each in replicas)

    assert cluster.run(20_000, until=in_step), "the replicas never came together"


def lose_chunks(cluster: Cluster, number: int, lost: Callable[[InstallSnapshot], bool]) -> None:
    """Lose those of a node's snapshot chunks of group 1 for which `lost` is true."""
    node = cluster.nodes[number]
    send = node.links.send

    def lossy(peer: int, group: int, message: object) -> None:
        if not (group == 1 and isinstance(message, InstallSnapshot) and message.data and lost(message)):
            send(peer, group, message)

    node.links.send = lossy  # type: ignore[method-assign]


def tag_of(slot: int) -> bytes:
    """Return a hash tag of a slot."""
    return next(tag for tag in (b"%d" % number for number in range(1 << 20)) if key_slot(tag) == slot)


def votes(cluster: Mixed, number: int) -> bool:
    return number in cluster.nodes[1].replicas[1].raft.configuration.voters


def restarts(cluster: Mixed, operation: LongOperation = LongOperation.SNAPSHOT) -> int:
    return sum(node.context.measurements.restarts[operation] for node in cluster.nodes.values())

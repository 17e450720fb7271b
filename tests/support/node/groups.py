"""Writes keys to a cluster in memory, and waits while its groups change."""

from __future__ import annotations

from redraft.accel.scan import key_slot
from redraft.replica.topology_applier import reason_of
from redraft.topology.state import Command
from tests.support.node.cluster_in_memory import Cluster

WITHIN_MS = 60_000
KEYS = [b"k%d" % number for number in range(200)]


def put(cluster: Cluster, command: Command, at: int = 1) -> int:
    reply = cluster.change(at, command)
    assert reason_of(reply) is None, reply
    return int(reply[1:-2])


def owner(cluster: Cluster, key: bytes, at: int = 1) -> int:
    return cluster.nodes[at].topology.group_of_slot[key_slot(key)]


def write_all(cluster: Cluster, value: bytes = b"v", at: int = 1) -> None:
    for group in {owner(cluster, key, at) for key in KEYS}:
        commands = [[b"SET", key, value] for key in KEYS if owner(cluster, key, at) == group]
        replies = cluster.call(at, *commands, write=True, group=group)
        assert set(replies) == {b"+OK\r\n"}


def read_all(cluster: Cluster, at: int) -> set[bytes]:
    found: set[bytes] = set()
    for group in {owner(cluster, key, at) for key in KEYS}:
        commands = [[b"GET", key] for key in KEYS if owner(cluster, key, at) == group]
        found.update(cluster.call(at, *commands, write=False, group=group))
    return found


def known(cluster: Cluster) -> list[set[int]]:
    """Return the groups for which each running node has a gateway."""
    return [set(node.gateways) - {0} for node in cluster.nodes.values()]


def comes_to(cluster: Cluster, *groups: int) -> None:
    """Wait until every node knows exactly these groups, none is reconfigured, and all have leaders."""

    def there() -> bool:
        moves = any(node.api.migrations for node in cluster.nodes.values())
        ready = all(node.ready for node in cluster.nodes.values())
        return all(each == set(groups) for each in known(cluster)) and not moves and ready

    assert cluster.run(WITHIN_MS, until=there), known(cluster)


def stands(cluster: Cluster, group: int) -> set[int]:
    return {number for number, node in cluster.nodes.items() if group in node.replicas}

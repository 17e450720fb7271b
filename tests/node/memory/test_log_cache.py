"""A node keeps an entry in memory only while it may need it soon."""

from __future__ import annotations

import pytest

from redraft.base.limits import TICK_MS
from tests.support.node.cluster_in_memory import Cluster, elected_cluster, follower


@pytest.fixture
def cluster() -> Cluster:
    return elected_cluster()


def cached_after_a_write(cluster: Cluster, number: int) -> int:
    """Return how many entries of the group a node has not freed."""
    request = cluster.ask(cluster.leader(), [b"SET", b"a", b"1"], write=True)
    cluster.run(3 * TICK_MS)
    assert request.replies == [b"+OK\r\n"]
    disk = cluster.disks[number]
    return disk.group(1).last_index - disk.uncached[1]


def test_entries_are_freed_when_all_have_them(cluster: Cluster) -> None:
    assert [cached_after_a_write(cluster, number) for number in cluster.nodes] == [0, 0, 0]


def test_leader_keeps_what_a_follower_lacks(cluster: Cluster) -> None:
    cluster.paused.add(follower(cluster))
    assert [cached_after_a_write(cluster, cluster.leader()) for _ in range(2)] == [1, 2]


def test_follower_keeps_what_is_not_on_its_disk(cluster: Cluster) -> None:
    cluster.disks[follower(cluster)].stuck = True
    assert [cached_after_a_write(cluster, follower(cluster)) for _ in range(2)] == [1, 2]

"""Nodes whose disks have no space for the metadata beside the log: they go on, and catch up later."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from redraft.node.runtime.health import Health
from redraft.node.status import status_of
from redraft.topology.state import Place
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.membership import WITHIN_MS, grown, settles, write

FULL_MS = 10_000


def members(cluster: Cluster) -> list[int]:
    """How many members each node knows."""
    return [len(node.topology.cluster.members) for _, node in sorted(cluster.nodes.items())]


@pytest.mark.slow
def test_node_joins_a_cluster_with_full_disks() -> None:
    """Nodes that can't save the new topology go by the old one until they can."""
    cluster = Cluster(size=3, groups=2)
    cluster.elect()
    for number in (1, 2):
        cluster.memories[number].disk_full = True
    cluster.join(3)
    cluster.run(FULL_MS)
    assert members(cluster) == [3, 3, 4, 4]
    write(cluster, 3, at=1)
    for number in (1, 2):
        cluster.memories[number].disk_full = False
    assert cluster.run(WITHIN_MS, until=lambda: members(cluster) == [4, 4, 4, 4])


def test_status_of_every_node_shows_whose_disk_is_full(monkeypatch) -> None:
    cluster = grown()
    monkeypatch.setattr(Health, "has_room", lambda health, _size: health is not cluster.nodes[3].health)
    cluster.run(FULL_MS)
    for node in cluster.nodes.values():
        assert [row["id"] for row in status_of(node)["nodes"] if row["disk_full"]] == [3]


def test_replica_is_dropped_once_the_disk_has_space() -> None:
    """It must not vanish before its mark is on disk, or a restart could revive it with a vote."""
    cluster = grown()
    write(cluster, 3)
    cluster.memories[3].disk_full = True
    cluster.change(1, Place(1, (1, 2, 4)))
    cluster.run(FULL_MS)
    assert 1 in cluster.nodes[3].replicas
    assert not cluster.memories[3].dropped
    cluster.memories[3].disk_full = False
    settles(cluster, 1, 1, 2, 4)
    assert cluster.memories[3].dropped == {1}


def test_replica_is_not_recreated_while_its_mark_is_pending() -> None:
    """The mark would make a restart delete what the new replica has acknowledged."""
    cluster = grown()
    write(cluster, 3)
    node, kept = cluster.nodes[3], cluster.nodes[3].replicas[1].raft.log
    with patch.object(cluster.memories[3], "mark_dropped", side_effect=OSError):
        cluster.change(1, Place(1, (1, 2, 4)))
        assert cluster.run(WITHIN_MS, until=lambda: 1 not in node.replicas)
        cluster.change(1, Place(1, (1, 2, 3)))
        assert not cluster.run(FULL_MS, until=lambda: 1 in node.replicas)
        assert kept.last_index >= kept.first_index
    settles(cluster, 1, 1, 2, 3)
    assert not cluster.memories[3].dropped


@pytest.mark.slow
def test_replica_comes_back_once_the_disk_has_space() -> None:
    """A replica that is marked as dropped answers for nothing before the mark is gone."""
    cluster = grown()
    write(cluster, 30)
    cluster.change(1, Place(1, (1, 2, 4)))
    settles(cluster, 1, 1, 2, 4)
    cluster.change(1, Place(1, (3, 2, 1)))
    assert cluster.run(WITHIN_MS, until=lambda: 1 in cluster.nodes[3].replicas)
    cluster.memories[3].disk_full = True
    cluster.run(FULL_MS)
    assert cluster.nodes[3].replicas[1].raft.is_uninitialized
    assert cluster.memories[3].dropped == {1}
    write(cluster, 3)
    cluster.memories[3].disk_full = False
    settles(cluster, 1, 1, 2, 3)
    assert cluster.memories[3].dropped == set()
    cluster.crash(1)
    assert cluster.call(3, [b"GET", b"k29"], write=False)[0].endswith(b"v\r\n")


@pytest.mark.parametrize("is_tight", [False, True])
def test_tight_disk_keeps_no_long_entry_for_the_tail_of_its_log(is_tight: bool) -> None:
    cluster = Cluster(size=1, settings={"log_tail_bytes": 100_000, "snapshot_log_bytes": 200_000})
    cluster.elect()
    node = cluster.nodes[1]
    if is_tight:
        node.room._log_bytes_max = 1 << 20
    cluster.call(1, [b"SET", b"long", bytes(900_000)], write=True)
    cluster.call(1, [b"SET", b"short", b"1"], write=True)
    assert cluster.run(5000, until=lambda: node.snapshots.durable_index(node.replicas[1]))
    cluster.run(1000)
    assert (node.replicas[1].raft.log.bytes < 100_000) == is_tight

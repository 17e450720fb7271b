"""Snapshot transfers that meet other leaders, slow links and full disks."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from redraft.node.snapshots.incoming_snapshot import IncomingSnapshot
from redraft.raft.messages import InstallSnapshot
from redraft.storage.snapshot.format import MAGIC
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.snapshots import (
    SETTINGS,
    fill,
    first_index,
    keys,
    led_where_it_belongs,
    lose_chunks,
    others,
    run_until_in_step,
    tag_of,
)

_DIRECTORY = Path("/snapshots")


@pytest.mark.slow
def test_no_other_snapshot_is_made_while_one_is_sent() -> None:
    """The log is kept for the follower meanwhile, however large it gets, and compacted after that."""
    cluster = Cluster(settings=SETTINGS)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 120)
    arrives = False
    lose_chunks(cluster, leader, lambda _message: not arrives)
    cluster.start(late)
    made: set[object] = set()
    snapshots = cluster.nodes[leader].snapshots
    for key in range(80):
        fill(cluster, leader, 1, first=key)
        cluster.run(100)
        made.add(snapshots.status(1)["snapshot_index"])
    assert snapshots.status(1)["snapshot_sending"]
    assert len(made) <= 3
    arrives = True
    run_until_in_step(cluster)
    assert cluster.run(2000, until=lambda: first_index(cluster, leader) >= 120)
    assert keys(cluster, late) == 120


def test_node_discards_a_partial_snapshot_that_it_does_not_need() -> None:
    """The next leader still has the entries: the file and the state in memory are discarded."""
    cluster = Cluster(settings=SETTINGS | {"log_tail_bytes": 64 << 20})
    leader = led_where_it_belongs(cluster)
    late, third = others(cluster, leader)
    cluster.crash(late)
    fill(cluster, leader, 120, size=10_000)
    snapshots = cluster.nodes[leader].snapshots
    snapshots.make(cluster.nodes[leader].replicas[1])
    assert cluster.run(5000, until=lambda: bool(snapshots.status(1)["snapshot_index"]))
    log = cluster.disks[leader].group(1)
    log.compact(int(str(snapshots.status(1)["snapshot_index"])))
    lose_chunks(cluster, leader, lambda message: message.offset > 0)
    cluster.start(late)
    receiving = cluster.nodes[late].snapshots.receiver
    assert cluster.run(5000, until=lambda: receiving.progress(1) is not None)
    cluster.partition(leader, late)
    cluster.partition(leader, third)
    assert cluster.run(20_000, until=lambda: keys(cluster, late) == 120)
    cluster.run(1000)
    assert receiving.progress(1) is None
    assert not [name for name in cluster.snapshot_files[late].names(_DIRECTORY) if name.endswith(".new")]


def test_stream_whose_block_seems_to_outlast_it_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """No checksum can show that a block's length is damaged, because the block never ends."""
    cluster, deliver, damaged = Cluster(settings=SETTINGS), IncomingSnapshot.deliver, []

    def lengthen_first_block(incoming: IncomingSnapshot, chunk: InstallSnapshot) -> None:
        if chunk.data and not damaged:
            damaged.append(data := bytearray(chunk.data))
            data[len(MAGIC) + 6] = 0x40
            chunk = replace(chunk, data=bytes(data))
        deliver(incoming, chunk)

    monkeypatch.setattr(IncomingSnapshot, "deliver", lengthen_first_block)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 120)
    cluster.start(late)
    assert cluster.run(20_000, until=lambda: keys(cluster, late) == 120)
    assert damaged


@pytest.mark.slow
def test_snapshot_is_not_sent_repeatedly_to_a_full_disk() -> None:
    """It takes nothing for some seconds; once there is room it gets the snapshot."""
    cluster = Cluster(settings=SETTINGS)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 150, size=10_000)
    sent: list[int] = []
    lose_chunks(cluster, leader, lambda message: sent.append(len(message.data)) is not None)
    cluster.snapshot_files[late].capacity = 30_000
    cluster.start(late)
    cluster.run(20_000)
    size = cluster.nodes[leader].snapshots.status(1)["snapshot_bytes"]
    assert isinstance(size, int)
    assert sum(sent) < 5 * size
    cluster.snapshot_files[late].capacity = 1 << 40
    run_until_in_step(cluster)
    assert keys(cluster, late) == 150


@pytest.mark.slow
def test_logs_of_many_groups_stay_within_the_limit() -> None:
    """The tails of all groups together must not fill the log."""
    limit = 1 << 20
    settings = {"log_bytes_max": limit, "log_tail_bytes": limit // 4, "snapshot_log_bytes": limit}
    cluster = Cluster(size=1, groups=16, settings=settings)
    cluster.elect()
    for key in range(12):
        for group in range(1, 17):
            slot = cluster.map.groups[group - 1].slots[0][0]
            assert cluster.nodes[1].topology.group_of_slot[slot] == group
            reply = cluster.call(
                1, [b"SET", b"{%s}%d" % (tag_of(slot), key), b"x" * 20_000], write=True, group=group
            )
            assert reply == [b"+OK\r\n"]
        cluster.run(1000)
    cluster.run(10_000)
    assert sum(log.bytes for log in cluster.disks[1].groups.values()) <= limit

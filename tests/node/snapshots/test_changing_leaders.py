"""A replica is copied once, whatever happens to its group's leader, and only with its group's data."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from redraft.base.limits import KIB
from redraft.node.control import reconciler
from redraft.node.runtime import pacer
from redraft.node.snapshots import outgoing_snapshot, snapshot_sender
from redraft.storage.engine import shrinkage
from redraft.storage.stores import rocksdb_compaction
from redraft.storage.stores.rocksdb_compaction import Compactions
from redraft.topology.group_changes import SplitGroup
from redraft.topology.state import Place
from tests.rules import checks, raft_rules
from tests.support.node.engines import Mixed, check_equal
from tests.support.node.snapshots import led_where_it_belongs, restarts

pytestmark = pytest.mark.slow

KEYS, VALUE_BYTES = 100, 4000
DATA_BYTES = KEYS * VALUE_BYTES
SETTINGS = {
    "snapshot_bytes_per_s": 64 * KIB,
    "engine_memory_bytes": 64 * KIB,
    "snapshot_log_bytes": 16 * KIB,
    "log_tail_bytes": 16 * KIB,
}
NEW = 4


def fill(cluster: Mixed) -> None:
    cluster.elect()
    led_where_it_belongs(cluster)
    rng = random.Random(1)
    for first in range(0, KEYS, 10):
        commands = [[b"SET", b"%d" % key, rng.randbytes(VALUE_BYTES)] for key in range(first, first + 10)]
        cluster.call(1, *commands, write=True)
        cluster.run(100)


def received_bytes(cluster: Mixed, number: int = NEW) -> int:
    return cluster.nodes[number].context.measurements.snapshot_bytes_received


def write(cluster: Mixed, duration_ms: int, until: Callable[[], object] = lambda: False) -> bool:
    """Overwrite a key five times a second, so that logs are cut.  Return whether `until` came to hold."""
    for _ in range(duration_ms // 200):
        cluster.ask(2, [b"SET", b"0", cluster.rng.randbytes(VALUE_BYTES)], write=True)
        if cluster.run(200, until=lambda: bool(until())):
            return True
    return False


def finish(cluster: Mixed) -> None:
    assert write(cluster, 30_000, lambda: cluster.nodes[NEW].replicas[1].is_voter)
    cluster.run(3000)
    assert len(check_equal(cluster)) == KEYS


Begin = Callable[[str], Mixed]


@pytest.fixture
def half_sent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Begin]:
    """Creates a cluster in which node 1 has sent half of group 1 to node `NEW`."""
    monkeypatch.setattr(outgoing_snapshot, "CHUNK_BYTES", 5000)
    with ExitStack() as stack:

        def make(engine: str) -> Mixed:
            cluster = stack.enter_context(
                closing(Mixed(size=3, path=tmp_path, engines=(engine,), settings=SETTINGS))
            )
            fill(cluster)
            cluster.change(1, Place(1, (1, 2, 3, cluster.join(1))))
            assert write(cluster, 10_000, lambda: received_bytes(cluster) > DATA_BYTES / 2)
            return cluster

        yield make


def hand_over(cluster: Mixed) -> None:
    """Make node 2 the leader for good."""
    cluster.nodes[2].leader_balance._offers[1, 1] = cluster.nodes[2].context.now_ms(), math.inf
    cluster.nodes[1].replicas[1].raft.transfer(2, cluster.nodes[1].context.now_ms())
    assert cluster.run(2000, until=lambda: cluster.leader() == 2)


@checks(raft_rules.TRANSFER_OUTLASTS_LEADER)
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_former_leader_finishes_its_transfer_over_a_new_link(half_sent: Begin, engine: str) -> None:
    cluster = half_sent(engine)
    hand_over(cluster)
    write(cluster, 1200)
    assert cluster.nodes[2].snapshots.sender.arrived_bytes(1, NEW) > DATA_BYTES / 3
    cluster.disconnect(1, NEW)
    write(cluster, 1000)
    cluster.connect(1, NEW)
    assert cluster.leader() == 2
    finish(cluster)
    assert restarts(cluster) == 0
    assert received_bytes(cluster) < 1.3 * DATA_BYTES


@checks(raft_rules.TRANSFER_OUTLASTS_LEADER)
def test_killed_leader_finishes_its_transfer_when_it_is_back(half_sent: Begin) -> None:
    cluster = half_sent("rocksdb")
    cluster.crash(1)
    write(cluster, 3000)
    assert cluster.leader() in {2, 3}
    cluster.start(1)
    finish(cluster)
    assert restarts(cluster) == 0
    assert received_bytes(cluster) < 1.3 * DATA_BYTES


@pytest.mark.parametrize("fault", ["killed", "cut off from the receiver"])
def test_leader_replaces_a_sender_that_stays_silent(half_sent: Begin, fault: str) -> None:
    cluster = half_sent("rocksdb")
    if fault == "killed":
        cluster.crash(1)
    else:
        hand_over(cluster)
        cluster.disconnect(1, NEW)
    assert write(cluster, 30_000, lambda: cluster.nodes[NEW].replicas[1].is_voter)
    assert restarts(cluster)
    assert not any(node.snapshots.sender.progress(1) for node in cluster.nodes.values())


@pytest.mark.parametrize("is_costly", [False, True])
def test_group_without_a_quorum_waits_only_as_long_as_the_sender_has_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_costly: bool
) -> None:
    """The receiver is one of three voters, so nothing commits once the sender has died."""
    monkeypatch.setattr(outgoing_snapshot, "CHUNK_BYTES", 5000)
    if is_costly:
        monkeypatch.setattr(snapshot_sender, "FLOOR_BYTES_PER_S", DATA_BYTES / 20)
    with closing(Mixed(size=3, path=tmp_path, engines=("rocksdb",), settings=SETTINGS)) as cluster:
        cluster.elect()
        led_where_it_belongs(cluster)
        cluster.crash(3)
        fill(cluster)
        cluster.start(3)
        assert write(cluster, 10_000, lambda: received_bytes(cluster, 3) > DATA_BYTES / 2)
        cluster.crash(1)
        assert cluster.run(3000, until=lambda: cluster.nodes[2].replicas[1].leads)
        sender = cluster.nodes[2].snapshots.sender
        assert (
            cluster.run(snapshot_sender.OUTAGE_MS + 500, until=lambda: bool(sender.progress(1))) != is_costly
        )
        assert cluster.run(30_000, until=lambda: cluster.nodes[2].replicas[1].raft.committed_in_term)


def test_leader_replaces_a_sender_that_fails_at_once(half_sent: Begin) -> None:
    cluster = half_sent("rocksdb")
    hand_over(cluster)
    write(cluster, 400)
    cluster.nodes[1].snapshots.sender._transfers[1, NEW].source.error = "the copy is damaged"
    assert cluster.run(1000, until=lambda: bool(cluster.nodes[2].snapshots.sender.progress(1)))
    finish(cluster)


def test_resumed_transfer_outlasts_a_receiver_that_is_busy(
    half_sent: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restarted sender's copy looks too old, so only earlier answers show that the receiver takes it."""
    cluster = half_sent("rocksdb")
    transfer = cluster.nodes[1].snapshots.sender._transfers[1, NEW]
    transfer.source.index_min = transfer.source.index + 1
    with monkeypatch.context() as patch:
        patch.setattr(outgoing_snapshot.OutgoingSnapshot, "deliver", lambda *_args: None)
        cluster.run(3 * outgoing_snapshot.SILENCE_MS)
    finish(cluster)
    assert restarts(cluster) == 0


def test_leader_without_the_log_starts_over_at_once(
    half_sent: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = half_sent("rocksdb")
    with monkeypatch.context() as patch:
        patch.setattr(cluster.nodes[2].snapshots._compactor, "_copies", ())
        cluster.nodes[2].snapshots.checkpoints.request(1)
        cluster.run(100)
    hand_over(cluster)
    assert cluster.run(1000, until=lambda: bool(cluster.nodes[2].snapshots.sender.progress(1)))
    finish(cluster)


def test_voters_free_the_log_when_the_notices_end(half_sent: Begin) -> None:
    cluster = half_sent("hash")
    assert all(cluster.nodes[number].snapshots.sender.pinned_index(1) for number in (1, 2, 3))
    finish(cluster)
    cluster.run(snapshot_sender.NOTICE_MS)
    assert not any(node.snapshots.sender.pinned_index(1) for node in cluster.nodes.values())


def test_halves_of_a_split_carry_only_their_own_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both have all files of the parent until their compactions run, which the test holds back at first."""
    monkeypatch.setattr(reconciler, "RECLAIM_BYTES_PER_MS", 1e-3)
    monkeypatch.setattr(rocksdb_compaction, "GARBAGE_BYTES_MIN", 0)
    monkeypatch.setattr(shrinkage, "GRADUAL_BYTES_MIN", 1)
    queued: list[Compactions] = []
    monkeypatch.setattr(rocksdb_compaction._THREAD, "add", queued.append)
    with closing(Mixed(size=1, path=tmp_path, engines=("rocksdb",), settings=SETTINGS)) as cluster:
        fill(cluster)
        node = cluster.nodes[1]
        cluster.change(1, SplitGroup(1))
        assert cluster.run(10_000, until=lambda: 2 in node.replicas and not node.topology.current.migrations)
        new = cluster.join(1)
        cluster.run(3000)

        def compact_until_promoted() -> bool:
            while queued:
                compactions = queued.pop()
                while compactions.step():
                    pass
            return all(new in node.replicas[group].raft.configuration.voters for group in (1, 2))

        assert cluster.run(30_000, until=compact_until_promoted)
        assert received_bytes(cluster, new) < 1.3 * DATA_BYTES


def test_store_that_a_move_waits_for_is_compacted_at_the_rate_of_the_move(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "RECLAIM_BYTES_PER_MS", 1e-3)
    monkeypatch.setattr(reconciler, "_is_shrinking", lambda _replica: True)
    monkeypatch.setattr(pacer, "LONG_COPY_S", 1e-3)
    with closing(Mixed(size=1, path=tmp_path, engines=("rocksdb",))) as cluster:
        fill(cluster)
        new = cluster.join(1)
        cluster.nodes[1].context.pacer.pace_compactions = pace = Mock(return_value=0)
        cluster.run(4000, until=lambda: not cluster.ask(1, [b"INCR", b"n"], write=True))
        assert new not in cluster.nodes[1].replicas[1].raft.configuration.nodes
        pace.assert_called_with(pacer.FILES_BYTES_PER_S)


def test_move_waits_for_a_smaller_store_unless_a_voter_stays_away(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconciler, "RECLAIM_BYTES_PER_MS", 1e-3)
    monkeypatch.setattr(reconciler, "_is_shrinking", lambda _replica: True)
    with closing(Mixed(path=tmp_path, engines=("rocksdb",))) as cluster:
        fill(cluster)
        cluster.join(1)
        cluster.change(1, Place(1, (1, 2, NEW)))

        def is_added() -> bool:
            return NEW in cluster.nodes[1].replicas[1].raft.configuration.nodes

        cluster.crash(3)
        assert not cluster.run(2000, until=is_added)
        cluster.start(3)
        assert not cluster.run(2 * reconciler.UNREST_MS, until=is_added)
        cluster.crash(3)
        assert cluster.run(2 * reconciler.UNREST_MS, until=is_added)

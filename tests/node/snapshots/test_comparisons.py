"""The replicas compare themselves, and one that differs from a majority is rebuilt."""

from __future__ import annotations

import errno
from contextlib import closing
from unittest.mock import Mock

import pytest

from redraft.accel.scan import key_slot
from redraft.base.errors import StorageFailedError
from redraft.node.hosting.replica_storage import SET_ASIDE
from redraft.node.runtime.disk_room import DiskRoom
from redraft.node.snapshots.digest_scheduler import Digests
from redraft.storage.engine.value_record import string_body
from redraft.storage.snapshot.store import SnapshotStore
from tests.rules import checks, storage_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Mixed

INTERVAL_MS = 5000
SETTINGS = {"compare_interval_ms": INTERVAL_MS}
GET, NEW = [b"GET", b"k"], b"$3\r\nnew\r\n"


def begin(cluster):
    cluster.elect()
    cluster.call(1, [b"SET", b"k", b"new"], write=True)
    cluster.run(500)
    return cluster


def falsify(cluster, number, value=b"old"):
    """Change a value without an entry, as a disk would."""
    engine = cluster.nodes[number].replicas[1].applier.keyspace.engine
    engine.put(key_slot(b"k"), b"k", string_body(value))


def digest_index(cluster):
    return max(node.snapshots.digests.latest(1)[0] for node in cluster.nodes.values())


def are_confirmed(cluster):
    return all(node.comparisons.are_all_confirmed for node in cluster.nodes.values())


@checks(storage_rules.MAJORITY_OUTVOTES_DAMAGE)
@pytest.mark.parametrize("wrong", [1, 2, 3], ids=["leader with hash", "btree", "rocksdb"])
def test_replica_that_differs_is_rebuilt_and_keeps_its_files(tmp_path, wrong):
    with closing(begin(Mixed(path=tmp_path, settings=SETTINGS))) as cluster:
        node = cluster.nodes[wrong]
        falsify(cluster, wrong)
        assert cluster.call(wrong, GET, write=False) == [b"$3\r\nold\r\n"]
        assert cluster.run(2 * INTERVAL_MS, until=lambda: node.comparisons.replaced_count)
        assert cluster.call(wrong, GET, write=False) == [NEW]
        assert cluster.run(3 * INTERVAL_MS, until=lambda: are_confirmed(cluster))
        cluster.crash(wrong)
        cluster.start(wrong)
        assert cluster.call(wrong, GET, [b"DBSIZE"], write=False) == [NEW, b":1\r\n"]
        assert [each.comparisons.replaced_count for each in cluster.nodes.values()] == [0, 0, 0]
        kept = list(tmp_path.glob(f"*/*/1/{SET_ASIDE}/*"))
        assert {path.relative_to(tmp_path).parts[0] for path in kept} == {str(wrong)} - {"1"}


@checks(storage_rules.MAJORITY_OUTVOTES_DAMAGE)
@pytest.mark.parametrize("is_third_down", [False, True])
def test_nothing_is_deleted_without_a_majority(is_third_down):
    cluster = begin(Cluster(settings=SETTINGS))
    falsify(cluster, 2)
    if is_third_down:
        cluster.crash(3)
    else:
        falsify(cluster, 3, b"odd")
    states = [cluster.nodes[number].replicas[1].applier for number in (1, 2)]
    cluster.run(3 * INTERVAL_MS)
    for number, state in enumerate(states, start=1):
        node = cluster.nodes[number]
        assert (node.comparisons.undecided, node.replicas[1].applier) == ({1}, state)
        assert not node.comparisons.are_all_confirmed
        assert node.comparisons.age_ms > 2 * INTERVAL_MS
    falsify(cluster, 2, b"new")
    assert cluster.run(2 * INTERVAL_MS, until=lambda: not cluster.nodes[1].comparisons.undecided)


def test_node_stops_if_it_cannot_set_the_wrong_files_aside(monkeypatch):
    cluster = begin(Cluster(settings=SETTINGS))
    falsify(cluster, 2)
    monkeypatch.setattr(SnapshotStore, "set_aside", Mock(side_effect=OSError(errno.EIO, "I/O error")))
    with pytest.raises(StorageFailedError, match=r"differs from a majority.*I/O error"):
        cluster.run(2 * INTERVAL_MS)


def test_one_digest_in_each_interval_confirms_all_replicas():
    cluster, indexes = begin(Cluster(settings=SETTINGS)), set()
    for _ in range(11):
        cluster.run(INTERVAL_MS / 2)
        indexes.add(digest_index(cluster))
    assert 3 <= len(indexes - {0}) <= 5
    assert are_confirmed(cluster)
    assert all(node.comparisons.age_ms < 1.5 * INTERVAL_MS for node in cluster.nodes.values())


@pytest.mark.parametrize(
    "options", [{"size": 1, "settings": SETTINGS}, {"settings": {"compare_interval_ms": 0}}]
)
def test_nothing_is_compared_without_peers_or_an_interval(options):
    cluster = begin(Cluster(**options))
    cluster.run(2 * INTERVAL_MS)
    assert not digest_index(cluster)


def test_comparison_gives_way_to_a_snapshot_that_would_make_room(monkeypatch):
    monkeypatch.setattr(Digests, "_hash_slice", lambda _: None)
    cluster = begin(Cluster(settings=SETTINGS))
    node = cluster.nodes[1]
    assert cluster.run(2 * INTERVAL_MS, until=node.snapshots.digests.automatic)
    assert not cluster.run(1500, until=lambda: node.snapshots.digests.idle)
    monkeypatch.setattr(DiskRoom, "wants_snapshot", lambda *_: True)
    assert cluster.run(3000, until=lambda: node.snapshots.durable_index(node.replicas[1]) > 1)


def test_digest_of_an_operator_counts_too():
    cluster = begin(Cluster())
    falsify(cluster, 3)
    cluster.call(1, [b"REDRAFT", b"DIGEST"], write=True)
    assert cluster.run(5000, until=lambda: cluster.nodes[3].hosted.installed_count)
    assert len({node.snapshots.digests.latest(1) for node in list(cluster.nodes.values())[:2]}) == 1
    assert cluster.call(3, GET, write=False) == [NEW]

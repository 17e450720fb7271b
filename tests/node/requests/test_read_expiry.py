"""Reads that meet expired keys while many others wait for their removal."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.node.requests import expiry
from redraft.node.requests.holds import QueueHolds
from redraft.node.runtime.pacer import Pacer
from redraft.replica import request_batch
from redraft.replica.apply import Applier
from redraft.replica.state.group_reads import encode_lookup
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Mixed
from tests.support.node.snapshots import keys, led_where_it_belongs

EARLIER = 500
LATE = [b"late:%d" % number for number in range(30)]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """All its keys have just expired, and each of the leader's entries removes one."""
    monkeypatch.setattr(request_batch, "EXPIRE_KEYS_MAX", 1)
    monkeypatch.setattr(expiry, "CREDIT_KEYS_MAX", 0)
    cluster = Cluster()
    cluster.elect()
    led_where_it_belongs(cluster)
    cluster.run(2000)
    earlier = [[b"SET", b"%d" % number, b"v", b"PX", b"100"] for number in range(EARLIER)]
    cluster.call(1, *earlier, *([b"SET", key, b"v", b"PX", b"101"] for key in LATE), write=True)
    cluster.run(140)
    return cluster


@checks(raft_rules.KEYS_EXPIRE_THROUGH_LOG)
@pytest.mark.parametrize("reader", [1, 2])
def test_read_of_expired_keys_does_not_wait_for_earlier_ones(cluster: Cluster, reader: int) -> None:
    """One entry removes all that it names, for good, and they count as expired."""
    raft = cluster.nodes[1].replicas[1].raft
    before = raft.last_index
    replies = cluster.call(reader, [b"GET", LATE[0]], [b"EXISTS", *LATE], write=False)
    assert replies == [b"$-1\r\n", b":0\r\n"]
    assert raft.last_index - before <= 3
    cluster.crash(1)
    cluster.elect()
    cluster.call(2, [b"DEL", b"absent"], write=True)
    keyspace = cluster.nodes[2].replicas[1].applier.keyspace
    assert EARLIER - 50 < keyspace.key_count <= EARLIER
    assert keyspace.expired_keys == EARLIER + len(LATE) - keyspace.key_count


def test_part_of_a_read_over_several_groups_does_not_wait_for_earlier_keys(cluster: Cluster) -> None:
    request = encode_lookup(
        cluster.nodes[1].replicas[1].raft.last_index, [encode_request([b"MGET", *LATE])], LATE
    )
    assert cluster.call(2, split_request(request), write=False)[0].startswith(b"$")
    assert keys(cluster, 1) > EARLIER - 50


def test_read_of_many_keys_is_not_repeated_while_their_removal_is_under_way(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redraft.replica.replica.EXPIRE_KEYS_MAX", 4)
    with patch.object(Applier, "read", autospec=True, side_effect=Applier.read) as tries:
        with monkeypatch.context() as delayed:
            delayed.setattr(QueueHolds, "forward", lambda *_: None)
            read = cluster.ask(2, [b"EXISTS", *LATE * 10], write=False)
            for _ in range(10):
                cluster.call(1, [b"INCR", b"other"], write=True)
        assert cluster.run(1000, until=lambda: read.replies == [b":0\r\n"])
    assert tries.call_count <= 3


def test_read_without_keys_waits_for_all_expired_ones(cluster: Cluster) -> None:
    assert cluster.call(1, [b"KEYS", b"*"], write=False) == [b"*0\r\n"]
    assert keys(cluster, 1) == 0


@pytest.mark.slow
@pytest.mark.parametrize("reader", [1, 2])
def test_read_without_keys_waits_for_as_long_as_keys_are_removed(cluster: Cluster, reader: int) -> None:
    """Here that takes longer than a request waits for a leader."""
    for disk in cluster.disks.values():
        disk.stuck = True
    read = cluster.ask(reader, [b"KEYS", b"*"], write=False)
    for _ in range(int(cluster.config.leader_wait_ms / 200) + 2):
        cluster.run(200)
        for number, disk in cluster.disks.items():
            disk.stuck = False
            disk.sync()
            cluster.nodes[number].on_durable()
            disk.stuck = True
    assert not read.replies
    for disk in cluster.disks.values():
        disk.stuck = False
    assert cluster.run(30_000, until=lambda: bool(read.replies))
    assert read.replies == [b"*0\r\n"]


def test_read_without_keys_fails_when_no_key_is_removed(cluster: Cluster) -> None:
    for disk in cluster.disks.values():
        disk.stuck = True
    read = cluster.ask(1, [b"KEYS", b"*"], write=False)
    assert cluster.run(cluster.config.leader_wait_ms + 500, until=lambda: bool(read.replies))
    assert read.replies[0].startswith(b"-CLUSTERDOWN")


def test_read_of_an_expired_key_is_answered_while_writes_are_refused(cluster: Cluster) -> None:
    for disk in cluster.disks.values():
        disk.full = True
    cluster.run(300)
    assert cluster.call(1, [b"GET", LATE[0]], write=False) == [b"$-1\r\n"]
    assert keys(cluster, 1) < len(LATE), "the earlier keys went first"


@pytest.mark.slow
@pytest.mark.parametrize("writer", [1, 2])
@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
@pytest.mark.parametrize("expiring", [b"SET %d v PX 100", b"HSETEX %d PX 100 FIELDS 1 f v"])
def test_writes_take_turns_with_the_removals_that_a_read_waits_for(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, writer: int, engine: str, expiring: bytes
) -> None:
    """Each entry removes one key here, so the keys that are removed meanwhile measure a write's wait."""
    monkeypatch.setattr(request_batch, "EXPIRE_KEYS_MAX", 1)
    monkeypatch.setattr("redraft.replica.replica.EXPIRE_KEYS_ON_DISK", 1)
    with closing(Mixed(path=tmp_path, engines=(engine,))) as cluster:
        cluster.elect()
        led_where_it_belongs(cluster)
        cluster.run(2000)
        cluster.call(1, *[(expiring % number).split() for number in range(100)], write=True)
        cluster.run(140)
        read = cluster.ask(1, [b"KEYS", b"*"], write=False)
        assert cluster.catch(1000, lambda: keys(cluster, 1) <= 70)
        write = cluster.ask(writer, [b"DEL", b"absent"], write=True)
        assert cluster.catch(1000, lambda: bool(write.replies))
        assert keys(cluster, 1) >= 65
        assert cluster.run(1000, until=lambda: read.replies == [b"*0\r\n"])


def test_expiry_yields_to_clients_but_keeps_up_with_their_writes(cluster: Cluster) -> None:
    with patch.object(Pacer, "limit", return_value=0):
        cluster.run(300)
        before = keys(cluster, 1)
        cluster.run(500)
        assert keys(cluster, 1) == before
        for _ in range(10):
            cluster.call(1, [b"DEL", b"absent"], write=True)
            cluster.run(120)
        assert keys(cluster, 1) <= before - 10


def test_expiry_keeps_up_with_writes_that_set_many_keys(cluster: Cluster) -> None:
    pairs = [word for number in range(20) for word in (b"new:%d" % number, b"v")]
    cluster.run(300)
    with patch.object(Pacer, "limit", return_value=0), patch.object(expiry, "CREDIT_KEYS_MAX", 100):
        cluster.run(300)
        before = keys(cluster, 1)
        assert cluster.call(1, [b"MSETEX", b"20", *pairs, b"PX", b"50"], write=True) == [b":1\r\n"]
        cluster.run(3000)
        assert before - 5 <= keys(cluster, 1) <= before

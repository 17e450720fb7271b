"""Snapshots on real node logic: made, sent, installed and loaded, through crashes and broken links."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from redraft.base.errors import CorruptionError
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S, REPAIR_BYTES_PER_S
from redraft.node.snapshots import snapshot_sender
from redraft.raft.messages import InstallSnapshot
from redraft.topology.state import Place
from tests.rules import checks, raft_rules, request_rules, storage_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.snapshots import (
    SETTINGS,
    fill,
    first_index,
    keys,
    led_where_it_belongs,
    others,
    run_until_in_step,
)

SEEDS = seeds(1, 5)
DIRECTORY = Path("/snapshots")


@pytest.mark.parametrize("seed", SEEDS)
def test_node_compacts_its_log_and_starts_from_the_snapshot(seed: int) -> None:
    """The log stays bounded, a tail is kept, and all three come back from a power cut with everything."""
    print("seed", seed)
    cluster = Cluster(seed=seed, settings=SETTINGS)
    cluster.elect()
    fill(cluster, 1, 120)
    for number in list(cluster.nodes):
        assert first_index(cluster, number) > 30
        assert cluster.disks[number].group(1).bytes < 3 * (64 + 8) * 1024
        assert cluster.disks[number].group(1).bytes >= 8 * 1024
    for number in list(cluster.disks):
        cluster.crash(number)
    for number in cluster.disks:
        cluster.start(number)
    cluster.elect()
    assert cluster.call(2, [b"DBSIZE"], write=False) == [b":120\r\n"]
    assert cluster.call(2, [b"INCR", b"n"], write=True) == [b":1\r\n"]


@pytest.mark.campaign
def test_replicas_of_a_group_take_turns_with_snapshots() -> None:
    """Not all at the same size of the log: a majority is always free to answer quickly."""
    cluster = Cluster(settings={"snapshot_log_bytes": 256 * 1024, "log_tail_bytes": 0})
    cluster.elect()
    first: dict[int, int] = {}
    for key in range(0, 400, 5):
        fill(cluster, 1, 5, first=key)
        cluster.run(1000)
        for number, node in cluster.nodes.items():
            newest = node.snapshots.status(1)["snapshot_index"]
            if newest:
                first.setdefault(number, newest)
    assert len(first) == 3
    between = sorted(first.values())
    assert min(later - earlier for earlier, later in itertools.pairwise(between)) > 20, between


@pytest.mark.parametrize("seed", SEEDS)
def test_follower_far_behind_gets_a_snapshot_and_then_the_log(seed: int) -> None:
    """During writes; the follower then serves reads of everything."""
    print("seed", seed)
    cluster = Cluster(seed=seed, settings=SETTINGS)
    cluster.elect()
    fill(cluster, 1, 10)
    late = others(cluster, cluster.leader())[0]
    cluster.crash(late)
    writer = cluster.leader()
    fill(cluster, writer, 150)
    assert first_index(cluster, writer) > cluster.disks[late].group(1).last_index + 1
    cluster.start(late)
    fill(cluster, writer, 10, first=150)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 160
    assert cluster.call(late, [b"DBSIZE"], write=False) == [b":160\r\n"]
    cluster.crash(late)
    cluster.start(late)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 160


@pytest.mark.parametrize("seed", SEEDS)
def test_snapshot_transfer_continues_after_a_broken_link(seed: int) -> None:
    """Nothing is sent again except what was under way."""
    print("seed", seed)
    limits = {"snapshot_bytes_per_s": 8 * 1024 * 1024, "snapshot_log_bytes": 2_200_000}
    cluster = Cluster(seed=seed, settings=SETTINGS | limits)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 42, size=60_000)
    assert cluster.run(5000, until=lambda: first_index(cluster, leader) > 1)
    sent: list[InstallSnapshot] = []
    node = cluster.nodes[leader]
    send = node.links.send

    def watched(peer: int, group: int, message: object) -> None:
        if isinstance(message, InstallSnapshot):
            sent.append(message)
        send(peer, group, message)

    node.links.send = watched  # type: ignore[method-assign]
    cluster.start(late)
    rng = random.Random(seed)
    for _ in range(6):
        cluster.run(rng.choice((40, 80, 150)))
        cluster.disconnect(leader, late)
        cluster.run(20)
        cluster.connect(leader, late)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 42
    size = max(message.offset + len(message.data) for message in sent)
    assert size > 2_000_000
    assert sum(len(message.data) for message in sent) < 1.8 * size


@pytest.mark.parametrize("seed", SEEDS)
def test_snapshot_arrives_despite_changes_of_leader(seed: int) -> None:
    """A new leader sends its own snapshot; the old one's is discarded."""
    print("seed", seed)
    cluster = Cluster(seed=seed, settings=SETTINGS | {"snapshot_bytes_per_s": 2 * 1024 * 1024})
    leader = led_where_it_belongs(cluster)
    late, third = others(cluster, leader)
    cluster.crash(late)
    fill(cluster, leader, 40, size=30_000)
    cluster.start(late)
    cluster.run(200)
    cluster.nodes[leader].leader_balance.transfer(cluster.map.groups[0], third)
    cluster.run(300)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 40


@checks(request_rules.REPLIES_KEPT_UNTIL_ACKNOWLEDGED)
def test_node_answers_its_own_batches_that_a_snapshot_contains() -> None:
    """A batch applied while its origin was away is answered from the leader's session, once."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    leader = cluster.leader()
    late = others(cluster, leader)[0]
    request = cluster.ask(late, [b"INCR", b"n"], write=True)
    cluster.nodes[late].flush()
    link = cluster.links[late, leader]
    while link.queue:
        cluster.nodes[leader].on_frame(late, *link.queue.popleft())
    cluster.partition(late, leader)
    for other in others(cluster, late):
        if other != leader:
            cluster.partition(late, other)
    fill(cluster, leader, 120)
    cluster.heal()
    assert cluster.run(5000, until=lambda: request.replies is not None)
    assert request.replies in (
        [b":1\r\n"],
        [b"-TIMEOUT no answer from a quorum in time; outcome unknown\r\n"],
    )
    run_until_in_step(cluster)
    assert cluster.call(late, [b"GET", b"n"], write=False) == [b"$1\r\n1\r\n"]


@checks(request_rules.REPLIES_KEPT_UNTIL_ACKNOWLEDGED)
def test_node_keeps_sessions_in_snapshots() -> None:
    """What was executed before a snapshot is not executed again after it."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    leader = cluster.leader()
    fill(cluster, leader, 100)
    before = len(cluster.nodes[leader].replicas[1].applier.sessions)
    assert before
    for number in list(cluster.disks):
        cluster.crash(number)
    for number in cluster.disks:
        assert len(cluster.start(number).replicas[1].applier.sessions) == before


def remove_snapshots(cluster: Cluster, number: int) -> None:
    for name in cluster.snapshot_files[number].names(DIRECTORY):
        cluster.snapshot_files[number].overwrite(str(DIRECTORY / name), None)


def flip_a_bit(cluster: Cluster, number: int) -> None:
    name = cluster.snapshot_files[number].names(DIRECTORY)[-1]
    cluster.snapshot_files[number].flip(name, 20_000, 1)


@pytest.mark.slow
@checks(storage_rules.SNAPSHOT_BEFORE_COMPACTION)
@pytest.mark.parametrize(
    ("damage", "what"),
    [
        (remove_snapshots, "the log of group 1 begins with entry"),
        (flip_a_bit, r".snap is damaged: a checksum is wrong at offset"),
    ],
)
@pytest.mark.parametrize("idle", [False, True])
def test_replica_without_a_valid_snapshot_gets_one_from_its_peers(
    damage: Callable[[Cluster, int], None], what: str, idle: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """A gap as in RedisRaft, and damage: reported, never served; without a state it does not vote."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    fill(cluster, cluster.leader(), 120)
    late = others(cluster, cluster.leader())[0]
    cluster.crash(late)
    damage(cluster, late)
    cluster.start(late)
    assert what in caplog.text
    assert "restored with a snapshot from its peers" in caplog.text
    assert keys(cluster, late) == 0
    if not idle:
        fill(cluster, cluster.leader(), 10, first=120)
    run_until_in_step(cluster)
    assert keys(cluster, late) == (120 if idle else 130)
    cluster.crash(late)
    cluster.start(late)
    run_until_in_step(cluster)
    assert cluster.call(late, [b"DBSIZE"], write=False) == [b":120\r\n" if idle else b":130\r\n"]


@checks(raft_rules.NO_VOTE_WITHOUT_LOG)
def test_blank_replica_votes_for_nobody() -> None:
    """With one of three blank and one dead the third must not lead: entries of both might be lost."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    fill(cluster, cluster.leader(), 120)
    leader = cluster.leader()
    blank, third = others(cluster, leader)
    cluster.crash(leader)
    cluster.crash(blank)
    remove_snapshots(cluster, blank)
    cluster.start(blank)
    cluster.run(5000)
    assert cluster.leader() == 0
    assert third in cluster.nodes
    cluster.start(leader)
    cluster.elect()
    assert cluster.call(third, [b"INCR", b"n"], write=True) == [b":1\r\n"]
    run_until_in_step(cluster)
    assert keys(cluster, blank) == 121


@checks(raft_rules.NO_VOTE_WITHOUT_LOG)
def test_blank_replica_votes_only_with_all_that_it_acknowledged() -> None:
    """The leader's snapshot ends one entry before the last one that the lost log had, and that was committed.

    With that snapshot alone it could elect the third node, which never had the entry.
    """
    cluster = Cluster(settings=SETTINGS)
    leader = led_where_it_belongs(cluster)
    late, third = others(cluster, leader)
    fill(cluster, leader, 120)
    run_until_in_step(cluster)
    assert cluster.run(5000, until=lambda: all(node.snapshots.idle for node in cluster.nodes.values()))
    for node in cluster.nodes.values():
        node.snapshots.make(node.replicas[1])
    assert cluster.run(5000, until=lambda: all(node.snapshots.idle for node in cluster.nodes.values()))
    cluster.partition(third, leader)
    cluster.partition(third, late)
    assert cluster.call(leader, [b"SET", b"last", b"1"], write=True) == [b"+OK\r\n"]
    known = [node.snapshots.status(1)["snapshot_index"] for node in cluster.nodes.values()]
    assert known == [cluster.disks[late].group(1).last_index - 1] * 3
    cluster.crash(late)
    remove_snapshots(cluster, late)
    replica = cluster.start(late).replicas[1]
    assert replica.raft.is_uninitialized
    assert cluster.catch(5000, lambda: not replica.raft.is_uninitialized), "no snapshot came"
    cluster.disconnect(leader, late)
    cluster.crash(leader)
    cluster.heal()
    cluster.run(5000)
    assert cluster.call(late, [b"GET", b"last"], write=False) == [b"$1\r\n1\r\n"]


@checks(raft_rules.NO_VOTE_WITHOUT_LOG)
def test_replica_with_a_damaged_snapshot_and_an_empty_log_does_not_vote() -> None:
    """It crashed between storing a snapshot and resetting its log, which may have replaced a dropped one."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    fill(cluster, 1, 20)
    late = cluster.join(1)
    cluster.change(1, Place(1, (1, 2, late)))
    assert cluster.catch(5000, lambda: 1 in cluster.nodes[late].snapshots._store.newest)
    cluster.crash(late)
    flip_a_bit(cluster, late)
    raft = cluster.start(late).replicas[1].raft
    assert (raft.log.first_index, raft.last_index, raft.abstains) == (1, 0, True)


@pytest.mark.parametrize("size", [20, 40_000])
def test_leader_with_a_damaged_file_sends_a_sound_snapshot(size: int) -> None:
    """It sends the state that it has in memory, in one chunk or in many."""
    cluster = Cluster(settings=SETTINGS | {"snapshot_log_bytes": 2048, "log_tail_bytes": 0})
    cluster.elect()
    leader = cluster.leader()
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 40, size=size)
    cluster.run(1000)
    files = cluster.snapshot_files[leader]
    name = cluster.nodes[leader].snapshots._store.newest[1].path.name
    files.flip(name, 100, 1)
    cluster.start(late)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 40


def test_damaged_stream_is_sent_again(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(settings=SETTINGS)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 40, size=40_000)
    links, damaged = cluster.nodes[leader].links, []
    send = links.send

    def damage_once(peer: int, group: int, message: object) -> None:
        if isinstance(message, InstallSnapshot) and message.offset > 1 << 20 and not damaged:
            damaged.append(message := msgspec.structs.replace(message, data=message.data[::-1] + b"x"))
        send(peer, group, message)

    links.send = damage_once  # type: ignore[method-assign]
    cluster.start(late)
    run_until_in_step(cluster)
    assert keys(cluster, late) == 40
    assert f"the snapshot that node {leader} sent is damaged" in caplog.text


@checks(storage_rules.SNAPSHOT_BEFORE_COMPACTION)
def test_single_node_does_not_start_with_a_damaged_snapshot() -> None:
    """A flipped bit: the file and the offset, before anything is served."""
    cluster = Cluster(size=1, settings=SETTINGS)
    cluster.elect()
    fill(cluster, 1, 120)
    cluster.crash(1)
    flip_a_bit(cluster, 1)
    with pytest.raises(CorruptionError, match=r"\.snap is damaged: a checksum is wrong at offset"):
        cluster.start(1)


def test_replica_with_a_complete_log_needs_no_snapshot() -> None:
    """A damaged snapshot does no harm when the log was never compacted."""
    cluster = Cluster(size=1, settings={"snapshot_log_bytes": 64 * 1024, "log_tail_bytes": 64 << 20})
    cluster.elect()
    fill(cluster, 1, 60)
    snapshots = cluster.nodes[1].snapshots
    snapshots.make(cluster.nodes[1].replicas[1])
    assert cluster.run(5000, until=lambda: bool(snapshots.status(1)["snapshot_index"]))
    cluster.crash(1)
    flip_a_bit(cluster, 1)
    cluster.start(1)
    cluster.elect()
    assert cluster.call(1, [b"DBSIZE"], write=False) == [b":60\r\n"]


def test_node_continues_without_space_for_snapshots() -> None:
    """On a full disk there is no snapshot, but the node serves; one is made once there is room."""
    cluster = Cluster(settings=SETTINGS)
    cluster.elect()
    for files in cluster.snapshot_files.values():
        files.capacity = 30_000
    fill(cluster, 1, 80)
    assert [first_index(cluster, number) for number in cluster.nodes] == [1, 1, 1]
    for files in cluster.snapshot_files.values():
        files.capacity = 1 << 40
    cluster.run(10_000)
    assert all(first_index(cluster, number) > 1 for number in cluster.nodes)


def test_log_limit_holds_for_a_group_that_is_much_larger() -> None:
    """Operators rely on it to bound the disk space and the replay at startup."""
    cluster = Cluster(size=1, settings={"log_bytes_max": 1 << 20, "log_tail_bytes": 0})
    cluster.elect()
    node = cluster.nodes[1]
    fill(cluster, 1, 32, size=1 << 18)
    assert cluster.run(5000, until=lambda: node.snapshots.idle)
    node.snapshots.make(node.replicas[1])
    cluster.run(2000)
    index = node.snapshots.status(1)["snapshot_index"]
    for count, is_due in ((3, False), (2, True)):
        fill(cluster, 1, count, size=1 << 18)
        cluster.run(2000)
        assert (node.snapshots.status(1)["snapshot_index"] != index) == is_due


@pytest.mark.parametrize(("size", "rate"), [(1 << 28, FLOOR_BYTES_PER_S), (1 << 34, REPAIR_BYTES_PER_S)])
def test_backup_of_a_large_group_has_a_higher_minimum_rate(size: int, rate: int) -> None:
    """No other node can take a part of the work."""
    cluster = Cluster(size=1)
    cluster.elect()
    fill(cluster, 1, 10)
    backups, pacer = cluster.nodes[1].snapshots.backups, cluster.nodes[1].context.pacer
    backups.open_stream(b"name", 1, 1)
    assert cluster.run(5000, until=lambda: backups.stream_index(b"name", 1))
    backups._pins[b"name"][1].stream.size = size
    pacer.has_clients, pacer.is_paused, pacer._rate = True, False, FLOOR_BYTES_PER_S
    backups.read_snapshot(b"name", 1, backups.stream_index(b"name", 1), 0)
    assert pacer.bytes_per_s == rate


@pytest.mark.parametrize("reader", ["backup", "digest"])
def test_repair_takes_the_read_view_from_a_slow_reader(reader: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_sender, "VIEW_WAIT_MS", 500)
    cluster = Cluster(settings=SETTINGS)
    leader = led_where_it_belongs(cluster)
    late = others(cluster, leader)[0]
    cluster.crash(late)
    fill(cluster, leader, 120)
    snapshots = cluster.nodes[leader].snapshots
    assert cluster.run(5000, until=lambda: snapshots.idle)
    if reader == "backup":
        snapshots.backups.open_stream(b"name", 1, 1)
    else:
        snapshots.digests._hash_slice = lambda: None  # type: ignore[method-assign]
        cluster.call(leader, [b"REDRAFT", b"DIGEST"], write=True)
    cluster.start(late)
    assert cluster.run(4000, until=lambda: keys(cluster, late) == 120)

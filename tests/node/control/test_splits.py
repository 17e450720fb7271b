"""Splits in place on real node logic and real stores: what the new group gets, crashes, and full disks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from redraft.accel.scan import key_slot
from redraft.node.control.divisions import Divisions
from redraft.node.control.split_driver import SplitDriver
from redraft.node.hosting import weigher
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.replica_storage import DiskStorage
from redraft.node.runtime.scheduler import wait_until
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.messages import AppendEntries
from redraft.replica import snapshot_conversion
from redraft.replica.apply import Applier
from redraft.replica.state.splits import is_over, outgoing_of
from redraft.storage.engine import disk_engine
from redraft.storage.engine.store_format import HEADED_BYTES_MIN, HEADS, WITH_HEADS
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import prefix_end
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.slot_migrations import CancelMigration
from redraft.topology.state import Place
from tests.rules import checks, cluster_rules
from tests.support.campaign import first_then_slow, seeds
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Make, compactions_keep_up, made
from tests.support.node.groups import KEYS, WITHIN_MS, comes_to, put, stands
from tests.support.node.scenarios import others
from tests.support.node.splits import HIGH, LOW, MEMBERS, check, filled

__all__ = ["compactions_keep_up", "made"]
pytestmark = pytest.mark.usefixtures("compactions_keep_up")

IN_PLACE = [("hash", "rocksdb", "rocksdb"), ("hash",), ("rocksdb",)]


def copied(cluster: Cluster) -> int:
    """Return how many bytes were migrated, and snapshots installed."""
    nodes = cluster.nodes.values()
    return sum(each.context.measurements.migrated_bytes + each.hosted.installed_count for each in nodes)


def step_reached(cluster: Cluster, number: int, step: str) -> Callable[[], bool]:
    """Return whether a node has reached a step of the split of group 1."""

    def has_reached() -> bool:
        node = cluster.nodes[number]
        record, keyspace = node.topology.records.get(2), node.replicas[1].applier.keyspace
        if record is None or record.birth is None:
            return False
        has_ended = is_over(keyspace, record.birth.migration)
        return (
            has_ended
            or {
                "known": True,
                "begun": outgoing_of(keyspace, record.birth.migration) is not None,
                "divided": 2 in node.replicas,
                "elected": bool(node.leaders.leader_of(2)),
                "ended": False,
            }[step]
        )

    return has_reached


@checks(cluster_rules.CHILD_STATE_IS_DETERMINISTIC)
@pytest.mark.parametrize("engines", first_then_slow(IN_PLACE), ids="-".join)
def test_split_copies_nothing(made: Make, engines: tuple[str, ...]) -> None:
    """Both halves serve before any election timer ends, and the new log begins after the parent's BEGIN."""
    cluster = filled(made, *engines)
    assert key_slot(LOW) < 8192 <= key_slot(HIGH)
    began_ms = cluster.now
    put(cluster, SplitGroup(1))
    comes_to(cluster, 1, 2)
    assert cluster.now - began_ms < cluster.config.election_timeout_ms
    first = cluster.disks[1].group(2).first_index
    assert cluster.disks[1].group(1).slice(first - 1, first, 0)[0].kind == EntryKind.SPLIT
    check(cluster, 1, 2)
    assert not copied(cluster)
    new = b"new" + HIGH
    replies = cluster.call(1, [b"SADD", new, *MEMBERS[1:]], [b"SCARD", b"set" + HIGH], write=True, group=2)
    assert replies == [b":299\r\n", b":300\r\n"], "a new collection gets a new id"
    assert cluster.call(1, [b"DEL", new], write=True, group=2) == [b":1\r\n"]
    put(cluster, MergeGroups(2, 1))
    check(cluster, 1)


@pytest.mark.matrix
@checks(cluster_rules.DIVISION_NEVER_OVERWRITES_CHILD)
@pytest.mark.parametrize("engines", first_then_slow(IN_PLACE), ids="-".join)
@pytest.mark.parametrize("step", first_then_slow(["ended", "known", "begun", "divided", "elected"]))
@pytest.mark.parametrize("seed", seeds(1, 5))
def test_split_survives_a_power_cut_of_all_nodes(
    made: Make, engines: tuple[str, ...], step: str, seed: int
) -> None:
    cluster = filled(made, *engines, seed=seed)
    put(cluster, SplitGroup(1))
    assert cluster.catch(WITHIN_MS, step_reached(cluster, 1 + seed % 3, step))
    for number in (1, 2, 3):
        cluster.crash(number)
    for number in (1, 2, 3):
        cluster.start(number)
    check(cluster, 1, 2)


def test_split_divides_the_hashes_whose_fields_expire(made: Make) -> None:
    cluster = filled(made, "hash", "rocksdb", "rocksdb")
    for tag in (LOW, HIGH):
        cluster.call(1, [b"HSETEX", b"hash" + tag, *b"PX 3000 FIELDS 1 f".split(), bytes(100)], write=True)
    put(cluster, SplitGroup(1))
    comes_to(cluster, 1, 2)
    assert cluster.run(1000, until=lambda: all(2 in node.replicas for node in cluster.nodes.values()))
    children = [node.replicas[2].applier.keyspace for node in cluster.nodes.values()]
    assert [each.databases.only_fields for each in children] == [{0: {key_slot(HIGH): 1}}] * 3
    cluster.run(3500)
    assert [(each.databases.with_fields, each.expired_fields) for each in children] == [({}, 1)] * 3
    check(cluster, 1, 2)


def test_stream_that_nobody_reads_gives_way_to_a_new_groups_first_snapshot(made: Make) -> None:
    """Without that snapshot, the node could drop neither half, and would stop following the topology."""
    cluster = filled(made, "hash")
    files, node = cluster.snapshot_files[1], cluster.nodes[1]
    capacity, files.capacity = files.capacity, 0
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    child = node.replicas[2]
    with closing(node.snapshots.sources.open(child, 0)) as unread:
        assert cluster.run(1000, until=lambda: unread.header is not None)
        files.capacity = capacity
        assert child.borrows
        assert cluster.run(WITHIN_MS, until=lambda: not child.borrows)


@checks(cluster_rules.PARENT_KEPT_UNTIL_CHILD_DURABLE)
def test_groups_without_snapshots_are_made_again_one_from_the_other(made: Make) -> None:
    """A node alone, which needs no leader for that; the third group was split off the second."""
    cluster = filled(made, "hash")
    for files in cluster.snapshot_files.values():
        files.capacity = 0
    for parent in (1, 2):
        put(cluster, SplitGroup(parent))
        check(cluster, *range(1, parent + 2))
    for number in (1, 2, 3):
        assert cluster.nodes[number].replicas[2].borrows
        cluster.crash(number)
    node = cluster.start(1)
    assert cluster.run(1000, until=lambda: {2, 3} <= node.replicas.keys())
    cluster.start(2)
    cluster.start(3)
    check(cluster, 1, 2, 3)
    assert not copied(cluster)


@checks(cluster_rules.PARENT_KEPT_UNTIL_CHILD_DURABLE)
@pytest.mark.slow
def test_parent_stays_until_the_new_group_is_on_disk(made: Make) -> None:
    """Although it has settled on other nodes."""
    cluster = filled(made, "hash", size=4)
    capacity, cluster.snapshot_files[3].capacity = cluster.snapshot_files[3].capacity, 0
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    put(cluster, Place(1, (1, 2, 4)))
    assert cluster.run(WITHIN_MS, until=lambda: not cluster.nodes[3].topology.reconfiguring)
    cluster.run(1000)
    assert 3 in stands(cluster, 1)
    cluster.snapshot_files[3].capacity = capacity
    check(cluster, 1, 2)


def test_split_with_other_nodes_moves_the_replicas_afterwards(made: Make) -> None:
    cluster = filled(made, "hash", size=4)
    put(cluster, SplitGroup(1, (), (4, 2, 3)))
    assert cluster.run(WITHIN_MS, until=lambda: stands(cluster, 2) >= {1, 2, 3})
    check(cluster, 1, 2)
    assert stands(cluster, 2) == {2, 3, 4}
    assert copied(cluster) == 1, "one snapshot"


@checks(cluster_rules.PARENT_LOG_DECIDES_SPLIT)
def test_group_with_a_btree_is_split_by_a_migration(made: Make) -> None:
    """Straight to the nodes that were asked for."""
    cluster = filled(made, "hash", "btree", "hash", size=4)
    put(cluster, SplitGroup(1, (), (4, 1, 3)))
    check(cluster, 1, 2)
    record = cluster.nodes[1].topology.records[2]
    assert (record.birth, record.initial_voters) == (None, (4, 1, 3))
    assert copied(cluster) > len(KEYS)


@pytest.mark.slow
def test_btree_that_was_down_gets_a_snapshot(made: Make) -> None:
    cluster = filled(made, "hash", "hash", "btree")
    cluster.crash(3)
    put(cluster, SplitGroup(1))
    comes_to(cluster, 1, 2)
    cluster.start(3)
    check(cluster, 1, 2)
    assert copied(cluster) == 1


@pytest.mark.slow
def test_btrees_divide_by_a_copy_when_nobody_else_can(made: Make) -> None:
    """The nodes have got that engine after BEGIN."""
    cluster = filled(made, "hash")
    put(cluster, SplitGroup(1))
    assert cluster.catch(WITHIN_MS, step_reached(cluster, cluster.leader(1), "begun"))
    for number in (1, 2, 3):
        cluster.crash(number)
    cluster.engines = ("btree",)
    for number in (1, 2, 3):
        cluster.start(number)
    check(cluster, 1, 2)
    assert cluster.nodes[1].topology.records[2].birth is not None


@checks(cluster_rules.END_AFTER_CHILD_COMMITS)
@pytest.mark.slow
def test_split_waits_for_room_on_a_majority_of_the_disks(made: Make) -> None:
    """The parent keeps the keys, and serves its own half."""
    cluster = filled(made, "rocksdb")
    cluster.failing |= {2, 3}
    for number in (2, 3):  # or they would get the new group's snapshot
        cluster.nodes[number].snapshots.receiver._retry_ms[2] = cluster.now + 6000
    put(cluster, SplitGroup(1))
    cluster.run(5000)
    assert cluster.call(1, [b"SCARD", b"set" + LOW], write=False) == [b":300\r\n"]
    assert cluster.nodes[1].replicas[1].applier.keyspace.key_count == len(KEYS) + 4
    cluster.failing.remove(2)
    assert cluster.run(WITHIN_MS, until=lambda: not cluster.nodes[1].api.migrations)
    cluster.failing.clear()
    check(cluster, 1, 2)


@checks(cluster_rules.PARENT_LOG_DECIDES_SPLIT)
def test_cancelled_split_leaves_an_empty_group(made: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """As a cancelled migration does."""
    cluster = filled(made, "hash")
    monkeypatch.setattr(SplitDriver, "_answer", lambda *_: None)  # nobody is ready
    put(cluster, SplitGroup(1))
    cluster.run(500)
    assert all(node.ready for node in cluster.nodes.values())
    (record,) = cluster.nodes[1].api.migrations
    put(cluster, CancelMigration(record.migration_id))
    check(cluster, 1, 2)
    assert not cluster.nodes[1].topology.records[2].slots


def test_voter_that_has_missed_the_cancelling_still_votes_after_a_restart(
    made: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It has no state, but has acknowledged the first entry of the group, which began empty elsewhere."""
    cluster = filled(made, "hash")
    monkeypatch.setattr(SplitDriver, "_answer", lambda *_: None)
    put(cluster, SplitGroup(1))
    cluster.run(500)
    blank = cluster.nodes[3].hosted.add_blank(2)
    blank.raft.step(1, AppendEntries(1, 0, 0, 0, (Entry(1, 1, EntryKind.NOOP, b""),)), blank.raft.now_ms)
    cluster.nodes[3].work.stepped(blank)
    cluster.run(100)
    cluster.crash(3)
    raft = cluster.start(3).replicas[2].raft
    assert (raft.last_index, raft.is_uninitialized, raft.abstains) == (1, True, False)


def checkpoint_of_release_0_2(applier: Applier, group: int, term: int, configuration: bytes) -> bytes:
    """Encode a checkpoint without the sizes of the slots."""
    weights = applier.keyspace.weights
    known, weights.known = weights.known, False
    encoded = snapshot_conversion.encode_checkpoint(applier, group, term, configuration)
    weights.known = known
    return encoded


@pytest.mark.parametrize("seed", seeds(1, 10))
def test_store_of_an_older_release_is_weighed_while_it_is_written(
    made: Make, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Its checkpoint has no weights.  The split waits for them, and the next start finds them."""
    monkeypatch.setattr(weigher, "STEP_KEYS", 20)
    cluster = filled(made, "rocksdb", seed=seed, size=1)
    extra = [b"extra%d" % number for number in range(100)]
    cluster.call(1, *[[b"SET", key, b"x"] for key in extra], write=True)

    def restart() -> Keyspace:
        write_checkpoint(cluster, 1, 1)
        cluster.crash(1)
        return cluster.start(1).replicas[1].applier.keyspace

    with monkeypatch.context() as old:
        old.setattr("redraft.replica.replica.encode_checkpoint", checkpoint_of_release_0_2)
        keyspace = restart()
    assert not keyspace.weights.known
    cluster.elect()
    free = [key for key in extra if key_slot(key) not in map(key_slot, (*KEYS, LOW, HIGH))]
    while not keyspace.weights.known:
        key = cluster.rng.choice(free)
        commands = (
            [b"SET", key, b"x" * cluster.rng.randrange(5000)],
            [b"EXPIRE", key, b"1000"],
            [b"REDRAFT", b"SLOTS", b"%d" % key_slot(key), b"FLUSHALL"],
        )
        assert cluster.call(1, cluster.rng.choice(commands), write=True)[0][:1] in b"+:"
        cluster.run(20)
    assert all(keyspace.weights.of([slot]) == slot_deletion.weigh(keyspace, [slot]) for slot in range(16384))
    cluster.call(1, *[[b"DEL", key] for key in extra], write=True)
    assert restart().weights.known
    cluster.elect()
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    assert not copied(cluster)


def test_new_leader_that_waits_before_end_has_no_time_for_scripts(made: Make) -> None:
    """It has committed in its term, but its state is old, and its clock has not begun."""
    cluster = filled(made, "hash")
    old = cluster.leader(1)
    others = [node for number, node in cluster.nodes.items() if number != old]
    for node in others:
        node.hosted.may_end_split = lambda _parent, _child: False
    put(cluster, SplitGroup(1))
    comes_to(cluster, 1, 2)
    cluster.crash(old)
    assert cluster.run(
        WITHIN_MS, until=lambda: any(each.replicas[1].raft.committed_in_term for each in others)
    )
    assert [node.api.leader_time(1) for node in others] == [None, None]


def write_checkpoint(cluster: Cluster, number: int, group: int) -> None:
    snapshots = cluster.nodes[number].snapshots
    snapshots.checkpoints.request(group)
    assert cluster.run(WITHIN_MS, until=lambda: snapshots.idle)


def test_child_stores_a_lazy_copy_whose_id_its_parent_has_used_too(
    made: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The parent's store was copied some entries after BEGIN."""
    monkeypatch.setattr(disk_engine, "LAZY_COPY_BYTES_MIN", 0)
    cluster = filled(made, "rocksdb", size=1)
    with monkeypatch.context() as late:
        late.setattr(Divisions, "_is_ready", lambda *_: False)
        put(cluster, SplitGroup(1))
        assert cluster.catch(WITHIN_MS, step_reached(cluster, 1, "begun"))
        cluster.call(1, *[[b"SADD", b"%d" % each + LOW, *MEMBERS] for each in range(3)], write=True)
    comes_to(cluster, 1, 2)
    copy = b"copy" + HIGH
    for command in ([b"SET", copy, b""], [b"COPY", b"set" + HIGH, copy, b"REPLACE"]):
        cluster.call(1, command, write=True, group=2)
        write_checkpoint(cluster, 1, 2)
    (reply,) = cluster.call(1, [b"SMISMEMBER", copy, *MEMBERS], write=False, group=2)
    assert reply.count(b":1") == len(MEMBERS)


def test_child_keeps_the_heads_of_its_records(made: Make) -> None:
    cluster = filled(made, "rocksdb", size=1)
    cluster.call(1, *[[b"SET", b"long" + tag, bytes(HEADED_BYTES_MIN)] for tag in (LOW, HIGH)], write=True)
    put(cluster, SplitGroup(1))
    comes_to(cluster, 1, 2)
    for group, tag in ((1, LOW), (2, HIGH)):
        write_checkpoint(cluster, 1, group)
        engine = cluster.nodes[1].replicas[group].applier.keyspace.engine
        assert isinstance(engine, disk_engine.DiskEngine)
        assert cluster.run(WITHIN_MS, until=lambda: not engine.has_garbage)  # noqa: B023
        ((key, _head),) = engine.store.range(HEADS, prefix_end(HEADS))
        assert key.endswith(b"long" + tag)
        assert engine.state.kinds[key_slot(tag)] & WITH_HEADS


def test_store_that_is_weighed_after_begin_is_divided_from_a_checkpoint_with_weights(
    made: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The weigher's own checkpoint is after BEGIN too, and has none."""
    cluster = filled(made, "rocksdb", size=1)
    with monkeypatch.context() as old:
        old.setattr("redraft.replica.replica.encode_checkpoint", checkpoint_of_release_0_2)
        old.setattr(Divisions, "_is_ready", lambda *_: False)
        put(cluster, SplitGroup(1))
        assert cluster.catch(WITHIN_MS, step_reached(cluster, 1, "begun"))
        write_checkpoint(cluster, 1, 1)
        cluster.crash(1)
    monkeypatch.setattr(Checkpoints, "begin_due", lambda _self: None)  # other groups come first
    assert not cluster.start(1).replicas[1].applier.keyspace.weights.known
    check(cluster, 1, 2)


def test_split_freezes_no_slots_while_the_worker_is_busy(made: Make) -> None:
    cluster = filled(made, "rocksdb", size=1)
    with patch.object(cluster.workers[1], "step", return_value=False):
        cluster.nodes[1].snapshots.checkpoints.run_next(lambda: None, lambda _error: None)
        put(cluster, SplitGroup(1))
        assert not cluster.catch(500, step_reached(cluster, 1, "begun"))
    check(cluster, 1, 2)


def test_idle_group_is_split_although_the_worker_always_has_work(made: Make) -> None:
    cluster = filled(made, "rocksdb", size=1)
    with patch.object(Checkpoints, "may_begin", return_value=False):
        put(cluster, SplitGroup(1))
        check(cluster, 1, 2)


def test_store_of_the_new_group_is_not_opened_on_the_loop(made: Make) -> None:
    cluster = filled(made, "rocksdb", size=1)
    with patch.object(DiskStorage, "_open_generation", side_effect=AssertionError):
        put(cluster, SplitGroup(1))
        check(cluster, 1, 2)


def test_child_that_has_lost_its_snapshot_commits_no_end_of_its_parent(made: Make) -> None:
    """The snapshot had the index and the term of an END that only this node has logged."""
    cluster, may_end = filled(made, "hash", settings={"log_tail_bytes": 0}), False
    with patch.object(SplitDriver, "_await_first_commit", lambda *_: wait_until(lambda: may_end)):
        put(cluster, SplitGroup(1))
        assert cluster.run(WITHIN_MS, until=lambda: cluster.leader(2))
        cluster.run(500)
        number = cluster.leader(1) % 3 + 1
        node = cluster.nodes[number]
        parent, child = node.replicas[1], node.replicas[2]
        cluster.nodes[cluster.leader(1)].leader_balance.transfer(parent.group, number)
        assert cluster.catch(WITHIN_MS, lambda: parent.leads and parent.raft.committed_in_term)
        cluster.settle()
        end = parent.raft.last_index + 1
        while child.applier.applied_index < end:
            cluster.call(number, [b"DEL", b"none" + HIGH], write=True, group=2)
            cluster.run(20)
        for other in others(cluster, number):
            cluster.silence(number, other)
        may_end = True
        node.snapshots.make(child)
        cluster.run(200)
    assert parent.raft.commit_index + 1 == parent.raft.last_index == end == child.raft.log.first_index - 1
    assert child.raft.log.term(end) == parent.raft.log.term(end)
    cluster.disks[number].flush()
    cluster.disks[number].sync()
    cluster.crash(number)
    with closing(Worker(threaded=False)) as worker:
        SnapshotStore(Path("/snapshots"), cluster.snapshot_files[number], worker).set_aside(2)
    cluster.run(3 * cluster.config.election_timeout_ms)
    cluster.cut = {frozenset((number, other)) for other in cluster.nodes}
    raft = cluster.start(number).replicas[1].raft
    cluster.run(200)
    assert raft.commit_index < end
    cluster.heal()
    check(cluster, 1, 2)


@pytest.mark.parametrize("is_copying", [False, True])
def test_child_that_is_deleted_before_a_slow_node_has_divided_leaves_nothing(
    made: Make, is_copying: bool
) -> None:
    """The node's worker is busy with the parent's checkpoint, or with the copy for the child."""
    cluster = filled(made, "hash", "hash", "rocksdb")
    node, worker = cluster.nodes[3], cluster.workers[3]
    put(cluster, SplitGroup(1))
    assert cluster.catch(WITHIN_MS, step_reached(cluster, 3, "begun"))
    if is_copying:
        assert cluster.catch(WITHIN_MS, lambda: node.divisions.lends(1))
    with patch.object(worker, "step", return_value=False):
        assert cluster.run(1000, until=lambda: node.divisions.lends(1) or node.replicas[1].is_checkpointing)
        node.hosted.stop_deleted(2)
        cluster.run(100)
    assert cluster.run(WITHIN_MS, until=step_reached(cluster, 3, "ended"))
    cluster.run(200)
    assert 2 not in node.replicas
    assert not list(cluster.path.glob("3/*/2/*"))


def test_parent_is_not_divided_while_it_receives_a_snapshot(made: Make) -> None:
    cluster = filled(made, "hash")
    node = cluster.nodes[cluster.leader(1) % 3 + 1]
    with patch.object(node.snapshots.receiver, "progress", {1: (0, 1)}.get):
        put(cluster, SplitGroup(1))
        assert cluster.run(WITHIN_MS, until=step_reached(cluster, node.context.node_id, "begun"))
        cluster.run(200)
        assert 2 not in node.replicas
    check(cluster, 1, 2)
    assert not copied(cluster)


@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
def test_child_gets_a_snapshot_if_its_parent_has_lost_the_begin_entry(made: Make, engine: str) -> None:
    """The child has no snapshot yet, and the node may restart with a disk engine."""
    cluster = filled(made, "hash")
    files = cluster.snapshot_files[3]
    capacity, files.capacity = files.capacity, 0
    put(cluster, SplitGroup(1))
    check(cluster, 1, 2)
    cluster.crash(3)
    files.capacity, cluster.engines = capacity, ("hash", "hash", engine)
    parent = cluster.disks[3].group(1)
    del parent.entries[cluster.disks[3].group(2).first_index - 1 - parent.first_index :]
    cluster.cut = {frozenset((3, other)) for other in cluster.nodes}
    node = cluster.start(3)
    assert cluster.run(1000, until=lambda: 2 in node.replicas)
    assert node.replicas[2].raft.is_uninitialized
    cluster.heal()
    assert cluster.run(WITHIN_MS, until=lambda: not node.replicas[2].raft.is_uninitialized)
    check(cluster, 1, 2)

"""A group denies new data while too many of its disks have no room, and goes on with everything else."""

from __future__ import annotations

import errno
import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from redraft.base.denial import NO_DISK_ROOM
from redraft.base.resp import error
from redraft.commands.errors import DISKS_WITHOUT_ROOM
from redraft.commands.semantics import FLOOR
from redraft.node.runtime.disk_account import (
    STORE_WORKING_BYTES,
    Account,
    Engines,
    Lent,
    LogSpace,
    Measures,
    plan,
)
from redraft.node.runtime.disk_room import BLOCKED_MS, PLENTY_MS, YIELD_MS, DiskRoom
from redraft.node.startup.data_directory import DataDirectory
from redraft.replica.request_batch import decode_header, encode_payload
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Scenario, Stage
from redraft.simulation.world.node_files import RESERVE
from redraft.storage.engine.shrinkage import Shrinkage
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.stores.disk_store import Usage
from redraft.storage.wal.options import WalOptions
from redraft.topology.state import Drain, Place
from tests.rules import checks, storage_rules
from tests.support.node import cluster_in_memory
from tests.support.node.cluster_in_memory import Cluster, elected_cluster, leave_room
from tests.support.node.engines import Mixed
from tests.support.server.served_cluster import ServedCluster
from tests.support.server.watched_cluster import with_a_machine

OK, DENIED = b"+OK\r\n", error(DISKS_WITHOUT_ROOM)
SET, DEL = [b"SET", b"k", b"v"], [b"DEL", b"k"]
OFF = ("split", "gather", "spread", "replicas")


def short_cluster(*short: int) -> Cluster:
    cluster = elected_cluster()
    assert cluster.call(1, SET, write=True) == [OK]
    for number in short:
        leave_room(cluster.nodes[number], 0)
    cluster.run(200)
    return cluster


@pytest.mark.parametrize("short", [1, 2, 3])
def test_one_short_node_of_three_stops_no_write(short: int) -> None:
    cluster = short_cluster(short)
    assert [cluster.call(number, SET, write=True) for number in (1, 2, 3)] == [[OK]] * 3


@pytest.mark.parametrize(("others_short", "leader"), [((), 2), ((3,), 2), ((2, 3), 1)])
def test_leader_that_uses_up_its_reserve_yields_while_another_voter_has_room(
    others_short: tuple[int, ...], leader: int
) -> None:
    cluster = short_cluster(*others_short)
    leave_room(cluster.nodes[1], -1)
    for _ in range(20):
        cluster.call(1, DEL, write=True)
        cluster.run(1000)
    assert cluster.nodes[leader].replicas[1].leads
    assert cluster.nodes[leader].replicas[1].raft.term <= 2
    leave_room(cluster.nodes[1], 1 << 30)
    assert cluster.run(10_000, until=lambda: cluster.nodes[1].replicas[1].leads)


def test_group_does_not_return_to_a_leader_whose_reserve_is_still_incomplete() -> None:
    """The room of the other nodes comes and goes with their compactions."""
    cluster = short_cluster(3)
    leave_room(cluster.nodes[1], -1)
    raft = cluster.nodes[2].replicas[1].raft
    for room in [1 << 30, -1] * 3:
        leave_room(cluster.nodes[2], room)
        cluster.run(10_000)
        assert (raft.leader_id, raft.term) == (2, 2)


def test_short_node_denies_writes_while_a_quorum_needs_it() -> None:
    cluster = short_cluster(2)
    cluster.crash(3)
    cluster.run(5000)
    assert cluster.call(1, SET, write=True) == [DENIED]


def test_follower_with_a_full_log_takes_no_entries_but_applies_those_that_it_has() -> None:
    """Entries that wait for a segment would keep the log from collecting its garbage."""
    cluster = short_cluster()
    leader, follower, disk = cluster.nodes[1].replicas[1], cluster.nodes[3].replicas[1], cluster.disks[3]
    cluster.disks[2].stuck = disk.stuck = True
    cluster.ask(1, SET, write=True)
    cluster.run(50)
    last_index = follower.raft.last_index
    assert follower.raft.commit_index < last_index
    cluster.ask(1, SET, write=True)
    disk.full, disk.has_reserve = True, False
    cluster.disks[2].stuck = disk.stuck = False
    cluster.run(3000)
    assert follower.applier.applied_index == follower.raft.last_index == last_index < leader.raft.last_index
    disk.full, disk.has_reserve = False, True
    assert cluster.run(3000, until=lambda: follower.applier.applied_index == leader.raft.last_index)


@pytest.mark.parametrize(("writes", "needs_snapshot"), [(8, False), (12, True)])
def test_tight_log_keeps_what_a_connected_follower_lacks_within_its_limit(
    writes: int, needs_snapshot: bool
) -> None:
    """The follower's log is full for a moment, and the leader's tail is only a quarter of the limit."""
    cluster = short_cluster()
    leader, follower, disk = cluster.nodes[1], cluster.nodes[3], cluster.disks[3]
    leader.room._log_bytes_max = 100_000
    disk.full, disk.has_reserve = True, False
    for _ in range(writes):
        cluster.call(1, [b"SET", b"k", bytes(10_000)], write=True)
    leader.snapshots.make(leader.replicas[1])
    cluster.run(1000)
    raft_log = leader.replicas[1].raft.log
    assert raft_log.bytes < 100_000
    disk.full, disk.has_reserve = False, True
    assert cluster.run(5000, until=lambda: follower.replicas[1].applier.applied_index == raft_log.last_index)
    assert follower.hosted.installed_count == needs_snapshot
    assert cluster.run(2000, until=lambda: raft_log.bytes < 40_000)


@pytest.mark.parametrize("at", [1, 2, 3])
@pytest.mark.parametrize("short", [(), (1, 2, 3)])
def test_write_that_full_leaders_have_passed_on_is_answered_once_their_logs_have_space(
    at: int, short: tuple[int, ...]
) -> None:
    """The logs fill up together, so each leader expects the next one to have room."""
    cluster = short_cluster()
    for disk in cluster.disks.values():
        disk.room = 1000
    request = cluster.ask(at, [b"APPEND", b"k", bytes(2000)], write=True)
    cluster.run(1000)
    assert request.replies is None
    for number in short:
        leave_room(cluster.nodes[number], 0)
    cluster.run(200)
    for disk in cluster.disks.values():
        disk.room = UNLIMITED
    cluster.run(200)
    assert request.replies == [DENIED if short else b":2001\r\n"]
    assert cluster.call(at, [b"STRLEN", b"k"], write=False) == [b":1\r\n" if short else b":2001\r\n"]


def test_voter_without_space_for_a_snapshot_is_short_only_until_space_is_added() -> None:
    cluster = short_cluster()
    node = cluster.nodes[3]
    node.room.unstored[1] = node.context.now_ms() + 15_000, 50 << 20
    for room, is_short in (10 << 20, True), (60 << 20, False):
        leave_room(node, room)
        assert node.room.is_short == is_short


def test_denied_writes_are_not_logged() -> None:
    """Clients that retry would otherwise fill the reserve."""
    cluster = short_cluster(2, 3)
    raft_log = cluster.nodes[1].replicas[1].raft.log
    before = raft_log.last_index
    assert [cluster.call(number, SET, SET, write=True) for number in (1, 2, 3)] == [[DENIED] * 2] * 3
    assert raft_log.last_index == before


def test_pipelines_with_denied_writes_are_not_logged_once_the_reserve_is_incomplete() -> None:
    cluster = short_cluster(1, 2, 3)
    leave_room(cluster.nodes[3], -1)
    cluster.run(200)
    before = cluster.nodes[1].replicas[1].raft.log.last_index
    assert cluster.call(2, SET, [b"EXPIRE", b"k", b"9"], write=True) == [DENIED] * 2
    assert cluster.nodes[1].replicas[1].raft.log.last_index == before
    assert cluster.call(2, DEL, DEL, write=True) == [b":1\r\n", b":0\r\n"]


def test_short_node_reports_refusals_only_while_its_group_denies_writes() -> None:
    assert not short_cluster(3).nodes[3].health.refuses_writes
    assert [node.health.refuses_writes for node in short_cluster(2, 3).nodes.values()] == [False, True, True]


def test_denial_lasts_until_a_moving_replica_has_arrived() -> None:
    cluster = Cluster(size=4, settings={"replication_factor": 3})
    cluster.elect()
    for number in 1, 2:
        leave_room(cluster.nodes[number], 0)
    cluster.run(200)
    denials, replica = set(), cluster.nodes[1].replicas[1]

    def has_arrived() -> bool:
        voters = replica.raft.configuration
        if voters.is_voter(2):
            denials.add(cluster.nodes[1].api.group_denial(1))
        return not voters.is_voter(2)

    cluster.change(1, Place(1, (1, 3, 4)))
    assert cluster.run(5000, until=has_arrived)
    assert denials == {NO_DISK_ROOM}
    assert cluster.call(1, SET, write=True) == [OK]


def test_process_stays_short_while_its_sibling_is(monkeypatch: pytest.MonkeyPatch) -> None:
    """The room that it finds may be the reserve that the sibling has released."""
    monkeypatch.setattr(cluster_in_memory, "initial_topology", with_a_machine)
    cluster = short_cluster(1, 2, 3)
    for number in 2, 3:
        leave_room(cluster.nodes[number], 1 << 30)
    assert [node.room.is_short for node in cluster.nodes.values()] == [True, True, False]
    cluster.run(200)
    leave_room(cluster.nodes[1], 1 << 30)
    assert not cluster.nodes[1].room.is_short


@checks(storage_rules.RESERVE_OUTLASTS_FULL_DISKS)
def test_deletion_works_beside_denied_writes_until_there_is_room() -> None:
    cluster = short_cluster(1, 2, 3)
    assert cluster.call(2, SET, DEL, SET, write=True) == [DENIED, b":1\r\n", DENIED]
    for number in (1, 2):
        leave_room(cluster.nodes[number], 1 << 30)
    cluster.run(200)
    assert cluster.call(3, SET, write=True) == [OK]


@pytest.mark.parametrize(("is_overdrawn", "reply", "value"), [(False, "OK", "new"), (True, "MISCONF", "old")])
def test_script_that_has_begun_to_write_may_add_data_until_the_reserve_suffers(
    is_overdrawn: bool, reply: str, value: str
) -> None:
    with ServedCluster() as served:
        client = served.client()
        client.call("SET", "k", "old")
        for node in served.cluster.nodes.values():
            leave_room(node, 0)
            node.room.is_overdrawn = is_overdrawn
        served.run(200)
        replace = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], 'new')"
        assert str(client.call("EVAL", replace, 1, "k")).startswith(reply)
        assert client.call("GET", "k") == value
        assert client.call("EVAL", "return redis.call('DEL', KEYS[1])", 1, "k") == 1


@checks(storage_rules.COPY_LEAVES_ROOM)
@pytest.mark.parametrize(
    ("room", "short", "moves"), [(1_500_000, (), False), (4_000_000, (), True), (1_500_000, (1, 2), True)]
)
def test_new_replica_must_leave_room_unless_writes_are_denied_anyway(
    room: int, short: tuple[int, ...], moves: bool
) -> None:
    """The megabyte itself would fit in each case, but not with the reserve for its next snapshot."""
    cluster = Cluster(size=4, settings={"replication_factor": 3})
    cluster.elect()
    for number in range(100):
        cluster.call(1, [b"SET", b"%d" % number, bytes(10_000)], write=True)
    leave_room(cluster.nodes[4], room)
    for number in short:
        leave_room(cluster.nodes[number], 0)
    cluster.change(1, Place(1, (1, 2, 4)))
    assert (
        cluster.run(3000, until=lambda: 4 in cluster.nodes[1].replicas[1].raft.configuration.voters) == moves
    )


@pytest.mark.parametrize(
    ("value_bytes", "snapshots", "moves"), [(10_000, 2.6, False), (10_000, 3.3, True), (100, 5.5, True)]
)
def test_controller_starts_only_a_move_that_the_receiver_accepts(
    monkeypatch: pytest.MonkeyPatch, value_bytes: int, snapshots: float, moves: bool
) -> None:
    """The receiver wants room for three such snapshots.  Short values take far less there than in memory."""
    cluster = Cluster(size=4, settings={"replication_factor": 3, "controller": True, "controller_off": OFF})
    cluster.elect()
    for first in range(0, 100_000 // value_bytes, 10):
        keys = range(first, first + 10)
        cluster.call(1, *[[b"SET", b"%d" % each, os.urandom(value_bytes)] for each in keys], write=True)
    monkeypatch.setattr(cluster_in_memory.Disk, "free_bytes", lambda _disk: 1 << 40)
    leader = cluster.nodes[1]
    leader.room.all_file_bytes = leader.room.file_bytes(leader.replicas[1])
    leave_room(cluster.nodes[4], int(snapshots * leader.room.all_file_bytes))
    cluster.run(2000)
    cluster.change(1, Drain(3, True))
    cluster.run(10_000)
    assert (4 in leader.topology.records[1].voters) == moves
    assert (4 in leader.replicas[1].raft.configuration.voters) == moves


def test_entry_names_the_disks() -> None:
    assert decode_header(encode_payload(1, 2, NO_DISK_ROOM, [], FLOOR)).deny_oom == NO_DISK_ROOM


def test_file_grows_with_the_keys() -> None:
    def script(stage: Stage) -> None:
        node, files = stage.process(1).node, stage.cluster.machines[1].files
        stage.wait(1500)
        before = files.allocated_bytes(RESERVE)
        node.room.file_bytes = lambda _replica: 100_000
        stage.wait(1500)
        held.append(files.allocated_bytes(RESERVE) - before)
        del node.room.file_bytes

    held: list[int] = []
    stage = Stage(1, Scenario("growth", Shape(groups=1), script))
    stage.cluster.has_reserves = True
    stage.execute()
    assert held[0] >= 100_000


class AmpleDisk:
    """Stands for a file system that always reports a terabyte of free space, as it does under a quota."""

    def __init__(self) -> None:
        self.held = 0

    def free_bytes(self, _directory: Path) -> int:
        return 1 << 40

    def allocated_bytes(self, _path: Path) -> int:
        return self.held

    def allocate(self, _path: Path, size: int) -> None:
        self.held = size


def test_large_reserve_is_held_on_an_ample_disk_and_released_if_writes_fail_there() -> None:
    cluster, disk, snapshot_bytes = elected_cluster(), AmpleDisk(), 10 << 30
    node = cluster.nodes[1]
    log = SimpleNamespace(options=WalOptions(), disk_bytes=0, shortage_errno=int, leave_free=int)
    log.free_bytes = lambda: 1 << 40
    worker = SimpleNamespace(submit=lambda job, done, **_: done(job()))
    store = SimpleNamespace(files=disk, newest={}, worker=worker)
    room = DiskRoom(node.context, log, {1: node.replicas[1]}, store, Path("reserve"))
    room.is_writing, room.file_bytes = lambda: True, lambda _replica: snapshot_bytes
    room.is_denying = bool
    for _ in range(50):
        cluster.run(PLENTY_MS)
        room.measure()
    assert disk.held > snapshot_bytes * 15 // 16
    assert room.all_file_bytes == snapshot_bytes
    node.context.scheduler.spawn(
        room.lend, Lent.ENGINE, 1, 1
    )  # The disk may have been full only for a moment.
    cluster.run(100)
    assert disk.held > snapshot_bytes * 15 // 16
    node.context.scheduler.spawn(room.lend, Lent.ENGINE, 1, 2)
    cluster.run(100)
    assert disk.held < snapshot_bytes // 16
    assert not room.is_short


@pytest.mark.parametrize(("segments", "has_failed"), [(2, False), (4, False), (4, True)])
def test_log_with_its_own_part_gets_none_of_what_a_checkpoint_has_borrowed(
    tmp_path: Path, segments: int, has_failed: bool
) -> None:
    """Only the checkpoint can compact the log, so the node would be stuck for good."""
    segment, disk, left = 4 << 20, AmpleDisk(), [0]
    disk.held = space = 2 * segment + (1 << 20)
    disk.free_bytes = lambda _directory=None: space - disk.held
    log = SimpleNamespace(options=WalOptions(segment), disk_bytes=segments * segment, shortage_errno=int)
    log.free_bytes, log.leave_free = disk.free_bytes, left.append
    store = SimpleNamespace(files=disk, worker=SimpleNamespace(submit=lambda job, done, **_: done(job())))
    with closing(Mixed(path=tmp_path, size=1, engines=("btree",))) as cluster:
        cluster.elect()
        node = cluster.nodes[1]
        room = DiskRoom(node.context, log, {1: node.replicas[1]}, store, Path("reserve"))
        room.is_writing, room.is_denying, room.of_siblings, room.changed = lambda: True, bool, int, int
        room.measure()
        for failures in (0, 2)[: 1 + has_failed]:
            node.context.scheduler.spawn(room.lend, Lent.CHECKPOINT, 0, failures)
            cluster.run(100)
            room.measure()
    if segments == 2:
        assert left[-1] == 0
    else:
        assert left[-1] >= segment * has_failed + segment // 2


def test_checkpoint_waits_for_a_growing_reserve_and_gets_more_as_soon_as_it_fails(tmp_path: Path) -> None:
    """After a start, the space is free only until the file has its size again."""
    disk, space, jobs, found = AmpleDisk(), 14 << 20, [], []
    disk.free_bytes = lambda _directory=None: space - disk.held
    log = SimpleNamespace(options=WalOptions(4 << 20), disk_bytes=16 << 20, shortage_errno=int)
    log.free_bytes, log.leave_free = disk.free_bytes, int
    store = SimpleNamespace(files=disk, worker=SimpleNamespace(submit=lambda *job, **_: jobs.append(job)))

    def write() -> None:
        for failures in 0, 2:
            room.lend(Lent.CHECKPOINT, failures=failures)
            found.append((disk.free_bytes(), len(jobs)))

    with closing(Mixed(path=tmp_path, size=1, engines=("btree",))) as cluster:
        cluster.elect()
        node = cluster.nodes[1]
        room = DiskRoom(node.context, log, {1: node.replicas[1]}, store, Path("reserve"))
        room.is_writing, room.is_denying, room.of_siblings, room.changed = lambda: True, bool, int, int
        room.measure()
        node.context.scheduler.spawn(write)
        while cluster.run(100, until=bool) or jobs:
            job, done = jobs.pop(0)
            done(job())
    assert found == [(pytest.approx(2 << 20, rel=0.1), 0), (pytest.approx(7 << 20, rel=0.01), 0)]


def room_with_a_snapshot(
    cluster: Cluster, size: int, next_size: int = 0
) -> tuple[DiskRoom, AmpleDisk, SimpleNamespace]:
    """Return the account, disk and log of a node that denies writes, and has nothing left but its reserve."""
    disk, node = AmpleDisk(), cluster.nodes[1]
    disk.space = 1 << 30
    disk.free_bytes = lambda _directory=None: disk.space - disk.held
    log = SimpleNamespace(options=WalOptions(4 << 20), disk_bytes=32 << 20, shortage_errno=int)
    log.free_bytes, log.leave_free = disk.free_bytes, int
    worker = SimpleNamespace(submit=lambda job, done, **_: done(job()))
    store = SimpleNamespace(files=disk, newest={1: SimpleNamespace(size=size)}, worker=worker)
    room = DiskRoom(node.context, log, {1: node.replicas[1]}, store, Path("reserve"))
    room.is_writing = room.is_denying = lambda: True
    room.of_siblings, room.changed, room.file_bytes = int, int, lambda _replica: next_size or size
    room.measure()
    cluster.run(PLENTY_MS)
    disk.space = disk.held
    return room, disk, log


@checks(storage_rules.RESERVE_OUTLASTS_FULL_DISKS)
@pytest.mark.parametrize("failures", [0, 1])
def test_snapshot_that_has_found_no_space_gets_the_part_of_the_log_too(failures: int) -> None:
    """Writes that were under way have overdrawn the reserve a little, so its own part is too small."""
    cluster, size = elected_cluster(), 40 << 20
    room, disk, _ = room_with_a_snapshot(cluster, size)
    disk.space = disk.held = disk.held - (2 << 20)
    room.snapshot_failures = failures
    for _ in range(3):
        cluster.nodes[1].context.scheduler.spawn(room.lend, Lent.ENGINE, size, failures)
        cluster.run(100)
    assert (disk.free_bytes() >= size) == bool(failures)


@pytest.mark.parametrize(("next_mib", "held_mib"), [(100, 100), (95, 100), (60, 72), (120, 120)])
def test_reserve_lets_a_shrunk_snapshot_grow_again_by_what_the_log_can_take(
    next_mib: int, held_mib: int
) -> None:
    """Only that snapshot frees the space of deleted keys, and a node that is short alone gets new ones."""
    _, disk, _ = room_with_a_snapshot(elected_cluster(), 100 << 20, next_mib << 20)
    assert disk.held >> 20 == held_mib + 12


@pytest.mark.parametrize("failures", [1, 2])
def test_log_gets_the_space_of_a_snapshot_only_after_the_retry_has_failed(failures: int) -> None:
    size = 40 << 20
    room, disk, log = room_with_a_snapshot(elected_cluster(), size)
    room.snapshot_failures, log.shortage_errno = failures, lambda: errno.ENOSPC
    for _ in range(5):
        room.measure()
        disk.space = disk.held
    assert (disk.held >= size) == (failures == 1)


@pytest.mark.parametrize(("shrinks", "failures"), [(False, 1), (True, 0)])
def test_failure_of_a_snapshot_counts_unless_its_keys_were_deleted_meanwhile(
    shrinks: bool, failures: int
) -> None:
    cluster = short_cluster()
    node, files = cluster.nodes[1], cluster.snapshot_files[1]
    for number in range(3):
        cluster.call(1, [b"SET", b"%d" % number, bytes(3 << 20)], write=True)
    files.capacity = 4 << 20
    node.snapshots.make(node.replicas[1])
    if shrinks:
        cluster.ask(1, [b"DEL", b"0"], write=True)
    assert cluster.run(2000, until=lambda: node.context.measurements.snapshots_failed)
    assert node.room.snapshot_failures == failures


def room_with_stores(cluster: Cluster, usages: list[Usage]) -> tuple[DiskRoom, AmpleDisk]:
    """Return the account of a node whose reserve is complete, with an empty memtable for each store."""

    def replica_with(usage: Usage) -> SimpleNamespace:
        return SimpleNamespace(
            disk=SimpleNamespace(unstored_bytes=0, store=SimpleNamespace(usage=lambda _: usage))
        )

    disk = AmpleDisk()
    disk.space = 1 << 30
    disk.free_bytes = lambda _directory=None: disk.space - disk.held
    log = SimpleNamespace(options=WalOptions(4 << 20), disk_bytes=16 << 20, shortage_errno=int)
    log.free_bytes, log.leave_free = disk.free_bytes, int
    store = SimpleNamespace(files=disk, worker=SimpleNamespace(submit=lambda job, done, **_: done(job())))
    replicas = dict(enumerate(map(replica_with, usages)))
    room = DiskRoom(cluster.nodes[1].context, log, replicas, store, Path("reserve"))
    room.is_writing, room.is_denying, room.changed = lambda: True, bool, int
    room.of_siblings, room.rejects_entries = lambda: UNLIMITED, bool
    for _ in range(4):
        room.measure()
        cluster.run(PLENTY_MS)
    return room, disk


@pytest.mark.parametrize(
    ("stores", "is_kept", "held_mib"), [(1, False, 100), (3, False, 200), (3, True, 300), (9, True, 512)]
)
def test_reserve_adds_up_the_working_space_that_stores_use_at_once(
    stores: int, is_kept: bool, held_mib: int
) -> None:
    """RocksDB compacts two stores at a time.  The pages that LMDB copies stay in their group's file."""
    _, disk = room_with_stores(elected_cluster(), [Usage(0, 100 << 20, keeps_working_bytes=is_kept)] * stores)
    assert held_mib < disk.held >> 20 < held_mib + 16


@pytest.mark.parametrize("stores", [0, 1, 2, 3])
def test_new_store_needs_room_for_what_it_adds_to_the_reserve(stores: int) -> None:
    usage, cluster = Usage(0, STORE_WORKING_BYTES), elected_cluster()
    (room, before), (_, after) = (room_with_stores(cluster, [usage] * each) for each in (stores, stores + 1))
    needed = room.room_for_replica(1 << 30, 0, on_disk=True)
    assert needed == pytest.approx(after.held - before.held, abs=10 << 20)


@pytest.mark.parametrize(
    ("is_overdrawn", "is_compacting", "hurries"),
    [(True, True, True), (True, False, False), (False, True, False)],
)
def test_compactions_that_draw_on_the_reserve_get_all_speed(
    is_overdrawn: bool, is_compacting: bool, hurries: bool
) -> None:
    cluster = elected_cluster()
    room, disk = room_with_stores(cluster, [Usage(0, 100 << 20, is_compacting=is_compacting)])
    disk.space = disk.held - is_overdrawn * (10 << 20)
    room.measure()
    pacer = cluster.nodes[1].context.pacer
    assert pacer.hurries_compactions == hurries
    disk.space = 1 << 30
    room.measure()
    assert not pacer.hurries_compactions


@checks(storage_rules.RESERVE_OUTLASTS_FULL_DISKS)
@pytest.mark.parametrize("do_end", [True, False])
def test_checkpoint_waits_for_compactions_that_draw_on_the_reserve(tmp_path: Path, do_end: bool) -> None:
    """Checkpoints of deletions would otherwise fill the disk, and no compaction could ever end."""
    with closing(Mixed(path=tmp_path, size=1, engines=("rocksdb",))) as cluster:
        cluster.elect()
        node = cluster.nodes[1]
        replica = node.replicas[1]
        cluster.call(1, SET, write=True)
        node.context.pacer.hurries_compactions = True
        index = replica.applier.applied_index
        node.snapshots.make(replica)
        assert not cluster.run(YIELD_MS / 2, until=lambda: replica.disk.durable_index >= index)
        node.context.pacer.hurries_compactions = not do_end
        assert cluster.run(100 if do_end else YIELD_MS, until=lambda: replica.disk.durable_index >= index)


def test_program_that_fills_the_disk_during_a_checkpoint_leaves_the_space_for_compactions() -> None:
    cluster, compaction_bytes = elected_cluster(), 100 << 20
    room, disk = room_with_stores(cluster, [Usage(0, compaction_bytes)])
    spawn = cluster.nodes[1].context.scheduler.spawn
    for _ in range(20):
        disk.space = disk.held
        spawn(room.lend, Lent.CHECKPOINT)
        cluster.run(100)
        room.measure()
    assert compaction_bytes < disk.held < compaction_bytes + (13 << 20)
    room.is_writing = bool
    room.measure()
    room.is_writing = lambda: True
    for has_failed_twice in False, True:
        spawn(room.lend, Lent.CHECKPOINT, 0, 2)
        cluster.run(100)
        assert (disk.free_bytes() >= compaction_bytes) == has_failed_twice
    assert disk.held > 8 << 20, "the log keeps its part"


def test_file_system_without_a_size_gets_no_reserve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(DataDirectory.open(tmp_path)) as directory:
        assert directory.reserve_path("snapshots") == tmp_path / "reserve"
        monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(f_blocks=0))
        assert directory.reserve_path("snapshots") is None


def test_size_of_slots_follows_from_their_keys_until_a_store_is_weighed() -> None:
    cluster = elected_cluster()
    for number in range(10):
        cluster.call(1, [b"SET", b"%d" % number, bytes(10_000)], write=True)
    room, replica = cluster.nodes[1].room, cluster.nodes[1].replicas[1]
    replica.weights.known = False
    assert 50_000 <= room.bytes_of_slots(replica, (), 5) < 55_000


@pytest.mark.parametrize("starts_short", [False, True])
def test_short_node_reclaims_space_only_at_its_start_or_after_a_deletion(starts_short: bool) -> None:
    """A compaction would release the reserve to the program that has just filled the disk."""
    shrinkage = Shrinkage()
    shrinkage.note(6400, is_stored=True, is_short=starts_short)
    shrinkage.note(6400, is_stored=True, is_short=True)
    assert shrinkage.is_due == starts_short
    shrinkage.note(6200, is_short=True)
    assert shrinkage.is_due


@pytest.mark.parametrize("lacking", [1, 4096, 100_000])
def test_full_log_gets_a_segment_that_lacks_only_a_few_blocks(lacking: int) -> None:
    segment = 4 << 20
    held, free = 15 << 20, segment - lacking
    measures = Measures(held, free, 2 * segment, segment, segment, 2, Engines([], [], segment), 0)
    size = plan(Account.of(measures), Lent.NOTHING, LogSpace.FULL, needs_deletions=False).file_bytes
    assert size is not None
    assert free + held - size > segment


def test_log_that_stays_full_makes_the_node_short_and_gets_the_part_of_the_engine() -> None:
    cluster, size = elected_cluster(), 40 << 20
    room, disk, _log = room_with_a_snapshot(cluster, size)
    disk.space += 8 << 20
    room.is_writing, room.rejects_entries, room.of_siblings = bool, lambda: True, lambda: UNLIMITED
    room.measure()
    assert (room.is_short, disk.held > size) == (False, True)
    cluster.run(BLOCKED_MS + PLENTY_MS)
    room.measure()
    cluster.run(100)
    assert (room.is_short, disk.held > size) == (True, False)


def test_free_pages_leave_some_free_space_for_small_files() -> None:
    segment, usage = 4 << 20, Usage(1 << 20, 0, 50 << 20)
    measures = Measures(12 << 20, 0, 3 * segment, segment, segment, 2, Engines([], [(usage, 0)], segment), 0)
    account = Account.of(measures)
    assert account.room > 0
    assert plan(account, Lent.NOTHING, LogSpace.ENOUGH, needs_deletions=False).file_bytes < measures.held


def test_last_part_of_the_reserve_is_lent_only_for_a_copy() -> None:
    segment, usage = 4 << 20, Usage(1 << 20, 0, 50 << 20)
    measures = Measures(12 << 20, 0, 2 * segment, segment, segment, 2, Engines([], [(usage, 0)], segment), 0)
    sizes = [
        plan(Account.of(measures), lent, LogSpace.BLOCKED, needs_deletions=True).file_bytes
        for lent in (Lent.ALL, Lent.COPY)
    ]
    assert sizes == [pytest.approx(2 << 20, rel=0.2), 0]

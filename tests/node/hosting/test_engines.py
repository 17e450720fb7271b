"""Clusters whose nodes use different engines, and conversion from one engine to another."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.node.hosting.engine_conversion import SUFFIX_DAMAGED
from redraft.node.hosting.replica_storage import DiskStorage
from redraft.node.runtime.scheduler import Scheduler
from redraft.node.snapshots.digest_scheduler import BUSY
from redraft.raft.configuration import Configuration
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import encode_checkpoint
from redraft.replica.topology_applier import reason_of
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import Write
from redraft.topology.cluster_map import Group
from redraft.topology.state import Place
from tests.support.campaign import first_then_slow, seeds
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import (
    OPEN,
    SETTINGS,
    Make,
    Mixed,
    check_equal,
    compactions_keep_up,
    in_step,
    made,
)

__all__ = ["compactions_keep_up", "made"]
pytestmark = pytest.mark.usefixtures("compactions_keep_up")

VALUE = 400


def command(rng: random.Random) -> list[bytes]:
    """A random write to one of a few dozen keys."""
    key = b"key:%d" % rng.randrange(40)
    value, field = rng.randbytes(rng.randrange(VALUE)), b"f%d" % rng.randrange(60)
    return rng.choices(
        [
            [b"SET", key, value],
            [b"SET", key, value, b"PX", b"%d" % rng.randrange(1, 5000)],
            [b"PEXPIRE", key, b"%d" % rng.randrange(1, 5000)],
            [b"PERSIST", key],
            [b"HSET", b"h" + key, field, value],
            [b"HDEL", b"h" + key, field],
            [b"RPUSH", b"l" + key, value, field],
            [b"LPOP", b"l" + key],
            [b"APPEND", key, value],
            [b"DEL", rng.choice((b"", b"h", b"l")) + key],
            [b"RENAME", b"h" + key, b"hkey:%d" % rng.randrange(40)],
            [b"COPY", b"h" + key, b"hkey:%d" % rng.randrange(40), b"REPLACE"],
            [b"FLUSHALL"],
        ],
        [20, 6, 4, 2, 30, 8, 20, 8, 5, 4, 3, 3, 0.05],
    )[0]


def write(cluster: Cluster, rng: random.Random, count: int) -> None:
    """Batches of random writes through random nodes."""
    for _ in range(count):
        batch = [command(rng) for _ in range(rng.choice((1, 10, 100)))]
        cluster.call(rng.choice(list(cluster.nodes)), *batch, write=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 8))
def test_replicas_of_all_engines_hold_the_same_through_crashes(made: Make, seed: int) -> None:
    """After random power failures of one or all nodes, all replicas restore the same state."""
    rng = random.Random(seed)
    cluster = made(seed)
    cluster.elect()
    for _ in range(12):
        write(cluster, rng, rng.randrange(1, 8))
        what = rng.random()
        if what < 0.6:
            victim = rng.choice(list(cluster.nodes))
            cluster.catch(rng.randrange(1, 200), lambda: rng.random() < 0.01)
            cluster.crash(victim)
            if rng.random() < 0.5:
                write(cluster, rng, rng.randrange(1, 20))
            cluster.start(victim)
        elif what < 0.75:
            cluster.catch(rng.randrange(1, 200), lambda: rng.random() < 0.01)
            for number in list(cluster.nodes):
                cluster.crash(number)
            for number in cluster.disks:
                cluster.start(number)
            cluster.elect()
        else:
            cluster.run(rng.randrange(1, 3000))
    assert check_equal(cluster)
    for engine in [cluster.nodes[number].replicas[1].applier.keyspace.engine for number in (2, 3)]:
        assert isinstance(engine, DiskEngine)
        assert engine.durable_index > 0


PAIRS = [("hash", "btree"), ("btree", "hash"), ("btree", "rocksdb"), ("rocksdb", "hash"), ("hash", "rocksdb")]


@pytest.mark.slow
@pytest.mark.parametrize(("giver", "taker"), PAIRS)
def test_snapshot_goes_from_any_engine_to_any_other(made: Make, giver: str, taker: str) -> None:
    """A node gets a snapshot from a leader with another engine, and keeps it after a power failure."""
    rng = random.Random(1)
    cluster = made(1, giver, taker, giver)
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    write(cluster, rng, 3)
    cluster.crash(2)
    while cluster.disks[1].group(1).first_index <= cluster.disks[2].group(1).last_index + 1:
        write(cluster, rng, 5)
    cluster.start(2)
    assert cluster.run(20_000, until=lambda: cluster.nodes[2].hosted.installed_count > 0)
    write(cluster, rng, 3)
    assert check_equal(cluster)
    cluster.crash(2)
    cluster.start(2)
    assert check_equal(cluster)


@pytest.mark.parametrize("engine", first_then_slow(["btree", "rocksdb"]))
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_replica_dropped_and_hosted_again_has_nothing_of_before(made: Make, engine: str, seed: int) -> None:
    """The old files may still exist when the new replica is created.  It does not open them."""
    rng = random.Random(seed)
    cluster = made(seed, engine, size=4)
    cluster.elect()
    write(cluster, rng, 20)

    def hosts(*nodes: int) -> Callable[[], bool]:
        return lambda: (
            {number for number, node in cluster.nodes.items() if 1 in node.replicas} == set(nodes)
            and in_step(cluster)
        )

    homes = sorted(cluster.nodes[1].topology.cluster.groups[0].voters)
    other = next(number for number in cluster.nodes if number not in homes)
    for _ in range(3):
        moved = (*homes[:2], other)
        assert reason_of(cluster.change(homes[0], Place(1, moved))) is None
        assert cluster.run(30_000, until=lambda: 1 not in cluster.nodes[homes[2]].replicas)
        write(cluster, rng, 5)
        assert reason_of(cluster.change(homes[0], Place(1, tuple(homes)))) is None
        assert cluster.run(30_000, until=hosts(*homes))
        check_equal(cluster)
    for number in list(cluster.nodes):
        cluster.crash(number)
    for number in cluster.disks:
        cluster.start(number)
    cluster.elect()
    assert check_equal(cluster)
    kept = list((cluster.path / f"{homes[2]}" / engine / "1").iterdir())
    assert cluster.run(5000, until=lambda: len(list(kept[0].parent.iterdir())) == 1)


@pytest.mark.parametrize("engine", first_then_slow(["btree", "rocksdb"]))
def test_dropped_state_is_not_opened_during_its_removal(engine: str, tmp_path: Path) -> None:
    """Before the worker has removed the old state, an empty one is created beside it."""
    worker = Worker(threaded=False)
    states = DiskStorage(tmp_path / "engine", OPEN[engine], worker, memory_bytes=1 << 20)
    states.start(Scheduler(lambda: 0.0))
    group, view = Group(1, ((0, 16383),), (1,)), MemoryLog()
    applier, _header = states.open(group, view)
    applier.keyspace.engine.put(1, b"k", b"v")
    settle(applier)
    states.drop(1)
    applier, header = states.open(group, view)
    assert header is None
    assert applier.keyspace.engine.get(1, b"k") is None
    applier.keyspace.engine.put(1, b"new", b"v")
    while worker.step():
        worker.take_done()
    settle(applier)
    assert applier.keyspace.engine.get(1, b"new") == b"v"
    assert len(list((tmp_path / "engine" / "1").iterdir())) == 1
    states.close()
    states = DiskStorage(tmp_path / "engine", OPEN[engine], worker, memory_bytes=1 << 20)
    states.start(Scheduler(lambda: 0.0))
    applier, header = states.open(group, view)
    assert header is not None
    assert applier.keyspace.engine.get(1, b"new") == b"v"
    states.stage(group, view).keyspace.engine.load(1, [b"coming"], [b"v"])
    states.discard_staged(1)
    while worker.step():
        worker.take_done()
    assert len(list((tmp_path / "engine" / "1").iterdir())) == 1
    states.close()
    worker.close()


def settle(applier: Applier) -> None:
    """Create a checkpoint."""
    engine = applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    engine.begin_checkpoint(encode_checkpoint(applier, 1, 1, Configuration((1,)).encode()))
    engine.write_checkpoint()
    engine.finish_checkpoint()


@pytest.mark.parametrize("engine", first_then_slow(["btree", "rocksdb"]))
@pytest.mark.parametrize("log_is_whole", [True, False])
def test_damaged_engine_is_never_served(made: Make, engine: str, log_is_whole: bool) -> None:
    """The state is restored from the log, or else from a peer."""
    rng = random.Random(1)
    settings = {"log_tail_bytes": 1 << 30, "log_bytes_max": 1 << 40} if log_is_whole else {}
    cluster = made(1, engine, settings=settings)
    cluster.elect()
    write(cluster, rng, 20)
    victim = 2
    checkpoint_now(cluster, victim)
    assert (cluster.disks[victim].group(1).first_index == 1) is log_is_whole
    cluster.crash(victim)
    (path,) = (cluster.path / f"{victim}" / engine / "1").iterdir()
    (path / "damaged").write_text("it is damaged\n")
    cluster.start(victim)
    assert check_equal(cluster)
    assert cluster.run(5000, until=lambda: not path.exists())


def test_replica_with_a_damaged_checkpoint_is_repaired(made: Make) -> None:
    """The store's own checksums are right, so only those of the checkpoint show the damage."""
    cluster = made(1, "btree")
    cluster.elect()
    write(cluster, random.Random(1), 5)
    checkpoint_now(cluster, 2)
    engine = cluster.nodes[2].replicas[1].disk
    engine.checkpoint_now(engine.checkpoint[:-1] + bytes([engine.checkpoint[-1] ^ 1]))
    cluster.crash(2)
    cluster.start(2)
    assert check_equal(cluster)


def test_damaged_replica_remembers_the_end_of_its_log(made: Make) -> None:
    """It may have acknowledged every entry, so no older snapshot may let it vote again."""
    cluster = made(1, "btree")
    cluster.elect()
    replica, rng = cluster.nodes[2].replicas[1], random.Random(1)
    write(cluster, rng, 5)
    checkpoint_now(cluster, 2)
    replica.raft.log.compact(replica.disk.durable_index)
    write(cluster, rng, 2)
    cluster.run(100)
    last_index, engine = replica.raft.last_index, replica.disk
    assert replica.raft.log.first_index <= last_index
    engine.checkpoint_now(engine.checkpoint[:-1] + bytes([engine.checkpoint[-1] ^ 1]))
    cluster.crash(2)
    cluster.start(2)
    raft = cluster.nodes[2].replicas[1].raft
    assert (raft.is_uninitialized, raft.commit_index) == (True, last_index)


def checkpoint_now(cluster: Mixed, number: int) -> None:
    """Let a node create a checkpoint of its current state."""
    replica = cluster.nodes[number].replicas[1]
    engine = replica.applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    checkpoints = cluster.nodes[number].snapshots.checkpoints
    assert cluster.run(20_000, until=lambda: checkpoints.idle)
    if engine.durable_index < replica.applier.applied_index:
        checkpoints.begin(replica)
        assert cluster.run(20_000, until=lambda: checkpoints.idle)


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_failed_checkpoint_is_retried(made: Make, seed: int) -> None:
    """The node continues in memory, then stops applying entries.  With free space it catches up."""
    rng = random.Random(seed)
    cluster = made(seed)
    cluster.elect()
    late = next(number for number in (2, 3) if number != cluster.leader())
    cluster.failing.add(late)
    replica = cluster.nodes[late].replicas[1]
    engine = replica.applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    while not engine.write_stalled:
        write(cluster, rng, 5)
    stopped = replica.applier.applied_index
    write(cluster, rng, 20)
    assert replica.applier.applied_index == stopped, "the node applied further entries"
    assert engine.dirty_bytes < 4 * SETTINGS["engine_memory_bytes"]
    cluster.failing.discard(late)
    assert check_equal(cluster)
    assert replica.applier.applied_index > stopped
    cluster.crash(late)
    cluster.start(late)
    check_equal(cluster)


def test_full_disks_of_engines_refuse_writes_and_serve_reads(made: Make) -> None:
    """Although the logs still have room; with free space writes are taken again."""
    cluster = made(1, "btree")
    cluster.elect()
    cluster.failing.update(cluster.nodes)
    replies = [cluster.call(1, [b"SET", b"%d" % key, b"v" * 4000], write=True)[0] for key in range(80)]
    kinds = [reply.split()[0] for reply in replies]
    assert set(kinds[40:]) == {b"-MISCONF"}
    assert kinds.count(b"-TIMEOUT") <= 1, "only a write that was sent to two leaders has an unknown outcome"
    for number in cluster.nodes:
        assert cluster.call(number, [b"STRLEN", b"0"], write=False) == [b":4000\r\n"]
    cluster.failing.clear()
    cluster.run(3000)
    assert cluster.call(1, [b"SET", b"k", b"v"], write=True) == [b"+OK\r\n"]


@pytest.mark.parametrize("engine", first_then_slow(["btree", "rocksdb"]))
def test_checkpoint_of_a_replaced_state_is_discarded(made: Make, engine: str) -> None:
    """The failed checkpoint is not retried after a snapshot has replaced the state."""
    rng = random.Random(1)
    cluster = made(1, "hash", engine, "hash")
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    write(cluster, rng, 5)
    cluster.failing.add(2)
    replica = cluster.nodes[2].replicas[1]
    while not replica.applier.keyspace.engine.write_stalled:
        write(cluster, rng, 5)
    cluster.partition(1, 2)
    cluster.partition(3, 2)
    while cluster.disks[1].group(1).first_index <= cluster.disks[2].group(1).last_index + 1:
        cluster.call(1, *(command(rng) for _ in range(100)), write=True)
    cluster.heal()
    cluster.new_stores_fail = False
    assert cluster.run(20_000, until=lambda: cluster.nodes[2].hosted.installed_count > 0)
    cluster.run(5000)
    cluster.failing.clear()
    check_equal(cluster)
    checkpoint_now(cluster, 2)


@pytest.mark.parametrize("engine", first_then_slow(["btree", "rocksdb"]))
def test_snapshot_without_space_is_loaded_later(
    made: Make, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node continues with its old state, and removes the incomplete one."""
    rng = random.Random(1)
    cluster = made(1, "hash", engine, "hash")
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    write(cluster, rng, 3)
    cluster.crash(2)
    while cluster.disks[1].group(1).first_index <= cluster.disks[2].group(1).last_index + 1:
        write(cluster, rng, 5)
    filled = DiskEngine.bulk_load
    room = random.Random(2)

    def fill(self: DiskEngine, batch: Iterable[Write]) -> None:
        if room.random() < 0.3:
            raise OSError(errno.ENOSPC, "No space left on device")
        filled(self, batch)

    def settle_full(_self: DiskEngine) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(DiskEngine, "bulk_load", fill)
    with monkeypatch.context() as full:
        full.setattr(DiskEngine, "finish_load", settle_full)
        cluster.start(2)
        cluster.run(30_000)
        assert cluster.nodes[2].hosted.installed_count == 0
    monkeypatch.setattr(DiskEngine, "bulk_load", filled)
    assert check_equal(cluster)
    cluster.run(10_000)
    assert len(list((cluster.path / "2" / engine / "1").iterdir())) == 1
    files = cluster.snapshot_files[2]
    assert not [name for name in files.names(Path("/snapshots")) if name.endswith(".new")]


@pytest.mark.campaign
def test_engine_on_disk_deletes_old_data_when_idle(made: Make) -> None:
    """Dropped data is deleted gradually, without further writes."""
    cluster = made(1, "btree", size=1)
    cluster.elect()
    for number in range(300):
        cluster.call(1, *([b"HSET", b"h%d" % key, b"f%d" % number, b"v"] for key in range(100)), write=True)
    checkpoint_now(cluster, 1)
    cluster.call(1, [b"FLUSHALL"], [b"SET", b"k", b"v"], write=True)
    checkpoint_now(cluster, 1)
    cluster.run(20_000)
    engine = cluster.nodes[1].replicas[1].applier.keyspace.engine
    assert isinstance(engine, DiskEngine)
    view = engine.store.view()
    assert len(list(view.range(b"", b"\xff"))) == 1
    view.close()
    assert cluster.nodes[1].idle


# ---- another engine than before ----


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("seed", seeds(1, 3))
def test_node_started_with_another_engine_keeps_its_data(made: Make, size: int, seed: int) -> None:
    """Between memory and disk, and between two engines on disk; also without peers."""
    rng = random.Random(seed)
    cluster = made(seed, "hash", size=size)
    cluster.elect()
    for engine in ("btree", "rocksdb", "hash", "rocksdb", "btree", "hash"):
        before = cluster.disks[1].group(1).first_index
        while cluster.disks[1].group(1).first_index == before:
            write(cluster, rng, 5)
        held = check_equal(cluster)
        cluster.run(1000)
        for number in list(cluster.nodes):
            cluster.crash(number)
        cluster.engines = (engine,)
        for number in cluster.disks:
            cluster.start(number)
            kinds = [path.name for path in (cluster.path / f"{number}").iterdir() if list(path.iterdir())]
            assert kinds == [engine] * (engine != "hash"), "the data of the old engine is still there"
        replica = cluster.nodes[1].replicas[1]
        assert replica.applier.applied_index > 0, "the node started with an empty state"
        assert not replica.raft.is_uninitialized
        cluster.elect()
        found = check_equal(cluster)
        lasting = {key for key, (record, _) in held.items() if record[:1] != b"T"}
        assert {key: found[key] for key in lasting} == {key: held[key] for key in lasting}


def test_initial_snapshot_of_an_engine_on_disk_is_removed_when_unneeded(made: Make) -> None:
    """It is as large as the keys, and useless once the log starts after it."""
    rng = random.Random(1)
    cluster = made(1, "hash", size=1)
    cluster.elect()
    while not cluster.disks[1].group(1).first_index > 1:
        write(cluster, rng, 5)
    cluster.run(1000)
    cluster.crash(1)
    cluster.engines = ("btree",)

    def files() -> list[str]:
        names = cluster.snapshot_files[1].names(Path("/snapshots"))
        return [name for name in names if name.startswith("00001-")]

    cluster.start(1)
    assert files()
    cluster.elect()
    for _ in range(100):
        write(cluster, rng, 5)
        if not files():
            break
    assert not files()
    held = check_equal(cluster)
    cluster.crash(1)
    cluster.start(1)
    cluster.elect()
    assert check_equal(cluster).keys() <= held.keys()


@pytest.mark.parametrize("size", [1, 3])
def test_damaged_state_of_another_engine_is_reported_and_kept(
    made: Make, size: int, caplog: pytest.LogCaptureFixture
) -> None:
    """With peers the node gets a snapshot.  A single node refuses to start."""
    rng = random.Random(1)
    cluster = made(1, "btree", size=size)
    cluster.elect()
    while not cluster.disks[1].group(1).first_index > 1:
        write(cluster, rng, 5)
    cluster.run(1000)
    cluster.crash(1)
    (path,) = (cluster.path / "1" / "btree" / "1").iterdir()
    (path / "damaged").write_text("it is damaged.\n")
    cluster.engines = ("rocksdb", "btree", "btree")
    if size == 1:
        with pytest.raises(CorruptionError, match="the entries in between are missing"):
            cluster.start(1)
    else:
        cluster.start(1)
        assert check_equal(cluster)
    assert "it is damaged. The data in engine btree of group 1 is lost" in caplog.text
    assert (cluster.path / "1" / "btree" / f"1{SUFFIX_DAMAGED}").exists()


def test_failed_conversion_changes_nothing(made: Make) -> None:
    """The node refuses to start with a reason, and the old engine still has its data."""
    rng = random.Random(1)
    cluster = made(1, "btree", size=1)
    cluster.elect()
    while not cluster.disks[1].group(1).first_index > 1:
        write(cluster, rng, 5)
    held = check_equal(cluster)
    cluster.crash(1)
    cluster.engines = ("hash",)
    files = cluster.snapshot_files[1]
    failing = Full(files)
    cluster.snapshot_files[1] = failing  # type: ignore[assignment]
    with pytest.raises(DirectoryError, match=r"No space left.*start with --engine btree again"):
        cluster.start(1)
    cluster.snapshot_files[1] = files
    cluster.start(1)
    cluster.elect()
    assert check_equal(cluster).keys() <= held.keys()


class Full:
    """A file system without space."""

    def __init__(self, files: object) -> None:
        self._files = files

    def write(self, *_args: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    def __getattr__(self, name: str) -> object:
        return getattr(self._files, name)


DIGEST = [b"REDRAFT", b"DIGEST"]


def test_digests_of_all_groups_are_made_at_once(made: Make) -> None:
    """A node writes one checkpoint at a time; the other groups' digests wait for theirs."""
    cluster = made(1, "btree", size=1, groups=4)
    cluster.elect()
    asked = [cluster.ask(1, DIGEST, write=True, group=group) for group in range(1, 5)]
    digests = cluster.nodes[1].snapshots.digests
    assert cluster.run(5000, until=lambda: all(digests.latest(group)[1] for group in range(1, 5)))
    assert all(request.replies for request in asked)
    assert BUSY not in {digests.latest(group)[1] for group in range(1, 5)}


def test_digests_of_all_engines_are_equal_during_writes(made: Make) -> None:
    """They show the state as of the entry, although a checkpoint takes a while; a second request waits."""
    cluster = made(2)
    cluster.elect()
    rng = random.Random(2)
    write(cluster, rng, 10)
    assert cluster.run(
        5000, until=lambda: all(node.snapshots.checkpoints.idle for node in cluster.nodes.values())
    )
    cluster.failing = {2, 3}
    requested = cluster.ask(1, DIGEST, write=True)
    cluster.run(100)
    write(cluster, rng, 5)
    cluster.failing = set()

    def latest() -> set[tuple[int, str]]:
        return {node.snapshots.digests.latest(1) for node in cluster.nodes.values()}

    assert cluster.run(5000, until=lambda: all(digest for _, digest in latest()))
    assert requested.replies is not None
    ((index, digest),) = latest()
    assert index == int(requested.replies[0][1:-2])
    assert digest != BUSY


def digesting(made: Make, kind: str) -> Mixed:
    """Return a node whose digest has the read view, and makes no progress."""
    cluster = made(3, kind, size=1, settings={"engine_memory_bytes": 1 << 20})
    cluster.elect()
    digests = cluster.nodes[1].snapshots.digests
    digests._hash_slice = lambda: None  # type: ignore[method-assign]
    cluster.call(1, DIGEST, write=True)
    assert cluster.run(5000, until=lambda: digests._builders[1].is_open)
    return cluster


def overwrite(cluster: Mixed) -> None:
    for _ in range(50):
        cluster.call(1, [b"SET", b"key", bytes(4000)], write=True)
    cluster.run(1000)


def test_log_is_compacted_during_a_digest(made: Make) -> None:
    """The memtable stays small, so only the log asks for a checkpoint."""
    cluster = digesting(made, "rocksdb")
    overwrite(cluster)
    assert cluster.disks[1].group(1).bytes < 100_000
    assert cluster.nodes[1].snapshots.digests.reads(1)


@pytest.mark.parametrize("kind", ["btree", "rocksdb"])
def test_digest_gives_way_to_a_checkpoint_without_room(made: Make, kind: str) -> None:
    cluster = digesting(made, kind)
    cluster.failing = {1}
    overwrite(cluster)
    assert cluster.nodes[1].snapshots.digests.latest(1)[1] == BUSY

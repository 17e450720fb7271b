"""Operations that last longer than the intervals around them end although clients keep writing."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from redraft.accel.scan import key_slot
from redraft.node.control import migration_driver
from redraft.node.requests.prefetcher import Prefetch
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import MIGRATION_BYTES_PER_S, MIGRATION_FLOOR_BYTES_PER_S
from redraft.node.runtime.questions import Question
from redraft.node.snapshots import snapshot_sender, snapshot_sources
from redraft.raft.messages import AppendEntries, AppendReply, InstallSnapshot
from redraft.replica.state.migration import slot_copier, write_history
from redraft.storage.engine import disk_engine
from redraft.storage.engine.store_reader import StoreReader
from redraft.storage.stores import btree
from redraft.topology.group_changes import CreateGroup
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.state import Place
from tests.rules import checks, cluster_rules
from tests.support.node.btree_clusters import Trees
from tests.support.node.engines import Mixed, check_equal
from tests.support.node.snapshots import led_where_it_belongs, lose_chunks, restarts, votes

SETTINGS = {"snapshot_log_bytes": 64 << 10, "log_tail_bytes": 8 << 10, "engine_memory_bytes": 64 << 10}
KEYS = 80
VALUE_BYTES = 4000
"""With a write in each tick, the log is cut three times a second."""
LONG_MS = 1500

Make = Callable[..., Mixed]


@pytest.fixture
def filled(tmp_path: Path) -> Iterator[Make]:
    """Creates a cluster that has KEYS keys; node 1 leads."""
    with ExitStack() as stack:

        def make(engine: str, kind: type[Mixed] = Mixed, size: int = 1, **settings: object) -> Mixed:
            cluster = kind(size=size, path=tmp_path, engines=(engine,), settings=SETTINGS | settings)
            stack.enter_context(closing(cluster))
            cluster.elect()
            led_where_it_belongs(cluster)
            commands = [[b"SET", b"%d" % key, bytes(VALUE_BYTES)] for key in range(KEYS)]
            cluster.call(1, *commands, write=True)
            return cluster

        yield make


def write(cluster: Mixed, duration_ms: float, until: Callable[[], object] = lambda: False) -> bool:
    """Overwrite a key in each tick; return whether `until` came to hold."""

    def step() -> bool:
        key = b"%d" % cluster.rng.randrange(KEYS)
        cluster.ask(1, [b"SET", key, cluster.rng.randbytes(VALUE_BYTES)], write=True)
        return bool(until())

    return cluster.run(duration_ms, until=step)


def add_replica(cluster: Mixed) -> int:
    new = cluster.join(1)
    cluster.change(1, Place(1, (1, new)))
    return new


def log_bytes(cluster: Mixed) -> int:
    return cluster.disks[1].group(1).bytes


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "phase"),
    [
        ("btree", "making"),
        ("rocksdb", "making"),
        ("btree", "sending"),
        ("rocksdb", "installing"),
    ],
)
def test_new_replica_needs_one_snapshot_however_long_a_phase_takes(
    filled: Make, monkeypatch: pytest.MonkeyPatch, engine: str, phase: str
) -> None:
    """Afterwards the log is cut again."""
    cluster = filled(engine, snapshot_bytes_per_s=128 << 10 if phase == "making" else 0)
    write(cluster, 1000)
    leader, sent, end_ms = cluster.nodes[1], set(), cluster.now + 3 * LONG_MS
    send = leader.links.send

    def delay(peer: int, group: int, message: object) -> None:
        if group == 1 and isinstance(message, InstallSnapshot):
            sent.add(message.index)
            if phase == "sending" and cluster.now < end_ms:
                return
        send(peer, group, message)

    monkeypatch.setattr(leader.links, "send", delay)
    new = add_replica(cluster)
    if phase == "installing":
        assert write(cluster, LONG_MS, lambda: 1 in cluster.nodes[new].replicas)
        with monkeypatch.context() as patch:
            patch.setattr(type(cluster.workers[new]), "step", _except_for(cluster.workers[new]))
            write(cluster, 2 * LONG_MS)
            assert cluster.nodes[new].snapshots.receiver.progress(1)
    assert write(cluster, 10_000, lambda: votes(cluster, new))
    assert (len(sent), restarts(cluster)) == (1, 0)
    assert write(cluster, 3000, lambda: log_bytes(cluster) < 2 * SETTINGS["snapshot_log_bytes"])
    assert len(check_equal(cluster)) == KEYS


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["hash", "btree"])
def test_follower_needs_one_snapshot_however_long_it_catches_up_afterwards(
    filled: Make, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    cluster = filled(engine, size=3, snapshot_bytes_per_s=1 << 20)
    cluster.crash(3)
    write(cluster, 2000)
    leader, late = cluster.nodes[1], cluster.start(3)
    assert write(cluster, 5000, lambda: leader.snapshots.sender.progress(1) or late.hosted.installed_count)
    send = leader.links.send
    with monkeypatch.context() as patch:
        patch.setattr(
            leader.links, "send", lambda *sent: (sent[0], type(sent[2])) == (3, AppendEntries) or send(*sent)
        )
        write(cluster, 3 * LONG_MS)
    check_equal(cluster)
    assert late.hosted.installed_count == 1


def _except_for(stalled: object) -> Callable[[object], bool]:
    step = type(stalled).step
    return lambda worker: worker is not stalled and step(worker)


@pytest.mark.parametrize(("setting", "remedy"), [(1 << 20, "log_bytes_max"), (1 << 30, "free disk space")])
def test_log_is_not_held_beyond_its_limit(
    filled: Make, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, setting: int, remedy: str
) -> None:
    """The snapshot starts over, says so, and arrives once the link allows."""
    monkeypatch.setattr("redraft.node.snapshots.log_compactor.PINNED_FACTOR", 0.25)
    cluster = filled("btree", log_bytes_max=setting)
    for node in cluster.nodes.values():
        node.room._log_bytes_max = 1 << 20
    is_lost, sizes = True, []
    lose_chunks(cluster, 1, lambda _message: is_lost)
    new = add_replica(cluster)
    assert write(cluster, 10_000, lambda: sizes.append(log_bytes(cluster)) or restarts(cluster))
    limit = (256 << 10) + KEYS * VALUE_BYTES
    assert 0.9 * limit < max(sizes) < 1.2 * limit
    assert log_bytes(cluster) < limit / 2
    assert f"group 1, node {new}: the snapshot starts over: the logs have outgrown" in caplog.text
    assert f"raise snapshot_bytes_per_s or {remedy}" in caplog.text
    is_lost = False
    assert write(cluster, 10_000, lambda: votes(cluster, new))


@pytest.mark.parametrize("engine", ["btree", "rocksdb"])
def test_snapshot_outlasts_an_election_that_its_leader_wins(filled: Make, engine: str) -> None:
    """The log is not cut while nobody leads."""
    cluster = filled(engine)
    leader, sent, indexes = cluster.nodes[1], set(), set()
    raft = leader.replicas[1].raft
    term = raft.term

    def is_lost(message: InstallSnapshot) -> bool:
        sent.add(message.size)
        indexes.add(message.index)
        return raft.term == term

    lose_chunks(cluster, 1, is_lost)
    new = add_replica(cluster)
    assert write(cluster, 5000, lambda: leader.snapshots.status(1)["snapshot_sending"])
    held_after = raft.log.first_index
    write(cluster, 1000)
    cluster.nodes[1].on_frame(new, 1, AppendReply(term + 1, False, 0, 0, 0))
    assert not leader.replicas[1].leads
    assert cluster.run(10_000, until=lambda: votes(cluster, new) or restarts(cluster))
    assert (len(sent), restarts(cluster)) == (1, 0)
    assert held_after <= min(indexes) + 1 < raft.last_index - 25


def test_no_snapshot_is_made_for_a_leader_that_has_died(filled: Make) -> None:
    """Its successor has never had a link to lose."""
    cluster = filled("btree", size=3)
    cluster.crash(1)
    assert cluster.run(5000, until=lambda: any(node.replicas[1].leads for node in cluster.nodes.values()))
    number = cluster.leader()
    for key in range(KEYS):
        cluster.call(number, [b"SET", b"%d" % key, bytes(VALUE_BYTES)], write=True)
        cluster.run(40)
        status = cluster.nodes[number].snapshots.status(1)
        assert (status["snapshot_making"], status["snapshot_sending"]) == (False, {})
    cluster.start(1)
    assert cluster.run(5000, until=lambda: cluster.nodes[1].hosted.installed_count)


def test_log_is_not_held_for_a_dead_follower(filled: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_sender, "ABSENCE_MS", LONG_MS)
    cluster = filled("hash")
    lose_chunks(cluster, 1, lambda _message: True)
    new, sender = add_replica(cluster), cluster.nodes[1].snapshots.sender
    assert write(cluster, 5000, lambda: sender.progress(1))
    cluster.crash(new)
    assert write(cluster, 2 * LONG_MS, lambda: restarts(cluster))
    assert not sender.progress(1)


def test_held_log_is_freed_on_a_full_disk(filled: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """The checkpoint that is tried again and again needs that room."""
    monkeypatch.setattr(snapshot_sender, "ABSENCE_MS", LONG_MS)
    cluster = filled("btree")
    lose_chunks(cluster, 1, lambda _message: True)
    new, leader = add_replica(cluster), cluster.nodes[1]
    assert write(cluster, 5000, lambda: leader.snapshots.sender.progress(1))
    write(cluster, 2 * LONG_MS)
    cluster.failing.add(1)
    assert write(cluster, 5000, lambda: leader.context.checkpoints_fail)
    held = log_bytes(cluster)
    cluster.crash(new)
    assert cluster.run(2 * LONG_MS, until=lambda: log_bytes(cluster) < held / 2)


def test_snapshot_gives_way_when_the_map_of_a_tree_is_full(
    filled: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No write is refused, and a later attempt has room."""
    monkeypatch.setattr(btree, "MAP_BYTES_MIN", 1 << 16)
    monkeypatch.setattr(btree, "MAP_FACTOR", 2)
    monkeypatch.setattr(snapshot_sources, "STEP_KEYS", 1)
    cluster = filled("btree", snapshot_bytes_per_s=128 << 10)
    cluster.engines = ("btree", "hash")
    new, context = add_replica(cluster), cluster.nodes[1].context
    assert write(cluster, 30_000, lambda: votes(cluster, new) or context.checkpoints_fail)
    assert not context.checkpoints_fail
    assert restarts(cluster)


def test_distant_learner_becomes_a_voter(filled: Make) -> None:
    """What it has confirmed is always more than a hundred entries behind."""
    cluster = filled("hash", snapshot_log_bytes=1 << 30)
    new = cluster.join(1)
    cluster.run(1000)
    node, late = cluster.nodes[new], []
    send = node.links.send
    node.links.send = lambda *sent: late.append(sent) if sent[1] == 1 else send(*sent)
    cluster.change(1, Place(1, (1, new)))
    for _ in range(25):
        replies = late.copy()
        late.clear()
        for number in range(100):
            cluster.ask(1, [b"SET", b"a", b"1"], write=True)
            cluster.settle()
            if number % 50 == 0:
                cluster.run(1)
        for reply in replies:
            send(*reply)
        if votes(cluster, new):
            return
    pytest.fail("the learner was not promoted")


def test_defrag_ends_although_garbage_keeps_coming(filled: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.storage.stores.btree.DELETED_KEYS_MAX", 4)
    cluster = filled("btree", Trees)
    defrag, fields = cluster.nodes[1].snapshots.defrag, [b"%d" % number * 70 for number in range(100)]

    def replace_hash() -> bool:
        if cluster.now % 200 == 0:
            cluster.ask(1, [b"DEL", b"h"], [b"HSET", b"h", *fields], write=True)
        return not defrag.progress.waiting

    write(cluster, 1000, lambda: replace_hash() and False)
    defrag.begin()
    assert write(cluster, 10_000, replace_hash)
    assert list(defrag.progress.sizes) == [1]
    cluster.run(50)  # the worker closes the old file


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_split_ends_although_writes_outrun_its_rate(filled: Make, engine: str) -> None:
    """The copy takes seconds, and checkpoints and compactions of both groups come in between."""
    cluster = filled(engine, snapshot_bytes_per_s=64 << 10)
    cluster.change(1, CreateGroup((1,)))
    cluster.change(1, BeginMigration(((0, 8191),), 1, 2))
    api = cluster.nodes[1].api
    assert not write(cluster, LONG_MS, lambda: not api.migrations)
    assert write(cluster, 30_000, lambda: not api.migrations)
    assert len(check_equal(cluster, 1)) + len(check_equal(cluster, 2)) == KEYS
    assert not restarts(cluster, LongOperation.MIGRATION)


def test_migration_ends_although_a_list_grows_faster_than_it_is_copied(
    filled: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At its usual pace the copier would follow the end of the list for ever."""
    monkeypatch.setattr(migration_driver, "IMPORT_KEYS", 20)
    cluster, pushes = filled("hash", snapshot_log_bytes=1 << 30), []
    cluster.call(1, [b"RPUSH", b"list", *[b"e"] * 1000], write=True)
    cluster.change(1, CreateGroup((1,)))
    cluster.change(1, BeginMigration(((key_slot(b"list"),) * 2,), 1, 2))

    def push() -> bool:
        pushes.append(cluster.ask(1, [b"RPUSH", b"list", *[b"e"] * 30], write=True))
        return not cluster.nodes[1].api.migrations

    assert cluster.run(15_000, until=push)
    pushed = sum(bool(each.replies) and each.replies[0].startswith(b":") for each in pushes)
    assert cluster.call(1, [b"LLEN", b"list"], write=False, group=2) == [b":%d\r\n" % (1000 + 30 * pushed)]


def test_last_imports_of_a_migration_keep_to_the_window(
    filled: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ACCEPT would time out behind a long queue of imports, in every attempt."""
    monkeypatch.setattr(migration_driver, "IMPORT_KEYS", 2)
    cluster, windows, send = filled("hash"), [], migration_driver.SlotMigration._send

    def observed(migration, *args, **options):
        if migration._phase is migration_driver.Phase.FROZEN:
            windows.append(len(migration._unanswered))
        return send(migration, *args, **options)

    def write_keys() -> bool:
        cluster.ask(1, *[[b"INCR", b"{a}%d" % each] for each in range(40)], write=True)
        return not cluster.nodes[1].api.migrations

    monkeypatch.setattr(migration_driver.SlotMigration, "_send", observed)
    cluster.change(1, CreateGroup((1,)))
    cluster.change(1, BeginMigration(((key_slot(b"a"),) * 2,), 1, 2))
    assert cluster.run(15_000, until=write_keys)
    assert max(windows) < migration_driver.IMPORTS_MAX < len(windows)


def test_migration_sends_one_batch_in_a_turn(filled: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise they would form one entry, and the target's clients would wait for all of them."""
    monkeypatch.setattr(migration_driver, "IMPORT_KEYS", 2)
    cluster = filled("hash", size=3)
    cluster.change(1, CreateGroup((2, 3, 1)))
    cluster.change(1, BeginMigration(((0, 16383),), 1, 2))
    with monkeypatch.context() as patch:  # Without answers, only ticks resume the migration.
        sent_ms = []
        patch.setattr(
            migration_driver,
            "Question",
            lambda *each, **options: (
                sent_ms.append(cluster.now) or Question(*each[:2], lambda _answer: None, **options)
            ),
        )
        assert cluster.run(5000, until=lambda: len(sent_ms) == migration_driver.IMPORTS_MAX)
    assert len(set(sent_ms)) == len(sent_ms)


def test_migration_gives_way_to_the_clients_and_voters_of_its_target(
    filled: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source has no clients, and its leader has no replica of the target."""
    cluster, slot = filled("hash", size=3, snapshot_bytes_per_s=64 << 10), key_slot(b"n")
    source = cluster.nodes[1]
    cluster.change(1, CreateGroup((2,)))
    cluster.change(1, BeginMigration(((slot, slot),), 1, 2))
    assert cluster.run(5000, until=lambda: not source.api.migrations)
    cluster.run(3000)
    monkeypatch.setattr(migration_driver, "IMPORT_KEYS", 1)
    monkeypatch.setattr(migration_driver, "KEY_COST_BYTES", 16 << 10)
    cluster.change(1, BeginMigration((((0, slot - 1), (slot + 1, 16383))), 1, 2))

    def rate_after(duration_ms: float, *, has_clients: bool) -> float:
        cluster.run(
            duration_ms,
            until=lambda: has_clients and not cluster.ask(2, [b"INCR", b"n"], write=True, group=2),
        )
        assert source.api.migrations
        cluster.run(500, until=lambda: not source.context.pacer.is_paused)
        return source.context.pacer.limit(pins_log=False, is_capped=False, is_migration=True)

    assert rate_after(2500, has_clients=False) == math.inf
    assert rate_after(4000, has_clients=True) == MIGRATION_BYTES_PER_S
    health = cluster.nodes[2].health
    monkeypatch.setattr(type(health), "is_lagging", property(lambda each: each is health, lambda *_: None))
    assert rate_after(5000, has_clients=True) == MIGRATION_FLOOR_BYTES_PER_S


def begin_slow_migration(cluster: Mixed) -> None:
    """Move all slots to group 2, which node 2 leads; return when half of the keys are there."""
    cluster.change(1, CreateGroup((2, 3, 1)))
    cluster.change(1, BeginMigration(((0, 16383),), 1, 2))
    status = cluster.nodes[1].migrations.status
    assert cluster.run(20_000, until=lambda: any(each["keys"] >= KEYS // 2 for each in status()))


@pytest.mark.slow
@checks(cluster_rules.RESUMED_COPY_MISSES_NO_WRITE)
@pytest.mark.parametrize(("engine", "lost"), [("hash", 1), ("rocksdb", 1), ("btree", 2)])
def test_migration_goes_on_where_it_was_when_a_leader_is_lost(filled: Make, engine: str, lost: int) -> None:
    """The source's or the target's, although every copied key is written all the time."""
    cluster = filled(engine, size=3, snapshot_bytes_per_s=64 << 10)
    cluster.call(1, *[[b"SET", b"{%d}counter" % key, b"0"] for key in range(KEYS)], write=True)
    begin_slow_migration(cluster)
    cluster.call(1, *[[b"INCR", b"{%d}counter" % key] for key in range(KEYS)], write=True)
    nodes = list(cluster.nodes.values())
    cluster.crash(lost)
    assert cluster.run(30_000, until=lambda: not cluster.nodes[3].api.migrations)
    assert sum(node.context.measurements.migrated_bytes for node in nodes) < 1.1 * KEYS * VALUE_BYTES
    assert not restarts(cluster, LongOperation.MIGRATION)
    counters = cluster.call(3, *[[b"GET", b"{%d}counter" % key] for key in range(KEYS)], write=False, group=2)
    assert counters == [b"$1\r\n1\r\n"] * KEYS
    assert cluster.nodes[cluster.leader(2)].replicas[2].applier.keyspace.key_count == 2 * KEYS


@pytest.mark.slow
def test_migration_that_copies_slots_again_says_so(
    filled: Make, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next leader remembers no writes, and one slot has changed."""
    monkeypatch.setattr(write_history, "HISTORY_BYTES_MAX", 0)
    cluster = filled("hash", size=3, snapshot_bytes_per_s=64 << 10)
    begin_slow_migration(cluster)
    first = min((b"%d" % key for key in range(KEYS)), key=key_slot)
    with monkeypatch.context() as patch:
        patch.setattr(migration_driver, "IMPORTS_MAX", 0)
        cluster.call(1, [b"DEL", first], write=True)
        cluster.crash(1)
    assert cluster.run(30_000, until=lambda: not cluster.nodes[3].api.migrations)
    assert restarts(cluster, LongOperation.MIGRATION) == 1
    assert "the copy of 1 slot of migration" in caplog.text
    assert cluster.call(3, [b"EXISTS", first], write=False, group=2) == [b":0\r\n"]


def test_migration_leaves_cold_reads_to_threads_and_fills_no_cache(
    filled: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Few trips fetch all slots, and the target looks up no key."""
    cluster = filled("btree")
    write(cluster, 100)
    cluster.run(2000)
    cluster.change(1, CreateGroup((1,)))
    fetch, trips, looked_up = Prefetch.fetch, [], []
    monkeypatch.setattr(StoreReader, "is_cold", True)
    monkeypatch.setattr(StoreReader, "_timed", None)
    monkeypatch.setattr(StoreReader, "get", lambda _reader, key: looked_up.append(key))
    monkeypatch.setattr(Prefetch, "fetch", lambda *each: trips.append(fetch(*each)))
    monkeypatch.setattr(slot_copier, "AHEAD_SLOTS", 16384)
    cluster.change(1, BeginMigration(((0, 16383),), 1, 2))
    assert cluster.run(10_000, until=lambda: not cluster.nodes[1].api.migrations)
    target = cluster.nodes[1].replicas[2].applier.keyspace
    assert target.key_count == KEYS
    assert 1 <= len(trips) <= 3
    assert not looked_up
    assert isinstance(target.engine, disk_engine.DiskEngine)
    assert not target.engine.table.cache_bytes()[1]


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [("btree", "rocksdb"), ("rocksdb", "hash")])
def test_node_catches_up_after_a_long_change_of_engine(filled: Make, old: str, new: str) -> None:
    """The log has been cut several times when it returns."""
    cluster = filled(old, size=3, snapshot_bytes_per_s=256 << 10)
    write(cluster, 500)
    cluster.crash(3)
    write(cluster, 1000)
    cluster.engines = (old, old, new)
    node, raft = cluster.start(3), cluster.nodes[1].replicas[1].raft
    assert write(cluster, 10_000, lambda: node.replicas[1].applier.applied_index >= raft.commit_index - 2)
    assert (node.hosted.installed_count, restarts(cluster)) == (1, 0)

"""The memory budget of a node: its groups share it by need, and it holds whatever they do."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import KIB, MIB
from redraft.base.system_memory import SystemMemory
from redraft.node.hosting import memtables
from redraft.node.hosting.replica_storage import MemoryStorage, ReplicaStorage
from redraft.node.memory import engine_caches, memory_budget
from redraft.node.memory.heap_feedback import CHECK_MS, INTERPRETER_BYTES, HeapFeedback
from redraft.node.runtime.scheduler import Scheduler
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.simulation.campaign import Failure, run_seeds
from redraft.simulation.checkers import progress
from redraft.simulation.runs.random_run import Kind, RunOptions
from redraft.simulation.workloads import long_operations
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Cached
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import Usage
from redraft.topology.cluster_map import Group
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.fake_heap import FakeHeap

BUDGET = 16 * MIB
VALUE = b"v" * (64 * KIB)


@dataclass
class Budgeted(Cluster):
    """Nodes with engines on disk, whose stores are in memory."""

    size: int = 1
    groups: int = 8

    def __post_init__(self) -> None:
        self.settings = {"engine": "rocksdb", "memory_budget": BUDGET, **self.settings}
        super().__post_init__()
        self.elect()
        self.node = self.nodes[1]

    def states(self, _number: int, _worker: Worker) -> ReplicaStorage:
        def make(group: Group, view: LogView) -> Applier:
            engine = DiskEngine(MemoryStore(), self.config.engine_memory_bytes)
            return Applier(Keyspace(engine, group.initial_slots, (0, 0, 0)), view)

        return MemoryStorage(make)

    def engine(self, group: int) -> DiskEngine:
        engine = self.node.replicas[group].applier.keyspace.engine
        assert isinstance(engine, DiskEngine)
        return engine

    def keys(self, group: int, number: int) -> list[bytes]:
        slots = set(self.node.replicas[group].group.initial_slots)
        keys = (key for n in count() if key_slot(key := b"%d" % n) in slots)
        return [next(keys) for _ in range(number)]

    def write(self, group: int, keys: list[bytes]) -> None:
        for at in range(0, len(keys), 4):
            commands = [[b"SET", key, VALUE] for key in keys[at : at + 4]]
            assert set(self.call(1, *commands, write=True, group=group)) == {b"+OK\r\n"}

    def read(self, group: int, keys: list[bytes]) -> None:
        for key in keys:
            assert self.call(1, [b"STRLEN", key], write=False, group=group) == [b":%d\r\n" % len(VALUE)]

    def configure(self, **settings: object) -> None:
        self.node.api.reconfigure(self.node.context.config.changed(**settings))

    @property
    def used(self) -> int:
        return sum(self.node.memory.parts().values())


@pytest.mark.slow
def test_all_groups_together_stay_within_the_budget() -> None:
    """With more data than that, which can all be read; a lower budget holds at once too."""
    cluster = Budgeted(settings={"memory_budget": 2 * BUDGET})
    keys = {group: cluster.keys(group, 80) for group in range(1, 9)}
    for group, of_group in keys.items():
        cluster.write(group, of_group)
        cluster.run(20)
        assert cluster.used <= 2 * BUDGET
    cluster.configure(memory_budget=BUDGET)
    for group, of_group in keys.items():
        cluster.read(group, of_group)
        cluster.run(20)
        assert cluster.used <= BUDGET


def test_block_cache_grows_with_the_keys_and_yields_to_clients(monkeypatch) -> None:
    class FullCache:
        bytes = 0

        def limit(self, bytes_max: int) -> None:
            self.bytes = bytes_max

    monkeypatch.setattr(memory_budget, "BLOCK_CACHE_BYTES_PER_KEY", MIB)
    cluster, blocks = Budgeted(groups=1), FullCache()
    memory = cluster.node.memory
    memory.attach(lambda: memory.system, FakeHeap(), log_cache=memory_budget.NoCache(), block_cache=blocks)
    least, sizes = blocks.bytes, []
    for keys in (1, 4, 20):  # The meta group has one more.
        cluster.write(1, cluster.keys(1, keys))
        memory.review()
        sizes.append(blocks.bytes)
    assert sizes == pytest.approx([least, 5 * MIB, 2 * least], rel=0.1)
    monkeypatch.setattr(cluster.node.context.clients, "held_bytes", BUDGET * 3 // 4)
    memory.review()
    assert blocks.bytes <= least


def test_largest_memtable_is_written_first_and_as_late_as_possible() -> None:
    """One busy group gets half of the memtables' share, far more than its eighth."""
    cluster = Budgeted()
    cluster.write(2, cluster.keys(2, 4))
    largest = 0
    for key in cluster.keys(1, 120):
        cluster.write(1, [key])
        largest = max(largest, cluster.engine(1).dirty_bytes)
    assert BUDGET // 6 < largest < BUDGET // 4
    assert cluster.engine(1).durable_index
    assert not cluster.engine(2).durable_index


@pytest.mark.parametrize(("tree_bytes", "memtable_bytes"), [(BUDGET // 4, 3.5 * MIB), (BUDGET, 2 * MIB)])
def test_memtables_stay_small_if_their_pages_would_not_fit(monkeypatch, tree_bytes, memtable_bytes) -> None:
    monkeypatch.setattr(MemoryStore, "usage", lambda *_: Usage(0, copied_bytes=tree_bytes))
    cluster, largest = Budgeted(settings={"engine": "btree"}), 0
    cluster.node.memory.review()
    for key in cluster.keys(1, 120):
        cluster.write(1, [key])
        largest = max(largest, cluster.engine(1).dirty_bytes)
    assert largest == pytest.approx(memtable_bytes, rel=0.25)


def test_pools_of_all_stores_share_one_limit(monkeypatch) -> None:
    pools, write = {}, MemoryStore.write

    def fill_pool(store, batch):
        pools[store] = BUDGET // 5
        write(store, batch)

    monkeypatch.setattr(MemoryStore, "write", fill_pool)
    monkeypatch.setattr(MemoryStore, "usage", lambda store, _: Usage(0, pooled_bytes=pools.get(store, 0)))
    monkeypatch.setattr(MemoryStore, "recover", lambda store, _, frees_pool: frees_pool and pools.pop(store))
    cluster = Budgeted(settings={"engine": "btree"})
    for group in range(1, 6):
        cluster.write(group, cluster.keys(group, 120))
        cluster.run(20)
        assert cluster.engine(group).durable_index
    assert len(pools) == 2


def test_idle_group_gives_its_cache_to_a_busy_one() -> None:
    """Both have read more than fits."""
    cluster = Budgeted()
    first, second = cluster.keys(1, 160), cluster.keys(2, 160)
    cluster.write(2, second)
    cluster.write(1, first)
    cluster.read(1, first)
    assert cluster.engine(1).cached_bytes()[Cached.KEYS] > BUDGET // 3
    cluster.read(2, second * 3)
    assert cluster.engine(2).cached_bytes()[Cached.KEYS] > BUDGET // 3
    assert cluster.engine(1).cached_bytes()[Cached.KEYS] < BUDGET // 8


def test_written_collections_are_evicted_by_way_of_a_checkpoint() -> None:
    """A single write keeps a whole collection in the cache until then."""
    cluster = Budgeted(settings={"memory_budget": 8 * BUDGET, "snapshot_log_bytes": MIB})
    keys = {group: cluster.keys(group, 1)[0] for group in range(1, 9)}
    for group, key in keys.items():
        cluster.call(1, *([b"RPUSH", key, VALUE] for _ in range(48)), write=True, group=group)
        cluster.node.snapshots.checkpoints.request(group)
        cluster.run(100)
        cluster.call(1, [b"RPUSH", key, b"last"], write=True, group=group)
    assert cluster.node.memory.parts()["collections"] > BUDGET
    cluster.configure(memory_budget=BUDGET)
    cluster.run(2000)
    assert cluster.used <= BUDGET
    for group, key in keys.items():
        assert cluster.call(1, [b"LINDEX", key, b"48"], write=False, group=group) == [b"$4\r\nlast\r\n"]


def test_apply_waits_while_checkpoints_fall_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    """First only in the group that fills the memory; all goes on when the disk does."""
    cluster = Budgeted()
    with monkeypatch.context() as patch:
        patch.setattr(Worker, "step", lambda _worker: False)
        requests = []
        for key in cluster.keys(1, 130):
            requests.append(cluster.ask(1, [b"SET", key, VALUE], write=True))
            cluster.run(20)
        assert requests[-1].replies is None
        assert cluster.node.memory.parts()["memtables"] < BUDGET // 2
        cluster.write(2, cluster.keys(2, 1))
        for group in range(3, 9):
            keys = cluster.keys(group, 20)
            requests += [cluster.ask(1, [b"SET", key, VALUE], write=True, group=group) for key in keys]
            cluster.run(20)
        assert cluster.node.memory.parts()["memtables"] < BUDGET // 2 + 2 * MIB
        assert all(cluster.engine(group).write_stalled for group in range(1, 9))
    assert cluster.run(1500, until=lambda: all(each.replies == [b"+OK\r\n"] for each in requests))


def test_writes_slow_down_instead_of_stopping_during_a_long_checkpoint(monkeypatch) -> None:
    """Without that, the first writes would take all the room, and the next one would wait to the end."""
    monkeypatch.setattr(memtables, "RELEASED_BYTES_PER_MS", KIB)
    cluster = Budgeted(groups=1)
    monkeypatch.setattr(Worker, "step", lambda _worker: False)
    keys, until_ms = iter(cluster.keys(1, 130)), cluster.node.context.now_ms() + 5000
    while cluster.node.context.now_ms() < until_ms:
        request = cluster.ask(1, [b"SET", next(keys), VALUE], write=True)
        assert cluster.run(1000, until=lambda request=request: request.replies is not None)


def test_unanswered_writes_stop_the_reading_of_clients() -> None:
    """Also those that are in the log already."""
    cluster = Budgeted()
    assert cluster.run(5000, until=lambda: not cluster.node.api.overloaded)
    for group in range(1, 9):
        for key in cluster.keys(group, 20):
            cluster.ask(1, [b"SET", key, VALUE], write=True, group=group)
    assert not cluster.node.api.overloaded
    cluster.node.flush()
    assert cluster.node.api.overloaded
    assert cluster.run(1000, until=lambda: not cluster.node.api.overloaded)


def test_engine_memory_bytes_gives_each_group_its_own_limits() -> None:
    """Whatever the budget is."""
    cluster = Budgeted(settings={"engine_memory_bytes": 12 * MIB})
    keys = cluster.keys(1, 200)
    cluster.write(1, keys[:180])
    assert cluster.engine(1).dirty_bytes > 11 * MIB
    assert cluster.engine(1).stall_bytes == 24 * MIB
    cluster.write(1, keys[180:])
    assert cluster.engine(1).durable_index


def test_memtables_do_not_reach_maxmemory() -> None:
    """Without eviction it counts what is not on disk yet, and would refuse writes."""
    cluster = Budgeted(settings={"memory_budget": 1024 * MIB, "maxmemory": 10 * MIB})
    cluster.write(1, cluster.keys(1, 240))


def test_log_grows_with_its_memtable_but_not_with_overwrites() -> None:
    """Up to four times `snapshot_log_bytes`."""
    settings = {"memory_budget": 1024 * MIB, "snapshot_log_bytes": MIB, "log_tail_bytes": 0}
    cluster = Budgeted(settings=settings)
    keys = cluster.keys(2, 72)
    cluster.write(1, cluster.keys(1, 1) * 24)
    cluster.write(2, keys[:48])
    cluster.run(1500)
    assert cluster.engine(1).durable_index
    assert not cluster.engine(2).durable_index
    cluster.write(2, keys[48:])
    assert cluster.run(1500, until=lambda: cluster.engine(2).durable_index > 0)


def test_followers_that_lack_entries_share_one_window() -> None:
    """Each of the leaders' groups would send `inflight_bytes_max` to a node that comes back."""
    cluster = Budgeted(size=3, groups=12)
    cluster.crash(3)
    for group in range(1, 13):
        cluster.write(group, cluster.keys(group, 1))
    cluster.run(100)
    led = [replica.raft for replica in cluster.node.replicas.values() if replica.leads]
    assert len(led) >= 4
    assert sum(raft.options.inflight_bytes_max for raft in led) <= BUDGET // 8
    back = cluster.start(3)
    assert cluster.run(
        5000, until=lambda: all(back.replicas[g].applier.keyspace.key_count for g in range(1, 13))
    )


def test_growth_of_the_heap_beyond_the_budget_is_withheld() -> None:
    """Not free pages, and not again while the heap stays as it is; room gives it back."""
    heap, times = FakeHeap(), count(0, CHECK_MS)
    feedback = HeapFeedback(heap, Scheduler(float), {}, used_bytes=int, resident_bytes_max=int)
    limit = BUDGET + INTERPRETER_BYTES
    heap.size, heap.free = limit, 8 * MIB
    assert not feedback.check(next(times), BUDGET)
    heap.size += 2 * MIB
    assert feedback.check(next(times), BUDGET)
    assert feedback.withheld_bytes == 2 * MIB
    assert not any(feedback.check(next(times), BUDGET) for _ in range(10))
    assert MIB < feedback.withheld_bytes < 2 * MIB
    heap.size += BUDGET
    feedback.check(next(times), BUDGET)
    assert feedback.withheld_bytes == BUDGET // 2
    heap.size = INTERPRETER_BYTES
    for _ in range(4):
        feedback.check(next(times), BUDGET)
    assert not feedback.withheld_bytes


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 12))
def test_simulated_run_with_a_tiny_budget(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Evictions, stalls and small windows meet all faults."""
    monkeypatch.setattr(SystemMemory, "budget", lambda _self, _setting, _processes=1: 16 * KIB)
    monkeypatch.setattr(memory_budget, "WINDOW_BYTES_MIN", KIB)
    monkeypatch.setattr(engine_caches, "EVICTED_BYTES_MIN", 100)
    monkeypatch.setitem(long_operations.SETTINGS, "engine_memory_bytes", 0)
    # A checkpoint begins once per tick, and frees room for only a few entries.  A replica on disk thus
    # applies about 60 entries a second, and can end a run thousands of entries behind a leader in memory.
    monkeypatch.setattr(progress, "CONVERGED_MS", 120_000)
    options = RunOptions(kind=Kind.LONG if seed % 4 else None)  # the kind that has engines on disk
    for result in run_seeds(range(seed, seed + 1), options, jobs=1):
        assert not isinstance(result, Failure), f"seed {seed}: {result.what}"

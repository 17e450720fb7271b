"""Clusters in memory whose nodes use different engines."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from redraft.node.hosting.engine_conversion import convert_engines
from redraft.node.hosting.replica_storage import DiskStorage, MemoryStorage, ReplicaStorage
from redraft.node.node import Node
from redraft.replica.replica import Replica
from redraft.storage.engine.value_record import collection_id
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores import registry, rocksdb_compaction
from redraft.storage.stores.disk_store import DiskStore
from tests.support.node.cluster_in_memory import Cluster
from tests.support.storage.engines import nonempty_slots

SETTINGS = {
    "snapshot_log_bytes": 64 * 1024,
    "log_tail_bytes": 8 * 1024,
    "engine_memory_bytes": 64 * 1024,
}
OPEN: dict[str, Callable[[Path], DiskStore]] = {kind: registry.opener(kind) for kind in registry.STORES}


@dataclass
class Mixed(Cluster):
    """A cluster in one process whose nodes use the given engines.  A crash closes their stores."""

    path: Path = Path("/nowhere")
    engines: tuple[str, ...] = ("hash", "btree", "rocksdb")

    def __post_init__(self) -> None:
        self.kept: dict[int, DiskStorage] = {}
        self.failing: set[int] = set()
        """Nodes whose disk is full."""
        self.new_stores_fail = True
        """Whether that also holds for the stores that they open from now on."""
        super().__post_init__()

    def states(self, number: int, worker: Worker) -> ReplicaStorage:
        kind = self.engine_of(number)
        if kind == "hash":
            return MemoryStorage()

        def open_store(path: Path) -> DiskStore:
            store = OPEN[kind](path)
            write, may_fail = store.write, self.new_stores_fail

            def full(batch: object) -> None:
                if may_fail and number in self.failing:
                    raise OSError(errno.ENOSPC, "No space left on device")
                write(batch)  # type: ignore[arg-type]

            return Wrapped(store, full)

        path = self.path / f"{number}" / kind
        self.kept[number] = DiskStorage(
            path, open_store, worker, memory_bytes=self.config.engine_memory_bytes
        )
        return self.kept[number]

    def engine_of(self, number: int) -> str:
        return self.engines[(number - 1) % len(self.engines)]

    def boot(self, number: int) -> Node:
        with closing(Worker(threaded=False)) as worker:
            store = SnapshotStore(Path("/snapshots"), self.snapshot_files[number], worker)
            dropped = self.memories[number].dropped
            convert_engines(self.path / f"{number}", self.engine_of(number), store, dropped)
        return super().boot(number)

    def crash(self, number: int) -> None:
        super().crash(number)
        if number in self.kept:
            self.kept.pop(number).close()

    def close(self) -> None:
        for number in list(self.kept):
            self.kept.pop(number).close()


class Wrapped:
    """A store that passes its batches to a function."""

    def __init__(self, store: DiskStore, write: Callable[[object], None]) -> None:
        self._store = store
        self.write = write

    def __getattr__(self, name: str) -> object:
        return getattr(self._store, name)


Make = Callable[..., Mixed]


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Make]:
    """Creates clusters, and closes their stores afterwards."""
    with ExitStack() as stack:

        def make(seed: int, *engines: str, **others: object) -> Mixed:
            print("seed", seed)
            settings = SETTINGS | others.pop("settings", {})  # type: ignore[operator]
            cluster = Mixed(
                seed=seed,
                path=tmp_path,
                settings=settings,
                engines=engines or Mixed.engines,
                **others,  # type: ignore[arg-type]
            )
            stack.callback(cluster.close)
            return cluster

        yield make


@pytest.fixture
def compactions_keep_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs RocksDB's manual compactions between ticks.  The cluster's clock could outrun their thread."""
    queued: list[rocksdb_compaction.Compactions] = []

    def settle(cluster: Mixed, *until: Callable[[], bool]) -> None:
        while queued:
            if not queued[0].step():
                del queued[0]
        Cluster.settle(cluster, *until)

    monkeypatch.setattr(rocksdb_compaction, "_THREAD", SimpleNamespace(add=queued.append))
    monkeypatch.setattr(Mixed, "settle", settle)


def contents(replica: Replica) -> dict[object, object]:
    """All keys of a replica with their records and members, without the ids of collections."""
    engine = replica.applier.keyspace.engine
    found: dict[object, object] = {}
    for slot in nonempty_slots(replica.applier.keyspace):
        for key, record in engine.items(slot):
            number = collection_id(record)
            found[slot, key] = record, engine.members(slot, number).range() if number else None
    return found


def in_step(cluster: Cluster) -> bool:
    """Whether all replicas have applied all entries."""
    replicas = [replica for node in cluster.nodes.values() for replica in node.replicas.values()]
    reached: dict[int, set[tuple[int, int]]] = {}
    for each in replicas:
        reached.setdefault(each.group.group_id, set()).add((each.applier.applied_index, each.raft.last_index))
    return all(len(each) == 1 for each in reached.values()) and not any(
        each.raft.is_uninitialized for each in replicas
    )


def check_equal(cluster: Cluster, group: int = 1) -> dict[object, object]:
    """Wait until all replicas are up to date, and assert that they are equal."""
    assert cluster.run(60_000, until=lambda: in_step(cluster)), "the replicas never caught up"
    replicas = {
        number: node.replicas[group] for number, node in cluster.nodes.items() if group in node.replicas
    }
    found = {number: contents(replica) for number, replica in replicas.items()}
    counted = {number: replica.applier.keyspace.counts for number, replica in replicas.items()}
    first = min(found)
    for number, held in found.items():
        assert held == found[first], f"nodes {first} and {number} differ"
        assert counted[number] == counted[first]
        next_ms = replicas[number].applier.keyspace.next_deadline_ms()
        assert next_ms == replicas[first].applier.keyspace.next_deadline_ms()
    return found[first]

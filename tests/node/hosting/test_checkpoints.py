"""Engines on disk in a node: the log is compacted after their checkpoints."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

import pytest

from redraft.node.hosting.replica_storage import DiskStorage, ReplicaStorage
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.btree import BTreeStore
from tests.support.campaign import first_then_slow
from tests.support.node.cluster_in_memory import Cluster


@dataclass
class OnDisk(Cluster):
    """A cluster whose nodes keep their keys in B+ trees."""

    path: Path = field(default_factory=Path)

    def states(self, number: int, worker: Worker) -> ReplicaStorage:
        """Return storage in a directory of the node's own."""
        path = self.path / str(number)
        return DiskStorage(path, BTreeStore, worker, memory_bytes=self.config.engine_memory_bytes)


@pytest.mark.parametrize("memory", first_then_slow(["64kb", "32mb"]))
def test_log_is_compacted_after_checkpoints(tmp_path: Path, memory: str) -> None:
    """Also when they are written only because an engine has much in memory."""
    kilobytes = 64 if memory == "64kb" else 32 * 1024
    settings = {
        "engine": "btree",
        "engine_memory_bytes": kilobytes * 1024,
        "snapshot_log_bytes": 256 * 1024,
        "log_tail_bytes": 0,
    }
    cluster = OnDisk(settings=settings, path=tmp_path)
    cluster.elect()
    for number in range(500):
        cluster.call(1, [b"SET", b"key:%d" % number, b"v" * 4000], write=True)
    cluster.run(3000)
    for node in cluster.nodes.values():
        replica = node.replicas[1]
        engine = replica.applier.keyspace.engine
        assert isinstance(engine, DiskEngine)
        assert engine.durable_index > 100
        assert replica.raft.log.bytes < 1024 * 1024, "the log is never cut"
        assert replica.raft.log.first_index > 100

"""Engines on disk in a node: the log is compacted after their checkpoints."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.storage.engine.disk_engine import DiskEngine
from tests.support.campaign import first_then_slow
from tests.support.node.btree_clusters import OnDisk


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

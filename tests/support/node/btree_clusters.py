"""Clusters in memory whose nodes keep their keys in B+ trees."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from redraft.node.hosting.replica_storage import DiskStorage, ReplicaStorage
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores import btree
from redraft.storage.stores.btree import BTreeStore
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Mixed


@dataclass
class OnDisk(Cluster):
    """A cluster whose nodes keep their keys in B+ trees."""

    path: Path = field(default_factory=Path)

    def states(self, number: int, worker: Worker) -> ReplicaStorage:
        """Return storage in a directory of the node's own."""
        path = self.path / str(number)
        return DiskStorage(path, BTreeStore, worker, memory_bytes=self.config.engine_memory_bytes)


class Trees(Mixed):
    def states(self, number: int, worker: Worker) -> ReplicaStorage:
        self.kept[number] = DiskStorage(
            self.path / f"{number}/btree", btree.BTreeStore, worker, memory_bytes=1 << 16
        )
        return self.kept[number]

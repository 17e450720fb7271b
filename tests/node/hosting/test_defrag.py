"""Defragmenting between writes, with failures."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from redraft.node.runtime.disk_room import DiskRoom
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores import btree
from tests.support.node.btree_clusters import Trees
from tests.support.node.cluster_in_memory import leave_room
from tests.support.node.engines import SETTINGS, contents, in_step


@pytest.mark.parametrize("trouble", ["write", "view", "crash", "space"])
def test_defrag_keeps_the_replica_equal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    """Whatever happens between the copy and the switch; no copy is left."""
    if trouble == "space":
        monkeypatch.setattr(btree.BTreeStore, "copy_bytes", 1 << 60)
    with closing(Trees(path=tmp_path, engines=("btree",), settings=SETTINGS)) as cluster:
        cluster.elect()
        cluster.call(1, [b"SET", b"before", b"1"], write=True)
        node, held = cluster.nodes[2], []
        defrag, engine = node.snapshots.defrag, node.replicas[1].applier.keyspace.engine
        submit, run_next, copies = Worker.submit, node.snapshots.checkpoints.run_next, []
        node.snapshots.checkpoints.run_next = lambda job, done: copies.append(job) or run_next(job, done)

        def hold_end_of_copy(worker, job, done, **lane) -> None:
            is_first_copy = job in copies and not held
            submit(
                worker,
                job,
                (lambda error: held.append(partial(done, error))) if is_first_copy else done,
                **lane,
            )

        monkeypatch.setattr(Worker, "submit", hold_end_of_copy)
        defrag.begin()
        assert cluster.run(5000, until=lambda: bool(held))
        cluster.call(1, [b"SET", b"meanwhile", b"2"], write=True)
        assert cluster.run(5000, until=lambda: in_step(cluster))
        node.snapshots.checkpoints.begin(node.replicas[1])
        cluster.run(100)
        if trouble == "view":
            engine.open_read_view()
        if trouble != "crash":
            held[0]()
            assert bool(defrag.progress.sizes) == (trouble == "write")
            engine.close_read_view()
            assert cluster.run(5000, until=lambda: not defrag.progress.waiting)
            assert bool(defrag.progress.failures) == (trouble == "space")
            assert cluster.run(5000, until=lambda: not cluster.workers[2].busy and not engine.checkpointing)
        cluster.crash(2)
        cluster.start(2)
        assert cluster.run(5000, until=lambda: in_step(cluster))
        kept = contents(cluster.nodes[2].replicas[1])
        assert len(kept) == 2
        assert kept == contents(cluster.nodes[1].replicas[1])
        assert not list(tmp_path.rglob(btree.NEW))


def test_short_node_shrinks_a_file_of_free_pages_once_the_copy_fits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Trees(path=tmp_path, engines=("btree",), settings=SETTINGS)) as cluster:
        cluster.elect()
        node, keys = cluster.nodes[2], [b"%d" % number for number in range(60)]
        store = node.replicas[1].disk.store
        cluster.call(1, *([b"SET", key, bytes(60_000)] for key in keys), write=True)
        assert cluster.run(5000, until=lambda: store.file_bytes > 3 << 20)
        cluster.call(1, [b"DEL", *keys], write=True)
        for room, lendable in (1 << 30, 1 << 30), (0, 0):
            monkeypatch.setattr(DiskRoom, "lendable", lendable)
            leave_room(node, room)
            assert not cluster.run(3000, until=lambda: node.snapshots.defrag.progress.is_begun)
        monkeypatch.setattr(DiskRoom, "lendable", 1 << 20)
        assert cluster.run(5000, until=lambda: store.file_bytes < 1 << 20)
        assert cluster.run(5000, until=lambda: not cluster.workers[2].busy)

"""Engines on a disk that loses unsynced data: the newest complete state is found."""

from __future__ import annotations

import errno
import random
import shutil
from pathlib import Path

import pytest

from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.stores import registry
from tests.node.hosting.replica_storage_load import (
    GROUP,
    SLOTS,
    Model,
    engine_of,
    freeze,
    opened,
    worked,
)
from tests.support.storage.lossy_disk import Disk
from tests.support.storage.power_cuts import CUTS, SEED, check_recording, cut_everywhere
from tests.support.storage.syscall_recorder import compiled, record

ROUNDS = 2


class Marks:
    """The entries as of which the state may be after a power failure."""

    def __init__(self, index: int) -> None:
        self._written = index or None
        self.allowed: set[int | None] = {self._written}

    def take(self, text: str) -> None:
        """Process a mark of the load."""
        what, _, index = text.partition(" ")
        if what == "begun":
            self.allowed.add(int(index))
        elif what == "written":
            self._written = int(index)
            self.allowed = {self._written}
        else:
            self.allowed.add(None)  # what takes its place is in the snapshot


@pytest.mark.parametrize("kind", registry.STORES)
@pytest.mark.slow
def test_power_cut_leaves_the_newest_checkpoint(kind: str, tmp_path: Path) -> None:
    """The state is complete, or missing while a snapshot replaces it, and can be used."""
    print("seed", SEED)
    rng = random.Random(SEED)
    library = compiled(tmp_path)
    model = Model(SEED)
    models: dict[int | None, Model] = {None: model.copy()}
    for index in range(1, 2000):
        model.step(index)
        models[index] = model.copy()
    root = tmp_path / "node"
    root.mkdir()
    first = 0
    for number in range(ROUNDS):
        disk, marks = Disk(root), Marks(first)
        calls = record(
            library, root, "tests.node.hosting.replica_storage_load", kind, str(root), str(SEED), str(first)
        )
        next_root = tmp_path / f"next-{number}"
        kept: list[int] = []

        def check(
            path: Path, marks: Marks = marks, next_root: Path = next_root, kept: list[int] = kept
        ) -> None:
            keeps = not kept or rng.random() < 20 / CUTS
            if keeps:
                shutil.rmtree(next_root, ignore_errors=True)
                shutil.copytree(path, next_root)
            index = check_states(kind, path, marks, models)
            if keeps:
                kept.append(index or 0)

        cut_everywhere(disk, calls, CUTS // 4, rng, marks.take, check)
        check_recording(disk)
        root, first = next_root, kept[-1]


def check_states(kind: str, path: Path, marks: Marks, models: dict[int | None, Model]) -> int | None:
    """Assert that the state found is an allowed one and can be used.  Returns its entry."""
    states, worker, applier, index = opened(kind, path)
    assert index in marks.allowed
    engine = engine_of(applier)
    check_engine(engine, models[index])
    if index is not None:
        check_capture(engine, models[index])
    worked(worker)
    engine.put(1, b"more", b"record")
    freeze(applier, 5000)
    engine.write_checkpoint()
    engine.finish_checkpoint()
    while engine.collect_garbage():
        pass
    states.close()
    states, worker, applier, found = opened(kind, path)
    assert found == 5000
    assert engine_of(applier).get(1, b"more") == b"record"
    engine_of(applier).delete(1, b"more")
    check_engine(engine_of(applier), models[index])
    (generation,) = (path / "engine" / kind / "1").iterdir()
    assert generation.name.isdecimal()
    states.close()
    return index


def check_engine(engine: DiskEngine, model: Model) -> None:
    """Assert that an engine and a model have the same content."""
    for slot in SLOTS:
        keys = {key: record for (of, key), record in model.keys.items() if of == slot}
        assert dict(engine.items(slot)) == keys
        assert engine.slot_size(slot) == len(keys)
    for number, (slot, members) in model.members.items():
        assert engine.members(slot, number).range() == sorted(members.items())


def check_capture(engine: DiskEngine, model: Model) -> None:
    """Assert that a snapshot of the engine has exactly that content."""
    found: dict[tuple[int, int, bytes], bytes] = {}
    captured = engine.open_read_view()
    while runs := captured.read(1000):
        for run in runs:
            found |= {
                (run.slot, run.id, key): record for key, record in zip(run.keys, run.records, strict=True)
            }
    engine.close_read_view()
    expected = {(slot, 0, key): record for (slot, key), record in model.keys.items()}
    for number, (slot, members) in model.members.items():
        expected |= {(slot, number, name): value for name, value in members.items()}
    assert found == expected


@pytest.mark.parametrize("kind", registry.STORES)
def test_state_in_an_unsynced_directory_is_not_used(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the directory cannot be synced, opening the state fails and leaves nothing behind."""

    def failing(_files: object, _path: Path) -> None:
        raise OSError(errno.EIO, "Input/output error")

    states, worker, _applier, _index = opened(kind, tmp_path)
    with monkeypatch.context() as broken:
        broken.setattr("redraft.storage.snapshot.file_tree.OsFileTree.sync_directory", failing)
        with pytest.raises(OSError, match="Input/output error"):
            states.stage(GROUP, MemoryLog())
    worked(worker)
    assert [path.name for path in (tmp_path / "engine" / kind / "1").iterdir()] == ["1"]
    states.close()
    worker.close()

"""Stores on a disk that loses unsynced data: after a power cut every written batch is complete."""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from redraft.storage.stores import registry
from tests.rules import checks, storage_rules
from tests.storage.engine.power_cut_checks import END, LOAD, Marks, check_store
from tests.storage.engine.power_cut_workload import (
    BATCHES,
    DELETED,
    FILLED,
    HALVED_BATCHES,
    NUMBER,
    Items,
    applied,
    batch_of,
    filled_of,
)
from tests.support.storage.lossy_disk import Disk
from tests.support.storage.power_cuts import CUTS, SEED, check_recording, cut_everywhere
from tests.support.storage.syscall_recorder import compiled, record

ROUNDS = 3


@pytest.fixture(params=registry.STORES)
def kind(request: pytest.FixtureRequest) -> str:
    """The name of each kind of store."""
    return str(request.param)


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The compiled recorder."""
    return compiled(tmp_path_factory.mktemp("recorder"))


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """A directory for a store, which exists durably."""
    path = tmp_path / "store"
    path.mkdir()
    return path


@pytest.mark.slow
def test_power_cut_keeps_every_written_batch(kind: str, library: Path, root: Path) -> None:
    """The store has every batch whose `write` returned, and all or nothing of the next.

    Then it continues from there.
    """
    print("seed", SEED)
    rng = random.Random(SEED)
    history: list[Items] = [{}]
    for seed in range(SEED, SEED + ROUNDS):
        first = len(history)
        disk = Disk(root)
        calls = record(library, root, LOAD, "write", kind, str(root), str(seed), str(first))
        for number in range(first, first + BATCHES):
            history.append(applied(history[-1], batch_of(seed, number)))
        next_root = root.with_name(f"next-{seed}")
        number = -1
        marks = Marks(first - 1)

        def check(path: Path, next_root: Path = next_root, marks: Marks = marks) -> None:
            nonlocal number
            kept = number < 0 or rng.random() < 10 / CUTS
            if kept:
                shutil.rmtree(next_root, ignore_errors=True)
                shutil.copytree(path, next_root)
            found = check_store(kind, path, marks, history)
            number = found if kept else number

        cut_everywhere(disk, calls, CUTS // ROUNDS, rng, marks.take, check)
        check_recording(disk)
        root = next_root
        del history[number + 1 :]


@pytest.mark.slow
def test_power_cut_keeps_a_finished_bulk_load(kind: str, library: Path, root: Path) -> None:
    """An unfinished bulk load leaves a store that can be opened and does not look as if it were in use."""
    print("seed", SEED)
    filled: Items = {}
    for piece in range(FILLED):
        filled |= filled_of(SEED, piece)
    history = [filled]
    for number in range(1, BATCHES + 1):
        history.append(applied(history[-1], batch_of(SEED, number)))

    def check(path: Path) -> None:
        if marks.loaded:
            check_store(kind, path, marks, history)
            return
        store = registry.opener(kind)(path)
        assert store.get(NUMBER) is None
        store.close()

    disk, marks = Disk(root), Marks(0)
    calls = record(library, root, LOAD, "fill", kind, str(root), str(SEED), "1")
    cut_everywhere(disk, calls, CUTS, random.Random(SEED), marks.take, check)
    check_recording(disk)


@pytest.mark.slow
@checks(storage_rules.STORE_COPY_AND_DELETION_CRASH_SAFE)
def test_power_cut_keeps_a_copy_and_a_deletion_of_ranges(kind: str, library: Path, root: Path) -> None:
    """A copy is whole or absent.  Deleting and compacting lose no other key, and bring back none."""
    print("seed", SEED)
    items: Items = {}
    for number in range(1, HALVED_BATCHES + 1):
        items = applied(items, batch_of(SEED, number))
    left = {key: value for key, value in items.items() if not DELETED[0] <= key < DELETED[1]}

    def read(path: Path) -> Items:
        with closing(registry.opener(kind)(path)) as store:
            return dict(store.range(b"", END))

    def check(path: Path) -> None:
        found = read(path / "store")
        assert left.items() <= found.items() <= (left if "deleted" in marks else items).items()
        if "copied" in marks or (path / "copy").exists():
            assert read(path / "copy") == items

    disk, marks = Disk(root), list[str]()
    calls = record(library, root, LOAD, "halve", kind, str(root), str(SEED), "1")
    filled = next(at for at, call in enumerate(calls) if call.op == "k")
    for call in calls[:filled]:
        disk.take(call)
    cut_everywhere(disk, calls[filled:], CUTS, random.Random(SEED), marks.append, check)
    check_recording(disk)


@pytest.mark.parametrize("ignored", ["nothing", "files", "directories"])
@pytest.mark.slow
def test_power_cut_shows_missing_syncs(kind: str, library: Path, root: Path, ignored: str) -> None:
    """If the store did not sync its files, or its directory, the tests above would fail."""
    command = [sys.executable, "-c", WITHOUT_SYNCS, kind, str(library), str(root), ignored]
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # LMDB may end the process
    print(done.stdout, done.stderr)
    assert "cut after" in done.stdout
    assert ("no damage" in done.stdout) == (ignored == "nothing")


WITHOUT_SYNCS = """
import sys
from pathlib import Path
from tests.storage.engine.power_cut_checks import check_without_syncs

check_without_syncs(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]), sys.argv[4])
print("no damage")
"""

"""Checks what a store holds after a power cut."""

from __future__ import annotations

import random
from pathlib import Path

from redraft.storage.stores import registry
from redraft.storage.stores.disk_store import damage_note
from tests.storage.engine.power_cut_workload import BATCHES, NUMBER, Items, applied, batch_of
from tests.support.storage.lossy_disk import Disk
from tests.support.storage.power_cuts import CUTS, SEED, cut_everywhere
from tests.support.storage.syscall_recorder import record

END = b"\xff" * 600
LOAD = "tests.storage.engine.power_cut_workload"


class Marks:
    """The progress of the recorded process."""

    def __init__(self, number: int) -> None:
        self.begun = self.written = number
        self.loaded = False

    def take(self, text: str) -> None:
        """Record a mark."""
        what, _, number = text.partition(" ")
        if what == "begun":
            self.begun = int(number)
        elif what == "written":
            self.written = int(number)
        else:
            self.loaded = True


def check_store(kind: str, path: Path, marks: Marks, history: list[Items]) -> int:
    """Check that a store has a batch that it may have after a power cut; return its number."""
    store = registry.opener(kind)(path)
    try:
        number = int(store.get(NUMBER) or 0)
        assert marks.written <= number <= marks.begun
        assert dict(store.range(b"", END)) == history[number]
    finally:
        store.close()
    assert not damage_note(path)
    return number


def check_without_syncs(kind: str, library: Path, root: Path, ignored: str) -> None:
    """Check a store on a disk that ignores some syncs."""
    print("seed", SEED, flush=True)
    history: list[Items] = [{}]
    for number in range(1, BATCHES + 1):
        history.append(applied(history[-1], batch_of(SEED, number)))
    disk, marks = Disk(root), Marks(0)
    opened: dict[int, bytes] = {}
    calls = []
    for call in record(library, root, LOAD, "write", kind, str(root), str(SEED), "1"):
        if call.op == "o":
            opened[call.descriptor] = call.data
        synced = "directories" if opened.get(call.descriptor) == bytes(root) else "files"
        if call.op not in "sy" or synced != ignored:
            calls.append(call)

    def check(path: Path) -> None:
        check_store(kind, path, marks, history)

    cut_everywhere(disk, calls, CUTS, random.Random(SEED), marks.take, check)

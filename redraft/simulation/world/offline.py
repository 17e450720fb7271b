"""Runs the production code that works on a data directory before a node starts, on a simulated disk."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from redraft.node.hosting import engine_conversion
from redraft.node.hosting.replica_storage import generations, remove_directory
from redraft.simulation.world.disk_tree import ENGINES
from redraft.simulation.world.file_store import FileStore
from redraft.simulation.world.machine import Machine
from redraft.simulation.world.node_files import SNAPSHOTS, STORES
from redraft.simulation.world.patching import replaced
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker


@contextmanager
def opened(machine: Machine) -> Iterator[SnapshotStore]:
    """Point `engine_conversion` at a stopped machine's stores, and yield its snapshots."""
    files = machine.files

    def open_store(path: Path) -> FileStore:
        return FileStore(files, path, machine.file_format, open_store)

    with (
        closing(Worker(threaded=False)) as worker,
        replaced(
            engine_conversion,
            STORES=(),
            _groups=lambda _path: [
                (STORES.name, int(each)) for each in files.children(STORES) if each.isdecimal()
            ],
            opener=lambda _kind: open_store,
            generations=partial(generations, files=files),
            remove_directory=partial(remove_directory, files=files),
        ),
    ):
        yield SnapshotStore(SNAPSHOTS, files, worker)


def change_engine(machine: Machine) -> None:
    """Move a stopped machine, whose disk must work, from the disk engine to memory or back."""
    if machine.has_disk_engine:
        with opened(machine) as snapshots:
            engine_conversion.convert_engines(ENGINES, "hash", snapshots, machine.metadata.dropped)
        machine.files.remove_tree(STORES)
        machine.files.sync_directory(ENGINES)
    machine.has_disk_engine = not machine.has_disk_engine

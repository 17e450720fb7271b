"""`redraft server` on a `SmallDisk` that fills up right before each step of its work on a store's files.

    python -m tests.cluster.faults.filling_node HOLDER MOUNT_POINT ... server FLAGS...

It begins when the file `order_of(disk)` names a unit.  A *step* is one of `CALLS` on one kind of path.  Its
first attempt finds no room, and each further one a block or an inode more, until it succeeds.  So the kernel
refuses each of its writes or new names in turn; no error is made up.  The disk stays full for a moment after
each attempt, for the cleaning up and for whatever comes next.  The node tries again sooner than usual.
"""

from __future__ import annotations

import functools
import os
import re
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from redraft.cli.main import main
from redraft.node.control import divisions
from redraft.node.hosting import checkpoints
from redraft.node.snapshots import (
    copy_check,
    outgoing_snapshot,
    received_files,
    snapshot_receiver,
    snapshot_sender,
)
from redraft.storage.snapshot.file_tree import OsFileTree
from redraft.storage.snapshot.file_writer import FileWriter
from redraft.storage.stores.btree import BTreeStore
from redraft.storage.stores.rocksdb import RocksDBStore
from redraft.storage.stores.rocksdb_compaction import Compactions
from redraft.storage.wal.file_system import OsFileSystem
from tests.support.cluster.small_disk import BYTES_MAX, SmallDisk

STORE_CALLS = ("__init__", "write", "copy_to", "delete_ranges", "bulk_load", "finish_bulk_load")
CALLS = {
    RocksDBStore: STORE_CALLS,
    BTreeStore: STORE_CALLS,
    Compactions: ("_compact",),
    OsFileTree: ("make_tree",),
    received_files: ("_prepare",),
    FileWriter: ("_write",),
    copy_check: ("_read",),
}
SINGLE_STEPS = 16
"""From so much room on it doubles: the rest of a large file is like its beginning."""
FULL_S, RETRY_MS = 0.05, 100.0
USUAL_RETRY_S = checkpoints.RETRY_MS / 1000
"""A store that RocksDB has stopped is retried at this pace.  Ten flushes a second keep it from resuming."""


def order_of(disk: SmallDisk) -> Path:
    return disk.mount_point.with_suffix(".order")


def step_of(call: str, owner: Any, arguments: tuple[Any, ...]) -> str:
    """Return a name like `worker write rocksdb/2/divided`; all numbers but the group's are N."""
    path = next((each for each in arguments if isinstance(each, Path)), None) or owner._path
    if call == "__init__":
        call = "open" if any(path.glob("*")) else "create"
    thread = "loop" if threading.current_thread() is threading.main_thread() else "worker"
    place = re.sub(r"(?<!^rocksdb/)(?<!^btree/)\d+", "N", str(path).rpartition("/engine/")[2])
    return f"{thread} {call.strip('_')} {place}"


class Filler:
    """Makes one attempt at a time."""

    def __init__(self, disk: SmallDisk) -> None:
        self._disk = disk
        self._lock = threading.RLock()
        self._is_in_step = False
        self._attempts = 0
        self._rooms: dict[str, int] = {}
        self._passed: set[str] = set()

    def wrap(self, call: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(call)
        def wrapped(owner: Any, *arguments: Any, **options: Any) -> Any:
            step = step_of(call.__name__, owner, arguments)
            run = functools.partial(call, owner, *arguments, **options)
            if getattr(owner, "_refusals", 0):
                time.sleep(USUAL_RETRY_S)
            if step in self._passed or step.endswith(".snap") or not order_of(self._disk).exists():
                return run()
            with self._lock, self._disk.keeping_files():
                return run() if self._is_in_step else self._attempt(step, run)

        return wrapped

    def between_attempts(self, call: Callable[..., Any]) -> Callable[..., Any]:
        """Delay a call that frees space, since an attempt would pass with more room than it was given."""

        @functools.wraps(call)
        def wrapped(*arguments: Any) -> Any:
            with self._lock:
                return call(*arguments)

        return wrapped

    def _attempt(self, step: str, run: Callable[[], Any]) -> Any:
        room = self._rooms.get(step, 0)
        self._rooms[step] = room + 1 if room < SINGLE_STEPS else 2 * room
        if room and "delete_ranges" in step:  # RocksDB repeats its error until much is free
            room = BYTES_MAX
        self._disk.fill(order_of(self._disk).read_text(encoding="ascii"), room)
        self._is_in_step = True
        try:
            result = run()
        except OSError as error:
            os.write(2, f"failed: {step} with room for {room}: {error}\n".encode())
            raise
        finally:
            self._is_in_step = False
            self._attempts += 1
            threading.Timer(FULL_S, self._make_room, [self._attempts]).start()
        self._passed.add(step)
        os.write(2, f"passed: {step} with room for {room}\n".encode())
        return result

    def _make_room(self, attempts: int) -> None:
        with self._lock:
            if attempts == self._attempts:
                self._disk.make_room()


def receive_files_regardless(incoming: Any, listed: Any, directories: Any, _make_room: Any) -> Path:
    """Skip the checks of the free space, which would refuse the files before any write could fail."""
    incoming.check_room = lambda: None
    return received_files.receive_files(incoming, listed, directories, lambda _size: None)


if __name__ == "__main__":
    filler = Filler(SmallDisk(int(sys.argv[1]), Path(sys.argv[2])))
    for kind, names in CALLS.items():
        for name in names:
            setattr(kind, name, filler.wrap(getattr(kind, name)))
    OsFileSystem.allocate = filler.between_attempts(OsFileSystem.allocate)  # This resizes the reserve.
    snapshot_receiver.receive_files = receive_files_regardless
    for module in (divisions, checkpoints, snapshot_receiver):
        module.RETRY_MS = RETRY_MS
    outgoing_snapshot.SILENCE_MS = snapshot_sender.RETRY_MS = 1.5 * RETRY_MS
    del sys.argv[1 : sys.argv.index("server")]
    main()

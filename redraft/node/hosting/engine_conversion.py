"""Converts a node's stored data when the node is restarted with a different engine.

Before the node starts, the old engine's newest checkpoint is written out as a snapshot, which the new engine
then loads as usual.  The old engine's directory is removed only once the snapshot is durable, so the next
start can finish a conversion that a crash interrupted.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Final

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.progress import ProgressLog
from redraft.node.hosting.replica_storage import generations, remove_directory, remove_leftovers
from redraft.node.hosting.transfer_directories import INCOMING, OUTGOING
from redraft.replica.snapshot_conversion import SnapshotBuilder, checkpoint_header, checkpoint_stored_bytes
from redraft.storage.engine.count_check import MiscountError
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_format import CHECKPOINT_KEY
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.stores.disk_store import damage_note
from redraft.storage.stores.registry import STORES, opener

STEP_KEYS: Final = 5000
STEP_BYTES: Final = 4 << 20
SUFFIX_DAMAGED: Final = ".damaged"
"""The suffix added to a group's directory when it is found to be corrupt and taken out of use."""

log = logging.getLogger("redraft.node")


def find_checkpoints(path: Path) -> dict[int, bytes]:
    """Return the newest checkpoint of each group in the engines below `path`.

    Raises CorruptionError and OSError.
    """
    found: dict[int, bytes] = {}
    for kind, group in _groups(path):
        if (latest := _latest(path / kind, kind, group)) is not None:
            both = found.get(group, latest[1]), latest[1]
            found[group] = max(both, key=lambda each: checkpoint_header(each).index)
    return found


def open_engine_at(path: Path, group: int, checkpoint: bytes) -> DiskEngine:
    """Open the engine that contains a checkpoint returned by `find_checkpoints`."""
    return next(
        DiskEngine(opener(kind)(latest[0]))
        for kind, number in _groups(path)
        if number == group and (latest := _latest(path / kind, kind, group)) and latest[1] == checkpoint
    )


def engine_with_stores(path: Path) -> str:
    """Return an engine that has a store below `path`, or "" if none has.  Raises OSError."""
    return next((kind for kind, group in _groups(path) if generations(path / kind, group)), "")


def stored_sizes(path: Path) -> Iterator[int]:
    """Yield the memory that the keys of each checkpoint below `path` would take with the `hash` engine."""
    return (checkpoint_stored_bytes(checkpoint) for _, _, checkpoint in _readable_stores(path))


def snapshot_bytes(path: Path) -> int:
    """Return the size of the snapshots that converting the stores below `path` writes.  This reads them."""
    total = 0
    for kind, generation, _ in _readable_stores(path):
        with (
            suppress(CorruptionError, MiscountError),
            closing(DiskEngine(opener(kind)(generation))) as engine,
            closing(SnapshotBuilder.of_checkpoint(engine)) as builder,
        ):
            while not builder.finished:
                total += sum(map(len, builder.step(STEP_KEYS, STEP_BYTES)))
    return total


def _readable_stores(path: Path) -> Iterator[tuple[str, Path, bytes]]:
    """Yield the engine, store and checkpoint of each group.  The conversion reports those that fail."""
    for kind, group in _groups(path):
        with suppress(CorruptionError, OSError):
            if (latest := _latest(path / kind, kind, group)) is not None:
                yield kind, *latest


def _groups(path: Path) -> Iterator[tuple[str, int]]:
    """Yield the (engine, group) pairs that have a directory below `path`."""
    for kind in STORES:
        below = path / kind
        if below.exists():
            yield from ((kind, int(each.name)) for each in sorted(below.iterdir()) if each.name.isdecimal())


def _latest(path: Path, kind: str, group: int) -> tuple[Path, bytes] | None:
    """Return the store that a start would open, and its checkpoint.  Raises CorruptionError and OSError.

    That need not be the newest generation, which may hold a snapshot that arrived too late.
    """
    found: list[tuple[Path, bytes]] = []
    for generation in reversed(generations(path, group)):
        with suppress(CorruptionError, OSError) if found else nullcontext():
            if (checkpoint := _checkpoint(kind, generation)) is not None:
                found.append((generation, checkpoint))
    return max(found, key=lambda each: checkpoint_header(each[1]).index, default=None)


def _checkpoint(kind: str, generation: Path) -> bytes | None:
    """Return the checkpoint in a store's directory, or None if it has none.  Raises CorruptionError."""
    why = damage_note(generation)
    if why:
        raise CorruptionError(why)
    with closing(opener(kind)(generation)) as store:
        return store.get(CHECKPOINT_KEY)


def convert_engines(
    path: Path,
    kind: str,
    store: SnapshotStore,
    dropped: Collection[int],
    is_stopped: Callable[[], bool] = lambda: False,
) -> None:
    """Convert the data of all engines other than `kind` to snapshots, and remove their directories.

    This is slow and should run in a thread.  It runs the jobs of `store`'s worker itself, so that worker's
    threads must not be running.  Groups in `dropped` are removed without being converted.  Returns early if
    `is_stopped()`, and raises DirectoryError on failure.
    """
    for known in STORES:
        remove_leftovers(path / known)
        for transfers in (INCOMING, OUTGOING) if known != kind else ():
            shutil.rmtree(path / known / transfers, ignore_errors=True)
    for other, group in [(other, group) for other, group in _groups(path) if other != kind]:
        below = path / other / str(group)
        try:
            if group not in dropped and not _convert_group(path / other, other, group, store, is_stopped):
                return
            remove_directory(below)
        except MiscountError as error:
            raise DirectoryError(
                f"Start with --engine {other} again, because group {group} can't be converted: {error}."
            ) from error
        except CorruptionError as error:
            log.error("%s The data in engine %s of group %d is lost.", error, other, group)
            below.rename(below.with_name(below.name + SUFFIX_DAMAGED))
        except OSError as error:
            raise DirectoryError(
                f"The data of group {group} in {below}, of engine {other}, could not be converted for "
                f"engine {kind}: {error.strerror or error}. Fix the problem, or start with --engine {other} "
                "again."
            ) from error


def _convert_group(
    path: Path, kind: str, group: int, store: SnapshotStore, is_stopped: Callable[[], bool]
) -> bool:
    """Convert a group's newest checkpoint to a snapshot.  Returns False if asked to stop first."""
    if (latest := _latest(path, kind, group)) is not None:
        generation, header = latest[0], checkpoint_header(latest[1])
        known = store.newest.get(group)
        if known is None or known.index < header.index:
            log.info(
                "group %d: converting the state of engine %s as of entry %d to a snapshot",
                group,
                kind,
                header.index,
            )
            with closing(DiskEngine(opener(kind)(generation))) as engine:
                keys = sum(engine.sizes.nonzero().values())
                return write_snapshot(SnapshotBuilder.of_checkpoint(engine), keys, store, is_stopped)
    return True


def write_snapshot(
    builder: SnapshotBuilder, keys: int, store: SnapshotStore, is_stopped: Callable[[], bool] = lambda: False
) -> bool:
    """Write a snapshot of about `keys` keys without a running worker.  Returns False if asked to stop."""
    group = builder.header.group
    writing = store.create(group, builder.header.index)
    progress = ProgressLog(f"group {group}: writing a snapshot", keys, "keys")
    try:
        while not builder.finished:
            if is_stopped():
                return False
            writing.write(*builder.step(STEP_KEYS, STEP_BYTES))
            _do_work(store)
            if writing.error is not None:
                raise writing.error
            progress.update(builder.keys_read)
        writing.finish()
        store.add(builder.header, writing.path, writing.size)
    finally:
        builder.close()
        writing.abort()
        _do_work(store)
    log.info("group %d: snapshot complete, %d MB", group, writing.size >> 20)
    return True


def _do_work(store: SnapshotStore) -> None:
    while store.worker.step():
        store.worker.take_done()

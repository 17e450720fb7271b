"""Storage for the state machines of a node's replicas, in memory or in an engine on disk.

With an engine on disk each group has a directory, which contains a directory for each *generation* of its
state.  A received snapshot becomes a new generation, which replaces the current one when it is complete.  A
generation is valid once it has a checkpoint.  A crash may leave several: the one with the latest checkpoint
is opened, and the others are removed.  A directory is renamed before it is removed, so that an incomplete one
is never used.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from redraft.base.errors import CorruptionError, DirectoryError, StorageFailedError
from redraft.node.hosting.transfer_directories import INCOMING, OUTGOING, RETRY_MS, TransferDirectories
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import checkpoint_header, open_checkpoint
from redraft.storage.engine.cached_disk_engine import open_disk_engine
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.disk_store import DiskStore, damage_note
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.file_tree import FileTree, OsFileTree
from redraft.storage.snapshot.format import Header
from redraft.storage.snapshot.worker import Job, Lane, Worker
from redraft.topology.cluster_map import Group

log = logging.getLogger("redraft.node")

REMOVED_SUFFIX: Final = ".renamed"
"""Suffix of a directory that is being removed."""

DIVIDED: Final = "divided"
"""In a new group's directory: a copy of its parent's store, until that has become the group's own."""

OpenStore = Callable[[Path], DiskStore]
"""Opens a store in a directory, creating it if needed."""
Staged = Callable[[tuple[Applier, Header] | Exception], None]
"""Gets a staged state; or an OSError, or what is wrong with its snapshot."""
_OS_FILES: Final = OsFileTree()


class ReplicaStorage(Protocol):
    """The states of a node's replicas, except that of the topology group."""

    incoming: TransferDirectories | None
    outgoing: TransferDirectories | None

    def open(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """Return the state of a group with the header of its checkpoint, or an empty state.

        Raises CorruptionError.
        """

    def stage(self, group: Group, view: LogView) -> Applier:
        """Create an empty state for a group beside its current one, to load a snapshot into."""

    def stage_files(self, group: Group, view: LogView, directory: Path, then: Staged) -> None:
        """Make a synced directory in `incoming`, with the files of a store, the group's staged state."""

    def is_staged(self, group: int, applier: Applier) -> bool:
        """Whether a state that was staged on disk has not been discarded."""

    def commit_staged(self, group: int) -> None:
        """Replace the current state by the staged one."""

    def discard_staged(self, group: int) -> None:
        """Remove the staged state, if any.  It must no longer be in use."""

    def copy_job(self, parent: int, child: int, edit: Callable[[DiskEngine], None]) -> Job | None:
        """Return a job that stores an edited copy of a group's newest checkpoint as another group's state.

        That group must have none.  The job runs between checkpoints.  None if states are not on disk.
        """

    def release(self, group: int) -> None:
        """Close a group's state, so that it can be opened again.  It must no longer be in use."""

    def drop(self, group: int) -> None:
        """Remove a group's state.  It must no longer be in use.  Raises DirectoryError if that fails."""

    def tick(self, now_ms: float) -> None:
        """Remove the directories that nobody needs, and those whose removal has failed."""

    def close(self) -> None:
        """Close all files.  The worker must no longer use them."""


class MemoryStorage:
    """States in memory, which start empty each time.  Implements `ReplicaStorage`."""

    __slots__ = ("_make", "incoming", "outgoing")

    def __init__(self, make: Callable[[Group, LogView], Applier] | None = None) -> None:
        self._make = make or _in_memory
        self.incoming: TransferDirectories | None = None
        self.outgoing: TransferDirectories | None = None

    def open(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """See `ReplicaStorage.open`."""
        return self._make(group, view), None

    def stage(self, group: Group, view: LogView) -> Applier:
        """See `ReplicaStorage.stage`."""
        return self._make(group, view)

    def stage_files(self, group: Group, view: LogView, directory: Path, then: Staged) -> None:
        """There is no `incoming`."""
        raise NotImplementedError

    def is_staged(self, group: int, applier: Applier) -> bool:
        """Nothing is staged on disk."""
        raise NotImplementedError

    def commit_staged(self, group: int) -> None:
        """See `ReplicaStorage.commit_staged`."""

    def discard_staged(self, group: int) -> None:
        """See `ReplicaStorage.discard_staged`."""

    def copy_job(self, parent: int, child: int, edit: Callable[[DiskEngine], None]) -> Job | None:
        """See `ReplicaStorage.copy_job`."""

    def release(self, group: int) -> None:
        """See `ReplicaStorage.release`."""

    def drop(self, group: int) -> None:
        """See `ReplicaStorage.drop`."""

    def tick(self, now_ms: float) -> None:
        """See `ReplicaStorage.tick`."""

    def close(self) -> None:
        """See `ReplicaStorage.close`."""


def _in_memory(group: Group, view: LogView) -> Applier:
    return Applier(Keyspace(HashEngine(), group.initial_slots, (0, 0, 0)), view)


class DiskStorage:
    """States in engines on disk.  Implements `ReplicaStorage`."""

    __slots__ = (
        "_adopting",
        "_current",
        "_files",
        "_memory_bytes",
        "_open_store",
        "_path",
        "_removing",
        "_retries",
        "_retry_ms",
        "_staged",
        "_worker",
        "incoming",
        "outgoing",
    )

    def __init__(
        self,
        path: Path,
        open_store: OpenStore,
        worker: Worker,
        *,
        memory_bytes: int,
        files: FileTree = _OS_FILES,
    ) -> None:
        """Keep states below `path`.  The worker closes and removes stores, after its other work for them."""
        self._path = path
        self._open_store = open_store
        self._worker = worker
        self._memory_bytes = memory_bytes
        self._current: dict[int, tuple[Path, DiskEngine]] = {}
        self._staged: dict[int, tuple[Path, DiskEngine]] = {}
        self._removing: dict[Path, DiskEngine | None] = {}
        """Directories that the worker is about to close and remove, which must not be opened again."""
        self._adopting: dict[Path, list[DiskStore]] = {}
        """Generations that the worker is about to make of received files, and their store once it is open."""
        self._retries: list[Callable[[], None]] = []
        """Of removals that have failed."""
        self._retry_ms = 0.0
        self._files = files
        self.incoming: TransferDirectories | None = TransferDirectories(
            path / INCOMING, files, worker, Lane.RECEIVING, resumes=True
        )
        self.outgoing: TransferDirectories | None = TransferDirectories(
            path / OUTGOING, files, worker, Lane.SENDING, resumes=False
        )

    def open(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """See `ReplicaStorage.open`.  Raises DirectoryError if the files cannot be opened."""
        number = group.group_id
        self._finish_removals(number)
        try:
            for path in reversed(self._generations(number)):
                if number not in self._current:
                    self._open_generation(number, path)
                elif path != self._staged.get(number, (None,))[0]:
                    self._keep_later(number, path)
            if number not in self._current:
                self._current[number] = self._new(number)
                return self._empty_applier(group, view, self._current[number][1]), None
        except OSError as error:
            raise DirectoryError(
                f"The keys of group {number} in {self._path} can't be opened: {error.strerror or error}."
            ) from error
        return open_checkpoint(self._current[number][1], group.initial_slots, view)

    def _open_generation(self, number: int, path: Path) -> None:
        """Open a generation, or remove it if it is incomplete."""
        why = damage_note(path)
        if why:
            raise CorruptionError(why)
        engine = self._open_engine(path)
        if engine.checkpoint is None:
            engine.close()
            self._remove(path)
        else:
            self._current[number] = path, engine

    def _keep_later(self, number: int, path: Path) -> None:
        """Remove an older generation, unless the newer one is a snapshot that came too late for it."""
        newer = self._current.pop(number)
        try:
            self._open_generation(number, path)
        except (CorruptionError, OSError):
            self._remove(path)
        older = self._current.get(number)
        if older is not None and _checkpoint_index(older[1]) > _checkpoint_index(newer[1]):
            self._close(newer)
        else:
            self._close(older)
            self._current[number] = newer

    def stage(self, group: Group, view: LogView) -> Applier:
        """See `ReplicaStorage.stage`.  Raises OSError."""
        number = group.group_id
        self.discard_staged(number)
        self._staged[number] = self._new(number)
        return self._empty_applier(group, view, self._staged[number][1])

    def stage_files(self, group: Group, view: LogView, directory: Path, then: Staged) -> None:
        """See `ReplicaStorage.stage_files`.  The worker does it after its work for earlier generations."""
        number, files, damage = group.group_id, self._files, list[Exception]()
        try:
            path = self._next_path(number)
        except OSError as error:
            then(error)
            return
        opened = self._adopting[path] = []

        def adopt() -> None:
            files.make_tree(path.parent)
            files.move_tree(directory, path)
            self._sync_parents(path.parent)
            try:
                opened.append(self._open_store(path))
            except CorruptionError as error:
                damage.append(error)

        def adopted(error: OSError | None) -> None:
            del self._adopting[path]
            if error is not None or damage:
                self._remove(path)
                then(error or damage[0])
            else:
                then(self._stage_store(group, view, path, opened[0]))

        self._worker.submit(adopt, adopted)

    def _stage_store(
        self, group: Group, view: LogView, path: Path, store: DiskStore
    ) -> tuple[Applier, Header] | Exception:
        try:
            engine = open_disk_engine(store, self._memory_bytes)
            if engine.checkpoint is None:
                raise CorruptionError(f"{path} has no checkpoint.")
            staged = open_checkpoint(engine, group.initial_slots, view)
        except (CorruptionError, StorageFailedError, OSError) as error:
            store.close()
            self._remove(path)
            return error
        self.discard_staged(group.group_id)
        self._staged[group.group_id] = path, engine
        return staged

    def is_staged(self, group: int, applier: Applier) -> bool:
        """See `ReplicaStorage.is_staged`."""
        return group in self._staged and self._staged[group][1] is applier.keyspace.engine

    def commit_staged(self, group: int) -> None:
        """See `ReplicaStorage.commit_staged`."""
        self._close(self._current.pop(group, None))
        self._current[group] = self._staged.pop(group)

    def discard_staged(self, group: int) -> None:
        """See `ReplicaStorage.discard_staged`."""
        self._close(self._staged.pop(group, None))

    def copy_job(self, parent: int, child: int, edit: Callable[[DiskEngine], None]) -> Job:
        """See `ReplicaStorage.copy_job`."""
        store, path, files = self._current[parent][1].store, self._next_path(child), self._files
        copy = path.with_name(DIVIDED)

        def job() -> None:
            files.make_tree(path.parent)
            files.remove_tree(copy)
            try:
                store.copy_to(copy)
                with closing(self._open_engine(copy)) as engine:
                    edit(engine)
                files.move_tree(copy, path)
                self._sync_parents(path.parent)
            finally:
                with suppress(OSError):
                    files.remove_tree(copy)

        return job

    def release(self, group: int) -> None:
        """See `ReplicaStorage.release`."""
        if group in self._current:
            self._current.pop(group)[1].close()

    def drop(self, group: int) -> None:
        """See `ReplicaStorage.drop`."""
        self._close(self._current.pop(group, None))
        self.discard_staged(group)
        try:
            for path in self._generations(group):
                self._remove(path)
        except OSError as error:
            raise DirectoryError(
                f"The keys of group {group} in {self._path} can't be removed: {error.strerror or error}."
            ) from error
        self._finish_removals(group)

    def tick(self, now_ms: float) -> None:
        """See `ReplicaStorage.tick`."""
        for directories in (self.incoming, self.outgoing):
            assert directories is not None
            directories.tick(now_ms)
        if self._retries and now_ms >= self._retry_ms:
            self._retry_ms = now_ms + RETRY_MS
            retries, self._retries = self._retries, []
            for retry in retries:
                retry()

    def close(self) -> None:
        """See `ReplicaStorage.close`."""
        known = [*self._current.values(), *self._staged.values(), *self._removing.items()]
        for _path, engine in known:
            if engine is not None:
                engine.close()
        for store in (store for opened in self._adopting.values() for store in opened):
            store.close()
        for kept in (self._current, self._staged, self._removing, self._adopting):
            kept.clear()

    def _empty_applier(self, group: Group, view: LogView, engine: DiskEngine) -> Applier:
        return Applier(Keyspace(engine, group.initial_slots, (0, 0, 0)), view)

    def _generations(self, group: int) -> list[Path]:
        """The generations of a group that are not the worker's, the oldest first."""
        found = generations(self._path, group, self._files)
        return [path for path in found if path not in self._removing and path not in self._adopting]

    def _next_path(self, group: int) -> Path:
        below = self._path / str(group)
        busy = [path for path in (*self._removing, *self._adopting) if path.parent == below]
        names = [int(path.name) for path in (*generations(self._path, group, self._files), *busy)]
        return below / str(max(names, default=0) + 1)

    def _sync_parents(self, path: Path) -> None:
        """Sync a directory and its parents up to the node's."""
        top = self._path.parent.parent
        for each in (path, *path.parents):
            if each.is_relative_to(top):
                self._files.sync_directory(each)

    def _new(self, group: int) -> tuple[Path, DiskEngine]:
        path = self._next_path(group)
        self._files.make_tree(path)
        try:
            self._sync_parents(path.parent)
            return path, self._open_engine(path)
        except OSError:
            self._remove(path)
            raise

    def _open_engine(self, path: Path) -> DiskEngine:
        store = self._open_store(path)
        try:
            return open_disk_engine(store, self._memory_bytes)
        except BaseException:
            store.close()
            raise

    def _close(self, known: tuple[Path, DiskEngine] | None) -> None:
        if known is not None:
            path, engine = known
            engine.close_read_view()
            self._remove(path, engine)

    def _remove(self, path: Path, engine: DiskEngine | None = None) -> None:
        def remove() -> None:
            if engine is not None:
                engine.close()
            remove_directory(path, self._files)
            _remove_leftovers(path.parent, self._files)

        def removed(error: OSError | None) -> None:
            if error is None:
                self._removing.pop(path, None)
            else:
                self._removing[path] = None
                self._retry_later(partial(self._remove, path), error)

        self._removing[path] = engine
        self._worker.submit(remove, removed)

    def _finish_removals(self, group: int) -> None:
        """Finish removals that a crash interrupted."""
        self._worker.submit(
            partial(_remove_leftovers, self._path / str(group), self._files),
            partial(self._retry_later, partial(self._finish_removals, group)),
        )

    def _retry_later(self, removal: Callable[[], None], error: OSError | None) -> None:
        if error is not None:
            log.error("the files of an engine could not be removed: %s", error)
            self._retries.append(removal)


def generations(path: Path, group: int, files: FileTree = _OS_FILES) -> list[Path]:
    """Return the directories of a group's generations in an engine's directory, the oldest first."""
    below = path / str(group)
    return [below / name for name in sorted(filter(str.isdecimal, files.children(below)), key=int)]


def remove_directory(path: Path, files: FileTree = _OS_FILES) -> None:
    """Remove a directory atomically: after a crash it is complete or has another name.  Raises OSError."""
    renamed = path.with_name(path.name + REMOVED_SUFFIX)
    with suppress(OSError):
        files.remove_tree(renamed)
    try:
        files.move_tree(path, renamed)
    except FileNotFoundError:
        return
    files.sync_directory(path.parent)
    with suppress(OSError):
        files.remove_tree(renamed)


def remove_leftovers(below: Path) -> None:
    """Remove directories whose removal or division a crash interrupted, as far as that is possible."""
    with suppress(OSError):
        _remove_leftovers(below, _OS_FILES)


def _remove_leftovers(below: Path, files: FileTree) -> None:
    for name in files.children(below):
        if name.endswith(REMOVED_SUFFIX) or name.startswith(DIVIDED):
            files.remove_tree(below / name)


def _checkpoint_index(engine: DiskEngine) -> int:
    checkpoint = engine.checkpoint
    assert checkpoint is not None
    return checkpoint_header(checkpoint).index

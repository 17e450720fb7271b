"""Stores the state machines of a node's replicas, in memory or in a disk engine.

With a disk engine, each group has a directory with one subdirectory per *generation* of its store.  A
received snapshot is *staged* as a new generation, which replaces the current one when it is complete.  A
generation is valid once it has a checkpoint.  If a crash leaves several, the one with the latest checkpoint
is opened and the others are removed.  Directories are renamed before removal, so a partly deleted one is
never opened.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.files import fsync_path
from redraft.base.limits import MIB
from redraft.base.rare_states import reached
from redraft.node.hosting.jobs import run_job
from redraft.node.hosting.transfer_directories import (
    INCOMING,
    OUTGOING,
    TransferDirectories,
    remove_in_worker,
)
from redraft.node.runtime.scheduler import Scheduler, defer
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import checkpoint_header, open_checkpoint
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.file_tree import FileTree, OsFileTree, size_of
from redraft.storage.snapshot.format import Header
from redraft.storage.snapshot.worker import Job, Lane, Worker
from redraft.storage.stores.btree import BTreeStore
from redraft.storage.stores.disk_store import DiskStore, SentStore, damage_note
from redraft.topology.cluster_map import Group
from redraft.topology.state import TOPOLOGY_GROUP

log = logging.getLogger("redraft.node")

CHECKED_BYTES_MAX: Final = 64 * MIB
"""The total size of the B+ trees' leaves that a process checks as it opens them.  This delays its start."""

SET_ASIDE: Final = "damaged"
"""The name under which a group's directory keeps a store that has differed from the other replicas."""
REMOVED_SUFFIX: Final = ".renamed"
"""The suffix of a directory that is being removed."""

DIVIDED: Final = "divided"
"""The temporary directory in which a split turns a copy of the parent's store into the child's."""

OpenStore = Callable[[Path], DiskStore]
"""A function that opens the store in a directory, creating it if necessary."""
_OS_FILES: Final = OsFileTree()


class ReplicaStorage:
    """The interface for storing the states of all local replicas except the topology group's.

    The default implementations suit states that have no files.
    """

    incoming: TransferDirectories
    outgoing: TransferDirectories
    """The directories for sending store files.  Like `incoming`, this is set only for disk engines."""

    def start(self, scheduler: Scheduler) -> None:
        """Attach the node's scheduler.  Must be called before any state is opened."""

    def is_prepared(self, group: int) -> bool:  # noqa: ARG002
        """Return whether an empty state for a group can be created without a sync."""
        return True

    def prepare(self, group: int, *, for_load: bool = False) -> None:
        """Let the worker create the empty store that the next `open` or `stage` of a group needs.

        The calling task must use the store before it waits again, or end.  Raises OSError.
        """

    def open(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """Return a group's stored state and its checkpoint's header, or an empty state and None.

        Raises CorruptionError.
        """
        return self.stage(group, view), None

    def stage(self, group: Group, view: LogView | None) -> Applier:
        """Create an empty state for a group beside its current one, to load a snapshot into."""
        raise NotImplementedError

    def free_bytes(self) -> int | None:
        """Return the free space of the stores' disk, or None if there are no stores or it is unknown."""

    def file_bytes(self, group: int) -> int:
        """Return the size of a group's store, once the stores that were dropped earlier are deleted.

        Must be called from a task, and only for a disk engine.  Raises OSError.
        """
        raise NotImplementedError

    def file_format(self, group: int) -> str:  # noqa: ARG002
        """Return the format of the files of a group's store, or "" if they can't be sent."""
        return ""

    def has_earlier_copy(self, group: int) -> bool:  # noqa: ARG002
        """Return whether the last process has left a copy of a group's store, which it was sending."""
        return False

    def sent_store(self, group: int) -> SentStore:
        """Return a group's store for transferring its files.  Requires a nonempty `file_format`."""
        raise NotImplementedError

    def stage_files(self, group: Group, view: LogView, directory: Path) -> tuple[Applier, Header]:
        """Open a synced directory of received files as the candidate to replace a group's state.

        Must be called from a task.  Raises OSError, CorruptionError or StorageFailedError.
        """
        raise NotImplementedError

    def install(self, group: int, store: DiskStore) -> None:
        """Durably link the files of another store as a group's state, before any is open.  Raises OSError."""
        raise NotImplementedError

    def commit_staged(self, group: int) -> None:
        """Replace a group's current state with the state staged from a snapshot."""

    def discard_staged(self, group: int) -> None:
        """Remove a group's staged snapshot state, if any.  The state must no longer be in use."""

    def copy_job(self, parent: int, child: int, edit: Callable[[DiskEngine], None]) -> Job | None:
        """Return a job that creates the child's store by copying the parent's checkpoint and editing it.

        The child must have no store yet, and the job must run between checkpoints.  Returns None if states
        are kept in memory.
        """

    def stores(self) -> dict[Path, DiskStore]:
        """Return the stores that are in use, by their directories."""
        return {}

    def release(self, group: int) -> None:
        """Close a group's state, so that it can be opened again.  It must no longer be in use."""

    def set_aside(self, group: int) -> None:
        """Stop using a group's store, and keep it in place of any that was set aside before."""

    def drop(self, group: int) -> None:
        """Remove a group's state.  It must no longer be in use.  Raises DirectoryError if that fails."""

    def close(self) -> None:
        """Close all files.  The worker must no longer use them."""


class MemoryStorage(ReplicaStorage):
    """Keeps replica states in memory, so each starts empty and is loaded from its snapshot and log."""

    def __init__(self, make: Callable[[Group, LogView | None], Applier] | None = None) -> None:
        self._make = make or _in_memory

    def stage(self, group: Group, view: LogView | None) -> Applier:
        return self._make(group, view)


def _in_memory(group: Group, view: LogView | None) -> Applier:
    return Applier(Keyspace(HashEngine(), group.initial_slots, (0, 0, 0)), view)


class DiskStorage(ReplicaStorage):
    """Keeps each replica's state in its own store of a disk engine."""

    def __init__(
        self,
        path: Path,
        open_store: OpenStore,
        worker: Worker,
        *,
        memory_bytes: int,
        files: FileTree = _OS_FILES,
    ) -> None:
        """Keep stores below `path`.  `worker` closes and removes a store after its pending jobs for it."""
        self._path = path
        self._open_store = open_store
        self._worker = worker
        self._memory_bytes = memory_bytes
        self._current: dict[int, tuple[Path, DiskEngine]] = {}
        self._staged: dict[int, tuple[Path, DiskEngine]] = {}
        self._busy: dict[Path, DiskEngine | DiskStore | None] = {}
        """Maps each store directory that the worker is creating or removing to what is open in it."""
        self._prepared: dict[int, tuple[Path, DiskEngine]] = {}
        self._files = files
        self._check_room_bytes = CHECKED_BYTES_MAX

    def start(self, scheduler: Scheduler) -> None:
        """Set up the transfer directories, and schedule the removal of any that an earlier run left."""
        self._scheduler = scheduler
        self.incoming = TransferDirectories(
            self._path / INCOMING,
            self._files,
            partial(self._worker.submit, lane=Lane.RECEIVING),
            scheduler,
        )
        self.outgoing = TransferDirectories(
            self._path / OUTGOING,
            self._files,
            partial(self._worker.submit, lane=Lane.SENDING),
            scheduler,
        )

    def has_earlier_copy(self, group: int) -> bool:
        return self.outgoing.has_leftover(f"{group}-")

    def is_prepared(self, group: int) -> bool:
        return group in self._prepared

    def prepare(self, group: int, *, for_load: bool = False) -> None:
        path = self._next_path(group)

        def create() -> DiskStore:
            self._files.make_tree(path)
            self._sync_parents(path.parent)
            store = self._busy[path] = self._open_store(path)
            if for_load:
                store.bulk_load(())  # The first call may sync.
            return store

        def remove_unless_used() -> None:
            if prepared is None:
                self._remove(path)
            elif self._prepared.get(group) is prepared:
                self._close(self._prepared.pop(group))

        prepared: tuple[Path, DiskEngine] | None = None
        self._busy[path] = None
        defer(remove_unless_used)
        engine = DiskEngine(run_job(self._worker.submit, create), self._memory_bytes)
        prepared = self._prepared[group] = path, engine

    def open(self, group: Group, view: LogView) -> tuple[Applier, Header | None]:
        """Open the store with the latest checkpoint, or create an empty one.  Raises DirectoryError."""
        number = group.group_id
        self._finish_removals(number)
        try:
            paths = self._generations(number)
            if paths and number not in self._current:
                # A killed process may have moved a store into place without making that name durable.
                self._sync_parents(paths[0].parent)
            for path in reversed(paths):
                if number not in self._current:
                    self._open_generation(number, path)
                elif path not in {self._current[number][0], self._staged.get(number, (None,))[0]}:
                    try:
                        self._open_generation(number, path)
                    # This generation isn't needed, because a newer one is open.
                    except (CorruptionError, OSError):
                        self._remove(path)
            if number not in self._current:
                self._current[number] = self._new(number)
                return self._empty_applier(group, view, self._current[number][1]), None
        except OSError as error:
            raise DirectoryError(
                f"The keys of group {number} in {self._path} can't be opened: {error.strerror or error}."
            ) from error
        return open_checkpoint(self._current[number][1], group.initial_slots, view)

    def _open_generation(self, number: int, path: Path) -> None:
        """Use a store directory if its checkpoint is the latest so far, and otherwise remove it.

        A newer directory can have an older checkpoint if it holds a snapshot that arrived too late.
        """
        if why := damage_note(path):
            raise CorruptionError(why)
        engine, newer = self._open_engine(path), self._current.get(number)
        if engine.checkpoint is None or (newer and _checkpoint_index(engine) <= _checkpoint_index(newer[1])):
            reached("a start discards a store")
            self._close((path, engine))
        else:
            self._close(newer)
            self._current[number] = path, engine

    def stage(self, group: Group, view: LogView | None) -> Applier:
        """Create an empty store beside the group's current one.  Raises OSError."""
        number = group.group_id
        self.discard_staged(number)
        self._staged[number] = self._new(number)
        return self._empty_applier(group, view, self._staged[number][1])

    def free_bytes(self) -> int | None:
        try:
            return self._files.free_bytes(self._path)
        except OSError:
            return None

    def file_bytes(self, group: int) -> int:
        return run_job(self._worker.submit, partial(_store_bytes, self._current[group][0], self._files))

    def file_format(self, group: int) -> str:
        return self._current[group][1].store.file_format if group in self._current else ""

    def sent_store(self, group: int) -> SentStore:
        return cast("SentStore", self._current[group][1].store)

    def stage_files(self, group: Group, view: LogView, directory: Path) -> tuple[Applier, Header]:
        """Move received files into place and open them, in the worker so that earlier removals end first."""
        path = self._next_path(group.group_id)

        def adopt() -> DiskStore:
            self._files.make_tree(path.parent)
            self._files.move_tree(directory, path)
            self._sync_parents(path.parent)
            store = self._busy[path] = self._open_store(path)
            return store

        def remove_unless_staged() -> None:
            if not is_staged:
                self._remove(path)

        self._busy[path], is_staged = None, False
        defer(remove_unless_staged)
        engine = DiskEngine(run_job(self._worker.submit, adopt), self._memory_bytes)
        if engine.checkpoint is None:
            raise CorruptionError(f"{path} has no checkpoint.")
        state = open_checkpoint(engine, group.initial_slots, view)
        del self._busy[path]
        self._staged[group.group_id], is_staged = (path, engine), True
        return state

    def install(self, group: int, store: DiskStore) -> None:
        path = self._next_path(group)
        self._files.make_tree(path.parent)
        store.copy_to(path)
        for name in self._files.children(path):
            fsync_path(path / name)
        self._sync_parents(path)

    def commit_staged(self, group: int) -> None:
        if group != TOPOLOGY_GROUP:
            self._close(self._current.pop(group, None))
            self._current[group] = self._staged.pop(group)

    def discard_staged(self, group: int) -> None:
        self._close(self._staged.pop(group, None))

    def copy_job(self, parent: int, child: int, edit: Callable[[DiskEngine], None]) -> Job:
        """Return a job that builds the child's store under a temporary name, then renames and opens it."""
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
                self._current[child] = path, self._open_engine(path)
            finally:
                with suppress(OSError):
                    files.remove_tree(copy)

        return job

    def stores(self) -> dict[Path, DiskStore]:
        return {path: engine.store for path, engine in list(self._current.values())}  # The worker adds some.

    def release(self, group: int) -> None:
        if group in self._current:
            self._current.pop(group)[1].close()

    def set_aside(self, group: int) -> None:
        self._close(self._current.pop(group, None), keeps=True)

    def drop(self, group: int) -> None:
        """Schedule the removal of all of a group's stores in the worker."""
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

    def close(self) -> None:
        """Close all stores, including those that the worker has yet to remove."""
        for _path, opened in (*self._current.values(), *self._staged.values(), *self._busy.items()):
            if opened is not None:
                opened.close()
        for kept in (self._current, self._staged, self._busy):
            kept.clear()

    def _empty_applier(self, group: Group, view: LogView | None, engine: DiskEngine) -> Applier:
        return Applier(Keyspace(engine, group.initial_slots, (0, 0, 0)), view)

    def _generations(self, group: int) -> list[Path]:
        """Return a group's store directories, oldest first, except those being created or removed."""
        found = generations(self._path, group, self._files)
        return [path for path in found if path not in self._busy]

    def _next_path(self, group: int) -> Path:
        below = self._path / str(group)
        busy = [path for path in self._busy if path.parent == below]
        names = [int(path.name) for path in (*generations(self._path, group, self._files), *busy)]
        return below / str(max(names, default=0) + 1)

    def _sync_parents(self, path: Path) -> None:
        """Sync a directory and its ancestors, up to the node's data directory."""
        top = self._path.parent.parent
        for each in (path, *path.parents):
            if each.is_relative_to(top):
                self._files.sync_directory(each)

    def _new(self, group: int) -> tuple[Path, DiskEngine]:
        """Return a group's prepared store.  A node that is starting has none, and creates it here."""
        if (prepared := self._prepared.pop(group, None)) is not None:
            del self._busy[prepared[0]]
            return prepared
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
            if isinstance(store, BTreeStore) and 0 < store.leaf_bytes <= self._check_room_bytes:
                self._check_room_bytes -= store.leaf_bytes
                log.info("checking the pages of %s", path)  # LMDB can crash on a damaged page.
                store.check_rows()
            return DiskEngine(store, self._memory_bytes)
        except BaseException:
            store.close()
            raise

    def _close(self, known: tuple[Path, DiskEngine] | None, *, keeps: bool = False) -> None:
        if known is not None:
            path, engine = known
            engine.close_read_view()
            self._busy[path] = engine
            self._remove(path, keeps=keeps)

    def _remove(self, path: Path, *, keeps: bool = False) -> None:
        def remove() -> None:
            if (opened := self._busy.get(path)) is not None:
                self._busy[path] = None
                opened.close()
            if keeps and path.name in self._files.children(path.parent):
                remove_directory(kept := path.with_name(SET_ASIDE), self._files)
                self._files.move_tree(path, kept)
                self._files.sync_directory(path.parent)
            remove_directory(path, self._files)
            _remove_leftovers(path.parent, self._files)

        self._busy.setdefault(path)
        remove_in_worker(self._scheduler, self._worker.submit, remove, lambda: self._busy.pop(path, None))

    def _finish_removals(self, group: int) -> None:
        """Finish deleting the store directories of a group whose removal a crash interrupted."""
        remove_in_worker(
            self._scheduler,
            self._worker.submit,
            partial(_remove_leftovers, self._path / str(group), self._files),
        )


def generations(path: Path, group: int, files: FileTree = _OS_FILES) -> list[Path]:
    """Return the numbered store directories of a group below an engine's directory, oldest first."""
    below = path / str(group)
    return [below / name for name in sorted(filter(str.isdecimal, files.children(below)), key=int)]


def remove_directory(path: Path, files: FileTree = _OS_FILES) -> None:
    """Remove a directory so that a crash leaves it either intact or renamed.  Raises OSError."""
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
    """Delete the temporary directories of interrupted removals and splits, ignoring errors."""
    with suppress(OSError):
        _remove_leftovers(below, _OS_FILES)


def _remove_leftovers(below: Path, files: FileTree) -> None:
    for name in files.children(below):
        if name.endswith(REMOVED_SUFFIX) or name.startswith(DIVIDED):
            files.remove_tree(below / name)


def _store_bytes(path: Path, files: FileTree) -> int:
    total = 0
    for name in files.children(path):
        if "lock" not in name.lower():  # Closing a lock file would release the engine's locks.
            with suppress(FileNotFoundError):  # A compaction has removed it.
                total += size_of(files, path / name)
    return total


def _checkpoint_index(engine: DiskEngine) -> int:
    checkpoint = engine.checkpoint
    assert checkpoint is not None
    return checkpoint_header(checkpoint).index

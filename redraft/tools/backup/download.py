"""Takes a backup: copies the groups' snapshots in parallel, and then their logs up to a consistent cut.

The cut is chosen last, so it doesn't matter how long the snapshots take, or which slots migrate or split off
in the meantime.  A completed snapshot and its log survive a node failure or an interrupted run.  A partly
copied snapshot starts over, and so does everything if the cluster turns out to have another history.

A backup of files differs only in what it copies of each data group (`redraft.tools.backup.files_copy`).
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from msgspec import UNSET

from redraft.base.limits import KIB
from redraft.base.units import format_size
from redraft.commands.arguments import INT64_MAX
from redraft.node.snapshots.backup_copy import UNFIT
from redraft.node.snapshots.snapshot_sources import NO_ROOM
from redraft.raft.history import Position
from redraft.storage.archive.buckets import TransientStoreError
from redraft.storage.archive.encryption import NO_KEYS, Keys, show_encryption
from redraft.storage.archive.frames import Frame, Kind
from redraft.storage.archive.locations import Location, ObjectPath
from redraft.storage.engine.count_check import MISCOUNTED
from redraft.storage.snapshot.format import SnapshotCorruptionError
from redraft.tools.backup.chain import Chain, parent_of
from redraft.tools.backup.copied_logs import BucketLogs, DirectoryLogs
from redraft.tools.backup.file_pool import REUSE_MS, FilePool, is_whole
from redraft.tools.backup.files_copy import FilesCopy, Target
from redraft.tools.backup.followed_history import DivergedError, FollowedHistory, noticing_divergence
from redraft.tools.backup.group_file import GroupWriter
from redraft.tools.backup.manifest import FILES_FORMAT, UNFINISHED, BackupError, Manifest, write_json
from redraft.tools.backup.snapshot_copy import SnapshotCopy
from redraft.tools.backup.sources import LAG_S_MAX, ROUND_S, Sources
from redraft.tools.backup.unfinished import (
    CopiedGroup,
    abandon,
    begin_or_resume,
    commit,
    locked,
    new_file,
    resumed_indexes,
)
from redraft.tools.client import Client, Endpoint, RefusedError, UnavailableError
from redraft.topology.state import TOPOLOGY_GROUP

COPIES_MAX: Final = 8
"""The number of snapshots that a backup copies concurrently, each from a different node.

It doesn't limit the nodes that send files to a bucket, because the command handles none of their data.
"""
SAVE_S: Final = 10.0
"""The interval at which a backup records the files that it has stored, so that it can resume after them."""
FOLLOW_S: Final = 1.0
"""The interval, and time budget, for copying finished groups' logs while other snapshots are still running.

Copying them early lets the nodes compact their logs.
"""
FOLLOWED_BYTES_MIN: Final = 64 * KIB
"""A BACKUP-LOG reply smaller than this means that the backup has nearly caught up with the log."""
SIZE_MARGIN: Final = 2
"""A group's upload may be this many times as large as its stored data, since fingerprints are added."""
RESTARTS_MAX: Final = 3
"""The number of times a group's copy may restart because its snapshot or log was gone or damaged."""
GROWTH_RESTARTS_MAX: Final = 16
"""The number of additional times a group's copy may restart because the node's store had to grow.

A B+ tree's memory map grows several-fold each time, so a copy eventually finishes however much clients write.
The limit guards against a disk that keeps filling up.
"""

log = logging.getLogger("redraft.backup")

OnProgress = Callable[[int, int, str], None]
"""A progress callback that receives the number of keys read, the estimated total and a status note."""


def _no_progress(_done: int, _total: int, _note: str) -> None:
    pass


class InterruptedBackupError(BackupError):
    """A backup stopped because the cluster was unavailable for too long.  It can be resumed."""

    def __init__(self, cause: str) -> None:
        # This text is also sent as a reply to SYNC.
        super().__init__(f"{cause} The same command goes on with this backup.")
        self.cause = cause


def take_backup(
    endpoint: Endpoint,
    directory: Location,
    on_progress: OnProgress = _no_progress,
    *,
    since: Chain | None = None,
    keys: Keys = NO_KEYS,
    spreads: bool = True,
    as_files: bool = False,
    checks: bool = False,
    reuse_ms: int = REUSE_MS,
    connect: Callable[[Endpoint], Client] = Client,
    sleep: Callable[[float], None] = time.sleep,
) -> Manifest:
    """Write a backup to a new directory, or resume an interrupted one.  Raises RedraftError or OSError.

    With `since`, only the changes since that backup are stored.  If `spreads` is false, the endpoint's node
    supplies every group that it hosts, one request at a time, so that its clients can share a socket.  The
    backup is encrypted if `keys` has recipients.  `checks` makes a backup `as_files` a checked one
    (`Manifest.checked`), and `reuse_ms` limits the age of the objects that it reuses in a bucket.
    """
    if keys.identities and not keys.recipients:
        raise BackupError("--identity only decrypts: add --recipient to encrypt the new backup.")
    with closing(Sources(endpoint, connect)) as sources:
        if since is not None:
            check_parent(since, sources.cluster_id, keys)
        pool = FilePool.beside(directory, sources.cluster_id) if as_files else None
        with locked(directory):
            download = _Download(
                sources,
                directory,
                endpoint.timeout_s,
                sleep,
                since=since,
                spreads=spreads,
                keys=keys,
                pool=pool,
                checks=checks,
                reuse_ms=reuse_ms,
            )
            manifest = download.run(on_progress)
            sources.release(download.name)
            return manifest


@contextmanager
def pinned_backup(
    sources: Sources, directory: Path, timeout_s: float, sleep: Callable[[float], None], *, spreads: bool
) -> Iterator[str]:
    """Take or resume a backup, and yield the ID under which nodes retain later log entries in the block."""
    directory.mkdir(0o700, exist_ok=True)
    download = _Download(sources, directory, timeout_s, sleep, since=None, spreads=spreads)
    try:
        download.run(_no_progress)
        yield download.name
    finally:
        sources.release(download.name)


def check_parent(since: Chain, cluster_id: str, keys: Keys) -> None:
    """Raise BackupError unless a backup of this cluster, with these keys, can build on `since`."""
    if since.manifest.cluster_id != cluster_id:
        raise BackupError(f"{since.directory} is a backup of another cluster: take a full backup first.")
    if (recipients := since.manifest.recipients or ()) != keys.labels:
        raise BackupError(
            f"{since.directory} is {show_encryption(recipients)}, but the new backup "
            f"would be {show_encryption(keys.labels)}: use the same recipients, or take a full backup."
        )
    if since.manifest.stores:
        raise BackupError(f"{since.directory} is a backup of files, which --files reuses without --since.")
    if not since.manifest.salt:
        raise BackupError(f"{since.directory} has the format of release 0.2: take a full backup first.")


class _Download:
    def __init__(
        self,
        sources: Sources,
        directory: Location,
        timeout_s: float,
        sleep: Callable[[float], None],
        *,
        since: Chain | None,
        spreads: bool,
        keys: Keys = NO_KEYS,
        pool: FilePool | None = None,
        checks: bool = False,
        reuse_ms: int = REUSE_MS,
    ) -> None:
        self._sources = sources
        self._directory = directory
        self._timeout_s = timeout_s
        self._sleep = sleep
        self._since = since
        self._keys = keys
        self._spreads = spreads
        self._on_progress: OnProgress = _no_progress
        self._state = begin_or_resume(directory, sources, since, keys, as_files=pool is not None)
        self.name = self._state.name
        self._pool, self._target = pool, None
        if pool is not None:
            pool.create()
            assert not (checks and self._state.snapshots), "a checked backup is never resumed"
            known, nodes = pool.reusable(keys.labels, self._state.sent.values(), reuse_ms)
            self._state.nodes = nodes | self._state.nodes
            self._target = Target(pool.path, keys, checks, known, self._state.sent)
        self._unfit: set[tuple[int, int]] = set()
        """The pairs (node, group) of the replicas that have refused to supply their files."""
        self._indexes = dict(resumed_indexes(directory, self._state.snapshots))
        """Maps each group with a complete snapshot to the last log index copied."""
        self._logs = (
            BucketLogs(directory, self._state, self._indexes, self._save)
            if isinstance(directory, ObjectPath)
            else DirectoryLogs(directory, self._state)
        )
        sources.holders = {group: self._state.snapshots[group].node for group in self._indexes}
        self._copies: dict[int, SnapshotCopy | FilesCopy] = {}
        """The snapshot copies in progress, keyed by source node."""
        self._waiting: list[int] = []
        """The groups whose snapshot copy has not started."""
        self._restarts: Counter[tuple[int, bool]] = Counter()
        """Counts the restarts of snapshot copies by (group, whether the cause was the store's growth)."""
        self._bytes = 0
        self._followed_at = self._saved_at = time.monotonic()
        self._failing_since: float | None = None

    def run(self, on_progress: OnProgress) -> Manifest:
        self._on_progress = on_progress
        try:
            manifest = self._retry()
        finally:
            for copy in self._copies.values():
                copy.close()
        commit(self._directory, manifest)
        return manifest

    def _retry(self) -> Manifest:
        while True:
            try:
                with self._restarting_if_diverged():
                    return self._attempt()
            except UnavailableError as error:
                self._failing_since = self._failing_since or time.monotonic()
                if time.monotonic() - self._failing_since >= self._timeout_s:
                    raise InterruptedBackupError(str(error)) from None
                self._sleep(10 * ROUND_S)

    def _attempt(self) -> Manifest:
        while self._find_waiting() or self._copies:  # New groups may appear during the copy.
            self._copy_snapshots()
        self._follow_logs(LAG_S_MAX)
        history, node = FollowedHistory(self._sources), self._sources.node_of(TOPOLOGY_GROUP)
        positions = {group: self._position(group) for group in self._indexes}
        call = partial(self._sources.call, node, "BACKUP-INSTANT")
        instant_ms = self._sources.standby_instant_ms()
        unix_ms, topology, ends = history.ask(call, positions, ends_at=2)
        unix_ms = min(unix_ms, instant_ms or unix_ms)
        indexes = dict(sorted(ends.items()))
        if indexes.keys() != self._indexes.keys():
            raise UnavailableError("The groups keep changing.")
        for group, index in indexes.items():
            self._copy_log_through(group, index, history.anchor(group))
        files, version = self._logs.finish(sorted(self._indexes))
        parent = parent_of(self._directory, self._since) if self._since else UNSET
        manifest = Manifest(
            version, self._state.cluster_id, unix_ms, topology, indexes, files, "", self._state.salt, parent
        )
        if self._pool is not None:
            manifest = self._with_stores(manifest, self._pool)
        return (manifest.encrypted(self._keys) if self._keys.recipients else manifest).sealed()

    def _with_stores(self, manifest: Manifest, pool: FilePool) -> Manifest:
        """Make the shared files durable, and add them to a manifest."""
        assert self._target is not None
        stores = {group: each.store for group, each in sorted(self._state.snapshots.items()) if each.store}
        pool.sync()
        listing = pool.listing()
        for group, store in stores.items():
            if lost := [each for each in store.files.values() if not is_whole(each, listing)]:
                for file in lost:
                    self._target.known.pop(file.identity, None)
                self._restart(group, f"{pool.path / lost[0].name} has disappeared.")
        return msgspec.structs.replace(
            manifest, format=FILES_FORMAT, stores=stores, checked=self._target.checks
        )

    # ---- snapshots ----

    def _find_waiting(self) -> bool:
        groups = self._sources.refresh()
        for group in self._state.snapshots.keys() - groups:
            self._discard(group)
        begun = self._indexes.keys() | {copy.group for copy in self._copies.values()}
        self._waiting = [group for group in groups if group not in begun]
        return bool(self._waiting)

    def _copy_snapshots(self) -> None:
        self._begin_copies()
        began = time.monotonic()
        while self._copies:
            copies, has_moved = list(self._copies.values()), False
            for copy in copies:
                with self._ending_on_failure(copy):
                    copy.ask()
            for copy in copies:
                with self._ending_on_failure(copy):
                    count = copy.take_reply()
                has_moved |= count is not None
                if count:
                    self._bytes, self._failing_since = self._bytes + count, None
                elif isinstance(copy, FilesCopy) and time.monotonic() - began > self._timeout_s:
                    self._failing_since = None  # A node's checks move no bytes, and may take hours.
                if copy.is_complete:
                    self._finish(copy)
                    self._begin_copies()
            self._show_progress()
            if time.monotonic() - self._followed_at >= FOLLOW_S:
                self._follow_logs(FOLLOW_S)
            if self._state.sent and time.monotonic() - self._saved_at >= SAVE_S:
                self._save()
            if not has_moved:
                self._sleep(ROUND_S)

    def _begin_copies(self) -> None:
        for group in list(self._waiting):
            if len(self._copies) >= COPIES_MAX and (not self._pool or isinstance(self._directory, Path)):
                return
            nodes = self._sources.nodes_of(group)[: None if self._spreads else 1]
            if self._state.nodes.get(group) in nodes:  # Other replicas have other files.
                nodes = [self._state.nodes[group]]
            if (node := next((each for each in nodes if each not in self._copies), None)) is not None:
                self._waiting.remove(group)
                self._discard(group)
                self._copies[node] = self._new_copy(group, node)

    def _new_copy(self, group: int, node: int) -> SnapshotCopy | FilesCopy:
        if self._target is not None and group != TOPOLOGY_GROUP:
            self._state.nodes[group] = node
            return FilesCopy(self._sources, self.name, group, node, self._target)
        path = new_file(self._directory, f"group-{group}.snapshot")
        size = SIZE_MARGIN * self._sources.bytes_of(group, node) if isinstance(path, ObjectPath) else 0
        writer = GroupWriter(path, group, self._state.salt, self._since, self._keys, bytes_max=size)
        return SnapshotCopy(self._sources, self.name, group, node, writer, reads_ahead=self._spreads)

    @contextmanager
    def _ending_on_failure(self, copy: SnapshotCopy | FilesCopy) -> Iterator[None]:
        """Abandon a snapshot copy if the block fails, leaving the other copies running."""
        try:
            with self._restarting_if_gone(copy.group):
                try:
                    yield
                except SnapshotCorruptionError as error:
                    self._sources.avoid(copy.node, copy.group)
                    self._restart(copy.group, f"The snapshot from node {copy.node} is damaged: {error}.")
                except RefusedError as error:
                    if error.reply.startswith(UNFIT):
                        self._pass_over(copy.node, copy.group, error.reply.removeprefix(UNFIT).strip(" ."))
                    if MISCOUNTED in error.reply:
                        self._sources.avoid(copy.node, copy.group)
                    raise
                except TransientStoreError as error:
                    self._restart(copy.group, f"{error.filename}: {error.strerror}.")
        except UnavailableError:
            self._copies.pop(copy.node).close()
            raise

    def _pass_over(self, node: int, group: int, reason: str) -> NoReturn:
        """Leave a group's files to another replica, or fail if all have refused."""
        why = f"Node {node} can't supply the files of group {group}. {reason}."
        self._unfit.add((node, group))
        self._sources.avoid(node, group)
        if all((each, group) in self._unfit for each in self._sources.voters_of(group)):
            if not (self._state.sent or any(each.store for each in self._state.snapshots.values())):
                abandon(self._directory)  # Otherwise it would refuse a backup in the other format.
            raise BackupError(why)
        log.warning("%s", why)
        raise UnavailableError(why)

    def _finish(self, copy: SnapshotCopy | FilesCopy) -> None:
        group, snapshot = (
            copy.group,
            CopiedGroup(copy.node, copy.index, copy.keys, "", timeline=copy.timeline),
        )
        if isinstance(copy, FilesCopy):
            assert copy.store is not None
            snapshot.store = copy.store
            for file in copy.store.files.values():
                self._state.sent.pop(file.identity, None)
        else:
            with self._ending_on_failure(copy):
                snapshot.sha256 = snapshot.objects[copy.writer.path.name] = copy.writer.finish()
        self._copies.pop(copy.node).close()
        self._state.snapshots[group] = snapshot
        if isinstance(copy, SnapshotCopy):
            self._logs.follow(copy)
        self._save()
        self._indexes[group], self._sources.holders[group] = copy.index, copy.node

    def _save(self) -> None:
        write_json(self._directory / UNFINISHED, self._state)
        self._saved_at = time.monotonic()

    def _show_progress(self) -> None:
        finished = sum(each.keys for each in self._state.snapshots.values())
        done = finished + sum(copy.keys for copy in self._copies.values())
        others = [*self._waiting, *(copy.group for copy in self._copies.values())]
        note = f"{format_size(self._bytes)} read" + ("" if others else ", copying the logs")
        self._on_progress(done, finished + self._sources.keys_of(others), note)

    # ---- logs ----

    def _follow_logs(self, duration_s: float) -> None:
        behind, deadline = list(self._indexes), time.monotonic() + duration_s
        while behind:
            behind = [group for group in behind if self._copy_entries(group, INT64_MAX) >= FOLLOWED_BYTES_MIN]
            self._show_progress()
            if time.monotonic() >= deadline:
                break
        self._followed_at = time.monotonic()

    def _copy_log_through(self, group: int, last: int, anchor: tuple[int, ...]) -> None:
        waited_s = 0.0
        while self._indexes[group] < last:
            if self._copy_entries(group, last, anchor):
                self._show_progress()
            elif (waited_s := waited_s + ROUND_S) < LAG_S_MAX:
                self._sleep(ROUND_S)
            else:
                self._sources.avoid(node := self._sources.node_of(group), group)
                raise UnavailableError(f"Node {node} lags behind in group {group}.")

    def _position(self, group: int) -> Position:
        """Return a position whose history contains all that was copied of a group."""
        snapshot = self._state.snapshots[group]
        return Position(max(self._indexes[group], snapshot.timeline_index), snapshot.timeline)

    def _copy_entries(self, group: int, last: int, anchor: tuple[int, ...] = ()) -> int:
        """Copy a group's next log entries, up to index `last`.  Return the number of bytes copied.

        The node's history must contain `anchor`, which defaults to the group's position.
        """
        after, node, snapshot = (
            self._indexes[group],
            self._sources.node_of(group),
            self._state.snapshots[group],
        )
        anchor = anchor or (self._position(group).index, snapshot.timeline)
        with self._restarting_if_gone(group):
            index, body, timeline = self._sources.call(
                node, "BACKUP-LOG", self.name, group, after, last, *anchor, group=group
            )
        self._sources.holders[group] = node
        if index == after:
            return 0
        if timeline != snapshot.timeline:
            snapshot.timeline, snapshot.timeline_index = timeline or 0, index
            self._save()
        self._bytes += len(body)
        self._indexes[group] = index
        self._logs.append(group, Frame(Kind.ENTRIES, body, group, after + 1, index).encode(self._keys))
        return len(body)

    # ---- starting over ----

    @contextmanager
    def _restarting_if_gone(self, group: int) -> Iterator[None]:
        try:
            yield
        except RefusedError as error:
            if not error.reply.startswith("GONE"):
                raise
            hint = " A larger log_bytes_max lets it keep more, as far as its disk has room."
            self._restart(group, f"{error}{hint if 'compacted' in error.reply else ''}")

    @contextmanager
    def _restarting_if_diverged(self) -> Iterator[None]:
        try:
            with noticing_divergence():
                yield
        except DivergedError as error:
            for group in list(self._indexes):
                self._discard(group)
            self._restart(TOPOLOGY_GROUP, f"{error} The other groups start over too.")

    def _restart(self, group: int, why: str) -> NoReturn:
        self._discard(group)
        has_grown = NO_ROOM in why
        self._restarts[group, has_grown] += 1
        if self._restarts[group, has_grown] > (GROWTH_RESTARTS_MAX if has_grown else RESTARTS_MAX):
            raise BackupError(why)
        log.warning("Copying group %d again. %s", group, why)
        raise UnavailableError(why)

    def _discard(self, group: int) -> None:
        if self._state.snapshots.pop(group, None):
            # Forget the snapshot durably before a new file reuses its name.
            self._save()
        self._indexes.pop(group, None)
        self._logs.discard(group)

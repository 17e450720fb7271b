"""Measures the room on a node's disk, and keeps a reserve with which the node can free space.

A node that has no room (`disk_account`) is *short*, and a group denies the writes that add data unless a
quorum of its voters has room.

A file holds the reserve, because a mere threshold is no defense against another program.  The file shrinks
only while the node's own work needs the space, and a start releases all of it (`data_directory`).
"""

from __future__ import annotations

import logging
import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.files import NO_SPACE
from redraft.base.rare_states import reached
from redraft.base.wiring import unwired
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_account import (
    MARGIN_SHARE,
    MEMTABLES_BYTES_MIN,
    STORE_WORKING_BYTES,
    Account,
    Engines,
    Lent,
    LogSpace,
    Measures,
    plan,
)
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.reserve_file import ReserveFile
from redraft.node.runtime.scheduler import Event, wait_until
from redraft.raft.messages import DISK_SHORT, RESERVE_INCOMPLETE, RESERVE_LOW, ROOM_BITS, ROOM_SHIFT
from redraft.replica.replica import Replica
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Lane, ignore

SHRUNK_SHARE: Final = 64
"""A short node replaces a snapshot if the next one would be smaller by 1/SHRUNK_SHARE."""
KEY_BYTES: Final = 8
"""The bytes that a snapshot takes for each key, beside its name and value."""
PLENTY_MS: Final = 1000.0
"""The interval between measurements while there is plenty of space."""
LEVELS_PER_DOUBLING: Final = 256
"""Heartbeats carry the room's logarithm in such steps, counted from 1.  0 means that it is unknown."""
COPY_MARGIN_SHARE: Final = 32
COPY_MARGIN_BYTES: Final = 8 << 20
"""A copy must leave this much room and 1/COPY_MARGIN_SHARE of its size, because measurements lag."""
BLOCKED_MS: Final = 3000.0
"""A log that has been full for this long, while no snapshot or checkpoint was written, is blocked."""
YIELD_MS: Final = 4000.0
"""The longest wait of a checkpoint for compactions, which may be failing."""

log = logging.getLogger("redraft.node")


class DiskRoom:
    """The account of one node.  Without the `path` of a reserve file, the room is unknown."""

    is_writing: Callable[[], bool]
    """Returns whether a snapshot or a checkpoint is being written, or is due."""
    is_denying: Callable[[], bool]
    """Returns whether a group of this node denies writes for lack of room."""
    of_siblings: Callable[[], int]
    """Returns the least room that another process on this disk has."""
    rejects_entries: Callable[[], bool]
    """Returns whether the log has no space for an entry that it was offered."""
    changed: Callable[[], None]
    """Called when the node becomes short, or has room again."""

    def __init__(
        self,
        context: NodeContext,
        node_log: NodeLog,
        replicas: Mapping[int, Replica],
        store: SnapshotStore,
        path: Path | None,
    ) -> None:
        self._context = context
        self._log = node_log
        self._replicas = replicas
        self._store = store
        self._file = None if path is None else ReserveFile(store.files, path)
        self.is_writing = self.is_denying = self.of_siblings = self.rejects_entries = self.changed = unwired
        self.bytes: int | None = None
        """The room, which is negative if the reserve is incomplete."""
        self.is_short = False
        self.is_overdrawn = False
        """Whether the reserve lacks more than a log segment."""
        self.flags = 0
        """The room and `is_short`, as heartbeat flags."""
        self.written_bytes = 0
        """The size of the unfinished snapshot file, which the reserve has paid for."""
        self.all_file_bytes = 0
        """The size of the keys in all stores, or in the next snapshots."""
        self.snapshot_failures = 0
        """How many snapshots in a row found no space."""
        self.unstored: dict[int, tuple[float, int]] = {}
        """Maps each voter that had no space for a snapshot to the time and the room that end the shortage."""
        self.memtable_bytes_max = self._log_bytes_max = UNLIMITED
        self._account: Account | None = None
        self._weights: dict[int, tuple[int, int]] = {}
        """Maps each group to the index of its snapshot and to the `weight` of the keys in it."""
        self._lent, self._is_resizing, self._is_stuck = Lent.NOTHING, False, False
        self._due_ms = self._log_had_space_ms = 0.0

    @property
    def log_bytes_max(self) -> int:
        """The setting of that name, or less if the disk has little room."""
        return min(self._context.config.log_bytes_max, self._log_bytes_max)

    @property
    def may_rewrite(self) -> bool:
        """Whether the reserve can spare the space for EXPIRE.  A compaction gives that back by itself."""
        account = self._account
        compacts = (
            account and account.measures.engines.compaction_bytes and 2 * account.space > account.reserve
        )
        return not self._is_stuck and (not self.is_overdrawn or bool(compacts))

    @property
    def lendable(self) -> int:
        """The free space with the whole reserve."""
        return self._account.space if self._account else 0

    @property
    def reply_bytes_max(self) -> int:
        """The size of the unacknowledged replies that a snapshot or a checkpoint can afford to store."""
        return max(self.lendable // 4, MEMTABLES_BYTES_MIN // 2) if self._account else UNLIMITED

    # ---- the size of a replica ----

    def note_snapshot(self, group: int, index: int, keys_weight: int) -> None:
        """Record the `weight` of the keys in a group's new snapshot."""
        self._weights[group] = index, keys_weight

    def file_bytes(self, replica: Replica) -> int:
        """Estimate the space that a replica's keys take in its store, or in its next snapshot."""
        if replica.disk is not None:
            return replica.disk.store.usage(0).live_bytes + replica.disk.unstored_bytes
        group, now = replica.group.group_id, weight(replica)
        if (newest := self._store.newest.get(group)) is None:
            return now if replica.borrows else min(now, replica.raft.log.bytes)
        index, then = self._weights.get(group, (0, 0))
        if index != newest.index:  # The snapshot has just been loaded.
            self.note_snapshot(group, newest.index, then := now)
        if now < then:
            return newest.size * now // then
        # New keys may be of another kind than the old ones, but rarely take more space than in the log.
        alike = newest.size * (now - then) // max(then, newest.size)
        return newest.size + min(now - then, max(alike, replica.raft.log.bytes))

    def bytes_of_slots(self, replica: Replica, slots: Iterable[int], keys: int) -> int:
        """Return the part of `file_bytes` that belongs to some slots, which have that many `keys`."""
        part, whole = keys, replica.key_count
        if replica.is_weighed:
            part, whole = replica.weights.of(slots)[1], replica.data_bytes
        return max(self.file_bytes(replica) * part // max(whole, part, 1), keys)

    def wants_snapshot(self, replica: Replica) -> bool:
        """Return whether the node is short, and a snapshot or a checkpoint would give it room."""
        if not self.is_short:
            return False
        if (engine := replica.disk) is not None:  # The memtable may fit in the space of deleted keys.
            is_large = engine.dirty_bytes > MEMTABLES_BYTES_MIN // MARGIN_SHARE
            return is_large and engine.dirty_bytes < engine.store.usage(0).reusable_bytes
        size = self._snapshot_bytes(replica)
        return self.file_bytes(replica) < size - size // SHRUNK_SHARE

    def _snapshot_bytes(self, replica: Replica) -> int:
        newest = self._store.newest.get(replica.group.group_id)
        return newest.size if newest is not None else 0

    def room_for_replica(self, size: int, remaining: int, *, on_disk: bool) -> int:
        """Return `room_for_copy` for a new replica, together with what that will add to the reserve.

        The margin doesn't grow with the size, which is exact.  A repair must fit wherever the peers' keys do.
        """
        working = min(size, STORE_WORKING_BYTES) if on_disk else size
        shared = self._account.measures.engines.shared_bytes if self._account else 0
        return room_for_copy(min(size, COPY_MARGIN_BYTES), remaining) + max(working - shared, 0)

    def largest_replica(self) -> int | None:
        """Return the size of the largest snapshot for which there is `room_for_replica`, if that is known."""
        if self.bytes is None:
            return None
        needed = partial(self.room_for_replica, on_disk=self._context.config.engine != "hash")
        return bisect_right(range(1, self.bytes), self.bytes, key=lambda size: needed(size, size))

    # ---- the reserve ----

    def measure(self) -> None:
        """Update the room, and have the reserve file resized if necessary."""
        if self._is_resizing or self._context.now_ms() < self._due_ms:
            return
        if self._lent > Lent.NOTHING and not self.is_writing():
            self._lent = Lent.NOTHING
        if (size := self._update()) is not None:
            self._resize(size, ignore)

    def yield_to_compactions(self) -> None:
        """Make the calling task wait while compactions draw on the reserve.

        A checkpoint would take their space and add to their input, until none of them could end.
        """
        wait_until(lambda: not self._context.pacer.hurries_compactions, YIELD_MS)

    def lend(self, wanted: Lent, size: int = 0, failures: int = 0) -> None:
        """Release a part of the reserve for the calling task, unless as much or `size` is free.

        After a failure for lack of space, a task that has its part already gets the next step.  After two, it
        does so even if there seems to be space, as under a quota.  The file grows again once the node has
        stopped writing.
        """
        # The file may be about to take the free space, or to release it for another task.
        wait_until(lambda: not self._is_resizing)
        if self._file is None or (account := self._account) is None:
            return
        if not account.measures.engines.compaction_bytes:
            wanted = max(wanted, Lent.ENGINE)
        if self._lent >= wanted and not failures:
            return
        with suppress(OSError):
            if failures < 2 and self._file.free_bytes() >= (size or account.part(wanted)):
                return
        self._lent = max(wanted, Lent(min(self._lent + 1, Lent.ALL)))
        if (smaller := self._update()) is not None:
            reached("a node writes into its reserve")
            resized: Event[OSError | None] = Event()
            self._resize(smaller, resized.set)
            resized.result()

    def _resize(self, size: int, then: Callable[[OSError | None], None]) -> None:
        def done(error: OSError | None) -> None:
            self._is_resizing = False
            then(error)

        assert self._file is not None
        self._is_resizing = True
        self._store.worker.submit(partial(self._file.resize, size), done, lane=Lane.METADATA)

    def _measures(self, file: ReserveFile) -> Measures:
        options, log_files, replicas = self._log.options, self._log.disk_bytes, self._replicas.values()
        segment = options.next_segment_bytes(log_files)
        snapshots = [
            (self._snapshot_bytes(each), self.file_bytes(each)) for each in replicas if not each.disk
        ]
        disks = [each.disk for each in replicas if each.disk]
        stores = [(each.store.usage(each.unstored_bytes), each.unstored_bytes) for each in disks]
        return Measures(
            file.held_bytes(),
            file.free_bytes(),
            log_files,
            segment,
            options.first_segment_bytes,
            len(replicas),
            Engines(snapshots, stores, segment),
            self.written_bytes,
        )

    def _update(self) -> int | None:
        """Set the room and the limits.  Return the size that the file should get, or None to leave it."""
        if self._file is None:
            return None
        try:
            measures = self._measures(self._file)
        except OSError:  # If the disk is failing, the log will report it.
            return None
        account = self._account = Account.of(measures)
        context, engines, segment = self._context, measures.engines, measures.segment
        log_space = self._log_space()
        self.is_overdrawn = account.room < -segment
        # A single failure doesn't show that the engine is stuck, because the next attempt gets more.
        self._is_stuck = (
            self.snapshot_failures > 1 or context.checkpoints_fail or log_space is LogSpace.BLOCKED
        )
        # More data would take the space that a failed snapshot or the log is waiting for.
        has_failed = self.snapshot_failures and not account.has_plenty and self._has_long_logs()
        is_waiting = has_failed or log_space is LogSpace.BLOCKED
        self._set_room(min(account.room, 0) if is_waiting else account.room, segment // MARGIN_SHARE)
        context.pacer.hurries_compactions = self.is_overdrawn and engines.are_compacting
        self.all_file_bytes = engines.live_bytes + engines.snapshot_bytes
        self._log_bytes_max, self.memtable_bytes_max = account.log_bytes_max, account.memtable_bytes_max
        self._due_ms = context.now_ms() + PLENTY_MS * account.has_plenty
        file_bytes, shielded_bytes = plan(
            account,
            max(self._lent, Lent.ENGINE) if engines.are_compacting and self.is_short else self._lent,
            log_space,
            needs_deletions=(self._is_stuck or measures.log_surplus < 0) and self.is_denying(),
        )
        # A log that finds other free space is on a volume of its own.
        shares_volume = shielded_bytes and abs((self._log.free_bytes() or 0) - measures.free) < segment
        self._log.leave_free(shielded_bytes if shares_volume else 0)
        return file_bytes

    def _log_space(self) -> LogSpace:
        now_ms, is_full = self._context.now_ms(), self._log.shortage_errno() in NO_SPACE
        if self.is_writing() or not self.rejects_entries():
            self._log_had_space_ms = now_ms
        if now_ms > self._log_had_space_ms + BLOCKED_MS:
            return LogSpace.BLOCKED
        return LogSpace.FULL if is_full else LogSpace.ENOUGH

    def _has_long_logs(self) -> bool:
        return sum(each.raft.log.bytes for each in self._replicas.values()) > self.log_bytes_max

    def _set_room(self, room: int, margin: int) -> None:
        was_short, directory = self.is_short, self._context.config.dir
        # What another process has released from its reserve looks like room, so it must have room too.
        self.is_short = min(room, self.of_siblings()) < 2 * margin if was_short else room < margin
        # Such a voter commits nothing, so its peers must not count on its room.
        now_ms = self._context.now_ms()
        self.is_short |= any(now_ms < until_ms and room < ample for until_ms, ample in self.unstored.values())
        self.bytes = room
        level = 1 + int(math.log2(max(room, 1)) * LEVELS_PER_DOUBLING)
        self.flags = level << ROOM_SHIFT | DISK_SHORT * self.is_short | RESERVE_INCOMPLETE * (room < 0)
        self.flags |= RESERVE_LOW * (self.is_short and not self.may_rewrite)
        if self.is_short == was_short:
            return
        if self.is_short:
            reached("a node is short of disk space")
            log.warning("the disk of %s has no room for more data: delete keys, or add space", directory)
        else:
            log.info("the disk of %s has room for more data again", directory)
        self.changed()


def room_of(flags: int) -> int:
    """Return the room of the node that has sent these heartbeat flags, or UNLIMITED if that is unknown."""
    if flags & DISK_SHORT:
        return 0
    level = (flags & ROOM_BITS) >> ROOM_SHIFT
    return int(2 ** ((level - 1) / LEVELS_PER_DOUBLING)) if level else UNLIMITED


def room_for_copy(size: int, remaining: int) -> int:
    """Return the room that a node must have to go on with a copy of keys.  Tiny copies need little."""
    return remaining + min(size, COPY_MARGIN_BYTES + size // COPY_MARGIN_SHARE)


def weight(replica: Replica) -> int:
    """Return a measure of a replica's keys to which the size of their snapshot is about proportional."""
    return replica.data_bytes + KEY_BYTES * replica.key_count

"""Accounts for the room on a node's disk, and keeps a reserve with which the node can free space.

Deleting keys takes space before it frees any: for the log, and then for a snapshot, a checkpoint or a
compaction.  A restart takes some too.  The *room* is the space that is left beyond these needs.  A node that
has none is *short*, and a group denies the writes that add data unless a quorum of its voters has room.

A file holds the reserve, because a mere threshold is no defense against another program.  The file shrinks
only while the node's own work needs the space, and a start releases all of it (`data_directory`).

The limits of the logs and the memtables fall with the room, so that these don't take the space of the keys.
"""

from __future__ import annotations

import heapq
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
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.scheduler import Event, wait_until
from redraft.raft.messages import DISK_SHORT, RESERVE_INCOMPLETE, ROOM_BITS, ROOM_SHIFT
from redraft.replica.replica import Replica
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Lane, ignore

LOG_SEGMENTS: Final = 4
"""The space that the log needs, in segments.  The reserve holds what its files lack of that, but at least one
segment and at most two."""
LOG_SHARE: Final = 3
"""The entries may fill 1/LOG_SHARE of the room and the log's files, which hold as much garbage again."""
MARGIN_SHARE: Final = 8
"""A node is short with less room than 1/MARGIN_SHARE of a log segment, and until it has twice as much."""
STORES_PER_SEGMENT: Final = 16
"""A start needs its first two log segments, and the space of another to open this many stores."""
METADATA_SHARE: Final = 4
"""Even with empty memtables, the checkpoints may write 1/METADATA_SHARE of what a start needs."""
MEMTABLES_SHARE: Final = 64
"""The memtables may take 1/MEMTABLES_SHARE of the space, since a row can cost 40 times its size on disk."""
MEMTABLES_BYTES_MIN: Final = 2 << 20
SHRUNK_SHARE: Final = 64
"""A short node replaces a snapshot if the next one would be smaller by 1/SHRUNK_SHARE."""
REGROWTH_SEGMENTS: Final = 3
"""A shrunk snapshot may grow again by this many log segments before it is replaced, even on a short node."""
KEY_BYTES: Final = 8
"""The bytes that a snapshot takes for each key, beside its name and value."""
PLENTY_FACTOR: Final = 8
PLENTY_MS: Final = 1000.0
"""The interval between measurements while PLENTY_FACTOR times the reserve is free."""
SLACK_SHARE: Final = 16
"""With plenty of room, the file is resized only if it is off by 1/SLACK_SHARE."""
GROWTH_BYTES_MAX: Final = 256 << 20
"""The most by which the file grows in one job, since some file systems have to write those blocks."""
LEVELS_PER_DOUBLING: Final = 256
"""Heartbeats carry the room's logarithm in such steps, counted from 1.  0 means that it is unknown."""
COPY_MARGIN_SHARE: Final = 32
COPY_MARGIN_BYTES: Final = 8 << 20
"""A copy must leave this much room and 1/COPY_MARGIN_SHARE of its size, because measurements lag."""
STORE_WORKING_BYTES: Final = 256 << 20
"""About the most that a store adds to the reserve, however large it is."""
KEPT_BYTES_MAX: Final = 2 * STORE_WORKING_BYTES
"""The most working space that is added up over stores.  Their memtables share one limit."""
COMPACTIONS_MAX: Final = 2
"""The number of stores that a process compacts at the same time (`rocksdb_compaction`)."""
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
        self._path = path
        self.is_writing = self.is_denying = self.of_siblings = self.changed = unwired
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
        """How many snapshots in a row found no space.  That may be long ago, so checkpoints ignore it."""
        self.unstored_until_ms: dict[int, float] = {}
        """Maps each voter that had no space for a snapshot to the time until which the node is short."""
        self.memtable_bytes_max = self._log_bytes_max = UNLIMITED
        self._engine_bytes = self._shared_bytes = self._compaction_bytes = 0
        self._weights: dict[int, tuple[int, int]] = {}
        """Maps each group to the index of its snapshot and to the `weight` of the keys in it."""
        self._is_lending = self._is_resizing = self._has_misjudged = False
        self._lends_to_compactions = False
        self._due_ms = 0.0

    @property
    def log_bytes_max(self) -> int:
        """The setting of that name, or less if the disk has little room."""
        return min(self._context.config.log_bytes_max, self._log_bytes_max)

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
        return room_for_copy(min(size, COPY_MARGIN_BYTES), remaining) + max(working - self._shared_bytes, 0)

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
        self._is_lending = self._is_lending and self.is_writing()
        self._has_misjudged &= self._is_lending
        self._lends_to_compactions &= self._is_lending
        if (size := self._account()) is not None:
            self._resize(size, ignore)

    def yield_to_compactions(self) -> None:
        """Make the calling task wait while compactions draw on the reserve.

        A checkpoint would take their space and add to their input, until none of them could end.
        """
        wait_until(lambda: not self._context.pacer.hurries_compactions, YIELD_MS)

    def lend(self, size: int = 0, *, to_compactions: bool = True) -> None:
        """Release the engine's part of the reserve for the calling task, unless as much or `size` is free.

        Without `to_compactions`, the file keeps their share, because another program may take what is free.
        UNLIMITED means that a write has failed.  If it had its part already, it gets the compactions' share
        too, and after that all but a start's.  A snapshot that is retried gets as much if it lacks `size`.
        After two failures it does so in any case, because a quota hides the lack.
        The file grows again once the node has stopped writing.
        """
        # The file may be about to take the free space, or to release it for another task.
        wait_until(lambda: not self._is_resizing)
        failures = self.snapshot_failures if size else 0
        size = UNLIMITED if failures > 1 else size
        to_compactions |= not self._compaction_bytes or (self._is_lending and size == UNLIMITED)
        has_it = self._lends_to_compactions if to_compactions else self._is_lending
        if self._path is None or (has_it and size != UNLIMITED and not failures):
            return
        with suppress(OSError):
            part = self._engine_bytes - self._compaction_bytes * (not to_compactions)
            if self._store.files.free_bytes(self._path.parent) >= (size or part):
                return
        self._has_misjudged |= has_it
        self._is_lending, self._lends_to_compactions = True, to_compactions
        if (smaller := self._account()) is not None:
            reached("a node writes into its reserve")
            resized: Event[OSError | None] = Event()
            self._resize(smaller, resized.set)
            resized.result()

    def _resize(self, size: int, then: Callable[[OSError | None], None]) -> None:
        def done(error: OSError | None) -> None:
            self._is_resizing = False
            then(error)

        assert self._path is not None
        self._is_resizing = True
        self._store.worker.submit(
            partial(self._store.files.allocate, self._path, size), done, lane=Lane.METADATA
        )

    def _account(self) -> int | None:
        """Compute the room.  Return the size that the reserve file should get, or None to leave it alone."""
        if self._path is None:
            return None
        try:
            held = self._store.files.allocated_bytes(self._path)
            free = self._store.files.free_bytes(self._path.parent)
        except OSError:  # If the disk is failing, the log will report it.
            return None
        options, log_files = self._log.options, self._log.disk_bytes
        segment = options.next_segment_bytes(log_files)
        start = options.first_segment_bytes * (2 + len(self._replicas) // STORES_PER_SEGMENT)
        for_log = min(max(LOG_SEGMENTS * segment - log_files, segment), 2 * segment)
        engines = _Engines(self, self._replicas, self._snapshot_bytes, REGROWTH_SEGMENTS * segment)
        has_plenty = free > PLENTY_FACTOR * (start + for_log + engines.needed_bytes)
        for_engine = max(engines.needed_bytes - self.written_bytes * (not has_plenty), 0)
        for_engine += start // METADATA_SHARE * engines.has_stores
        space, need = held + free, start + for_log + for_engine
        self._engine_bytes, self._shared_bytes = for_engine, engines.shared_bytes
        self._compaction_bytes = min(engines.compaction_bytes, for_engine)
        self.all_file_bytes = engines.live_bytes + engines.snapshot_bytes

        room = space - need + engines.credit(need)
        self._set_room(room, segment // MARGIN_SHARE)
        self.is_overdrawn = room < -segment
        self._context.pacer.hurries_compactions = self.is_overdrawn and engines.are_compacting
        self._log_bytes_max = max((room + log_files) // LOG_SHARE, segment // 4)
        # If all stores fit twice more, no checkpoint or compaction is too large.
        beyond = (space - 2 * engines.live_bytes) // 4
        self.memtable_bytes_max = max(space // MEMTABLES_SHARE, beyond, MEMTABLES_BYTES_MIN)
        self._due_ms = self._context.now_ms() + PLENTY_MS * has_plenty

        lends_all = self._lends_to_compactions or (engines.are_compacting and self.is_short)
        lends = self._is_lending or lends_all
        lent = for_engine if lends_all else (for_engine - self._compaction_bytes) * lends
        frees_segment = self._log.shortage_errno() in NO_SPACE or self._has_misjudged
        # The log stops before the engine loses the means to compact it, unless only deletions can help.
        # A single failure doesn't show that, because the next attempt gets more of the reserve.
        engine_fails = self.snapshot_failures > 1 or self._context.checkpoints_fail
        is_stuck = engine_fails or log_files < (LOG_SEGMENTS - 1) * segment
        spared = 0 if is_stuck and self.is_denying() else for_engine
        # How much of its part a store has used is unknown, so a log that lacks its own may take it.
        shields = lends and (not engines.has_stores or log_files > (LOG_SEGMENTS - 1) * segment)
        # A log that finds other free space is on a volume of its own.
        shields = shields and abs((self._log.free_bytes() or 0) - free) < segment
        self._log.leave_free(min(spared, lent) + segment * self._has_misjudged if shields else 0)
        kept = start + for_log * (not frees_segment) + max(spared - lent, 0)
        # A user's quota makes writes fail although there seems to be space.
        usable = held if free > need and (self._is_lending or frees_segment) else space
        size = max(usable - lent - segment * frees_segment, min(held, kept))
        if self._has_misjudged:
            size = min(size, start)
        size = min(size, need)
        slack = need // SLACK_SHARE if has_plenty else segment // MARGIN_SHARE // 4
        return min(size, held + GROWTH_BYTES_MAX) if abs(size - held) > slack else None

    def _set_room(self, room: int, margin: int) -> None:
        was_short, directory = self.is_short, self._context.config.dir
        # What another process has released from its reserve looks like room, so it must have room too.
        self.is_short = min(room, self.of_siblings()) < 2 * margin if was_short else room < margin
        # Such a voter commits nothing, so its peers must not count on its room.
        self.is_short |= self._context.now_ms() < max(self.unstored_until_ms.values(), default=0)
        self.bytes = room
        level = 1 + int(math.log2(max(room, 1)) * LEVELS_PER_DOUBLING)
        self.flags = level << ROOM_SHIFT | DISK_SHORT * self.is_short | RESERVE_INCOMPLETE * (room < 0)
        if self.is_short == was_short:
            return
        if self.is_short:
            reached("a node is short of disk space")
            log.warning("the disk of %s has no room for more data: delete keys, or add space", directory)
        else:
            log.info("the disk of %s has room for more data again", directory)
        self.changed()


class _Engines:
    """The sizes of all replicas' states.  One group at a time writes a snapshot or a checkpoint."""

    def __init__(
        self,
        room: DiskRoom,
        replicas: Mapping[int, Replica],
        snapshot_bytes: Callable[[Replica], int],
        regrowth_bytes: int,
    ) -> None:
        self.live_bytes = self.snapshot_bytes = self._reusable_bytes = self._gap_bytes = 0
        self.has_stores = self.are_compacting = False
        growth = working = kept = 0
        compactions = [0] * COMPACTIONS_MAX
        for replica in replicas.values():
            if (engine := replica.disk) is None:
                old, new = snapshot_bytes(replica), room.file_bytes(replica)
                growth, working = growth + max(new - old, 0), max(working, min(old, new + regrowth_bytes))
                self.snapshot_bytes += new
                continue
            usage = engine.store.usage(engine.unstored_bytes)
            growth, working = growth + 2 * engine.unstored_bytes, max(working, usage.working_bytes)
            if usage.keeps_working_bytes:
                kept += usage.working_bytes
            else:
                compactions.append(usage.working_bytes)
            self.has_stores = True
            self.live_bytes += usage.live_bytes
            self._reusable_bytes += usage.reusable_bytes
            self._gap_bytes += usage.gap_bytes
            self.are_compacting |= usage.is_compacting
        compactions = heapq.nlargest(COMPACTIONS_MAX, compactions)
        self.compaction_bytes = sum(compactions)
        """The part of `needed_bytes` that no checkpoint needs."""
        self.shared_bytes = compactions[-1] if self.compaction_bytes else working
        """The working space that a further replica would share with these."""
        self.needed_bytes = growth + max(working, self.compaction_bytes, min(kept, KEPT_BYTES_MAX))
        """The working space of all replicas, and the space for what is only in the log so far."""

    def credit(self, reserve_bytes: int) -> int:
        """Return the room within the stores, which new keys fill without taking space.

        New keys may belong elsewhere than the deleted ones did.  So gaps count only as their share of the
        stores, applied to the reserve, and all of this counts as at most half of the reserve.
        """
        share = reserve_bytes * self._gap_bytes // max(self.live_bytes + self._gap_bytes, 1)
        return min(self._reusable_bytes + min(share, self._gap_bytes), reserve_bytes // 2)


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

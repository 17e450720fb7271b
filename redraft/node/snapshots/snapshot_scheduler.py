"""Decides when to write a replica's state to disk.

A node writes one snapshot at a time, a little in each tick.  A snapshot is due for

- a group whose log has grown by `snapshot_log_bytes`, or by the size of its last snapshot if that is larger,
  so that each byte is written at most twice on average.  The threshold is staggered so that a group's
  replicas are rarely busy at the same time;
- the group with the largest log, when all logs together exceed `log_bytes_max`;
- a group that has shrunk, when the disk has no room (`disk_room`);
- a modified group whose last snapshot is older than `snapshot_interval`;
- every group, when a client requests it (`saves`).

Once a snapshot is durable, its group's log is compacted (`log_compactor`).  Disk engines write checkpoints
instead (`checkpoints`).  Snapshots for followers and backups are generated as they are sent
(`snapshot_sources`).
"""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path
from typing import Final

from redraft.base.apply_format import REQUEST_MEMORY_BYTES_MIN
from redraft.base.files import NO_SPACE
from redraft.base.rare_states import reached
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.defrag import Defrag
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.jobs import SingleTask, run_job
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_account import Lent
from redraft.node.runtime.disk_room import DiskRoom, weight
from redraft.node.runtime.scheduler import defer, sleep, wait_until
from redraft.node.snapshots.backup_pins import BackupPins
from redraft.node.snapshots.digest_scheduler import Digests
from redraft.node.snapshots.log_compactor import LogCompactor, Pin
from redraft.node.snapshots.saves import Saves
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.snapshots.snapshot_sender import SnapshotSender
from redraft.node.snapshots.snapshot_sources import NO_ROOM, SnapshotSources
from redraft.replica.replica import Replica
from redraft.replica.snapshot_conversion import SnapshotBuilder
from redraft.storage.snapshot.store import SnapshotStore

STEP_KEYS: Final = 3000
"""The maximum number of keys added to a snapshot in one tick."""
STEP_BYTES: Final = 2 << 20
"""The maximum bytes added to a snapshot in one tick, which take 1 to 2 ms.  Records are never split."""
STAGGER: Final = 0.75
"""The fraction of the log threshold over which the snapshots of a group's replicas are spread.

With three replicas, the second is due at 1.25 times the threshold and the third at 1.5 times.
"""
SNAPSHOT_PAUSE_MS: Final = 500.0
CHECKPOINT_PAUSE_MS: Final = 50.0
"""The minimum interval between scheduled checkpoints.

It is shorter than for snapshots, because hundreds of groups need more than two checkpoints a second.
"""
UNWRITTEN_BYTES_MAX: Final = 8 << 20
"""The amount of snapshot data waiting for the disk above which encoding pauses."""
REPLY_TICKS_MAX: Final = 25
"""How many ticks a due snapshot waits for large replies to be acknowledged."""
RETRY_MS: Final = 5000.0
"""The delay before retrying a snapshot after a failure, such as a full disk."""

log = logging.getLogger("redraft.node")


class SnapshotScheduler:
    """Writes a node's snapshots, and owns the components that transfer them and compact the logs."""

    def __init__(
        self,
        context: NodeContext,
        hosted: HostedReplicas,
        *,
        store: SnapshotStore,
        loader: ReplicaLoader,
        links: Links,
        work: PendingWork,
        room: DiskRoom,
        archived_index: Pin,
    ) -> None:
        self._context = context
        self._replicas = hosted.replicas
        self._hosted = hosted
        self._store = store
        self._room = room
        self.receiver = SnapshotReceiver(context, hosted, store=store, loader=loader, links=links, room=room)
        self.checkpoints = Checkpoints(
            context,
            hosted.replicas,
            store.worker,
            work,
            room,
            on_written=self._written,
            on_failure=self._checkpoint_failed,
        )
        self.sources = SnapshotSources(context, loader.storage, self.checkpoints, self._must_wait)
        self.sender = SnapshotSender(
            context, hosted.replicas, sources=self.sources, links=links, work=work, room=room
        )
        self.defrag = Defrag(context, hosted.replicas, self.checkpoints)
        self.saves = Saves(context, self._write_all)
        self.digests = Digests(context, self.checkpoints, self.sources.ask_for_view)
        self.backups = BackupPins(context, hosted.replicas, self.sources)
        self._compactor = LogCompactor(
            context,
            hosted.replicas,
            store,
            room,
            copies=(self.sender.pinned_index, self.backups.pinned_index),
            give_up=self.sender.give_up,
            archived_index=archived_index,
        )
        self.durable_index = self._compactor.durable_index
        self.writing_due = SingleTask(context.scheduler, self._write_due)
        self._writing_file = SingleTask(context.scheduler, self._write_file)
        self._builders: dict[int, SnapshotBuilder] = {}
        """The snapshot that is being written to a file, keyed by group.  There is at most one."""
        self._last_made_ms: dict[int, float] = {}
        self._retry_ms = 0.0
        self._budget = context.pacer.budget()
        self._failure = ""
        self._log_bytes = context.awake.total(lambda replica: replica.raft.log.bytes)
        context.awake.ask(self._due_ms)

    def applied(self, replica: Replica) -> None:
        """Check whether newly applied entries have filled a replica's memtable or requested a digest."""
        applier = replica.applier
        if applier.disk is not None:
            self.checkpoints.applied(replica.group.group_id, applier.disk.dirty_bytes)
        if applier.wants_digest:
            applier.wants_digest = False
            self.digests.begin(replica)

    def free_logs(self) -> None:
        """Compact the log entries that other readers no longer need.

        This runs even during a checkpoint, which may need the disk space.
        """
        self.backups.release_silent()
        self._compactor.compact_delayed()
        if not self.sources.idle and self._log_bytes() > (bytes_max := self._compactor.bytes_max):
            largest = max(self._replicas.values(), key=lambda each: each.raft.log.bytes)
            # An in-memory replica can't write a snapshot while a stream holds its read view.
            if largest.disk is None:
                self.sources.take_view(largest, f"the logs have outgrown {bytes_max} bytes")
        for group in self.digests.automatic():
            if (replica := self._replicas[group]).disk is not None:
                continue
            if self._log_bytes() > self._compactor.bytes_max or self._room.wants_snapshot(replica):
                self.digests.give_up(group)
            elif self._grown(replica):
                self.digests.hurry(group)

    def make_way_for_repairs(self) -> None:
        """Take a read view that a repair needs from a digest or a backup, which might keep it for hours."""
        for replica in self.sender.waiting_repairs():
            self.digests.give_up(replica.group.group_id)
            if (stream := self.sources.stream_of(replica)) and self.backups.holds(stream):
                stream.fail("a repair needed the group's state")

    @property
    def idle(self) -> bool:
        """Whether no snapshot, checkpoint or digest is being written, sent or received."""
        is_busy = self._builders or self.receiver.incoming
        return not is_busy and self.checkpoints.idle and self.digests.idle and self.sources.idle

    def is_writing(self) -> bool:
        """Return whether a snapshot is being written or received, or a disk engine has work to do."""
        return bool(self._builders or self.receiver.incoming) or not self.checkpoints.idle

    def _may_make(self) -> bool:
        return self.checkpoints.may_begin() and not self._builders

    def _write_due(self) -> None:
        """Write the snapshots and checkpoints that are due, one at a time."""
        waits = 0
        while wait_until(self._may_make) and self._context.now_ms() >= self._retry_ms:
            self.saves.begin_if_due()
            if (replica := self._find_due()) is None:
                return
            bytes_max = min(REQUEST_MEMORY_BYTES_MIN, self._room.reply_bytes_max)
            waits = waits + 1 if waits < REPLY_TICKS_MAX and replica.keeps_large_replies(bytes_max) else 0
            if waits:
                sleep()
                continue
            self.make(replica)
            sleep(SNAPSHOT_PAUSE_MS if self._builders else CHECKPOINT_PAUSE_MS)

    def _write_all(self) -> bool:
        """Wait until everything applied so far is in a snapshot or checkpoint.  Returns False on failure."""
        wanted = {group: each.applier.applied_index for group, each in self._replicas.items()}
        retry_ms = self._retry_ms  # A change of the retry time reveals that a snapshot has failed.
        while self._retry_ms == retry_ms and not self._context.checkpoints_fail:
            if self._may_make():
                unsaved = [
                    each
                    for group, each in self._replicas.items()
                    if self.durable_index(each) < wanted.get(group, 0)
                ]
                if not unsaved:
                    return True
                for each in unsaved:
                    self.sources.ask_for_view(each)
                if (replica := next(filter(self._has_changes_to_save, unsaved), None)) is not None:
                    self.make(replica)
            sleep()
        return False

    # ---- which replica is next ----

    def _find_due(self) -> Replica | None:
        """Return the replica that most needs a snapshot or checkpoint, or None if none is due.

        A newly split-off replica goes first, then the one whose log is furthest over its threshold.
        """
        now_ms = self._context.now_ms()
        due = old = None
        most = 1.0
        for replica in self._context.awake.replicas.values():
            if replica.borrows:
                self.sources.ask_for_view(replica)
            if not self._has_changes_to_save(replica):
                continue
            if replica.borrows:
                return replica
            if (grown := self._grown(replica)) >= most:
                most, due = grown, replica
            if now_ms >= self._interval_due_ms(replica):
                old = replica
        return due or self._find_largest() or old

    def _grown(self, replica: Replica) -> float:
        """Return a log's size as a multiple of its snapshot threshold.

        Returns 0 if the log is below the threshold or a snapshot would free too little.
        """
        if self._room.wants_snapshot(replica):
            return 1.0
        disk = replica.disk
        size = self._snapshot_bytes(replica) if disk is None else self.checkpoints.log_bytes_allowed(disk)
        limit = _staggered(replica, max(self._context.config.snapshot_log_bytes, size))
        grown = (replica.raft.log.bytes - self._compactor.tail_bytes) / limit
        return grown if grown >= 1 and self._would_free(replica, limit) else 0.0

    def _snapshot_bytes(self, replica: Replica) -> int:
        newest = self._store.newest.get(replica.group.group_id)
        return newest.size if newest is not None else 0

    def _interval_due_ms(self, replica: Replica) -> float:
        """Return the time at which `snapshot_interval` or a miscount makes a replica's next snapshot due."""
        made_ms = self._last_made_ms.setdefault(replica.group.group_id, self._context.now_ms())
        if replica.group.group_id in self._context.miscounts:
            return made_ms + RETRY_MS
        return made_ms + self._context.config.snapshot_interval * 1000

    def _due_ms(self, replica: Replica) -> float:
        if replica.applier.applied_index <= self.durable_index(replica):
            return NEVER
        return ALWAYS if replica.borrows or self._grown(replica) else self._interval_due_ms(replica)

    def _find_largest(self) -> Replica | None:
        """If the logs exceed `log_bytes_max`, return the replica with the largest log that can shrink."""
        replicas, bytes_max = self._replicas.values(), self._room.log_bytes_max
        if self._log_bytes() <= bytes_max:
            return None
        least = max(self._compactor.tail_bytes, bytes_max // (4 * len(replicas)))
        useful = [
            each for each in replicas if self._has_changes_to_save(each) and self._would_free(each, least)
        ]
        return max(useful, key=lambda replica: replica.raft.log.bytes, default=None)

    def _would_free(self, replica: Replica, bytes_min: int) -> bool:
        """Return whether a log has grown by `bytes_min` since its last snapshot or checkpoint."""
        raft_log, index = replica.raft.log, self.durable_index(replica)
        return raft_log.bytes >= bytes_min and raft_log.tail_index(bytes_min) >= index

    def _has_changes_to_save(self, replica: Replica) -> bool:
        """Return whether a replica has unsaved changes and is free to write a snapshot or checkpoint."""
        return replica.applier.applied_index > self.durable_index(replica) and self._is_free(replica)

    def _is_free(self, replica: Replica) -> bool:
        group = replica.group.group_id
        lacks_view = replica.disk is None and (self.sources.stream_of(replica) or self.digests.reads(group))
        # A received snapshot of the same entry has the same file name, and is about to be removed.
        incoming = self.receiver.incoming.get(group)
        is_name_taken = incoming is not None and incoming.offer.index == replica.applier.applied_index
        return not (self._hosted.lends(group) or replica.raft.is_uninitialized or lacks_view or is_name_taken)

    # ---- writing ----

    def make(self, replica: Replica) -> None:
        """Start a snapshot of a replica's current state, or a checkpoint if it uses a disk engine."""
        if replica.disk is not None:
            self.checkpoints.begin(replica)
        else:
            self._writing_file.start(replica)

    def rewrite(self, path: Path) -> None:
        """Replace a deleted file if it was a replica's snapshot, and if nothing else is being written."""
        for group, snapshot in self._store.newest.items():
            if snapshot.path == path and (replica := self._replicas.get(group)) is not None:
                if self._may_make() and self._is_free(replica):
                    self._store.restore_directory()
                    self.make(replica)
                return

    def _write_file(self, replica: Replica) -> None:
        group, room, keys_weight = replica.group.group_id, self._room, weight(replica)
        builder = self._builders[group] = replica.begin_snapshot()
        defer(self._builders.clear)
        defer(builder.close)
        writer = self._store.create(group, builder.header.index)
        defer(writer.abort)
        defer(partial(setattr, room, "written_bytes", 0))
        while not (builder.finished or writer.error):
            sleep()
            room.written_bytes = 0 if writer.error else writer.size - writer.unwritten_bytes
            if self._budget.available > 0 and writer.unwritten_bytes <= UNWRITTEN_BYTES_MAX:
                blocks = b"".join(builder.step(STEP_KEYS, STEP_BYTES))
                wanted = Lent.ALL if room.snapshot_failures > 1 else Lent.ENGINE
                room.lend(wanted, 2 * (writer.unwritten_bytes + len(blocks)), room.snapshot_failures)
                writer.write(blocks)
                self._budget.spend(len(blocks))
        try:
            run_job(writer.submit, writer.finish)
        except OSError as error:
            reached("a snapshot can't be written")
            self._context.measurements.snapshots_failed += 1
            self._retry_ms = self._context.now_ms() + RETRY_MS
            if (why := error.strerror or str(error)) != self._failure:
                log.error("group %d: a snapshot could not be written, will retry: %s", group, why)
            self._failure = why
            if error.errno not in NO_SPACE:
                room.snapshot_failures = 0
            elif weight(replica) >= keys_weight:  # Otherwise the reserve was already that of a smaller file.
                room.snapshot_failures += 1
            return
        self._failure, room.snapshot_failures = "", 0
        if not self._hosted.has(replica):
            self._store.discard(group, writer.path)
        elif self._store.add(builder.header, writer.path, writer.size):
            room.note_snapshot(group, builder.header.index, keys_weight)
            self._written(replica)

    def _written(self, replica: Replica) -> None:
        self._context.measurements.snapshots_written += 1
        self._last_made_ms[replica.group.group_id] = self._context.now_ms()
        self._compactor.compact(replica)

    def _checkpoint_failed(self, replica: Replica) -> None:
        """Take back the replica's read view, which keeps replaced data on disk and LMDB from growing."""
        self.sources.take_view(replica, NO_ROOM)
        self.digests.give_up(replica.group.group_id)
        self._compactor.compact(replica)  # A restart may have come between the last checkpoint and this step.

    def _must_wait(self, replica: Replica) -> bool:
        self.digests.hurry(replica.group.group_id)
        return self._is_read(replica)

    def _is_read(self, replica: Replica) -> bool:
        """Return whether a digest or a local snapshot is using a replica's read view."""
        group = replica.group.group_id
        return self.digests.reads(group) or (group in self._builders and not self._builders[group].finished)

    def cancel(self, replica: Replica) -> None:
        """Abort all snapshot and digest work on a replica whose state is about to be replaced or dropped."""
        self.receiver.drop(replica.group.group_id)
        self.sources.cancel(replica)
        self.digests.cancel(replica.group.group_id)
        if self._is_read(replica):
            self._writing_file.cancel()

    # ---- status ----

    @property
    def newest_bytes(self) -> int:
        """The total size of the newest snapshot files of all local replicas."""
        return sum(each.size for each in self._store.newest.values())

    def status(self, group: int) -> dict[str, object]:
        """Return a group's status fields: its latest snapshot and digest, and transfers in progress."""
        newest = self._store.newest.get(group)
        received = self.receiver.progress(group)
        digest_index, digest = self.digests.latest(group)
        return {
            "digest_index": digest_index,
            "digest": digest,
            "snapshot_index": newest.index if newest is not None else 0,
            "snapshot_bytes": newest.size if newest is not None else 0,
            "snapshot_making": group in self._builders,
            "snapshot_receiving": list(received) if received is not None else None,
            "snapshot_sending": {
                str(peer): list(progress) for peer, progress in self.sender.progress(group).items()
            },
        }


def _staggered(replica: Replica, log_bytes: int) -> int:
    """Raise a log threshold according to a replica's position among its group's members."""
    nodes = replica.raft.configuration.nodes
    position = nodes.index(replica.raft.node_id) / len(nodes) if replica.raft.node_id in nodes else 0.0
    return int(log_bytes * (1 + STAGGER * position))

"""When a replica's state is written to disk.

One snapshot is made at a time on a node, a slice in each tick:

- of the group whose log has grown by `snapshot_log_bytes`, or by the size of its last snapshot if that is
  more, so that every byte is written twice at most.  A group's replicas take turns, so that they are seldom
  busy at once;
- of the group with the largest log, when all logs together exceed `log_bytes_max`;
- of a group whose last snapshot is older than `snapshot_interval`;
- of every group, when a client asks for it (`saves`).

After a snapshot is durable its group's log is cut (`log_compactor`).  An engine on disk writes checkpoints
instead (`checkpoints`).  What followers and backups get is made while it is sent (`snapshot_sources`).
"""

from __future__ import annotations

import logging
from typing import Final

from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.defrag import Defrag
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.jobs import SingleTask, run_job
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.peers.peer_links import Links
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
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
"""Keys written in one tick at most."""
STEP_BYTES: Final = 2 << 20
"""Bytes, when the keys have many: a millisecond or two of copying and checksums (a record is never split)."""
STAGGER: Final = 0.75
"""Over how much of the limit a group's replicas are spread: of three, the second is due at 1.25 times its
limit, the third at 1.5 times, when the first has long finished."""
SNAPSHOT_PAUSE_MS: Final = 500.0
CHECKPOINT_PAUSE_MS: Final = 50.0
"""The least time between two that are due.  Hundreds of groups need more than two checkpoints a second."""
UNWRITTEN_BYTES_MAX: Final = 8 << 20
"""With more bytes waiting for the disk no more are made."""
RETRY_MS: Final = 5000.0
"""How long after a failure (a full disk) the next snapshot is tried."""

log = logging.getLogger("redraft.node")


class SnapshotScheduler:
    """Makes snapshots, and ties together what sends, receives and follows them."""

    def __init__(
        self,
        context: NodeContext,
        hosted: HostedReplicas,
        *,
        store: SnapshotStore,
        loader: ReplicaLoader,
        links: Links,
        work: PendingWork,
        archived_index: Pin,
    ) -> None:
        self._context = context
        self._replicas = hosted.replicas
        self._hosted = hosted
        self._store = store
        self.receiver = SnapshotReceiver(context, hosted, store=store, loader=loader, links=links)
        self.checkpoints = Checkpoints(
            context,
            hosted.replicas,
            store.worker,
            work,
            on_written=self._written,
            on_failure=self._checkpoint_failed,
        )
        self.sources = SnapshotSources(context, loader.storage, self.checkpoints, self._is_read)
        self.sender = SnapshotSender(context, hosted.replicas, sources=self.sources, links=links, work=work)
        self.defrag = Defrag(context, hosted.replicas, self.checkpoints)
        self.saves = Saves(context, self._write_all)
        self.digests = Digests(context, self.checkpoints, self.sources.ask_for_view)
        self.backups = BackupPins(context, hosted.replicas, self.sources)
        self._compactor = LogCompactor(
            context,
            hosted.replicas,
            store,
            copies=(self.sender.pinned_index, self.backups.pinned_index),
            give_up=self.sender.give_up,
            archived_index=archived_index,
        )
        self.durable_index = self._compactor.durable_index
        self.writing_due = SingleTask(context.scheduler, self._write_due)
        self._writing_file = SingleTask(context.scheduler, self._write_file)
        self._builders: dict[int, SnapshotBuilder] = {}
        """By group, the one snapshot that is being written to a file."""
        self._last_made_ms: dict[int, float] = {}
        self._retry_ms = 0.0
        self._budget = context.pacer.budget()
        self._failure = ""
        self._log_bytes = context.awake.total(lambda replica: replica.raft.log.bytes)
        context.awake.ask(self._due_ms)

    def applied(self, replica: Replica) -> None:
        """A replica has applied entries: they may have filled its engine's memory, or asked for a digest."""
        applier = replica.applier
        if applier.disk is not None:
            self.checkpoints.applied(replica.group.group_id, applier.disk.dirty_bytes)
        if applier.wants_digest:
            applier.wants_digest = False
            self.digests.begin(replica)

    def free_logs(self) -> None:
        """Cut what the logs have kept for others, whatever is under way: a checkpoint may need the room."""
        self.backups.release_silent()
        self._compactor.compact_delayed()
        if not self.sources.idle and self._log_bytes() > (bytes_max := self._compactor.bytes_max):
            largest = max(self._replicas.values(), key=lambda each: each.raft.log.bytes)
            if largest.disk is None:  # It can't write a snapshot while a stream has its read view.
                self.sources.take_view(largest, f"the logs have outgrown {bytes_max} bytes")

    @property
    def idle(self) -> bool:
        """Whether no state is being read, written or received."""
        is_busy = self._builders or self.receiver.incoming
        return not is_busy and self.checkpoints.idle and self.digests.idle and self.sources.idle

    def _may_make(self) -> bool:
        return self.checkpoints.may_begin() and not self._builders

    def _write_due(self) -> None:
        """Write the states that are due, one after the other."""
        while wait_until(self._may_make) and self._context.now_ms() >= self._retry_ms:
            self.saves.begin_if_due()
            if (replica := self._find_due()) is None:
                return
            self.make(replica)
            sleep(SNAPSHOT_PAUSE_MS if self._builders else CHECKPOINT_PAUSE_MS)

    def _write_all(self) -> bool:
        """Bring what the replicas have applied by now to the disk.  Return False after a failure."""
        wanted = {group: each.applier.applied_index for group, each in self._replicas.items()}
        retry_ms = self._retry_ms  # A snapshot that fails changes it.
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
                if (replica := next(filter(self._has_news, unsaved), None)) is not None:
                    self.make(replica)
            sleep()
        return False

    # ---- which replica is next ----

    def _find_due(self) -> Replica | None:
        """The replica whose state should be written now, if there is one.

        First the one that has grown most beyond its limit.
        """
        now_ms = self._context.now_ms()
        due = old = None
        most = 1.0
        for replica in filter(self._has_news, self._context.awake.replicas.values()):
            if replica.borrows:
                return replica
            if (grown := self._grown(replica)) >= most:
                most, due = grown, replica
            if now_ms >= self._old_ms(replica):
                old = replica
        return due or self._find_largest() or old

    def _grown(self, replica: Replica) -> float:
        """Return a log's size in multiples of its limit; 0 below that, or if a snapshot frees too little."""
        newest = self._store.newest.get(replica.group.group_id)
        size = newest.size if newest is not None else 0
        if replica.disk is not None:
            size = self.checkpoints.log_bytes_allowed(replica.disk)
        limit = int(max(self._context.config.snapshot_log_bytes, size) * (1 + STAGGER * _turn(replica)))
        grown = (replica.raft.log.bytes - self._compactor.tail_bytes) / limit
        return grown if grown >= 1 and self._would_free(replica, limit) else 0.0

    def _old_ms(self, replica: Replica) -> float:
        """Return when a replica's state is written however little its log has grown."""
        made_ms = self._last_made_ms.setdefault(replica.group.group_id, self._context.now_ms())
        return made_ms + self._context.config.snapshot_interval * 1000

    def _due_ms(self, replica: Replica) -> float:
        if replica.applier.applied_index <= self.durable_index(replica):
            return NEVER
        return ALWAYS if replica.borrows or self._grown(replica) else self._old_ms(replica)

    def _find_largest(self) -> Replica | None:
        """When all logs together are too large, the largest that a snapshot would make smaller."""
        replicas, bytes_max = self._replicas.values(), self._context.config.log_bytes_max
        if self._log_bytes() <= bytes_max:
            return None
        least = max(self._compactor.tail_bytes, bytes_max // (4 * len(replicas)))
        useful = [each for each in replicas if self._has_news(each) and self._would_free(each, least)]
        return max(useful, key=lambda replica: replica.raft.log.bytes, default=None)

    def _would_free(self, replica: Replica, bytes_min: int) -> bool:
        """Whether `bytes_min` were written since the last durable state: a snapshot frees no others."""
        raft_log, index = replica.raft.log, self.durable_index(replica)
        return raft_log.bytes >= bytes_min and raft_log.tail_index(bytes_min) >= index

    def _has_news(self, replica: Replica) -> bool:
        """Whether a replica has applied something that is not in its newest snapshot or checkpoint."""
        applier, group = replica.applier, replica.group.group_id
        has_news = applier.applied_index > self.durable_index(replica)
        lacks_view = replica.disk is None and self.sources.stream_of(replica)
        if self._hosted.lends(group):
            return False
        return has_news and not (replica.raft.is_uninitialized or lacks_view or self.digests.reads(group))

    # ---- making one ----

    def make(self, replica: Replica) -> None:
        """Begin a snapshot of a replica's state as of now, or a checkpoint where its engine is on disk."""
        if replica.disk is not None:
            self.checkpoints.begin(replica)
        else:
            self._writing_file.start(replica)

    def _write_file(self, replica: Replica) -> None:
        group = replica.group.group_id
        builder = self._builders[group] = replica.begin_snapshot()
        defer(self._builders.clear)
        defer(builder.close)
        writer = self._store.create(group, builder.header.index)
        defer(writer.abort)
        while not builder.finished:
            sleep()
            if self._budget.available > 0 and writer.unwritten_bytes <= UNWRITTEN_BYTES_MAX:
                blocks = b"".join(builder.step(STEP_KEYS, STEP_BYTES))
                writer.write(blocks)
                self._budget.spend(len(blocks))
        try:
            run_job(writer.submit, writer.finish)
        except OSError as error:
            self._context.measurements.snapshots_failed += 1
            self._retry_ms = self._context.now_ms() + RETRY_MS
            if (why := error.strerror or str(error)) != self._failure:
                log.error("group %d: a snapshot could not be written, will retry: %s", group, why)
            self._failure = why
            return
        self._failure = ""
        if not self._hosted.has(replica):
            self._store.discard(group, writer.path)
        elif self._store.add(builder.header, writer.path, writer.size):
            self._written(replica)

    def _written(self, replica: Replica) -> None:
        self._context.measurements.snapshots_written += 1
        self._last_made_ms[replica.group.group_id] = self._context.now_ms()
        self._compactor.compact(replica)

    def _checkpoint_failed(self, replica: Replica) -> None:
        """Writes come first: while a B+ tree is read, it can neither grow its map nor reuse its pages."""
        self.sources.take_view(replica, NO_ROOM)

    def _is_read(self, replica: Replica) -> bool:
        """Whether a digest or a snapshot file has a replica's read view."""
        group = replica.group.group_id
        return self.digests.reads(group) or (group in self._builders and not self._builders[group].finished)

    def cancel(self, replica: Replica) -> None:
        """Let go of a state that is about to be replaced or dropped."""
        self.receiver.drop(replica.group.group_id)
        self.sources.cancel(replica)
        self.digests.cancel(replica.group.group_id)
        if self._is_read(replica):
            self._writing_file.cancel()

    # ---- what can be seen ----

    @property
    def newest_bytes(self) -> int:
        """The size of the newest snapshots of all replicas."""
        return sum(each.size for each in self._store.newest.values())

    def status(self, group: int) -> dict[str, object]:
        """Return a replica's newest snapshot, and what is under way."""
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


def _turn(replica: Replica) -> float:
    """Where a replica stands among those of its group: from 0 for the first, less than 1 for the last."""
    nodes = replica.raft.configuration.nodes
    return nodes.index(replica.raft.node_id) / len(nodes) if replica.raft.node_id in nodes else 0.0

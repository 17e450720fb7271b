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
import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.defrag import Defrag
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.snapshots.backup_pins import BackupPins
from redraft.node.snapshots.digest_scheduler import Digests
from redraft.node.snapshots.follower_pins import FollowerPins
from redraft.node.snapshots.log_compactor import LogCompactor, Pin
from redraft.node.snapshots.saves import Saves
from redraft.node.snapshots.slice_size import SliceSize
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.snapshots.snapshot_sender import SnapshotSender
from redraft.node.snapshots.snapshot_sources import NO_ROOM, SnapshotSources
from redraft.replica.snapshot_conversion import SnapshotBuilder
from redraft.storage.engine.interface import is_durable

if TYPE_CHECKING:
    from redraft.node.hosting.hosted_replicas import HostedReplicas
    from redraft.node.hosting.replica_loader import ReplicaLoader
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.store import SnapshotStore, SnapshotWriter

STEP_KEYS: Final = 3000
"""Keys written in one tick at most."""
STEP_BYTES: Final = 2 << 20
"""Bytes, when the keys have many: a millisecond or two of copying and checksums (a record is never split)."""
STAGGER: Final = 0.75
"""Over how much of the limit a group's replicas are spread: of three, the second is due at 1.25 times its
limit, the third at 1.5 times, when the first has long finished."""
CHECK_MS: Final = 500.0
"""How often the scheduler looks for a replica that is due."""
SOONER_FACTOR: Final = 10
"""So much sooner after it has found a checkpoint due."""
UNWRITTEN_BYTES_MAX: Final = 8 << 20
"""With more bytes waiting for the disk no more are made."""
RETRY_MS: Final = 5000.0
"""How long after a failure (a full disk) the next snapshot is tried."""

log = logging.getLogger("redraft.node")


class SnapshotScheduler:
    """Makes snapshots, and ties together what sends, receives and follows them."""

    __slots__ = (
        "_budget",
        "_builder",
        "_compactor",
        "_context",
        "_failure",
        "_followers",
        "_hosted",
        "_last_made_ms",
        "_log_bytes",
        "_next_check_ms",
        "_next_release_ms",
        "_replica",
        "_replicas",
        "_slice",
        "_store",
        "_writer",
        "backups",
        "checkpoints",
        "defrag",
        "digests",
        "receiver",
        "saves",
        "sender",
        "sources",
    )  # fmt: skip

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
        self._replicas: Mapping[int, Replica] = hosted.replicas
        self._hosted = hosted
        self._store = store
        self.receiver = SnapshotReceiver(context, hosted, store=store, loader=loader, links=links)
        self.checkpoints = Checkpoints(
            context,
            hosted.replicas,
            store.worker,
            work,
            written=self._checkpoint_written,
            failed=self._checkpoint_failed,
        )
        self.sources = SnapshotSources(
            context,
            loader.outgoing,
            request_checkpoint=self.checkpoints.request,
            is_view_taken=self._is_taken,
        )
        self.sender = SnapshotSender(context, hosted.replicas, sources=self.sources, links=links, work=work)
        self.defrag = Defrag(context, hosted.replicas, self.checkpoints, store.worker)
        self.saves = Saves(context)
        self.digests = Digests(self, context)
        self.backups = BackupPins(context, hosted.replicas, self.sources)
        self._followers = FollowerPins(context, hosted.replicas, self.sender, links)
        self._compactor = LogCompactor(
            context,
            hosted.replicas,
            store,
            followers=self._followers,
            backups=self.backups,
            archived_index=archived_index,
        )
        self._builder: SnapshotBuilder | None = None
        self._writer: SnapshotWriter | None = None
        self._replica: Replica | None = None
        """Whose snapshot is being made: `_builder` reads the state, `_writer` may still write after that."""
        self._last_made_ms: dict[int, float] = {}
        self._next_check_ms = self._next_release_ms = 0.0
        self._budget = context.pacer.budget()
        self._failure = ""
        self._log_bytes = context.awake.total(lambda replica: replica.raft.log.bytes)
        context.awake.ask(self._due_ms)

    def applied(self, replica: Replica) -> None:
        """A replica has applied entries: they may have filled its engine's memory, or asked for a digest."""
        keyspace = replica.applier.keyspace
        if keyspace.engine.on_disk:
            self.checkpoints.applied(replica)
        if keyspace.digest_requested:
            keyspace.digest_requested = False
            self.digests.begin(replica)

    # ---- followers ----

    def send(self, replica: Replica, peer: int) -> None:
        """A follower needs a snapshot."""
        self._followers.add(replica, peer)

    # ---- time ----

    def tick(self, now_ms: float) -> None:
        """Every TICK_MS: do one slice of what is under way, or begin what is due."""
        self._followers.tick(now_ms, self._compactor.tail_bytes)
        self.sender.tick(now_ms)
        self.sources.tick(now_ms)
        self.receiver.tick(now_ms)
        self.defrag.tick()
        self.checkpoints.tick(now_ms)
        self.digests.tick()
        if now_ms >= self._next_release_ms:  # whatever is under way: a checkpoint may wait for this room
            self._next_release_ms = now_ms + CHECK_MS
            self.backups.release_silent(now_ms)
            self._compactor.compact_delayed()
            self._free_view_of_largest_log()
        if self._builder is not None:
            self._write_slice(self._builder)
        elif self._writer is None and self.checkpoints.may_begin and now_ms >= self._next_check_ms:
            self._next_check_ms = now_ms + CHECK_MS
            self.saves.begin_if_due()
            due = self._find_due()
            if due is not None:
                self.make(due)
                if due.applier.keyspace.engine.on_disk:  # hundreds of groups need more than two a second
                    self._next_check_ms = now_ms + CHECK_MS / SOONER_FACTOR
        elif self.saves.began_ms is not None and self._writer is None:
            self._continue_save()

    def _free_view_of_largest_log(self) -> None:
        """An engine in memory can't cut its log while a stream has its read view."""
        if self.sources.idle or not (replicas := self._replicas.values()):
            return
        largest, bytes_max = max(replicas, key=lambda each: each.raft.log.bytes), self._compactor.bytes_max
        if (
            not largest.applier.keyspace.engine.on_disk
            and sum(each.raft.log.bytes for each in replicas) > bytes_max
        ):
            self.sources.take_view(largest, f"the logs have outgrown {bytes_max} bytes")

    def _continue_save(self) -> None:
        if self._context.checkpoints_fail:
            self.saves.end(has_failed=True)
        elif self.checkpoints.may_begin:
            unsaved = self.saves.unsaved(self._replicas, self._compactor.durable_index)
            for each in unsaved:
                self.sources.ask_for_view(each)
            if (replica := next(filter(self._has_news, unsaved), None)) is not None:
                self.make(replica)

    @property
    def idle(self) -> bool:
        """Whether nothing is going on that needs ticks."""
        own = self._writer is None and self.checkpoints.idle and self.digests.idle
        return own and self.sources.idle and self.receiver.idle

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
        if replica.applier.keyspace.engine.on_disk:
            size = self.checkpoints.log_bytes_allowed(replica)
        limit = int(max(self._context.config.snapshot_log_bytes, size) * (1 + STAGGER * _turn(replica)))
        grown = (replica.raft.log.bytes - self._compactor.tail_bytes) / limit
        return grown if grown >= 1 and self._would_free(replica, limit) else 0.0

    def _old_ms(self, replica: Replica) -> float:
        """Return when a replica's state is written however little its log has grown."""
        made_ms = self._last_made_ms.setdefault(replica.group.group_id, self._context.now_ms())
        return made_ms + self._context.config.snapshot_interval * 1000

    def _due_ms(self, replica: Replica) -> float:
        if replica.applier.applied_index <= self._compactor.durable_index(replica):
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
        """Whether so many bytes were written since the last durable state: a snapshot frees no others."""
        raft_log, index = replica.raft.log, self._compactor.durable_index(replica)
        return raft_log.bytes >= bytes_min and raft_log.tail_index(bytes_min) >= index

    def _has_news(self, replica: Replica) -> bool:
        """Whether a replica has applied something that is not in its newest snapshot or checkpoint."""
        applier, group = replica.applier, replica.group.group_id
        has_news = applier.applied_index > self._compactor.durable_index(replica)
        lacks_view = not applier.keyspace.engine.on_disk and self.sources.reads(replica)
        if self._hosted.lends(group):
            return False
        return has_news and not (replica.raft.is_uninitialized or lacks_view or self.digests.reads(group))

    def durable_index(self, replica: Replica) -> int:
        """Return the last entry that a replica would not need its log for after a restart."""
        return self._compactor.durable_index(replica)

    # ---- making one ----

    def make(self, replica: Replica) -> None:
        """Begin a snapshot of a replica's state as of now, or a checkpoint where its engine is on disk."""
        if replica.applier.keyspace.engine.on_disk:
            self.checkpoints.begin(replica)
        else:
            self._begin(replica)

    def _checkpoint_written(self, replica: Replica) -> None:
        group = replica.group.group_id
        self._context.measurements.snapshots_written += 1
        self._last_made_ms[group] = self._context.now_ms()
        self._compactor.compact(replica)
        self.sources.advance()  # before the next checkpoint begins

    def _checkpoint_failed(self, replica: Replica) -> None:
        """Writes come first: while a B+ tree is read, it can neither grow its map nor reuse its pages."""
        self.sources.take_view(replica, NO_ROOM)

    def _begin(self, replica: Replica) -> None:
        assert self._writer is None
        group, raft, applier = replica.group.group_id, replica.raft, replica.applier
        index = applier.applied_index
        configuration = raft.configuration_at(index).encode()
        self._replica = replica
        self._builder = SnapshotBuilder(applier, group, raft.log.term(index), configuration)
        self._slice = SliceSize(self._context.now_ms, STEP_KEYS)
        self._writer = self._store.create(group, index)

    def _write_slice(self, builder: SnapshotBuilder) -> None:
        writer = self._writer
        assert writer is not None
        if self._budget.available <= 0 or writer.unwritten_bytes > UNWRITTEN_BYTES_MAX:
            return
        with self._slice.measured() as keys:
            blocks = b"".join(builder.step(keys, STEP_BYTES))  # one job for the worker, not one per slot
        if blocks:
            writer.write(blocks)
            self._budget.spend(len(blocks))
        if builder.finished:
            self._builder = None
            replica = self._replica
            assert replica is not None
            writer.finish(lambda error: self._finished(replica, builder, writer, error))

    def _finished(
        self, replica: Replica, builder: SnapshotBuilder, writer: SnapshotWriter, error: OSError | None
    ) -> None:
        self._writer = self._replica = None
        group = builder.header.group
        now_ms = self._context.now_ms()
        if error is not None:
            self._context.measurements.snapshots_failed += 1
            self._log_failure(group, error.strerror or str(error))
            self.saves.end(has_failed=True)
            self._next_check_ms = now_ms + RETRY_MS
            return
        self._context.measurements.snapshots_written += 1
        self._last_made_ms[group] = now_ms
        self._failure = ""
        if self._replicas.get(group) is not replica:
            self._store.discard(group, writer.path)  # its replica was dropped meanwhile
            return
        is_newest = self._store.add(builder.header, writer.path, writer.size)
        if is_newest:
            self._compactor.compact(replica)

    def _log_failure(self, group: int, why: str) -> None:
        """Log a failure, once until another one or a success."""
        if why != self._failure:
            log.error("group %d: a snapshot could not be written, will retry: %s", group, why)
        self._failure = why

    def is_read(self, replica: Replica) -> bool:
        """Whether a replica's state is being written: nothing else can read it as of another entry."""
        self.sources.ask_for_view(replica)
        return self.sources.reads(replica) or self._is_written(replica)

    def _is_taken(self, replica: Replica) -> bool:
        return self.digests.reads(replica.group.group_id) or self._is_written(replica)

    def _is_written(self, replica: Replica) -> bool:
        engine = replica.applier.keyspace.engine
        is_checkpointing = is_durable(engine) and engine.checkpointing
        return is_checkpointing or (self._builder is not None and self._replica is replica)

    def cancel(self, replica: Replica) -> None:
        """The replica's state is about to be replaced, or dropped: let go of it."""
        self.receiver.drop(replica.group.group_id)
        self.sources.cancel(replica)
        self.digests.cancel(replica.group.group_id)
        if self._replica is replica:
            self._abandon()

    def _abandon(self) -> None:
        """Give up the snapshot under way, unless all of it has been read."""
        if self._builder is not None:
            self._builder.close()
            assert self._writer is not None
            self._writer.abort()
            self._builder = self._writer = self._replica = None

    def close(self) -> None:
        """Close files."""
        self.sources.close()
        self.backups.release_silent(math.inf)
        if self._replica is not None:
            self.cancel(self._replica)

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
            "snapshot_making": self._replica is not None and self._replica.group.group_id == group,
            "snapshot_receiving": list(received) if received is not None else None,
            "snapshot_sending": {
                str(peer): list(progress) for peer, progress in self.sender.progress(group).items()
            },
        }


def _turn(replica: Replica) -> float:
    """Where a replica stands among those of its group: from 0 for the first, less than 1 for the last."""
    nodes = replica.raft.configuration.nodes
    return nodes.index(replica.raft.node_id) / len(nodes) if replica.raft.node_id in nodes else 0.0

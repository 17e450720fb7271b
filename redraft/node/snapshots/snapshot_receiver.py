"""Snapshots that leaders send: each goes to a sink (`snapshot_sinks`) as it arrives, and is then installed.

The sender gets its answers only as fast as the disk and the pacer allow, and so sends no faster.

Invariants: a replica's state is replaced only after the snapshot is durable, and before anything after it is
applied; until then the replica goes on with the state it has.  A process that dies in between starts with the
snapshot and cuts its log to it (`replica_loader`).  SNAPSHOT_RECEIVES_MAX make progress at once.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.limits import MIB, SNAPSHOT_RECEIVES_MAX, SNAPSHOT_STALLED_MS
from redraft.node.hosting.transfer_directories import KEEP_MS
from redraft.node.runtime.measurements import LongOperation
from redraft.node.snapshots.snapshot_sinks import FilesSink, SnapshotSink, StreamSink, check_file_list
from redraft.node.snapshots.snapshot_sources import file_format_of, sent_store_of
from redraft.node.transport.snapshot_messages import TRANSFER_ID_MIN, SnapshotOffer, SnapshotRefusal
from redraft.raft.configuration import Configuration
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.storage.snapshot.format import Header, SnapshotCorruptionError
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.hosting.hosted_replicas import HostedReplicas
    from redraft.node.hosting.replica_loader import ReplicaLoader
    from redraft.node.peers.peer_links import Links
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.apply import Applier
    from redraft.replica.replica import Replica
    from redraft.storage.snapshot.store import SnapshotStore

UNWRITTEN_BYTES_MAX: Final = 8 * MIB
"""With more bytes of all snapshots waiting for the disk the senders get no answer, and so send nothing."""
RETRY_MS: Final = 5000.0
"""How long after a failure (a full disk) a group takes nothing, and its sender gets no answer."""

log = logging.getLogger("redraft.node")


class IncomingSnapshot:
    """One snapshot from one leader."""

    __slots__ = ("group", "heard_ms", "offer", "owes_reply", "peer", "replica", "sink")

    def __init__(self, peer: int, replica: Replica, offer: SnapshotOffer) -> None:
        self.peer = peer
        self.replica = replica
        self.group = replica.group.group_id
        self.offer = offer
        self.sink: SnapshotSink | None = None
        """None while it waits for its turn."""
        self.owes_reply = False
        self.heard_ms = 0.0

    def is_of(self, peer: int, message: InstallSnapshot) -> bool:
        """Whether a chunk belongs to this snapshot."""
        offer = self.offer
        return (peer, message.index, message.snapshot_term, message.size) == (
            self.peer,
            offer.index,
            offer.snapshot_term,
            offer.transfer_id,
        )


class SnapshotReceiver:
    """One node's; takes one snapshot at a time for each group."""

    __slots__ = (
        "_budget", "_context", "_hosted", "_incoming", "_installing", "_links", "_loader", "_refused",
        "_replicas", "_retry_ms", "_store",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        hosted: HostedReplicas,
        *,
        store: SnapshotStore,
        loader: ReplicaLoader,
        links: Links,
    ) -> None:
        self._context = context
        self._hosted = hosted
        self._replicas = hosted.replicas
        self._store = store
        self._loader = loader
        self._links = links
        self._budget = context.pacer.budget(is_capped=False)
        self._incoming: dict[int, IncomingSnapshot] = {}
        self._installing: dict[int, IncomingSnapshot] = {}
        self._retry_ms: dict[int, float] = {}
        self._refused: dict[int, tuple[int, SnapshotRefusal]] = {}
        """By group: the last peer whose files were damaged, in case it has not heard that."""

    def progress(self, group: int) -> tuple[int, int] | None:
        """Return (bytes arrived, size), None when nothing is coming in."""
        incoming = self._incoming.get(group) or self._installing.get(group)
        if incoming is None:
            return None
        offset = incoming.sink.offset if incoming.sink is not None else 0
        return offset, offset if group in self._installing else max(offset, incoming.offer.size)

    @property
    def idle(self) -> bool:
        """Whether nothing is coming in."""
        return not self._incoming and not self._installing

    # ---- what the group's Raft core accepts ----

    def on_message(self, peer: int, replica: Replica, message: InstallSnapshot | SnapshotOffer) -> None:
        """Take a message of a group's leader.  During an installation the answer follows when it is done."""
        group = replica.group.group_id
        if group in self._installing or self._context.now_ms() < self._retry_ms.get(group, 0.0):
            return
        if isinstance(message, SnapshotOffer):
            self._on_offer(peer, replica, message)
        else:
            self._on_chunk(peer, replica, message)

    def _on_offer(self, peer: int, replica: Replica, offer: SnapshotOffer) -> None:
        """Begin a snapshot, or go on with it; answer how much has arrived."""
        group = replica.group.group_id
        if (refusal := self._refusal(peer, replica, offer)) is not None:
            self._links.send(peer, group, refusal)
            return
        incoming = self._incoming.get(group)
        if incoming is None or not incoming.is_of(peer, offer.probe):
            if incoming is not None and incoming.sink is not None and incoming.sink.offset:
                why = f"node {peer} is sending a different snapshot, as of entry {offer.index}"
                self._context.measurements.started_over(LongOperation.SNAPSHOT, f"group {group}", why)
            self.drop(group)
            incoming = self._incoming[group] = IncomingSnapshot(peer, replica, offer)
        incoming.owes_reply, incoming.heard_ms = True, self._context.now_ms()
        self._advance(incoming)

    def _on_chunk(self, peer: int, replica: Replica, message: InstallSnapshot) -> None:
        """Take a chunk, and answer how much has arrived."""
        group, size = replica.group.group_id, message.size
        incoming = self._incoming.get(group)
        if incoming is None or not incoming.is_of(peer, message):
            known_size = size if size < TRANSFER_ID_MIN else 0
            offer = SnapshotOffer(message.term, message.index, message.snapshot_term, size, known_size)
            if message.data and not known_size:  # its sender asks again, and tells what it is
                self._reply(peer, replica, offer, 0, done=False)
                return
            self._on_offer(peer, replica, offer)  # older releases make no offers
            incoming = self._incoming.get(group)
            if incoming is None or not message.data:
                return
        incoming.owes_reply, incoming.heard_ms = True, self._context.now_ms()
        if message.data and incoming.sink is not None:
            self._budget.spend(len(message.data))
            self._take(incoming, incoming.sink, message)
        self._advance(incoming)

    def _refusal(self, peer: int, replica: Replica, offer: SnapshotOffer) -> SnapshotRefusal | None:
        if offer.store is None:
            return None
        of, refusal = self._refused.get(replica.group.group_id, (0, None))
        if refusal is not None and (of, refusal.transfer_id) == (peer, offer.transfer_id):
            return refusal
        why = check_file_list(offer.store, file_format_of(replica) if self._loader.incoming else "")
        return SnapshotRefusal(offer.transfer_id, why) if why else None

    def _take(self, incoming: IncomingSnapshot, sink: SnapshotSink, message: InstallSnapshot) -> None:
        group, peer = incoming.group, incoming.peer
        try:
            sink.take(message.offset, message.data)
        except SnapshotCorruptionError as error:
            log.error("group %d: the snapshot that node %d sent is damaged: %s", group, peer, error)
            if incoming.offer.store is None:  # a chunk of a file is sent again after the next probe
                self.drop(group)
                self._reply(peer, incoming.replica, incoming.offer, 0, done=False)
        except OSError as error:  # of an engine on disk
            self.drop(group)
            self._failed(group, error)

    def drop(self, group: int) -> None:
        """Forget what has arrived."""
        incoming = self._incoming.pop(group, None)
        if incoming is not None and incoming.sink is not None:
            incoming.sink.abort()

    # ---- progress ----

    def tick(self, now_ms: float) -> None:
        """Answer senders that had to wait; give up what is not needed, or whose sender is gone."""
        self._loader.tick(now_ms)
        for group, incoming in list(self._incoming.items()):
            raft = incoming.replica.raft
            has_entries = incoming.offer.index <= raft.commit_index and not raft.is_uninitialized
            if (has_entries and not raft.stalled_index) or now_ms - incoming.heard_ms > KEEP_MS:
                self.drop(group)
        self._advance_all()

    def _advance_all(self) -> None:
        for incoming in list(self._incoming.values()):
            self._advance(incoming)

    def _advance(self, incoming: IncomingSnapshot) -> None:
        """Take the next step of a snapshot, whatever that is."""
        group = incoming.group
        if self._incoming.get(group) is not incoming:
            return
        sink = incoming.sink or self._begin(incoming)
        if sink is None:
            return
        if (error := sink.error) is not None:
            self.drop(group)
            self._failed(group, error)
        elif sink.is_complete and sink.verify(self._budget):
            self._installing[group] = self._incoming.pop(group)
            sink.finish(partial(self._install, incoming, sink))
        elif incoming.owes_reply and sink.is_ready and self._wants_more():
            incoming.owes_reply = False
            self._reply(incoming.peer, incoming.replica, incoming.offer, sink.offset, done=False)

    def _wants_more(self) -> bool:
        unwritten = sum(each.sink.unwritten_bytes for each in self._incoming.values() if each.sink)
        return unwritten <= UNWRITTEN_BYTES_MAX and self._budget.available > 0

    def _begin(self, incoming: IncomingSnapshot) -> SnapshotSink | None:
        """Give a snapshot its sink, if it has its turn."""
        since_ms = self._context.now_ms() - SNAPSHOT_STALLED_MS
        moving = sum(each.sink is not None and each.heard_ms > since_ms for each in self._incoming.values())
        if moving + len(self._installing) >= SNAPSHOT_RECEIVES_MAX and incoming.group != TOPOLOGY_GROUP:
            return None
        group, offer, loader = incoming.replica.group, incoming.offer, self._loader
        try:
            if offer.store is not None:
                store = sent_store_of(incoming.replica)
                assert loader.incoming is not None
                incoming.sink = FilesSink(group, incoming.peer, offer, loader, loader.incoming, store=store)
            else:
                incoming.sink = StreamSink(group, offer, loader, self._store)
        except OSError as error:
            self.drop(incoming.group)
            self._failed(incoming.group, error)
            return None
        incoming.sink.on_progress = self._advance_all
        return incoming.sink

    # ---- the end ----

    def _install(
        self, incoming: IncomingSnapshot, sink: SnapshotSink, result: tuple[Applier, Header] | Exception
    ) -> None:
        group, replica, peer, offer = incoming.group, incoming.replica, incoming.peer, incoming.offer
        del self._installing[group]
        if self._replicas.get(group) is not replica:  # it was dropped meanwhile
            sink.abort()
            return
        if isinstance(result, Exception):
            sink.abort()
            if isinstance(result, OSError):
                self._failed(group, result)
            else:
                log.error("group %d: the files that node %d sent can't be used: %s", group, peer, result)
                self._refused[group] = peer, SnapshotRefusal(offer.transfer_id, "its files are damaged")
                self._links.send(peer, group, self._refused[group][1])
            return
        applier, header = result
        try:
            installed = (not isinstance(sink, StreamSink) or sink.keep_file(header)) and self._hosted.install(
                replica, applier, Configuration.decode(header.configuration), header.term
            )
        except OSError as failure:  # the replica is still marked as dropped: the leader sends it again
            self._store.drop(group)
            sink.abort()
            self._failed(group, failure)
            return
        if installed:
            log.info("group %d: installed the snapshot of entry %d", group, header.index)
        else:
            sink.abort()
        self._reply(peer, replica, offer, sink.offset, done=True)

    def _failed(self, group: int, error: OSError) -> None:
        self._retry_ms[group] = self._context.now_ms() + RETRY_MS
        log.error("group %d: a snapshot could not be stored: %s", group, error.strerror or error)

    def _reply(self, peer: int, replica: Replica, offer: SnapshotOffer, offset: int, *, done: bool) -> None:
        reply = InstallSnapshotReply(replica.raft.term, offer.index, offer.snapshot_term, offset, done)
        self._links.send(peer, replica.group.group_id, reply)

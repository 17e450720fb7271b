"""Snapshots on their way to followers that are too far behind for the log: in chunks, a few at a time.

The receiver says how much it has, so nothing is sent twice after a broken link.  A transfer has a source
(`snapshot_sources`): a store's files if the follower takes them, else the common format.  It keeps that
source during an election; `follower_pins` decides when it is given up, and keeps the log after it.

Invariants: one window of bytes is under way to a peer, and a chunk for each transfer beyond that; all
transfers together follow the pacer; SNAPSHOT_SENDS_MAX make progress at once, and the others wait.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.limits import KIB, MIB, SNAPSHOT_SENDS_MAX, SNAPSHOT_STALLED_MS
from redraft.base.plurals import counted
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S
from redraft.node.snapshots.snapshot_sources import FilesSource
from redraft.node.transport.snapshot_messages import (
    TRANSFER_ID_MIN,
    SnapshotFloor,
    SnapshotOffer,
    SnapshotRefusal,
)
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.raft.progress import Progress, ProgressState
from redraft.storage.snapshot.format import seal_file_chunk
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.node.snapshots.snapshot_sources import SnapshotSource, SnapshotSources
    from redraft.replica.replica import Replica

CHUNK_BYTES: Final = 128 * KIB
STREAM_WINDOW_BYTES: Final = 1 * MIB
"""Small, because the follower's loop may have to load all of it in one turn."""
FILES_WINDOW_BYTES: Final = 4 * MIB
QUEUED_BYTES_MAX: Final = 512 * KIB
"""No chunk is added to a link that has this much to send: entries and replies wait behind it."""
SILENCE_MS: Final = 2000.0
"""How long a follower may say nothing before it is asked again how much it has."""
GARBAGE_FACTOR: Final = 4
GARBAGE_BYTES: Final = 256 * MIB
"""Files that exceed so many times their keys by this much, as after FLUSHALL, are slower than a stream."""
FLOOR_MS: Final = 1000.0
"""How often followers are told a rate that they must not stay below."""

log = logging.getLogger("redraft.node")


class SnapshotTransfer:
    """One snapshot to one follower."""

    __slots__ = (
        "acked", "advanced_ms", "asked_ms", "begin_ms", "furthest", "group", "heard_ms", "peer", "probing",
        "replica", "sent", "source", "takes_files", "term", "transfer_id",
    )  # fmt: skip

    def __init__(self, replica: Replica, peer: int) -> None:
        self.replica = replica
        self.group = replica.group.group_id
        self.peer = peer
        self.source: SnapshotSource | None = None
        """None while it waits for its turn."""
        self.takes_files = True
        self.transfer_id = 0
        self.term = 0
        """In which the follower was last asked how much it has; 0: it has to be asked."""
        self.probing = False
        """It was asked, and has not answered."""
        self.acked = self.sent = 0
        self.heard_ms = self.asked_ms = 0.0
        self.furthest, self.advanced_ms = 0, 0.0
        """The most that the follower has had of this source, and since when: a full disk loses it again."""
        self.begin_ms = 0.0
        """It waits until then after a failure."""

    @property
    def follower(self) -> Progress | None:
        """The follower, if this node leads and knows that it needs a snapshot."""
        progress = self.replica.raft.progress.get(self.peer) if self.replica.leads else None
        return progress if progress is not None and progress.state is ProgressState.SNAPSHOT else None


class SnapshotSender:
    """All transfers of a node."""

    __slots__ = (
        "_budget", "_context", "_floor_ms", "_links", "_replicas", "_sources", "_transfers", "_work", "begun",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        sources: SnapshotSources,
        links: Links,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._sources = sources
        self._links = links
        self._work = work
        self._transfers: dict[tuple[int, int], SnapshotTransfer] = {}
        self._budget = context.pacer.budget()
        self._floor_ms = 0.0
        self.begun: Callable[[int, int, int | None], None] = lambda _group, _peer, _index: None
        """Called with the entry after which a follower needs the log; None while its snapshot waits."""

    def begin(self, replica: Replica, peer: int) -> None:
        """A follower needs a snapshot: go on with the one that it is getting, or let it wait for a turn."""
        key = replica.group.group_id, peer
        transfer = self._transfers.get(key)
        if transfer is None or transfer.replica is not replica:
            self.end(*key)
            transfer = self._transfers[key] = SnapshotTransfer(replica, peer)
        source, follower = transfer.source, transfer.follower
        transfer.term = 0
        if source is None:
            self.begun(*key, None)
        elif follower is not None:
            source.index_min = max(source.index_min, follower.snapshot_index)

    def end(self, group: int, peer: int) -> None:
        """Send a follower no more of its snapshot."""
        transfer = self._transfers.pop((group, peer), None)
        if transfer is not None and transfer.source is not None:
            transfer.source.close()

    def give_up(self, replica: Replica, peer: int) -> None:
        """End a transfer.  The follower is probed again, and gets another snapshot if need be."""
        self.end(replica.group.group_id, peer)
        replica.raft.snapshot_finished(peer, 0)
        self._work.stepped(replica)

    def progress(self, group: int) -> dict[int, tuple[int, int]]:
        """Return (bytes arrived, size) by follower, for the snapshots that have begun."""
        return {
            peer: (each.acked, max(each.acked, each.source.size))
            for (of, peer), each in self._transfers.items()
            if of == group and each.source is not None and each.source.header is not None
        }

    # ---- what followers say ----

    def on_reply(self, peer: int, group: int, message: InstallSnapshotReply) -> None:
        """The follower says how much it has."""
        transfer = self._transfers.get((group, peer))
        if transfer is None or (source := self._offered(transfer)) is None or message.index != source.index:
            return
        offset = message.offset
        transfer.heard_ms = self._context.now_ms()
        if message.done:
            log.info("group %d: node %d has the snapshot of entry %d", group, peer, message.index)
            self.end(group, peer)
            transfer.replica.raft.snapshot_finished(peer, message.index)
            self._work.stepped(transfer.replica)
        elif not transfer.probing and (offset < transfer.acked or (transfer.sent and not offset)):
            self._probe(transfer, source)  # it has lost a part, or this reply is old
        elif offset < source.released:
            self._start_over(transfer, "the receiver lost what it had received")
        elif source.has(offset):  # else the reply is of an earlier transfer
            transfer.sent = offset if transfer.probing else max(transfer.sent, offset)
            transfer.acked, transfer.probing = offset, False
            if offset > transfer.furthest:
                transfer.furthest, transfer.advanced_ms = offset, transfer.heard_ms
            source.release(offset)
            self._send_chunks(transfer)

    def on_refusal(self, peer: int, group: int, message: SnapshotRefusal) -> None:
        """The follower can't use the files."""
        transfer = self._transfers.get((group, peer))
        if transfer is not None and transfer.source and transfer.transfer_id == message.transfer_id:
            log.info(
                "group %d: node %d can't use the engine's files, sending the common format: %.200s",
                group,
                peer,
                message.why,
            )
            transfer.takes_files = False
            self._reset(transfer, is_suspect=transfer.sent > 0)

    def on_link_up(self, peer: int) -> None:
        """What was under way on the old link is lost, and the peer may run another release now."""
        for transfer in list(self._transfers.values()):
            if transfer.peer == peer:
                transfer.term = 0
                self._advance(transfer)

    # ---- time ----

    def tick(self, now_ms: float) -> None:
        """Begin the transfers that have their turn, send what the rate allows, ask silent followers."""
        if not self._transfers:
            return
        for transfer in list(self._transfers.values()):
            if transfer.source is None and self._has_turn(transfer, now_ms):
                self._open(transfer)
            self._advance(transfer)
        sending = [key for key, each in self._transfers.items() if each.source is not None]
        if sending:  # another one is the first to spend the next budget
            self._transfers[sending[0]] = self._transfers.pop(sending[0])
        floor = self._context.pacer.log_floor
        if floor > FLOOR_BYTES_PER_S and now_ms - self._floor_ms >= FLOOR_MS:
            self._floor_ms = now_ms
            for group, peer in sending:
                if self._links.semantics(peer) >= RELEASE_0_3:
                    self._links.send(peer, group, SnapshotFloor(floor))

    def _has_turn(self, transfer: SnapshotTransfer, now_ms: float) -> bool:
        """None is begun for a follower without a link: it would be too old for the node that replaces it."""
        if transfer.peer not in self._links.by_peer or now_ms < transfer.begin_ms:
            return False
        moving = sum(
            each.source is not None and now_ms - each.advanced_ms < SNAPSHOT_STALLED_MS
            for each in self._transfers.values()
        )
        return moving < SNAPSHOT_SENDS_MAX or transfer.group == TOPOLOGY_GROUP

    def _open(self, transfer: SnapshotTransfer) -> None:
        replica, follower, source = transfer.replica, transfer.follower, None
        if follower is None or self._replicas.get(transfer.group) is not replica:
            return
        if transfer.takes_files and self._may_send_files(transfer.peer):
            source = self._sources.open_files(replica, follower.snapshot_index)
        source = transfer.source = source or self._sources.open_stream(replica, follower.snapshot_index)
        source.on_ready = partial(self._advance, transfer)
        transfer.transfer_id = TRANSFER_ID_MIN + self._sources.new_id()
        transfer.heard_ms = transfer.advanced_ms = self._context.now_ms()
        transfer.furthest = 0
        self.begun(transfer.group, transfer.peer, source.index)

    def _may_send_files(self, peer: int) -> bool:
        return min(self._context.semantics, self._links.semantics(peer)) >= RELEASE_0_3

    def _advance(self, transfer: SnapshotTransfer) -> None:
        """Take the next step of a transfer, whatever that is."""
        source, peer = transfer.source, transfer.peer
        if source is None or transfer.follower is None or peer not in self._links.by_peer:
            return
        if source.error:
            transfer.takes_files = False  # if it is the files that fail
            self._start_over(transfer, source.error)
        elif source.header is None:
            return
        elif source.store and not transfer.asked_ms and _is_mostly_garbage(source):
            transfer.takes_files = False
            self._reset(transfer)
        elif source.index < source.index_min or (source.store and not self._may_send_files(peer)):
            self._start_over(transfer, "the receiver needs a different snapshot")
        elif (
            transfer.term != transfer.replica.raft.term
            or self._context.now_ms() - max(transfer.heard_ms, transfer.asked_ms) > SILENCE_MS
        ):
            self._probe(transfer, source)
        else:
            self._send_chunks(transfer)

    def _start_over(self, transfer: SnapshotTransfer, why: str) -> None:
        subject = f"group {transfer.group}, node {transfer.peer}"
        self._context.measurements.started_over(LongOperation.SNAPSHOT, subject, why)
        transfer.begin_ms = self._context.now_ms() + (SILENCE_MS if transfer.begin_ms else 1)
        self._reset(transfer)

    def _reset(self, transfer: SnapshotTransfer, *, is_suspect: bool = False) -> None:
        source = transfer.source
        assert source is not None
        if is_suspect and isinstance(source, FilesSource) and not source.error:
            source.verify_and_close()
        else:
            source.close()
        transfer.source = None
        transfer.term = transfer.acked = transfer.sent = 0
        transfer.asked_ms = 0.0
        self.begun(transfer.group, transfer.peer, None)

    # ---- sending ----

    def _offered(self, transfer: SnapshotTransfer) -> SnapshotSource | None:
        """Return the source of a transfer if the follower has been told of it in this term."""
        source = transfer.source
        is_current = transfer.follower is not None and transfer.term == transfer.replica.raft.term
        return source if source is not None and is_current and not source.error else None

    def _probe(self, transfer: SnapshotTransfer, source: SnapshotSource) -> None:
        """Ask the follower how much it has."""
        group, peer, header = transfer.group, transfer.peer, source.header
        assert header is not None
        if not transfer.asked_ms:
            self.begun(group, peer, header.index)
            what = f"{counted(len(source.store.files), 'file')}," if source.store else "about"
            text = "group %d: sending node %d the snapshot of entry %d, %s %d bytes"
            log.info(text, group, peer, header.index, what, source.size)
        transfer.term, transfer.probing = transfer.replica.raft.term, True
        transfer.asked_ms = self._context.now_ms()
        offer = SnapshotOffer(
            transfer.term, header.index, header.term, transfer.transfer_id, source.size, source.store
        )
        self._links.send(peer, group, offer if self._links.semantics(peer) >= RELEASE_0_3 else offer.probe)

    def _send_chunks(self, transfer: SnapshotTransfer) -> None:
        source, peer, links = transfer.source, transfer.peer, self._links
        if transfer.probing or source is None or (header := source.header) is None:
            return
        room = (FILES_WINDOW_BYTES if source.store else STREAM_WINDOW_BYTES) - sum(
            each.sent - each.acked
            for each in self._transfers.values()
            if each.peer == peer and not each.probing
        )
        while self._budget.available > 0 and (
            transfer.sent == transfer.acked or (room > 0 and links.queued_bytes(peer) < QUEUED_BYTES_MAX)
        ):
            offset = transfer.sent
            data = source.read(offset, CHUNK_BYTES)
            if not data:
                return
            if offset == transfer.acked:  # the follower's silence begins now
                transfer.asked_ms = self._context.now_ms()
            transfer.sent += len(data)
            room -= len(data)
            self._budget.spend(len(data))
            if source.store:
                data = seal_file_chunk(transfer.transfer_id, offset, data)
            chunk = InstallSnapshot(
                transfer.term, header.index, header.term, transfer.transfer_id, offset, data
            )
            links.send(peer, transfer.group, chunk)


def _is_mostly_garbage(source: SnapshotSource) -> bool:
    return source.size > GARBAGE_FACTOR * source.replica.stored_bytes + GARBAGE_BYTES

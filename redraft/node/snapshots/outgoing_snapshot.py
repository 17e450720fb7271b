"""The leader's end of a transfer: offers a snapshot to a follower, and sends what it lacks in chunks.

The follower says how much it has, so nothing is sent twice after a broken link or an election.

Invariants: one window of bytes is under way to a peer, and a chunk for each transfer beyond that.  All
transfers together follow the pacer.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable
from typing import Final

from redraft.base.limits import KIB, MIB
from redraft.base.plurals import counted
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.pacer import Budget
from redraft.node.runtime.scheduler import wait
from redraft.node.snapshots.snapshot_sources import SnapshotSource
from redraft.node.transport.snapshot_messages import TRANSFER_ID_MIN, SnapshotOffer
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.raft.progress import Progress, ProgressState
from redraft.replica.replica import Replica
from redraft.storage.snapshot.format import Header, seal_file_chunk

CHUNK_BYTES: Final = 128 * KIB
UNPACED_CHUNKS: Final = 4
"""Without a limit, files are sent in chunks this many times as large, which saves CPU time at both ends."""
STREAM_WINDOW_BYTES: Final = 1 * MIB
"""This window is small, because the follower's loop may have to load all of it in one turn."""
FILES_WINDOW_BYTES: Final = 4 * MIB
QUEUED_BYTES_MAX: Final = 512 * KIB
"""No chunk is added to a link that has this much to send: entries and replies wait behind it."""
SILENCE_MS: Final = 2000.0
"""How long a follower may say nothing before it is asked again how much it has."""
GARBAGE_FACTOR: Final = 4
GARBAGE_BYTES: Final = 256 * MIB
"""Files that exceed GARBAGE_FACTOR times their data by this much, as after FLUSHALL, are not sent."""

log = logging.getLogger("redraft.node")


class StartOverError(Exception):
    """The transfer can't go on with its source.  The message says why."""


def progress_of(replica: Replica, peer: int) -> Progress | None:
    """Return what a leader knows of a follower, or None if the replica does not lead it."""
    return replica.raft.progress.get(peer) if replica.leads else None


def awaits_snapshot(replica: Replica, peer: int, links: Links) -> bool:
    """Whether a replica leads, knows that a follower needs a snapshot, and has a link to it."""
    progress = progress_of(replica, peer)
    return progress is not None and progress.state is ProgressState.SNAPSHOT and peer in links.by_peer


class OutgoingSnapshot:
    """One snapshot for one follower."""

    def __init__(
        self,
        context: NodeContext,
        peer: int,
        source: SnapshotSource,
        links: Links,
        budget: Budget,
        *,
        all_outgoing: Iterable[OutgoingSnapshot],
    ) -> None:
        self._now_ms = context.now_ms
        self.peer = peer
        self.source = source
        self.group = source.replica.group.group_id
        self._links = links
        self._budget = budget
        self._all_outgoing = all_outgoing
        self.transfer_id = TRANSFER_ID_MIN + source.number
        self.acked = self.sent = 0
        self._furthest, self.advanced_ms = 0, context.now_ms()
        """The most that the follower has had, and since when.  With a full disk it loses that again."""
        self._term = 0
        """The term of the last offer, or 0 if that has to be repeated."""
        self._silent_since_ms = 0.0
        self._reply: InstallSnapshotReply | None = None

    def deliver(self, reply: InstallSnapshotReply) -> None:
        """Hand a reply to the task, if it may answer an offer of this term."""
        if reply.index == self.source.index and self._term == self.source.replica.raft.term:
            self._reply, self._silent_since_ms = reply, self._now_ms()
            self.source.changed.notify()

    def offer_again(self) -> None:
        """Ask the follower how much it has, because what was under way may be lost."""
        self._term = 0
        self.source.changed.notify()

    def send(self) -> bool:
        """Return True once the follower has installed the snapshot, or False if a stream would be faster.

        Raises StartOverError.
        """
        source = self.source
        while source.header is None:
            self._wait()
        if source.store and source.size > GARBAGE_FACTOR * source.replica.stored_bytes + GARBAGE_BYTES:
            return False
        what = f"{counted(len(source.store.files), 'file')}," if source.store else "about"
        text = "group %d: sending node %d the snapshot of entry %d, %s %d bytes"
        log.info(text, self.group, self.peer, source.index, what, source.size)
        while True:
            self._offer(source.header)
            if self._send_rest(source.header):
                return True

    def _offer(self, header: Header) -> None:
        source, takes_offers = self.source, self._links.semantics(self.peer) >= RELEASE_0_3
        if source.index < source.index_min or (source.store and not takes_offers):
            raise StartOverError("the receiver needs a different snapshot")
        self._term, self._silent_since_ms = source.replica.raft.term, self._now_ms()
        self.sent = self.acked
        offer = SnapshotOffer(
            self._term, header.index, header.term, self.transfer_id, source.size, source.store
        )
        self._links.send(self.peer, self.group, offer if takes_offers else offer.probe)

    def _send_rest(self, header: Header) -> bool:
        """Go on where the answer to the offer says.  Return False if the follower has to be asked again."""
        source, has_answered = self.source, False
        while True:
            reply = self._wait()
            if self._term != source.replica.raft.term or self._now_ms() - self._silent_since_ms > SILENCE_MS:
                return False
            if reply is not None:
                if reply.done:
                    return True
                if has_answered and (reply.offset < self.acked or (self.sent and not reply.offset)):
                    return False  # It has lost a part, or this reply is old.
                if reply.offset < source.released:
                    raise StartOverError("the receiver lost what it had received")
                if source.has(reply.offset):  # Otherwise the reply is of an earlier transfer.
                    self.sent = max(self.sent, reply.offset) if has_answered else reply.offset
                    self._acknowledge(reply.offset)
                    has_answered = True
            if has_answered:
                self._send_chunks(header)

    def _wait(self) -> InstallSnapshotReply | None:
        """Wait for a reply, more bytes or the next tick, and sit out elections and broken links."""
        while True:
            self._reply = None
            wait(self.source.changed, 0)
            if awaits_snapshot(self.source.replica, self.peer, self._links):
                if self.source.error:
                    raise StartOverError(self.source.error)
                return self._reply

    def _acknowledge(self, offset: int) -> None:
        self.acked = offset
        self.source.release(offset)
        if offset > self._furthest:
            self._furthest, self.advanced_ms = offset, self._now_ms()

    def _has_room(self) -> bool:
        under_way = sum(each.sent - each.acked for each in self._all_outgoing if each.peer == self.peer)
        window = FILES_WINDOW_BYTES if self.source.store else STREAM_WINDOW_BYTES
        return under_way < window and self._links.queued_bytes(self.peer) < QUEUED_BYTES_MAX

    def _send_chunks(self, header: Header) -> None:
        factor = UNPACED_CHUNKS if self.source.store and self._budget.bytes_per_s == math.inf else 1
        while self._budget.available > 0 and (self.sent == self.acked or self._has_room()):
            offset = self.sent
            data = self.source.read(offset, factor * CHUNK_BYTES)
            if not data:
                return
            if offset == self.acked:
                self._silent_since_ms = self._now_ms()
            self.sent += len(data)
            self._budget.spend(len(data))
            if self.source.store:
                data = seal_file_chunk(self.transfer_id, offset, data)
            chunk = InstallSnapshot(self._term, header.index, header.term, self.transfer_id, offset, data)
            self._links.send(self.peer, self.group, chunk)

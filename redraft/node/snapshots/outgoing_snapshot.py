"""The sender's end of a snapshot transfer, which offers the snapshot and sends it in chunks.

The follower answers an offer with the amount that it already has, so the transfer resumes at that byte after
a broken link or an election.  A sender that doesn't lead marks its messages, so that they don't pass for a
leader's.

Invariants: the bytes in flight to a peer are limited to one window, plus one chunk per transfer.  All
transfers share one rate from the pacer.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable
from typing import Final

from redraft.base.limits import KIB, MIB
from redraft.base.plurals import counted
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.pacer import TokenBucket
from redraft.node.runtime.scheduler import sleep, wait
from redraft.node.snapshots.snapshot_sources import SnapshotSource
from redraft.node.transport.snapshot_messages import TRANSFER_ID_MIN, DelegatedOffer, SnapshotOffer
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.raft.progress import Progress, ProgressState
from redraft.replica.replica import Replica
from redraft.storage.snapshot.format import Header, seal_file_chunk

CHUNK_BYTES: Final = 128 * KIB
UNPACED_CHUNKS: Final = 4
"""The factor by which file chunks grow when the rate is unlimited, which saves CPU time at both ends."""
STREAM_WINDOW_BYTES: Final = 1 * MIB
"""The most unacknowledged bytes per peer for snapshots in the engine-independent format.

The window is small because the follower's event loop may have to load all of it in one turn.
"""
FILES_WINDOW_BYTES: Final = 4 * MIB
QUEUED_BYTES_MAX: Final = 512 * KIB
"""The backlog on a link at which snapshot chunks are held back, so they don't delay entries and replies."""
SILENCE_MS: Final = 2000.0
"""How long a follower may stay silent before the sender asks again how much of the snapshot it has."""
IGNORED_MS: Final = 15_000.0
"""How long a follower that has answered before may ignore offers until its snapshot counts as too old."""
GARBAGE_FACTOR: Final = 4
GARBAGE_BYTES: Final = 256 * MIB
"""A store's files are not sent if they exceed `GARBAGE_FACTOR` times the live data by this many bytes.

That happens after FLUSHALL, when streaming the keys is faster.
"""

log = logging.getLogger("redraft.node")


class StartOverError(Exception):
    """Raised when a snapshot transfer must restart with a new snapshot.  The message gives the reason."""


def progress_of(replica: Replica, peer: int) -> Progress | None:
    """Return a follower's Raft replication progress, or None if this replica is not its leader."""
    return replica.raft.progress.get(peer) if replica.leads else None


def may_send(replica: Replica, peer: int, links: Links) -> bool:
    """Return whether a follower is connected and, as far as this node can tell, takes its snapshot."""
    if replica.raft.is_uninitialized:  # It has an index but no state, as after a restart with damaged files.
        return False
    if not replica.leads:
        return peer in links.by_peer
    progress = progress_of(replica, peer)
    return progress is not None and progress.state is ProgressState.SNAPSHOT and peer in links.by_peer


class OutgoingSnapshot:
    """The state of one snapshot that is being sent to one follower."""

    def __init__(
        self,
        context: NodeContext,
        peer: int,
        source: SnapshotSource,
        links: Links,
        budget: TokenBucket,
        *,
        all_outgoing: Iterable[OutgoingSnapshot],
    ) -> None:
        self._context = context
        self._now_ms = context.now_ms
        self.peer = peer
        self.source = source
        self.group = source.replica.group.group_id
        self._links = links
        self._budget = budget
        self._all_outgoing = all_outgoing
        self.acked = self.sent = 0
        self._furthest, self.advanced_ms = 0, context.now_ms()
        """The highest offset that the follower has ever acknowledged, and when it did.

        `acked` can fall below this if the follower's disk fills up.
        """
        self._offered_as: tuple[int, bool] | None = None
        """The sender's `_role` at the last offer, or None if the offer must be repeated."""
        self._silent_since_ms = 0.0
        self.answered_ms = -math.inf
        self.verified_steps = 0
        """The follower's answers since it has had all files.  Each follows a step of their verification."""
        self._reply: InstallSnapshotReply | None = None

    @property
    def transfer_id(self) -> int:
        return TRANSFER_ID_MIN + self.source.number

    @property
    def _role(self) -> tuple[int, bool]:
        """The sender's term, and whether it leads the group."""
        replica = self.source.replica
        return replica.raft.term, replica.leads

    @property
    def log_factor(self) -> float:
        """How many times the snapshot is larger than the log for which the disk has room, or else 1."""
        free = self.source.first_free_bytes
        return (
            1 if free is None else max(1, self.source.size / (self._context.config.log_bytes_max + free / 2))
        )

    def deliver(self, reply: InstallSnapshotReply) -> None:
        """Pass a follower's reply to the sending task, unless it is for another snapshot or term."""
        if reply.index == self.source.index and self._offered_as == self._role:
            self._reply = reply
            self._silent_since_ms = self.answered_ms = self._now_ms()
            self.source.changed.notify()

    def offer_again(self) -> None:
        """Ask the follower how much of the snapshot it has, because chunks in flight may have been lost."""
        self._offered_as = None
        self.source.changed.notify()

    def send(self) -> bool:
        """Send the snapshot, and return True once the follower has installed it.

        Returns False without sending if the store's files are mostly garbage.  Raises StartOverError.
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
        source = self.source
        if source.index < source.replica.raft.log.first_index - 1:
            raise StartOverError("the log after it is compacted")
        term, leads = self._offered_as = self._role
        self.sent, self._silent_since_ms = self.acked, self._now_ms()
        offer = (SnapshotOffer if leads else DelegatedOffer)(
            term, header.index, header.term, self.transfer_id, source.size, source.store
        )
        self._links.send(self.peer, self.group, offer)

    def _send_rest(self, header: Header) -> bool:
        """Send chunks from the offset that the follower reports.

        Returns True once the snapshot is installed, or False if the offer must be repeated.
        """
        source, has_answered = self.source, False
        while True:
            reply = self._wait()
            if self._offered_as != self._role:
                return False
            if self._now_ms() - self._silent_since_ms > SILENCE_MS:
                # After a restart a leader overestimates `index_min`, so an answer counts for more.
                is_ignored = not has_answered and self._now_ms() - self.answered_ms > IGNORED_MS
                if is_ignored and source.index < source.index_min:
                    raise StartOverError("the receiver needs a newer snapshot")
                return False
            if reply is not None:
                if reply.done:
                    return True
                if has_answered and (reply.offset < self.acked or (self.sent and not reply.offset)):
                    # The follower has lost data, or this reply is stale.  Each chunk in flight gets such a
                    # reply, and must not have all chunks sent again.
                    sleep()
                    return False
                if reply.offset < source.released:
                    raise StartOverError("the receiver lost what it had received")
                if not has_answered and self._is_end_of_stream(reply.offset):
                    raise StartOverError("the receiver still waits for its end, so it was damaged on the way")
                if source.has(reply.offset):  # Otherwise the reply belongs to an earlier transfer.
                    self.sent = max(self.sent, reply.offset) if has_answered else reply.offset
                    self._acknowledge(reply.offset)
                    has_answered = True
            if has_answered:
                self._send_chunks(header)

    def _is_end_of_stream(self, offset: int) -> bool:
        """Return whether the follower had already acknowledged the whole stream, which ends at `offset`."""
        return self.source.store is None and 0 < offset == self.acked and self.source.read(offset, 1) == b""

    def _wait(self) -> InstallSnapshotReply | None:
        """Wait for a reply, more snapshot data or a tick.  Keeps waiting during elections and outages."""
        while True:
            self._reply = None
            wait(self.source.changed, 0)
            if not self.source.has_room():
                raise StartOverError("the disk is nearly full, and it keeps files that compactions replace")
            if may_send(self.source.replica, self.peer, self._links):
                if self.source.error:
                    raise StartOverError(self.source.error)
                return self._reply

    def _acknowledge(self, offset: int) -> None:
        self.verified_steps += self.source.store is not None and offset == self.acked == self.source.size
        self.acked = offset
        self.source.release(offset)
        if offset > self._furthest:
            self._furthest, self.advanced_ms = offset, self._now_ms()

    def _has_room(self) -> bool:
        under_way = sum(each.sent - each.acked for each in self._all_outgoing if each.peer == self.peer)
        window = FILES_WINDOW_BYTES if self.source.store else STREAM_WINDOW_BYTES
        return under_way < window and self._links.queued_bytes(self.peer) < QUEUED_BYTES_MAX

    def _send_chunks(self, header: Header) -> None:
        assert self.acked <= self.sent, "the window is counted from the acknowledged offset"
        factor = UNPACED_CHUNKS if self.source.store and self._budget.bytes_per_s == math.inf else 1
        term, leads = self._role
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
            chunk = InstallSnapshot(
                term if leads else 0, header.index, header.term, self.transfer_id, offset, data
            )
            self._links.send(self.peer, self.group, chunk)

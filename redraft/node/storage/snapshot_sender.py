"""Snapshots on their way to followers that are too far behind for the log: in chunks, a few at a time.

The receiver says how much it has, so nothing is sent twice after a broken link.  Invariants: at most
WINDOW_BYTES are under way to one follower; all together stay within `snapshot_bytes_per_s`; a file that is
being sent stays readable until it has arrived or was given up.  `follower_holds` keeps the log after it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from redraft.node.runtime.measurements import LongOperation
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.raft.progress import ProgressState

if TYPE_CHECKING:
    from redraft.base.errors import CorruptionError
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.pending_work import PendingWork
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.snapshot.store import Snapshot, SnapshotReader, SnapshotStore

CHUNK_BYTES: Final = 128 * 1024
WINDOW_BYTES: Final = 8 * CHUNK_BYTES
SILENCE_MS: Final = 2000.0
"""How long a follower may say nothing before it is asked again how much it has."""
RESTARTS_MAX: Final = 2
"""When a follower starts over more often than that, the file is checked for damage."""

log = logging.getLogger("redraft.node")


class SnapshotTransfer:
    """One snapshot to one follower."""

    __slots__ = ("acked", "heard_ms", "peer", "probing", "reader", "replica", "restarts", "sent", "term")

    def __init__(self, replica: Replica, peer: int, reader: SnapshotReader, now_ms: float) -> None:
        self.replica = replica
        self.term = replica.raft.term
        self.peer = peer
        self.reader = reader
        self.acked = 0
        self.sent = 0
        self.probing = False
        """The follower was asked how much it has, and has not answered."""
        self.heard_ms = now_ms
        self.restarts = 0

    @property
    def snapshot(self) -> Snapshot:
        """What is sent."""
        return self.reader.snapshot


class SnapshotSender:
    """All transfers of a node."""

    __slots__ = (
        "_budget",
        "_context",
        "_links",
        "_replicas",
        "_store",
        "_transfers",
        "_work",
    )

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        *,
        store: SnapshotStore,
        links: Links,
        work: PendingWork,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._store = store
        self._links = links
        self._work = work
        self._transfers: dict[tuple[int, int], SnapshotTransfer] = {}
        self._budget = context.pacer.budget()

    def begin(self, replica: Replica, peer: int) -> int | None:
        """Send the newest snapshot to a follower; return its last entry, or None if nothing is sent."""
        group, raft = replica.group.group_id, replica.raft
        if (group, peer) in self._transfers:
            self._end(group, peer)
        progress = raft.progress.get(peer)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return None  # it needs none any more, or is gone
        snapshot = self._store.newest.get(group)
        if snapshot is None or snapshot.index < max(progress.snapshot_index, raft.log.first_index - 1):
            return None
        try:
            reader = self._store.open(snapshot)
        except OSError as error:
            log.error("group %d: %s can't be read: %s", group, snapshot.path, error)
            self._store.mark_damaged(snapshot, f"{snapshot.path} can't be read: {error}")
            return None
        transfer = SnapshotTransfer(replica, peer, reader, self._context.now_ms())
        self._transfers[group, peer] = transfer
        log.info(
            "group %d: sending node %d the snapshot of entry %d, %d bytes",
            group,
            peer,
            snapshot.index,
            snapshot.size,
        )
        self._probe(transfer)
        return snapshot.index

    def give_up(self, replica: Replica, peer: int) -> None:
        """Send a follower no more of its snapshot.  It is probed again, and gets another one if need be."""
        if (replica.group.group_id, peer) in self._transfers:
            self._end(replica.group.group_id, peer)
        replica.raft.snapshot_finished(peer, 0)
        self._work.stepped(replica)

    def progress(self, group: int) -> dict[int, tuple[int, int]]:
        """Return (bytes arrived, size) by follower."""
        return {each.peer: (each.acked, each.snapshot.size) for each in self._of(group)}

    @property
    def idle(self) -> bool:
        """Whether nothing is under way."""
        return not self._transfers

    def on_reply(self, peer: int, group: int, message: InstallSnapshotReply) -> None:
        """The follower says how much it has."""
        transfer = self._transfers.get((group, peer))
        if transfer is None or message.index != transfer.snapshot.index or not self._is_valid(transfer):
            return
        transfer.heard_ms = self._context.now_ms()
        if message.done:
            log.info("group %d: node %d has the snapshot of entry %d", group, peer, message.index)
            self._end(group, peer)
            transfer.replica.raft.snapshot_finished(peer, message.index)
            self._work.stepped(transfer.replica)
            return
        if message.offset < transfer.acked or (transfer.sent and not message.offset and not transfer.probing):
            transfer.restarts += 1
            self._context.measurements.started_over(
                LongOperation.SNAPSHOT, f"group {group}, node {peer}", "it has lost the part that it had"
            )
            if transfer.restarts > RESTARTS_MAX:
                self._check_file(transfer)
                return
            transfer.probing = True
        if transfer.probing:
            transfer.probing = False
            transfer.sent = message.offset
        transfer.acked = message.offset
        transfer.sent = max(transfer.sent, message.offset)
        self._send_chunks(transfer)

    def on_link_up(self, peer: int) -> None:
        """What was under way on the old link is lost."""
        for transfer in list(self._transfers.values()):
            if transfer.peer == peer and self._is_valid(transfer):
                self._probe(transfer)

    def tick(self, now_ms: float) -> None:
        """Send what the rate allows by now, and ask followers that are silent."""
        for transfer in list(self._transfers.values()):
            if not self._is_valid(transfer):
                self._end(transfer.replica.group.group_id, transfer.peer)
            elif now_ms - transfer.heard_ms > SILENCE_MS:
                transfer.heard_ms = now_ms
                self._probe(transfer)
            else:
                self._send_chunks(transfer)

    def close(self) -> None:
        """Close all files."""
        for group, peer in list(self._transfers):
            self._end(group, peer)

    def _of(self, group: int) -> Iterator[SnapshotTransfer]:
        return (each for (of, _peer), each in self._transfers.items() if of == group)

    def _is_valid(self, transfer: SnapshotTransfer) -> bool:
        """Whether this node still leads the group in that term, and the follower still needs a snapshot."""
        replica = transfer.replica
        if self._replicas.get(replica.group.group_id) is not replica:
            return False  # it was dropped
        raft = replica.raft
        progress = raft.progress.get(transfer.peer)
        needs_one = progress is not None and progress.state is ProgressState.SNAPSHOT
        return needs_one and raft.term == transfer.term

    def _probe(self, transfer: SnapshotTransfer) -> None:
        """Ask the follower how much it has."""
        transfer.probing = True
        self._send(transfer, 0, b"")

    def _send_chunks(self, transfer: SnapshotTransfer) -> None:
        size = transfer.snapshot.size
        while (
            not transfer.probing
            and transfer.sent < size
            and transfer.sent - transfer.acked < WINDOW_BYTES
            and self._budget.available > 0
        ):
            try:
                data = transfer.reader.read(transfer.sent, CHUNK_BYTES)
            except OSError as error:
                log.error("%s can't be read: %s", transfer.snapshot.path, error)
                data = b""
            if not data:
                self._check_file(transfer)
                return
            self._send(transfer, transfer.sent, data)
            transfer.sent += len(data)
            self._budget.spend(len(data))

    def _send(self, transfer: SnapshotTransfer, offset: int, data: bytes) -> None:
        header, raft = transfer.snapshot.header, transfer.replica.raft
        message = InstallSnapshot(raft.term, header.index, header.term, transfer.snapshot.size, offset, data)
        self._links.send(transfer.peer, header.group, message)

    def _check_file(self, transfer: SnapshotTransfer) -> None:
        """Something is wrong with the file or the follower: check the file, then begin again."""
        self._end(transfer.replica.group.group_id, transfer.peer)
        self._store.check(transfer.snapshot, lambda error: self._checked(transfer, error))

    def _checked(self, transfer: SnapshotTransfer, error: CorruptionError | None) -> None:
        group, snapshot = transfer.replica.group.group_id, transfer.snapshot
        if error is not None and self._store.newest.get(group) == snapshot:
            log.error("group %d: %s Another one is made.", group, error)
            self._store.mark_damaged(snapshot, str(error))
        if (group, transfer.peer) not in self._transfers and self._is_valid(transfer):
            self.give_up(transfer.replica, transfer.peer)

    def _end(self, group: int, peer: int) -> None:
        self._transfers.pop((group, peer)).reader.close()

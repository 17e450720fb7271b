"""The follower's end of a snapshot transfer, which turns chunks into a byte stream for a task to read.

Chunks are acknowledged only as fast as the disk and the pacer allow, which throttles the sender.
"""

from __future__ import annotations

import errno
import logging
import math
from collections.abc import Callable, Mapping
from typing import Final

from redraft.base.limits import MIB
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.pacer import TokenBucket
from redraft.node.runtime.scheduler import Event, Task, wait
from redraft.node.transport.snapshot_messages import SnapshotOffer
from redraft.raft.messages import InstallSnapshot, InstallSnapshotReply
from redraft.replica.replica import Replica
from redraft.storage.snapshot.file_writer import FileWriter
from redraft.storage.snapshot.format import SnapshotCorruptionError, unseal_file_chunk

UNWRITTEN_BYTES_MAX: Final = 8 * MIB
"""The amount of received snapshot data waiting for the disk above which acknowledgments are withheld."""

log = logging.getLogger("redraft.node")


class NoRoomError(OSError):
    """Raised when a snapshot would leave too little of the disk to the log."""

    def __init__(self, needed: int, free: int) -> None:
        super().__init__(errno.ENOSPC, f"No space left on device: it needs {needed} bytes, {free} are free")


class IncomingSnapshot:
    """The state of one snapshot that is being received from a leader."""

    task: Task
    heard_ms: float
    check_room: Callable[[], None]
    """Raises NoRoomError if the disk is nearly full."""

    def __init__(
        self,
        peer: int,
        replica: Replica,
        offer: SnapshotOffer,
        links: Links,
        budget: TokenBucket,
        *,
        all_incoming: Mapping[int, IncomingSnapshot],
    ) -> None:
        self.peer = peer
        self.replica = replica
        self.group = replica.group.group_id
        self.offer = offer
        self._links = links
        self._budget = budget
        self._all_incoming = all_incoming
        self.offset = 0
        """The offset of the next snapshot byte that the receiver needs."""
        self.writer: FileWriter | None = None
        self.is_admitted = False
        self.is_installing = False
        """Whether the snapshot is complete and being made durable, which must not be interrupted."""
        self._owes_reply = True
        self._chunk: InstallSnapshot | None = None
        self._changed: Event[None] = Event()

    @property
    def is_paced(self) -> bool:
        return self._budget.bytes_per_s < math.inf

    def is_of(self, peer: int, chunk: InstallSnapshot) -> bool:
        """Return whether a chunk belongs to this snapshot transfer."""
        own = self.peer, self.offer.index, self.offer.snapshot_term, self.offer.transfer_id
        return (peer, chunk.index, chunk.snapshot_term, chunk.size) == own

    def deliver(self, chunk: InstallSnapshot) -> None:
        """Pass a chunk to the receiving task.  If the task is busy, the chunk is dropped and later resent."""
        self._owes_reply, self._chunk = True, chunk
        self._changed.notify()

    def read(self) -> memoryview:
        """Wait for the snapshot bytes at `offset`, which the caller must then advance.

        Raises OSError if a write has failed, or the disk is nearly full.
        """
        self.check_room()
        while True:
            self.answer()
            self._chunk = None
            wait(self._changed, 0)
            if data := self._take_chunk():
                return data

    def _take_chunk(self) -> memoryview | None:
        chunk = self._chunk
        if chunk is None or not chunk.data:
            return None
        self._budget.spend(len(chunk.data))
        data = memoryview(chunk.data)
        if self.offer.store is not None:
            try:
                data = unseal_file_chunk(self.offer.transfer_id, chunk.offset, chunk.data)
            # The chunk is resent after the leader repeats its offer.
            except SnapshotCorruptionError as error:
                self.log_damage(error)
                return None
        return data[self.offset - chunk.offset :] if chunk.offset <= self.offset else None

    def written(self, _error: OSError | None) -> None:
        """Wake all transfers after a write, because they share the limit of unwritten bytes."""
        for each in list(self._all_incoming.values()):
            each._changed.notify()

    def answer(self) -> None:
        """Acknowledge the sender's last message, if the disk and the pacer can accept more data.

        Raises OSError if a write has failed.
        """
        if self.writer is not None and self.writer.error is not None:
            raise self.writer.error
        unwritten = sum(each.writer.unwritten_bytes for each in self._all_incoming.values() if each.writer)
        if self._owes_reply and unwritten <= UNWRITTEN_BYTES_MAX and self._budget.available > 0:
            self._owes_reply = False
            self.reply(self.offset)

    def reply(self, offset: int, *, done: bool = False) -> None:
        """Tell the sender how many bytes of the snapshot have arrived."""
        reply = InstallSnapshotReply(
            self.replica.raft.term, self.offer.index, self.offer.snapshot_term, offset, done
        )
        self._links.send(self.peer, self.group, reply)

    def log_damage(self, error: Exception) -> None:
        log.error("group %d: the snapshot that node %d sent is damaged: %s", self.group, self.peer, error)

"""Tracks a node's writes to a group, from the client's request until the group's reply.

Every node has one `Proposals` per group, whether it leads the group, follows it or has no replica.  Requests
collect in `pending` until `next_batch` puts them into a request batch with the next sequence number.  A batch
stays in flight until it is answered, and is resent unchanged when the leader or the link to the leader
changes.  A sequence number is never reused, and `acknowledged_below` covers only batches whose requests have
been answered.

This module knows nothing of sockets or Raft.  The caller sends the batches and reports the replies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from redraft.base.limits import REQUEST_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.rare_states import reached
from redraft.base.resp import error
from redraft.commands.errors import (
    DISK_FULL,
    DISKS_WITHOUT_ROOM,
    LEADER_LOADING,
    NO_LEADER,
    NO_QUORUM,
    ROLE_CHANGED,
    UNWRITABLE,
)
from redraft.replica.request import Refuse, Request, count_connections, deliver_any, not_executed
from redraft.replica.request_batch import encode_batch, mark
from redraft.replica.state import growth

CLUSTERDOWN: Final = error(NO_LEADER)
STILL_LOADING: Final = error(LEADER_LOADING)
TIMEOUT: Final = error(NO_QUORUM)
MISCONF: Final = error(DISK_FULL)
FENCED: Final = error(ROLE_CHANGED)

KEPT_BYTES_MAX: Final = 64 * 1024
"""The reply size above which an idle node sends an empty batch just to acknowledge the replies.

Replicas keep replies in memory until a later batch acknowledges them.
"""
KEPT_BATCHES_MAX: Final = 4


def no_room(shortage: str) -> bytes:
    """Return the reply of a leader that can't write.  `shortage` is the cause, or "" for a full disk."""
    return error(UNWRITABLE % shortage.encode()) if shortage else MISCONF


class InflightBatch(msgspec.Struct):
    """An unanswered request batch, with its encoded bytes and its requests.

    `since_ms` is the submission time of the oldest request, and `sends` counts the transmissions.
    """

    sequence: int
    data: bytes
    requests: list[Request]
    since_ms: float
    sends: int = 0
    sent_ms: float = 0.0
    """The time at which a batch of writes was first forwarded to another node, or 0."""
    awaits_lock: bool = False
    """Whether the leader may keep the batch until a lock ends."""
    is_recall: bool = False
    """Whether the batch stands for delegated jobs, and so is sent only to recall them."""
    is_undecided: bool = False
    """Whether the recall is due at the next tick."""
    is_refused: bool = False
    """Whether a leader has refused the batch while its outcome is unknown, so that it is due again."""


class Proposals:
    """The unanswered writes of one node to one group."""

    __slots__ = (
        "_bytes_max",
        "_commands_max",
        "_incarnation",
        "_large_sequence", "_next_sequence",
        "_node_id",
        "_refuse",
        "acknowledged_below",
        "after_answer",
        "has_lock_waiters",
        "inflight",
        "is_registered",
        "owes_acknowledgement",
        "pending",
        "pending_bytes",
        "postponed",
    )  # fmt: skip

    def __init__(
        self,
        node_id: int,
        incarnation: int,
        *,
        bytes_max: int,
        commands_max: int,
        refuse: Refuse = not_executed,
    ) -> None:
        self._node_id = node_id
        self._incarnation = incarnation
        self._bytes_max = bytes_max
        self._commands_max = commands_max
        self._refuse = refuse
        self._next_sequence = 1
        self._large_sequence = 0
        """The last batch whose replies exceeded KEPT_BYTES_MAX."""
        self.acknowledged_below = 1
        """The sequence number below which the most recent batch acknowledged all replies."""
        self.is_registered = False
        """Whether the group has answered a batch, which proves that it has a session for this node."""
        self.owes_acknowledgement = False
        """Whether an empty batch should be sent so that the group can discard replies already delivered."""
        self.pending: deque[Request] = deque()
        self.pending_bytes = 0
        self.has_lock_waiters = False
        """Whether a pending request may have `awaits_lock`."""
        self.postponed: list[Request] = []
        """Requests to resend, which the group skipped because earlier replies had reached the size limit."""
        self.inflight: dict[int, InflightBatch] = {}
        self.after_answer: Callable[[], None] | None = None
        """A one-shot callback that runs when the group next answers a batch."""

    def submit(self, request: Request) -> None:
        """Queue a request for the next batch."""
        self.pending.append(request)
        self.has_lock_waiters |= request.awaits_lock
        self.pending_bytes += len(request.data)

    def withdraw(self, request: Request) -> bool:
        """Remove a request from the pending queue, or return False if it is no longer pending."""
        if request not in self.pending:
            return False
        self.pending.remove(request)
        self.pending_bytes -= len(request.data)
        return True

    def take_pending(self) -> deque[Request]:
        """Remove and return all pending requests."""
        pending, self.pending, self.pending_bytes = self.pending, deque(), 0
        return pending

    def next_batch(self, now_ms: float) -> InflightBatch:
        """Move pending requests into a new batch, up to the size and command limits.

        With no pending requests the batch is empty, and only lets the group discard earlier replies.
        """
        pending = self.pending
        requests = []
        size = commands = 0
        uses_reserve = bool(pending) and pending[0].uses_reserve
        while pending and size < self._bytes_max and commands < self._commands_max:
            if pending[0].uses_reserve != uses_reserve:
                break
            request = pending.popleft()
            requests.append(request)
            size += len(request.data)
            commands += request.count
        self.pending_bytes -= size
        self.owes_acknowledgement = False
        return self.batch_of(requests, now_ms)

    def batch_of(self, requests: list[Request], now_ms: float) -> InflightBatch:
        """Make a new batch of requests that aren't pending."""
        marks, pieces, authors, uses_reserve = [], [], 0, False
        for request in requests:
            marks.append(mark(request.count, request.proto))
            pieces.append(request.data)
            authors += bool(request.author)
            uses_reserve = request.uses_reserve
        assert not requests or requests[0].uses_reserve == uses_reserve, "other writes never use the reserve"
        self.acknowledged_below = min(self.inflight, default=self._next_sequence)
        sequence = self._next_sequence
        assert sequence not in self.inflight, "a sequence number is never reused"
        data = encode_batch(
            self._node_id,
            self._incarnation,
            sequence,
            self.acknowledged_below,
            not self.is_registered,
            marks,
            pieces,
            uses_reserve=uses_reserve,
            has_authors=authors != 0,
        )
        since_ms = requests[0].submitted_ms if requests else now_ms
        batch = self.inflight[sequence] = InflightBatch(sequence, data, requests, since_ms)
        assert self.acknowledged_below <= next(iter(self.inflight)), "only answered batches are acknowledged"
        self._next_sequence += 1
        return batch

    def complete(self, sequence: int, replies: list[Reply]) -> int:
        """Deliver a batch's replies to its requests, and return the number of connections in the batch.

        The batch must be in flight.
        """
        batch = self.inflight.pop(sequence)
        self.is_registered = True
        self.postponed += deliver_any(batch.requests, replies, self._refuse)
        if self.inflight or not (self.pending or self.postponed):
            if sum(map(len, replies)) > KEPT_BYTES_MAX:
                self._large_sequence = max(self._large_sequence, sequence)
            self.owes_acknowledgement = not self.inflight and (
                self._large_sequence >= self.acknowledged_below
                or self._next_sequence - self.acknowledged_below > KEPT_BATCHES_MAX
            )
        if (after_answer := self.after_answer) is not None:
            self.after_answer = None
            after_answer()
        return count_connections(batch.requests)

    def retry_postponed(self, now_ms: float) -> None:
        """Move postponed requests to the front of the pending queue, and restart their timeouts."""
        postponed, self.postponed = self.postponed, []
        for request in reversed(postponed):
            request.submitted_ms = now_ms
            self.pending.appendleft(request)
            self.pending_bytes += len(request.data)

    def refuse(self, sequence: int, error: bytes) -> bool:
        """Fail a batch that the leader refused to log, if it was sent only once.  Return whether it failed.

        A batch that was sent more than once may be in another leader's log, so its outcome is still unknown.
        It is offered again at each tick, since only an entry can settle that.
        """
        if (batch := self.inflight.get(sequence)) is None:
            return False
        if batch.sends > 1:
            reached("a leader refuses a batch whose outcome is unknown")
            batch.is_refused = True
            return False
        del self.inflight[sequence]
        reached("a leader refuses a batch")
        for request in batch.requests:
            request.fail(error)
        return True

    def refuse_attempt(self, batch: InflightBatch, error: bytes) -> None:
        """Count an attempt that this node refuses as the leader, and fail the batch if it was the first."""
        batch.sends += 1
        self.refuse(batch.sequence, error)

    @property
    def has_writes(self) -> bool:
        """Whether any request is unanswered, apart from the steps that end transactions."""
        sent = (request for batch in self.inflight.values() for request in batch.requests)
        return not all(request.uses_reserve for request in (*self.pending, *self.postponed, *sent))

    def fence(self) -> None:
        """Fail pending requests as the cluster changes its role, except steps that end transactions."""
        while refused := [request for request in self.pending if not request.uses_reserve]:
            # Failing a request runs callbacks, which may submit or withdraw other requests.
            for request in filter(self.withdraw, refused):
                request.fail(FENCED)

    def deny_growth(self, room: int, *, even_if_mixed: bool) -> None:
        """Fail the pending commands of each connection if they all add more data than the disks have `room`.

        An entry would deny them too, but clients that retry would then fill the reserve with their values.
        `even_if_mixed` fails a connection's other commands too, because they can't be logged apart.
        """
        if room >= growth.SPACE_PER_BYTE * REQUEST_BYTES_MAX:
            return
        denied: list[Request] = []
        suffices = any if even_if_mixed else all
        # The room doesn't show yet what the earlier writes will take.
        left = room - growth.SPACE_PER_BYTE * sum(len(batch.data) for batch in self.inflight.values())

        def exceeds(requests: bytes) -> bool:
            is_small = growth.SPACE_PER_BYTE * len(requests) <= left and b"UPLOAD" not in requests[:32]
            return not is_small and suffices(size > max(left, 0) for size in growth.of_requests(requests))

        for request in self.take_pending():
            is_denied = list(map(exceeds, request.data_by_connection()))
            kept, apart = request.split_by(is_denied, True) if any(is_denied) else ([request], [])
            for each in kept:
                self.submit(each)
                left -= growth.SPACE_PER_BYTE * len(each.data)
            denied += apart
        kept_count = len(self.pending)
        for request in denied:
            reached("a write is denied before it is logged")
            request.fail(error(DISKS_WITHOUT_ROOM))
        if len(self.pending) > kept_count:  # A transaction has begun its next attempt.
            self.deny_growth(room, even_if_mixed=even_if_mixed)

    def time_out(
        self, now_ms: float, leader_wait_ms: float, answer_wait_ms: float, unserved: bytes = CLUSTERDOWN
    ) -> None:
        """Fail overdue requests, with `unserved` if unsent and TIMEOUT if they may have executed."""
        pending = self.pending
        while pending and now_ms - pending[0].submitted_ms > leader_wait_ms:
            request = pending.popleft()
            self.pending_bytes -= len(request.data)
            request.fail(unserved)
        late = [batch for batch in self.inflight.values() if now_ms - batch.since_ms > answer_wait_ms]
        for batch in late:
            reached("a batch of writes times out")
            del self.inflight[batch.sequence]
            for request in batch.requests:
                request.fail(TIMEOUT if batch.sends else unserved)

    def close(self) -> list[Request]:
        """Handle the end of the group: fail requests that may have executed, and return the rest in order."""
        inflight, self.inflight = self.inflight, {}
        unsent = [request for batch in inflight.values() if not batch.sends for request in batch.requests]
        unsent += self.postponed
        unsent += self.pending
        self.postponed = []
        self.pending.clear()
        self.pending_bytes = 0
        self.owes_acknowledgement = False
        for batch in inflight.values():
            if batch.sends:
                for request in batch.requests:
                    request.fail(TIMEOUT)
        return unsent

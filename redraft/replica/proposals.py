"""The writes of one node to one group, from the client's request to the group's answer.

There is one `Proposals` for each group on every node, whether it leads the group, follows it or has no
replica of it.  Requests collect in `pending`; `next_batch` puts them into a request batch with the next
sequence.  A batch stays in flight until the group's log answers it.  When the leader changes, or the link to
it, the batch is sent again with the same bytes.  Always true: a sequence is used once; `acknowledged_below`
covers only sequences whose requests were answered.

Knows nothing of sockets or Raft: its owner sends the batches and reports the answers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from redraft.base.resp import error
from redraft.commands.errors import DISK_FULL, NO_LEADER, NO_QUORUM, ROLE_CHANGED
from redraft.replica.request import Refuse, Request, count_connections, deliver_any, not_executed
from redraft.replica.request_batch import encode_batch, mark

CLUSTERDOWN: Final = error(NO_LEADER)
TIMEOUT: Final = error(NO_QUORUM)
MISCONF: Final = error(DISK_FULL)
FENCED: Final = error(ROLE_CHANGED)

KEPT_BYTES_MAX: Final = 64 * 1024
"""Larger replies are acknowledged by an empty batch if no other follows: replicas keep them until then."""


class InflightBatch(msgspec.Struct):
    """A batch that is not answered: its bytes, and the requests in it.

    `since_ms` is when the oldest request came; `sends` counts how often the batch was sent.
    """

    sequence: int
    data: bytes
    requests: list[Request]
    since_ms: float
    sends: int = 0


class Proposals:
    """The unanswered writes of one node to one group."""

    __slots__ = (
        "_acknowledged_below", "_bytes_max", "_commands_max", "_incarnation", "_is_registered",
        "_next_sequence", "_node_id", "_refuse", "after_answer", "inflight",
        "owes_acknowledgement", "pending", "pending_bytes", "postponed",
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
        self._acknowledged_below = 1
        """As the last batch said."""
        self._is_registered = False
        """Whether the group has answered: from then on it must know the session."""
        self.owes_acknowledgement = False
        """Whether the group keeps replies that nobody needs, and no other batch will acknowledge them."""
        self.pending: deque[Request] = deque()
        self.pending_bytes = 0
        self.postponed: list[Request] = []
        """Requests of which the group has executed nothing yet, as the replies before theirs are large."""
        self.inflight: dict[int, InflightBatch] = {}
        self.after_answer: Callable[[], None] | None = None
        """Called once, when the next batch is answered."""

    def submit(self, request: Request) -> None:
        """Queue a request for the next batch."""
        self.pending.append(request)
        self.pending_bytes += len(request.data)

    def withdraw(self, request: Request) -> bool:
        """Forget a request that is in no batch yet; False when it is in one."""
        if request not in self.pending:
            return False
        self.pending.remove(request)
        self.pending_bytes -= len(request.data)
        return True

    def next_batch(self, now_ms: float) -> InflightBatch:
        """Put pending requests into a batch, up to the limits.

        Without any it is an empty one, which lets the group forget the replies of those before it.
        """
        pending = self.pending
        requests, marks, pieces = [], [], []
        size = commands = authors = 0
        uses_reserve = bool(pending) and pending[0].uses_reserve
        while pending and size < self._bytes_max and commands < self._commands_max:
            if pending[0].uses_reserve != uses_reserve:
                break
            request = pending.popleft()
            requests.append(request)
            marks.append(mark(request.count, request.proto))
            pieces.append(request.data)
            size += len(request.data)
            commands += request.count
            authors |= request.author
        self.pending_bytes -= size
        self.owes_acknowledgement = False
        self._acknowledged_below = min(self.inflight, default=self._next_sequence)
        sequence = self._next_sequence
        data = encode_batch(
            self._node_id,
            self._incarnation,
            sequence,
            self._acknowledged_below,
            not self._is_registered,
            marks,
            pieces,
            uses_reserve=uses_reserve,
            has_authors=authors != 0,
        )
        since_ms = requests[0].submitted_ms if requests else now_ms
        batch = self.inflight[sequence] = InflightBatch(sequence, data, requests, since_ms)
        self._next_sequence += 1
        return batch

    def complete(self, sequence: int, replies: list[bytes]) -> int:
        """The group's log answered a batch: hand each request its replies; returns of how many connections.

        A second answer is ignored.
        """
        batch = self.inflight.pop(sequence, None)
        if batch is None:
            return 0
        self._is_registered = True
        self.postponed += deliver_any(batch.requests, replies, self._refuse)
        if not (self.inflight or self.pending or self.postponed):
            several = self._next_sequence - self._acknowledged_below > 1
            self.owes_acknowledgement = several or sum(map(len, replies)) > KEPT_BYTES_MAX
        if (after_answer := self.after_answer) is not None:
            self.after_answer = None
            after_answer()
        return count_connections(batch.requests)

    def retry_postponed(self, now_ms: float) -> None:
        """Put the postponed requests into the next batch; they have not waited for a leader until now."""
        postponed, self.postponed = self.postponed, []
        for request in reversed(postponed):
            request.submitted_ms = now_ms
            self.pending.appendleft(request)
            self.pending_bytes += len(request.data)

    def refuse(self, sequence: int, error: bytes) -> bool:
        """The leader kept a batch out of its log: fail it if it was never sent elsewhere; returns whether.

        A batch that was sent before may be in another leader's log, so its outcome is still open.
        """
        batch = self.inflight.get(sequence)
        if batch is None or batch.sends > 1:
            return False
        del self.inflight[sequence]
        for request in batch.requests:
            request.fail(error)
        return True

    @property
    def has_writes(self) -> bool:
        """Whether any request is unanswered, apart from the steps that end transactions."""
        sent = (request for batch in self.inflight.values() for request in batch.requests)
        return not all(request.uses_reserve for request in (*self.pending, *self.postponed, *sent))

    def fence(self) -> None:
        """Fail the pending requests, apart from the steps that end transactions."""
        while refused := [request for request in self.pending if not request.uses_reserve]:
            for request in filter(self.withdraw, refused):  # An answer may add or withdraw other requests.
                request.fail(FENCED)

    def time_out(self, now_ms: float, leader_wait_ms: float, answer_wait_ms: float) -> None:
        """Fail what waited too long: pending requests were not executed, those in flight may have been."""
        pending = self.pending
        while pending and now_ms - pending[0].submitted_ms > leader_wait_ms:
            request = pending.popleft()
            self.pending_bytes -= len(request.data)
            request.fail(CLUSTERDOWN)
        late = [batch for batch in self.inflight.values() if now_ms - batch.since_ms > answer_wait_ms]
        for batch in late:
            del self.inflight[batch.sequence]
            for request in batch.requests:
                request.fail(TIMEOUT if batch.sends else CLUSTERDOWN)

    def close(self) -> list[Request]:
        """The group is gone: fail what may have been executed; returns the other requests, in order."""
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

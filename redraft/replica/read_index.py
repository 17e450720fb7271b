"""Linearizable reads of one group on one node (ReadIndex, thesis §6.4), in batches.

A batch goes through three states:

- *pending*: it collects reads while the batches before it are unconfirmed;
- *unconfirmed*: at the leader a liveness round is under way, which confirms that it still leads, for the
  commit index of when the round was opened; a follower has asked the leader for its read index;
- *ready*: the read index is known, and the batch waits until it is applied here.

Always true: every unconfirmed batch has an id of its own, and what was asked of a leadership that ended is
asked again from the start.

Knows nothing of Raft or links: its owner begins, confirms and resets.
"""

from __future__ import annotations

from collections import deque

import msgspec

from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import Request


class ReadBatch(msgspec.Struct):
    """Reads that share one read index; `batch_id` is the liveness round, or the id of the request."""

    batch_id: int
    requests: list[Request]
    followers: list[tuple[int, int]] = msgspec.field(default_factory=list)
    """(peer, request id) of followers that asked for the read index."""
    read_index: int = 0
    clock_ms: int = 0
    since_ms: float = 0.0
    sibling: int = 0
    """The process of this machine to which the reads were forwarded instead of the leader, or 0."""


class ReadIndexQueue:
    """The reads of one group on this node."""

    def __init__(self, *, unconfirmed_max: int) -> None:
        self._unconfirmed_max = unconfirmed_max
        self.pending: list[Request] = []
        self.followers: list[tuple[int, int]] = []
        """(peer, request id) of followers that ask for the read index."""
        self.unconfirmed: deque[ReadBatch] = deque()
        self.ready: deque[ReadBatch] = deque()
        self.forwarded: dict[int, ReadBatch] = {}
        """The reads that another node executes, by request id."""
        self.slow = 0
        """The number of requests whose read index is applied, but which could not be answered at once."""
        self.from_peers = 0
        """The number of unanswered requests that peers have forwarded."""

    def has_room(self) -> bool:
        """Whether another batch may begin."""
        return len(self.unconfirmed) < self._unconfirmed_max

    def begin(self, batch_id: int, read_index: int, clock_ms: int, now_ms: float) -> None:
        """Put everything pending into one batch; a follower does not know the index and the clock yet."""
        self.unconfirmed.append(
            ReadBatch(batch_id, self.pending, self.followers, read_index, clock_ms, now_ms)
        )
        self.pending, self.followers = [], []

    def confirm(self, round_id: int) -> list[ReadBatch]:
        """Note that leadership is confirmed up to a round.  Return the batches that followers wait for."""
        with_followers = []
        while self.unconfirmed and self.unconfirmed[0].batch_id <= round_id:
            batch = self.unconfirmed.popleft()
            if batch.followers:
                with_followers.append(batch)
            if batch.requests:
                self.ready.append(batch)
        return with_followers

    def set_read_index(self, batch_id: int, read_index: int, clock_ms: int) -> None:
        """The leader answered a follower's batch; an answer to an older request is ignored."""
        for batch in self.unconfirmed:
            if batch.batch_id == batch_id:
                self.unconfirmed.remove(batch)
                batch.read_index, batch.clock_ms = read_index, clock_ms
                if batch.requests:
                    self.ready.append(batch)
                return

    def reset(self) -> None:
        """The leadership that was asked is over: local reads are pending again, followers ask again."""
        asked = (*self.forwarded.values(), *self.unconfirmed)
        self.pending[:0] = [request for batch in asked for request in batch.requests]
        self.forwarded.clear()
        self.unconfirmed.clear()
        self.followers = []

    def take_ready(self, applied_index: int) -> ReadBatch | None:
        """Return the next batch whose read index is applied."""
        if self.ready and self.ready[0].read_index <= applied_index:
            return self.ready.popleft()
        return None

    def take_pending(self) -> list[Request]:
        """Return and forget the reads that have no read index."""
        self.reset()
        pending, self.pending = self.pending, []
        return pending

    def time_out(self, now_ms: float, wait_ms: float) -> None:
        """Fail reads that found no leader in time; a read that was not answered had no effect."""

        def is_late(request: Request) -> bool:
            return now_ms - request.submitted_ms > wait_ms

        for batch in list(self.forwarded.values()):
            if now_ms - batch.since_ms > wait_ms:
                self.pending[:0] = self.forwarded.pop(batch.batch_id).requests
        batches = (*self.unconfirmed, *self.ready)
        for requests in (self.pending, *(batch.requests for batch in batches)):
            if requests and is_late(requests[0]):
                late = [request for request in requests if is_late(request)]
                requests[:] = [request for request in requests if not is_late(request)]
                for request in late:
                    request.fail(CLUSTERDOWN)
        if any(not batch.requests for batch in self.ready):
            self.ready = deque(batch for batch in self.ready if batch.requests)

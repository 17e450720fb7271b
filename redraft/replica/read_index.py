"""Queues a node's linearizable reads of one group, in batches (ReadIndex, Raft thesis §6.4).

A batch goes through three states:

- *Pending*: it collects reads while earlier batches are unconfirmed.
- *Unconfirmed*: a leader has noted its commit index, and waits for a liveness round (a round of heartbeats)
  to confirm its leadership.  A follower has asked the leader for the read index.
- *Ready*: the read index is known, and the batch waits until this replica has applied it.

Every unconfirmed batch has a unique id.  When leadership changes, unconfirmed reads start over as pending.

This module knows nothing of Raft or the network.  The caller drives the state changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from redraft.base.rare_states import reached
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import Request


class ReadBatch(msgspec.Struct):
    """A batch of reads that share one read index.

    `batch_id` is the number of the liveness round on a leader, and the id of the request on a follower.
    """

    batch_id: int
    requests: list[Request]
    followers: list[tuple[int, int]] = msgspec.field(default_factory=list)
    """The (peer, request id) pairs of the followers that wait for this batch's read index."""
    read_index: int = 0
    clock_ms: int = 0
    since_ms: float = 0.0
    sibling: int = 0
    """The voter to which the reads were forwarded instead of the leader, or 0."""


class ReadIndexQueue:
    def __init__(self, *, unconfirmed_max: int) -> None:
        self._unconfirmed_max = unconfirmed_max
        self.pending: list[Request] = []
        self.followers: list[tuple[int, int]] = []
        """The (peer, request id) pairs of followers' read index requests that are not yet in a batch."""
        self.unconfirmed: deque[ReadBatch] = deque()
        self.ready: deque[ReadBatch] = deque()
        self.forwarded: dict[int, ReadBatch] = {}
        """Maps request ids to the read batches that were forwarded to another node for execution."""
        self.slow = 0
        """The number of requests whose read index is applied, but which could not be answered at once."""
        self.from_peers = 0
        """The number of unanswered requests that peers have forwarded."""
        self.awaited: dict[tuple[int, int], bool] = {}
        """Maps the (peer, request id) of each to whether it is deferred, unless the peer has canceled it."""

    def has_room(self) -> bool:
        """Return whether the number of unconfirmed read batches is below its limit."""
        return len(self.unconfirmed) < self._unconfirmed_max

    def begin(self, batch_id: int, read_index: int, clock_ms: int, now_ms: float) -> None:
        """Move all pending reads into an unconfirmed batch.  A follower learns the index and clock later."""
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

    def set_read_index(self, batch_id: int, read_index: int, clock_ms: int, now_ms: float) -> None:
        """Mark a follower's read batch as ready, with the leader's read index.  Stale answers are ignored."""
        for batch in self.unconfirmed:
            # A batch that has an index is a leader's, and its round may have the number of an old request.
            if batch.batch_id == batch_id and not batch.read_index:
                self.unconfirmed.remove(batch)
                batch.read_index, batch.clock_ms, batch.since_ms = read_index, clock_ms, now_ms
                if batch.requests:
                    self.ready.append(batch)
                return

    def reset(self) -> None:
        """Make unconfirmed and forwarded reads pending again after a leadership change.

        Followers' requests are dropped, because the followers will ask the new leader.
        """
        asked = (*self.forwarded.values(), *self.unconfirmed)
        self.pending[:0] = [request for batch in asked for request in batch.requests]
        self.forwarded.clear()
        self.unconfirmed.clear()
        self.followers = []

    def reset_ready(self, stays: Callable[[Request], bool] = lambda _request: False) -> None:
        """Make the ready reads pending again, except for those that must stay with this replica."""
        self.pending[:0] = [each for batch in self.ready for each in batch.requests if not stays(each)]
        for batch in self.ready:
            batch.requests = list(filter(stays, batch.requests))
        self.ready = deque(batch for batch in self.ready if batch.requests)

    def take_ready(self, applied_index: int) -> ReadBatch | None:
        """Remove and return the oldest ready batch if its read index has been applied, or return None."""
        if self.ready and self.ready[0].read_index <= applied_index:
            return self.ready.popleft()
        return None

    def take_pending(self) -> list[Request]:
        """Remove and return all reads that have no confirmed read index yet."""
        self.reset()
        pending, self.pending = self.pending, []
        return pending

    def time_out(self, now_ms: float, wait_ms: float, unserved: bytes = CLUSTERDOWN) -> None:
        """Fail the reads that have waited for longer than `wait_ms` with the reply `unserved`."""

        def is_late(request: Request) -> bool:
            return now_ms - request.submitted_ms > wait_ms

        for batch in list(self.forwarded.values()):
            if now_ms - batch.since_ms > wait_ms:
                self.pending[:0] = self.forwarded.pop(batch.batch_id).requests
        batches = (*self.unconfirmed, *self.ready)
        for requests in (self.pending, *(batch.requests for batch in batches)):
            if requests and is_late(requests[0]):
                reached("a read times out")
                late = [request for request in requests if is_late(request)]
                requests[:] = [request for request in requests if not is_late(request)]
                for request in late:
                    request.fail(unserved)
        if any(not batch.requests for batch in self.ready):
            self.ready = deque(batch for batch in self.ready if batch.requests)

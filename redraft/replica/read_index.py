"""Linearizable reads of one group on one node (ReadIndex, thesis §6.4), in batches.

A batch goes through three states:

- *pending*: it collects reads while the batches before it are unconfirmed;
- *unconfirmed*: at the leader a liveness round is under way, which confirms that it still leads, for the
  commit
  index of when the round was opened; a follower has asked the leader for its read index;
- *ready*: the read index is known, and the batch waits until it is applied here.

Once replies are large, the other reads of a batch are *postponed*, each by itself: they wait for a turn, but
for no leader.  Those with small replies go first; the *large* ones also wait for memory.

Always true: every unconfirmed batch has an id of its own, and what was asked of a leadership that ended is
asked again from the start.

Knows nothing of Raft or links: its owner begins, confirms and resets.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from msgspec.structs import replace

from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import Request


class FollowerRead(msgspec.Struct, frozen=True, gc=False):
    """A follower's request for the read index, with the answer."""

    peer: int
    request_id: int
    read_index: int
    clock_ms: int


class ReadBatch(msgspec.Struct):
    """Reads that share one read index; `batch_id` is the liveness round, or the id of the request."""

    batch_id: int
    requests: list[Request]
    followers: list[tuple[int, int]] = msgspec.field(default_factory=list)
    """(peer, request id) of followers that asked for the read index."""
    read_index: int = 0
    clock_ms: int = 0
    since_ms: float = 0.0
    tries: int = 0
    """How often a long read had to start again."""
    prefetch: Any = None
    """For a batch of one request: what its owner has fetched for it from the disk."""

    def part(self, requests: list[Request]) -> ReadBatch:
        """Return a batch of some of its requests."""
        return replace(self, requests=requests, followers=[])


class ReadIndexQueue:
    """The reads of one group on this node."""

    __slots__ = (
        "_unconfirmed_max", "expired", "followers", "large", "pending", "postponed", "ready", "unconfirmed",
    )  # fmt: skip

    def __init__(self, *, unconfirmed_max: int) -> None:
        self._unconfirmed_max = unconfirmed_max
        self.pending: list[Request] = []
        self.followers: list[tuple[int, int]] = []
        """(peer, request id) of followers that ask for the read index."""
        self.unconfirmed: deque[ReadBatch] = deque()
        self.ready: deque[ReadBatch] = deque()
        self.postponed: deque[ReadBatch] = deque()
        """Batches of one request whose read index is applied, but whose replies may be large."""
        self.large: deque[ReadBatch] = deque()
        """Those of them whose replies have turned out to be large."""
        self.expired: list[tuple[Request, int]] = []
        """Reads that met an expired key, each with the clock at which it did."""

    def has_room(self) -> bool:
        """Whether another batch may begin."""
        return len(self.unconfirmed) < self._unconfirmed_max

    def begin(self, batch_id: int, read_index: int, clock_ms: int, now_ms: float) -> ReadBatch:
        """Put everything pending into one batch; a follower does not know the index and the clock yet."""
        batch = ReadBatch(batch_id, self.pending, self.followers, read_index, clock_ms, now_ms)
        self.pending, self.followers = [], []
        self.unconfirmed.append(batch)
        return batch

    def confirm(self, round_id: int) -> list[FollowerRead]:
        """Leadership is confirmed up to a round; returns the answers for followers."""
        answers: list[FollowerRead] = []
        unconfirmed = self.unconfirmed
        while unconfirmed and unconfirmed[0].batch_id <= round_id:
            batch = unconfirmed.popleft()
            for peer, request_id in batch.followers:
                answers.append(FollowerRead(peer, request_id, batch.read_index, batch.clock_ms))
            if batch.requests:
                self.ready.append(batch)
        return answers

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
        self.pending[:0] = [request for batch in self.unconfirmed for request in batch.requests]
        self.unconfirmed.clear()
        self.followers = []

    def take_ready(self, applied_index: int) -> ReadBatch | None:
        """Return the next batch whose read index is applied."""
        ready = self.ready
        if ready and ready[0].read_index <= applied_index:
            return ready.popleft()
        return None

    def postpone(self, batch: ReadBatch, requests: Iterable[Request]) -> None:
        """Let requests of a batch that was ready wait for their turn."""
        self.postponed.extend(batch.part([request]) for request in requests)

    def take_large(self, may_take: Callable[[Request], bool]) -> ReadBatch | None:
        """Return the first batch with large replies that may be taken."""
        for at, batch in enumerate(self.large):
            if may_take(batch.requests[0]):
                del self.large[at]
                return batch
        return None

    def take_expired(self) -> list[tuple[Request, int]]:
        """Return and forget the reads that wait for an entry to remove a key, with the clock they read at.

        They are executed again at that clock: at a later one other keys would have expired, and so for ever.
        """
        expired, self.expired = self.expired, []
        return expired

    def time_out(self, now_ms: float, wait_ms: float) -> None:
        """Fail reads that found no leader in time; a read that was not answered had no effect."""

        def is_late(request: Request) -> bool:
            return now_ms - request.submitted_ms > wait_ms

        late = [request for request, _clock in self.expired if is_late(request)]
        if late:
            self.expired = [item for item in self.expired if not is_late(item[0])]
            for request in late:
                request.fail(CLUSTERDOWN)
        batches = (*self.unconfirmed, *self.ready)
        for requests in (self.pending, *(batch.requests for batch in batches)):
            if requests and is_late(requests[0]):
                late = [request for request in requests if is_late(request)]
                requests[:] = [request for request in requests if not is_late(request)]
                for request in late:
                    request.fail(CLUSTERDOWN)
        if any(not batch.requests for batch in self.ready):
            self.ready = deque(batch for batch in self.ready if batch.requests)

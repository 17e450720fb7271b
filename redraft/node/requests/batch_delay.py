"""Decides when a batch is sent: a small batch briefly waits for the node's other clients.

A batch costs about as much as fifty commands.  Clients that wait for each reply tend to split into
alternating sets, each of which would pay for its own batches.  A batch that isn't full therefore waits:

1. until the previous batches are answered, for at most `ANSWER_MS_MAX`;
2. then until the answered clients have sent their next requests, for at most `RETURN_MS_MAX`.

The batches of all queues are then sent in one turn, and share packets, syncs and wake-ups on every node.

A lone client never waits for itself, a full batch never waits, and no batch waits for a slow queue.  This
module knows neither what a batch contains nor where it goes.

The rule applies separately to writes, reads (including forwarded reads), scripts, and commands over several
groups.  Reads don't wait at a leader that needs no round, because it is the only voter or has a lease.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, Literal

from redraft.node.runtime.overload import Overload
from redraft.node.runtime.timers import Action, Timers

CLIENTS_MIN: Final = 4
"""The fewest clients for which a batch waits longer than `RETURN_MS_PER_CLIENT` per client."""
WRITE_CLIENTS_MAX: Final = 128
READ_CLIENTS_MAX: Final = 20
"""A read batch with this many clients is full, and is sent without waiting.

The limit is lower than for writes, because a read round is cheap and overlaps with answering the last.
"""
ANSWER_MS_MAX: Final = 8.0
"""The longest wait for earlier batches' replies.  A queue whose last batch took longer isn't waited for."""
RETURN_MS_PER_CLIENT: Final = 0.02
"""The approximate time that a client takes to send its next request after receiving a reply."""
RETURN_MS_MAX: Final = 2.0
LONG_ROUND_MS: Final = 2.5
"""A round of this length is mostly waiting, as its CPU time is about a millisecond."""
BATCHES_PER_ROUND: Final = 6
"""How many small batches may overlap.  A request waits for at most this fraction of a round."""
SAMPLES: Final = 256
"""The length of a round is the shortest of the last 256 to 512, since a busy CPU lengthens the others."""


class BatchWindow:
    """Coordinates queues of one kind, such as a node's write queues, so that they send batches together."""

    def __init__(
        self, timers: Timers, now_ms: Callable[[], float], overload: Overload, clients_max: int
    ) -> None:
        self.timers = timers
        self._overload, self._waves = overload, 0
        self.now_ms = now_ms
        self.clients_max = clients_max
        self.slack_ms = 0.0
        """How much longer to wait for answered clients, because missing a batch costs them a long round."""
        self.waits_for: Literal["answers", "clients", "nothing"] | None = None
        """What batches currently wait for, or None if a request, reply or retry calls for a new decision."""
        self.waiting: dict[BatchDelay, Action] = {}
        """Maps each queue whose batch is delayed to its retry callback."""
        self._unanswered: set[BatchDelay] = set()
        """The queues whose latest batches are still unanswered, excluding slow queues."""
        self._sent_clients = 0
        self._answers_due_ms = 0.0
        self._returning = 0
        """The number of clients that were just answered, and will probably send again."""
        self._are_many = self._keep_coming = False
        self._clients_due_ms = 0.0
        self._until_ms = math.inf

    def arrived(self, clients: int) -> None:
        """Count clients that have added requests to one of the queues."""
        self._returning -= clients
        self._keep_coming = self._are_many
        self.waits_for = None

    def answered(self, queue: BatchDelay, clients: int, now_ms: float) -> None:
        """Record that a queue's batch was answered, so its clients will probably send again soon."""
        self._returning = max(self._returning, 0) + clients
        self._are_many = self._returning >= CLIENTS_MIN
        self._clients_due_ms = (
            now_ms + self.slack_ms + min(self._returning * RETURN_MS_PER_CLIENT, RETURN_MS_MAX)
        )
        self.waits_for = None
        self._unanswered.discard(queue)
        if self.waiting and not self._unanswered:
            self.retry_soon()

    def expects_clients(self, now_ms: float) -> bool:
        """Return whether to keep waiting for answered clients, as they are not yet late or keep arriving."""
        keep_coming, self._keep_coming = self._keep_coming, False
        if self._returning > 0 and (keep_coming or now_ms < self._clients_due_ms):
            self._until_ms = min(self._until_ms, now_ms + RETURN_MS_MAX)
            if now_ms < self._until_ms:
                return True
        self._returning, self._until_ms = 0, math.inf
        return False

    def decide(self, now_ms: float) -> None:
        """Decide what the next batches wait for, and schedule a retry of the delayed queues."""
        if self._waves != self._overload.waves:  # The clients of a wave have waited already.
            self._waves, self._returning = self._overload.waves, 0
            self._unanswered.clear()
        if self._unanswered and self._sent_clients >= CLIENTS_MIN and now_ms < self._answers_due_ms:
            self.waits_for = "answers"
        elif self.expects_clients(now_ms):
            self.waits_for = "clients"
            self.retry_soon()
        else:
            self.waits_for = "nothing"
            self._unanswered.clear()
            self._sent_clients, self._answers_due_ms = 0, now_ms + ANSWER_MS_MAX
            if self.waiting:
                self.retry_soon()

    def delay(self, queue: BatchDelay, retry: Action) -> None:
        """Register a delayed queue, whose `retry` is called when its batch may be able to go."""
        if not self.waiting:  # One timer retries all queues.
            self.timers.start(self._retry, self._answers_due_ms)
        self.waiting[queue] = retry

    def sent(self, queue: BatchDelay, clients: int) -> None:
        """Record a sent batch whose reply the next batches should wait for."""
        self._unanswered.add(queue)
        self._sent_clients += clients

    def retry_soon(self) -> None:
        """Call the retry callbacks of all delayed queues in the next flush."""
        self.timers.start_soon(self._retry)

    def _retry(self) -> None:
        waiting, self.waiting = self.waiting, {}
        if self.waits_for != "nothing" and waiting:
            self.decide(self.now_ms())
            if self.waits_for == "clients":  # No queue could go, and `decide` has scheduled the next retry.
                self.waiting = waiting
                return
        for retry in waiting.values():
            retry()


class BatchDelay:
    """Decides when one queue sends its next batch.  A flush calls `retry` when it should check again."""

    __slots__ = ("_is_slow", "_retry", "_sent_ms", "_window", "arrived")

    def __init__(self, window: BatchWindow, retry: Action) -> None:
        self._window = window
        self._retry = retry
        self._sent_ms = math.inf
        self._is_slow = False
        self.arrived = window.arrived
        """Records the number of clients that have just added requests to the queue."""

    def retry_soon(self) -> None:
        """Schedule the queue's retry callback for the next flush."""
        self._window.waiting[self] = self._retry
        self._window.retry_soon()

    def is_over(self, clients: int, *, alone: bool = False) -> bool:
        """Return whether a batch with this many clients should be sent now.  If not, `retry` is called later.

        With `alone`, the batch doesn't wait for other batches' replies, and they don't wait for its reply.
        """
        window = self._window
        if clients >= window.clients_max:
            return True
        if window.waiting:
            window.waiting.pop(self, None)
        now_ms = window.now_ms()
        if window.waits_for is None:
            window.decide(now_ms)
        if window.waits_for == "clients" or (window.waits_for == "answers" and not alone):
            window.delay(self, self._retry)
            return False
        if clients:
            self._sent_ms = now_ms
            if not (alone or self._is_slow):
                window.sent(self, clients)
        return True

    def answered(self, clients: int) -> None:
        """Record that the queue's batch, which had this many clients, was answered."""
        window = self._window
        now_ms = window.now_ms()
        self._is_slow, self._sent_ms = now_ms - self._sent_ms > ANSWER_MS_MAX, math.inf
        window.answered(self, clients, now_ms)

    def close(self) -> None:
        """Unregister the queue, so that other queues stop waiting for it."""
        self._window.waiting.pop(self, None)
        self.answered(0)


class RoundTime:
    """Measures how long the network and the disks take to answer a group's batches.

    If a round takes little more than CPU time, one small batch is in flight, and requests that arrive
    meanwhile share the next.  If it is mostly waiting, batches overlap.
    """

    __slots__ = ("_count", "_recent_ms", "ms", "spacing_ms")

    def __init__(self) -> None:
        self.ms = 0.0
        self.spacing_ms = math.inf
        """How long after one small batch the next may be sent, or infinity if it must await the answer."""
        self._recent_ms = math.inf
        self._count = 0

    def add(self, sample_ms: float) -> None:
        if sample_ms < self._recent_ms:  # noqa: PLR1730 - saves a call
            self._recent_ms = sample_ms
        if sample_ms < self.ms or not self._count % SAMPLES:
            self.ms, self._recent_ms, self._count = self._recent_ms, math.inf, 0
            self.spacing_ms = self.ms / BATCHES_PER_ROUND if self.ms >= LONG_ROUND_MS else math.inf
        self._count += 1

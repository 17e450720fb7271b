"""Decides when a batch is sent: a small batch briefly waits for the node's other clients.

A batch costs about as much as fifty commands, mostly to wake up processes and threads.  Clients that wait for
each reply tend to split into alternating sets, each of which would pay for its own batches.  A batch that
isn't full therefore waits:

1. until the previous batches are answered, for at most `ANSWER_MS_MAX`;
2. then until the answered clients have sent their next requests, for at most `RETURN_MS_MAX`.

The batches of all queues are then sent in one turn, and share packets, syncs and wake-ups on every node.

A leader similarly waits for the batches of several nodes (`ReturningNodes`), which tend to arrive close
together.  If it proposed the first batch immediately, the others would wait for two commits.

A lone client never waits for itself, a full batch never waits, and no batch waits for a slow queue.  This
module knows neither what a batch contains nor where it goes.

The rule applies separately to writes, reads (including forwarded reads), scripts, and commands over several
groups.  Reads don't wait at a leader that needs no round, because it is the only voter or has a lease.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, Literal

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
COMMIT_MS_MIN: Final = 1.0
"""If entries commit faster than this, a leader doesn't wait for more batches: timers are too coarse."""
EXPECTED_MS: Final = 50.0
"""How long after answering other nodes a leader still expects their next batches."""
SKIPS_MAX: Final = 256
"""The most entries that a leader proposes without waiting for other nodes, after such a wait times out.

The number doubles with each timeout, up to this limit.
"""


class BatchWindow:
    """Coordinates queues of one kind, such as a node's write queues, so that they send batches together."""

    def __init__(self, timers: Timers, now_ms: Callable[[], float], clients_max: int) -> None:
        self._timers = timers
        self.now_ms = now_ms
        self.clients_max = clients_max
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
        self._clients_due_ms = now_ms + min(self._returning * RETURN_MS_PER_CLIENT, RETURN_MS_MAX)
        self.waits_for = None
        self._unanswered.discard(queue)
        if self.waiting and not self._unanswered:
            self.retry_soon()

    def _expects_clients(self, now_ms: float) -> bool:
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
        if self._unanswered and self._sent_clients >= CLIENTS_MIN and now_ms < self._answers_due_ms:
            self.waits_for = "answers"
        elif self._expects_clients(now_ms):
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
        self.waiting[queue] = retry
        self._timers.start(self._retry, self._answers_due_ms)

    def sent(self, queue: BatchDelay, clients: int) -> None:
        """Record a sent batch whose reply the next batches should wait for."""
        self._unanswered.add(queue)
        self._sent_clients += clients

    def retry_soon(self) -> None:
        """Call the retry callbacks of all delayed queues in the next flush."""
        self._timers.start_soon(self._retry)

    def _retry(self) -> None:
        if self.waits_for != "nothing":
            self.waits_for = None
        waiting, self.waiting = self.waiting, {}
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


class ReturningNodes:
    """Delays a leader's next entry until the nodes that it just answered, itself included, send again.

    The entry waits as long as the previous entry took to commit, since that is what a node loses by missing
    it, but at most `ANSWER_MS_MAX`.  A flush calls `retry` when that time is up.
    """

    __slots__ = (
        "_answered_ms", "_backoff", "_retry", "_skips", "_timers", "_until_ms", "commit_ms", "missing",
    )  # fmt: skip

    def __init__(self, timers: Timers, retry: Action) -> None:
        self._timers = timers
        self._retry = retry
        self.commit_ms = 0.0
        """How long the last entry took to commit."""
        self.missing: set[int] = set()
        """The nodes whose next batch is expected.  The caller removes a node when its batch arrives."""
        self._answered_ms = 0.0
        self._until_ms = math.inf
        self._backoff = self._skips = 0

    def answered(self, node: int, now_ms: float) -> None:
        """Expect another batch from a node whose batch of `CLIENTS_MIN` or more commands was answered."""
        if self.commit_ms >= COMMIT_MS_MIN and not self._skips:
            self.missing.add(node)
            self._answered_ms = now_ms

    def are_expected(self, now_ms: float) -> bool:
        """Return whether the next entry should keep waiting for the batches of the `missing` nodes."""
        if self._until_ms == math.inf:
            if now_ms - self._answered_ms > EXPECTED_MS:
                self.missing.clear()
                return False
            self._until_ms = now_ms + min(self.commit_ms, ANSWER_MS_MAX)
        if now_ms < self._until_ms:
            self._timers.start(self._retry, self._until_ms)
            return True
        self.missing.clear()
        self._until_ms = math.inf
        self._skips = self._backoff = min(2 * self._backoff + 1, SKIPS_MAX)
        return False

    def proposed(self) -> None:
        """Record that an entry was proposed, which ends any wait and reduces the backoff."""
        if self._skips:
            self._skips -= 1
        elif self._until_ms < math.inf:
            self._until_ms, self._backoff = math.inf, self._backoff * 3 // 4
            self._timers.cancel(self._retry)

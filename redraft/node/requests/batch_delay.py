"""The rule for gathering batches: a small batch waits for the node's other clients, but only briefly.

A batch costs about as much as fifty of its commands, mostly for waking up processes and threads.  Clients
that wait for each reply fall into sets that take turns, and each set would pay for batches of its own.  So a
batch that is not full waits

1. until the batches that left last are answered, for `ANSWER_MS_MAX` at most;
2. then until the clients that were answered have sent again, for `RETURN_MS_MAX` at most.

Then the batches of all queues leave in one turn, and share packets, syncs and wake-ups at every node.

A leader does the same with the batches of several nodes (`ReturningNodes`).  They come at about the same
time, and if the first became an entry at once, the others would wait for its commit and then for their own.

Always true: a single client does not wait for itself, nor does a full batch wait; a slow queue is not waited
for.
Must not know: what a batch contains, and where it goes.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, Literal

from redraft.node.runtime.timers import Action, Timers

CLIENTS_MIN: Final = 4
"""Fewer clients are not worth more than their `RETURN_MS_PER_CLIENT`."""
WRITE_CLIENTS_MAX: Final = 128
READ_CLIENTS_MAX: Final = 20
"""A batch of this many clients is full.  A read round is cheap, and passes while the last one is answered."""
ANSWER_MS_MAX: Final = 8.0
"""A queue whose last batch took longer is slow."""
RETURN_MS_PER_CLIENT: Final = 0.02
"""About what a client that was just answered takes to send its next request."""
RETURN_MS_MAX: Final = 2.0
COMMIT_MS_MIN: Final = 1.0
"""Quicker entries do not wait for nodes: timers are no more exact than this."""
EXPECTED_MS: Final = 50.0
"""A leader expects the nodes back for this long after its last answers."""
SKIPS_MAX: Final = 256
"""Each wait for nodes that fails doubles the number of entries that go without one, up to this."""


class BatchWindow:
    """What the queues of one kind share, such as those of a node's writes: their batches leave together."""

    def __init__(self, timers: Timers, now_ms: Callable[[], float], clients_max: int) -> None:
        self._timers = timers
        self.now_ms = now_ms
        self.clients_max = clients_max
        self.waits_for: Literal["answers", "clients", "nothing"] | None = None
        """The same for all queues that ask, until a request, an answer or a retry comes; None after that."""
        self.waiting: dict[BatchDelay, Action] = {}
        """The queues that have to ask again, with their `retry`."""
        self._unanswered: set[BatchDelay] = set()
        """Those whose batches left together last, except slow ones."""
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
        """Count the clients of a queue that have got their replies."""
        self._returning = max(self._returning, 0) + clients
        self._are_many = self._returning >= CLIENTS_MIN
        self._clients_due_ms = now_ms + min(self._returning * RETURN_MS_PER_CLIENT, RETURN_MS_MAX)
        self.waits_for = None
        self._unanswered.discard(queue)
        if self.waiting and not self._unanswered:
            self.retry_soon()

    def _expects_clients(self, now_ms: float) -> bool:
        """Whether some clients are missing, and they are not late or more have come since the last call."""
        keep_coming, self._keep_coming = self._keep_coming, False
        if self._returning > 0 and (keep_coming or now_ms < self._clients_due_ms):
            self._until_ms = min(self._until_ms, now_ms + RETURN_MS_MAX)
            if now_ms < self._until_ms:
                return True
        self._returning, self._until_ms = 0, math.inf
        return False

    def decide(self, now_ms: float) -> None:
        """Set `waits_for`, and see that the waiting queues ask again in time."""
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
        """A queue has to wait."""
        self.waiting[queue] = retry
        self._timers.start(self._retry, self._answers_due_ms)

    def sent(self, queue: BatchDelay, clients: int) -> None:
        """A batch has left for whose answer the next ones wait."""
        self._unanswered.add(queue)
        self._sent_clients += clients

    def retry_soon(self) -> None:
        """Let the waiting queues ask again in the next flush."""
        self._timers.start_soon(self._retry)

    def _retry(self) -> None:
        if self.waits_for != "nothing":
            self.waits_for = None
        waiting, self.waiting = self.waiting, {}
        for retry in waiting.values():
            retry()


class BatchDelay:
    """Tells one queue when its next batch goes; `retry` is called, in a flush, when it should ask again."""

    __slots__ = ("_is_slow", "_retry", "_sent_ms", "_window", "arrived")

    def __init__(self, window: BatchWindow, retry: Action) -> None:
        self._window = window
        self._retry = retry
        self._sent_ms = math.inf
        self._is_slow = False
        self.arrived = window.arrived
        """Call it with the number of clients that have added requests to the queue."""

    def retry_soon(self) -> None:
        """Have `retry` called in the next flush."""
        self._window.waiting[self] = self._retry
        self._window.retry_soon()

    def is_over(self, clients: int, *, alone: bool = False) -> bool:
        """Whether a batch with this number of clients goes now; if not, `retry` follows.

        A batch that goes `alone` waits for no answers, and no other batch waits for its answer.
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
        """Note that a batch with this number of clients is answered."""
        window = self._window
        now_ms = window.now_ms()
        self._is_slow, self._sent_ms = now_ms - self._sent_ms > ANSWER_MS_MAX, math.inf
        window.answered(self, clients, now_ms)

    def close(self) -> None:
        """The queue is gone."""
        self._window.waiting.pop(self, None)
        self.answered(0)


class ReturningNodes:
    """At a group's leader: the nodes that were just answered, itself included, and will probably send again.

    The next entry waits for them as long as the last one took to commit, which is what they would lose by
    missing it, but `ANSWER_MS_MAX` at most.  `retry` is called, in a flush, when that time is over.
    """

    __slots__ = (
        "_answered_ms", "_backoff", "_retry", "_skips", "_timers", "_until_ms", "commit_ms", "missing",
    )  # fmt: skip

    def __init__(self, timers: Timers, retry: Action) -> None:
        self._timers = timers
        self._retry = retry
        self.commit_ms = 0.0
        """How long the last entry took."""
        self.missing: set[int] = set()
        """Remove a node when its next batch is there."""
        self._answered_ms = 0.0
        self._until_ms = math.inf
        self._backoff = self._skips = 0

    def answered(self, node: int, now_ms: float) -> None:
        """A node's batch of at least `CLIENTS_MIN` commands is answered."""
        if self.commit_ms >= COMMIT_MS_MIN and not self._skips:
            self.missing.add(node)
            self._answered_ms = now_ms

    def are_expected(self, now_ms: float) -> bool:
        """While some are missing: whether the entry should wait on."""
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
        """An entry is made."""
        if self._skips:
            self._skips -= 1
        elif self._until_ms < math.inf:
            self._until_ms, self._backoff = math.inf, self._backoff * 3 // 4
            self._timers.cancel(self._retry)

"""Gathers the commands of many clients into batches, which cost little more than a single command.

Each queue has one batch in flight, and commands that arrive in the meantime form the next, so batches grow
with the load.  `redraft.node.requests.batch_delay` decides when that batch starts.  Cross-group reads and
writes, workspace commands and scripts all use these queues.

Batches that overlap compete for locks.  The next one therefore starts early only if its predecessor allows it
or seems stuck, or if it is full and the predecessor's keys are not contended.

This module doesn't know what the commands are or how a batch is executed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

from redraft.node.node_api import NodeApi
from redraft.node.requests.batch_delay import WRITE_CLIENTS_MAX, BatchDelay, BatchWindow
from redraft.node.runtime.overload import STARVED_SLOWDOWN
from redraft.node.runtime.scheduler import Event, wait
from redraft.node.runtime.timers import Action
from redraft.transactions.batching.returning_jobs import ReturningJobs

BATCH_CLIENTS_MAX: Final = 2048
READ_BATCH_CLIENTS_MAX: Final = 256
"""Batches of reads are full sooner, because they take no locks, and their replies share one size limit."""
BATCH_BYTES_MAX: Final = 256 * 1024
BUSY_MS_MAX: Final = 500.0
"""A batch seems stuck after this long.  The time is longer at a node that is short of CPU time."""
CONTENDED_BUSY_MS_MAX: Final = 2000.0
"""The most to which that time grows.  A batch on contended keys has at least this long for each step."""
ROUND_SHARE: Final = 0.25

Item = TypeVar("Item")
Done = Callable[[int], None]
"""A callback that lets a queue start its next batch, given the number of clients about to be answered."""


class QueueHistory(Struct):
    """What a queue's batches have learned, as it will probably hold for the next one too."""

    slowdown: float = 1.0
    """The node's slowdown when the last batch began, if that was on contended keys."""
    undeclared: list[bytes] = []
    """Contended keys that the last batch used without naming them."""
    commit_ms: float = 0.0
    """How long the last commit on contended keys took, with all its attempts."""
    locking_commits: int = 0
    """How many more commits lock their keys at once, because optimistic attempts keep failing."""
    backoff: int = 0
    keys_by_origin: dict[int, set[bytes]] = {}
    """The keys that each node's jobs have declared in the last batch on contended keys."""
    guessing_debt_ms: float = 0.0
    """The time that wrong guesses have wasted (`redraft.transactions.workspace.guesses`)."""

    @property
    def size_max(self) -> float:
        """The bytes of a full batch.  A slow node needs smaller ones to commit them in time."""
        return BATCH_BYTES_MAX / min(self.slowdown, STARVED_SLOWDOWN)

    def wait_ms_max(self, node: NodeApi) -> float:
        """Return for how long a job may queue, so that a commit can still answer it in time."""
        timeout_ms = node.config.capped_request_timeout_ms
        return max(0.9 * timeout_ms - 1.5 * self.commit_ms, timeout_ms / 2)


class RunningBatch(Generic[Item]):
    """A handle on a batch in flight.  Calling the handle lets the queue start its next batch."""

    __slots__ = ("_clients", "_queue", "_size", "history", "is_contended", "name", "returning")

    def __init__(self, queue: _Queue[Item]) -> None:
        self._queue = queue
        self._clients = self._size = 0
        self.is_contended = False
        self.name, self.history, self.returning = queue.name, queue.history, queue.returning

    def take_waiting(self) -> list[Item]:
        """Move waiting commands from the queue into this batch until it is full, and return them."""
        queue = self._queue
        items: list[Item] = []
        size_max = queue.history.size_max
        while queue.items and self._clients < queue.clients_max and self._size < size_max:
            own, clients, size = queue.items.popleft()
            items += own
            self._clients, self._size = self._clients + clients, self._size + size
            queue.clients, queue.size = queue.clients - clients, queue.size - size
        return items

    def keep_turn(self) -> None:
        """Note that the batch has made progress on contended keys, so that a rival would only hinder it."""
        self.is_contended = True
        if self._queue.running is self:
            self._queue.started_ms = self._queue.window.now_ms()

    def __call__(self, answered: int) -> None:
        """Allow the queue's next batch to start.  A later call only counts answered clients."""
        queue = self._queue
        if answered or queue.running is self:
            # One client may have sent many of the commands.
            queue.delay.answered(min(answered, self._clients))
        if queue.running is self:
            queue.running = None
            if queue.items or queue.backlog:
                queue.delay.retry_soon()

    def allow_for(self, round_ms: float) -> None:
        """Let the next batch wait for this one's clients for a fraction of the round that they would lose."""
        self._queue.window.slack_ms = round_ms * ROUND_SHARE

    def await_returning(self) -> None:
        """Wait briefly for the other nodes that the last batch has answered, if they tend to send again."""
        returned = Event[None]()
        while self._size + self._queue.size < self.history.size_max and self.returning.are_awaited(
            0, returned.notify
        ):
            wait(returned)

    def is_gathered(self, writers: int, retry: Action) -> bool:
        """Return whether the clients that the queue has just answered have had time to send again."""
        queue, window = self._queue, self._queue.window
        if window.expects_clients(window.now_ms()):
            window.timers.start_soon(retry)
            return False
        has_room = self._size + queue.size < queue.history.size_max
        return not (has_room and self.returning.are_awaited(writers, retry))


Execute = Callable[[list[Item], RunningBatch[Item]], object]


class _Queue(Generic[Item]):
    def __init__(self, name: Any, window: BatchWindow, execute: Execute[Item], clients_max: int) -> None:
        self.name, self.clients_max = name, clients_max
        self._execute = execute
        self.window = window
        self.running: RunningBatch[Item] | None = None
        self.size = self.clients = 0
        self.items: deque[tuple[Sequence[Item], int, int]] = deque()
        """The waiting commands as they were added, with their numbers of clients and bytes."""
        self.backlog: deque[Callable[[], None]] = deque()
        """The callbacks that will add commands when there is room, in the order of their arrival."""
        self.history = QueueHistory()
        self.returning = ReturningJobs(window.timers, window.now_ms)
        self.delay = BatchDelay(window, self._start_if_due)
        self.started_ms = window.now_ms()

    def _start_if_due(self) -> None:
        if (self.items or self.backlog) and self.running is None and self.delay.is_over(self.clients):
            self.start()

    @property
    def has_room(self) -> bool:
        return self.size < self.history.size_max

    def start(self) -> None:
        batch = self.running = RunningBatch(self)
        self.started_ms = self.window.now_ms()
        if backlog := self.backlog:
            self.backlog, batch.is_contended = deque(), True
            while backlog and self.has_room:
                backlog.popleft()()
            self.backlog = backlog + self.backlog
        if self.items:
            self._execute(batch.take_waiting(), batch)
        else:
            self.running = None


class Batches(Generic[Item]):
    """A set of named queues whose batches are all executed by the same function."""

    def __init__(self, node: NodeApi, execute: Execute[Item], *, only_reads: bool = False) -> None:
        """Create the queues.  `execute` will run in a new task for each batch."""
        self._scheduler, self._overload = node.scheduler, node.overload
        self._clients_max = READ_BATCH_CLIENTS_MAX if only_reads else BATCH_CLIENTS_MAX
        self._execute = partial(node.scheduler.spawn, execute, may_write=True)
        self._window = BatchWindow(node.timers, node.now_ms, node.overload, WRITE_CLIENTS_MAX)
        self.queues: dict[Hashable, _Queue[Item]] = {}

    def add(
        self, name: Hashable, items: Sequence[Item], clients: int = 1, size: int = 0, sent: int = 0
    ) -> None:
        """Add the commands of some clients, of `size` bytes together, to a queue's next batch.

        Another node's have no clients here, and are `sent` jobs or requests.
        """
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = _Queue(name, self._window, self._execute, self._clients_max)
            self._scheduler.call_later(partial(self._watch, name), BUSY_MS_MAX)
        elif queue.backlog:
            queue.backlog.append(partial(self.add, name, items, clients, size, sent))
            return
        is_first = not queue.items
        queue.items.append((items, clients, size))
        queue.clients += clients
        queue.size += size
        queue.delay.arrived(clients)
        if sent:
            queue.returning.arrived(sent)
        is_full = queue.clients >= queue.clients_max or queue.size >= BATCH_BYTES_MAX
        if is_full and not (queue.running and queue.running.is_contended):
            queue.start()
        elif is_first and queue.running is None:
            queue.delay.retry_soon()

    def when_room(self, name: Hashable, then: Callable[[], None]) -> None:
        """Call `then` once the next batch of a queue on contended keys has room for what it may add."""
        queue = self.queues.get(name)
        if queue is None or (queue.has_room and not queue.backlog):
            then()
        else:
            queue.backlog.append(then)

    def _watch(self, name: Hashable) -> None:
        """Start a batch that has waited too long for its predecessor, or remove the queue if it is idle."""
        queue = self.queues[name]
        busy_ms = min(BUSY_MS_MAX * self._overload.slowdown, CONTENDED_BUSY_MS_MAX)
        if queue.running and queue.running.is_contended:
            busy_ms = max(BUSY_MS_MAX * queue.history.slowdown, CONTENDED_BUSY_MS_MAX)
        left_ms = queue.started_ms + busy_ms - self._scheduler.now_ms()
        if left_ms > 0:
            self._scheduler.call_later(partial(self._watch, name), min(left_ms, BUSY_MS_MAX))
        elif queue.items or queue.backlog:
            self._scheduler.call_later(partial(self._watch, name), BUSY_MS_MAX)
            queue.start()
        else:
            queue.delay.close()
            del self.queues[name]


def await_wave(node: NodeApi) -> None:
    """Let the clients of the last batch join this one, or the two sets would alternate forever."""
    if node.overload.return_ms > node.now_ms():
        returned = Event[None]()
        node.timers.start(returned.notify, node.overload.return_ms)
        wait(returned)
    node.overload.submit_wave()

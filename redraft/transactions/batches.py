"""Gathers the commands of many clients into batches, which cost little more than one command.

A queue has one batch under way, and what comes meanwhile makes the next one.  When that leaves is decided by
`redraft.node.requests.batch_delay`.  Lookups, divided writes, commands on a workspace and scripts all use
this.

Must not know: what the commands are, and how a batch is executed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from redraft.node.requests.batch_delay import BatchDelay, BatchWindow

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi

BATCH_CLIENTS_MAX: Final = 256
BATCH_BYTES_MAX: Final = 256 * 1024
"""A batch that has reached one of these limits leaves at once."""
BUSY_MS_MAX: Final = 500.0
"""How long a batch keeps the next one waiting; with much less, busy keys make ever smaller batches."""

_Item = TypeVar("_Item")
Done = Callable[[int], None]
"""Lets the queue's next batch go; takes the number of clients that are about to be answered."""


class RunningBatch(Generic[_Item]):
    """A batch that has left its queue; it is the batch's `Done`."""

    __slots__ = ("_clients", "_queue")

    def __init__(self, queue: _Queue[_Item]) -> None:
        self._queue = queue
        self._clients = 0

    def take_waiting(self) -> list[_Item]:
        """Return the commands that wait in the queue; they belong to this batch now."""
        queue = self._queue
        items, self._clients = queue.items, self._clients + queue.clients
        queue.items, queue.clients, queue.size = [], 0, 0
        return items

    def __call__(self, answered: int) -> None:
        """See `Done`."""
        queue = self._queue
        if queue.running is self:
            queue.running = None
            queue.delay.answered(min(answered, self._clients))  # one may have sent many commands
            if queue.items:
                queue.delay.retry_soon()


Execute = Callable[[list[_Item], RunningBatch[_Item]], object]


class _Queue(Generic[_Item]):
    __slots__ = ("_execute", "_now_ms", "clients", "delay", "items", "running", "size", "started_ms")

    def __init__(self, window: BatchWindow, execute: Execute[_Item]) -> None:
        self._execute = execute
        self._now_ms = window.now_ms
        self.running: RunningBatch[_Item] | None = None
        self.size = self.clients = 0
        self.items: list[_Item] = []
        self.delay = BatchDelay(window, self._start_if_due)
        self.started_ms = 0.0

    def add(self, items: Sequence[_Item], clients: int, size: int) -> None:
        is_first = not self.items
        self.items += items
        self.clients += clients
        self.size += size
        self.delay.arrived(clients)
        if self.clients >= BATCH_CLIENTS_MAX or self.size >= BATCH_BYTES_MAX:
            self.start()
        elif is_first and self.running is None:
            self.delay.retry_soon()

    def _start_if_due(self) -> None:
        if self.items and self.running is None and self.delay.is_over(self.clients):
            self.start()

    def start(self) -> None:
        batch = self.running = RunningBatch(self)
        self.started_ms = self._now_ms()
        self._execute(batch.take_waiting(), batch)


class Batches(Generic[_Item]):
    """The queues of one kind of batch, by name."""

    __slots__ = ("_execute", "_window", "queues")

    def __init__(self, node: NodeApi, clients_max: int, execute: Execute[_Item]) -> None:
        """`clients_max` is as in `BatchWindow`."""
        self._execute = execute
        self._window = BatchWindow(node.timers, node.now_ms, clients_max)
        self.queues: dict[Hashable, _Queue[_Item]] = {}

    def add(self, name: Hashable, items: Sequence[_Item], clients: int = 1, size: int = 0) -> None:
        """Add the commands of some clients, of `size` bytes together, to a queue's next batch."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = _Queue(self._window, self._execute)
            queue.started_ms = self._window.now_ms()
        queue.add(items, clients, size)

    @property
    def waiting(self) -> bool:
        """Whether any commands wait for their batch to leave."""
        return any(queue.items for queue in self.queues.values())

    def tick(self, now_ms: float) -> None:
        """Start the batches behind slow ones, and forget the queues that are not in use."""
        for name, queue in list(self.queues.items()):
            if now_ms - queue.started_ms < BUSY_MS_MAX:
                continue
            if queue.items:
                queue.start()
            else:
                queue.delay.close()
                del self.queues[name]

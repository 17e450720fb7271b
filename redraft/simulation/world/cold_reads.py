"""A process whose engines on disk keep missing: its caches are emptied, and its threads read slowly.

A job reads the store at one time and is reported at a later one, so entries, checkpoints and snapshots fall
between the two.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.engine.interface import Cached, is_durable
from redraft.simulation.world.event_queue import MS, EventQueue

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.snapshot.worker import Done, Job

DELAYS_US: Final = (50, 200, 1 * MS, 1 * MS, 5 * MS, 30 * MS)
"""Before a read, and again before its report: the upper limit is one of these."""
EVICTION_MS_MAX: Final = 100
CHECKPOINT_PROBABILITY: Final = 0.3
"""With each eviction: only what a checkpoint has written can be missed."""


class ColdReads:
    """Implements `redraft.node.requests.prefetcher.Threads`."""

    __slots__ = ("_events", "_held", "_in_turn", "_rng")

    def __init__(self, events: EventQueue, rng: random.Random, in_turn: Callable[[Job], None]) -> None:
        """`in_turn` runs code in the node's next turn, unless the process has ended."""
        self._events = events
        self._rng = rng
        self._in_turn = in_turn
        self._held: list[Job] | None = None

    def submit(self, job: Job, done: Done) -> None:
        """Read later, and report that still later."""

        def read() -> None:
            job()
            if self._held is None:
                self._later(partial(done, None))
            else:
                self._held.append(partial(done, None))

        self._later(read)

    def _later(self, action: Job) -> None:
        self._events.after(self._rng.randrange(self._rng.choice(DELAYS_US)), partial(self._in_turn, action))

    def hold(self) -> Callable[[], None]:
        """Report no reads for now; return the function that reports those which were made meanwhile."""
        held = self._held = []
        return lambda: self._report(held)

    def _report(self, held: list[Job]) -> None:
        for report in held:
            self._in_turn(report)

    def resume(self) -> None:
        """Report further reads again."""
        self._held = None

    def keep_cold(self, node: Node) -> None:
        """From now on, empty a node's caches again and again."""
        for group, replica in node.replicas.items():
            if is_durable(engine := replica.applier.keyspace.engine):
                for kind in Cached:
                    engine.evict(kind, 0)
                engine.reader.note_wait()
                if self._rng.random() < CHECKPOINT_PROBABILITY:
                    node.snapshots.checkpoints.request(group)
        again = partial(self._in_turn, partial(self.keep_cold, node))
        self._events.after(self._rng.randrange(EVICTION_MS_MAX * MS), again)

"""Forces cache misses in disk engines, by emptying their caches and simulating slow prefetch threads.

A prefetch job reads the store at one time and reports its result later, so entries, checkpoints and snapshots
can happen in between.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Cached

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.storage.snapshot.worker import Done, Job

COLD_SHARE: Final = 0.5
"""The fraction of processes with a disk engine whose caches are repeatedly emptied."""
DELAYS_US: Final = (50, 200, 1 * MS, 1 * MS, 5 * MS, 30 * MS)
"""The possible upper limits of the random delay before a prefetch runs, and again before it completes."""
EVICTION_MS_MAX: Final = 100
CHECKPOINT_PROBABILITY: Final = 0.4
"""The probability of a checkpoint whenever the caches are emptied.  Only checkpointed data can miss."""


def empty_caches(node: Node) -> None:
    """Empty the caches of a node's disk engines, so that the next reads go through prefetch threads."""
    for replica in node.replicas.values():
        if isinstance(engine := replica.applier.keyspace.engine, DiskEngine):
            for kind in Cached:
                engine.evict(kind, 0)
            engine.reader.note_wait()


class ColdReads:
    """A simulation of `redraft.node.requests.prefetcher.Threads` with random delays."""

    __slots__ = ("_events", "_in_turn", "_rng", "held")

    def __init__(self, events: EventQueue, rng: random.Random, in_turn: Callable[[Job], None]) -> None:
        """`in_turn` runs code in the node's next turn, unless the process has ended."""
        self._events = events
        self._rng = rng
        self._in_turn = in_turn
        self.held: list[Job] | None = None
        """A list that, if set, collects the completions of prefetches so that a scenario can delay them."""

    def submit(self, job: Job, done: Done) -> None:
        """Run a prefetch job after a random delay, and call `done` after another."""

        def read() -> None:
            job()
            if self.held is None:
                self._later(partial(done, None))
            else:
                self.held.append(partial(done, None))

        self._later(read)

    def _later(self, action: Job) -> None:
        self._events.after(self._rng.randrange(self._rng.choice(DELAYS_US)), partial(self._in_turn, action))

    def keep_cold(self, node: Node) -> None:
        """Empty a node's caches now, and then at random intervals."""
        empty_caches(node)
        for group, replica in node.replicas.items():
            if replica.applier.keyspace.engine.on_disk and self._rng.random() < CHECKPOINT_PROBABILITY:
                node.snapshots.checkpoints.request(group)
        again = partial(self._in_turn, partial(self.keep_cold, node))
        self._events.after(self._rng.randrange(EVICTION_MS_MAX * MS), again)

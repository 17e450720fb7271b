"""A process whose engines on disk keep missing: its caches are emptied, and its threads read slowly.

A job reads the store at one time and is reported at a later one, so entries, checkpoints and snapshots fall
between the two.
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
"""Of the processes with an engine on disk."""
DELAYS_US: Final = (50, 200, 1 * MS, 1 * MS, 5 * MS, 30 * MS)
"""Before a read, and again before its report: the upper limit is one of these."""
EVICTION_MS_MAX: Final = 100
CHECKPOINT_PROBABILITY: Final = 0.2
"""With each eviction: only what a checkpoint has written can be missed."""


def empty_caches(node: Node) -> None:
    """Let a node's next reads of its stores go to threads."""
    for replica in node.replicas.values():
        if isinstance(engine := replica.applier.keyspace.engine, DiskEngine):
            for kind in Cached:
                engine.evict(kind, 0)
            engine.reader.note_wait()


class ColdReads:
    """Implements `redraft.node.requests.prefetcher.Threads`."""

    __slots__ = ("_events", "_in_turn", "_rng", "held")

    def __init__(self, events: EventQueue, rng: random.Random, in_turn: Callable[[Job], None]) -> None:
        """`in_turn` runs code in the node's next turn, unless the process has ended."""
        self._events = events
        self._rng = rng
        self._in_turn = in_turn
        self.held: list[Job] | None = None
        """A list takes the reports of reads, instead of the node."""

    def submit(self, job: Job, done: Done) -> None:
        """Read later, and report that still later."""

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
        """From now on, empty a node's caches again and again."""
        empty_caches(node)
        for group, replica in node.replicas.items():
            if replica.applier.keyspace.engine.on_disk and self._rng.random() < CHECKPOINT_PROBABILITY:
                node.snapshots.checkpoints.request(group)
        again = partial(self._in_turn, partial(self.keep_cold, node))
        self._events.after(self._rng.randrange(EVICTION_MS_MAX * MS), again)

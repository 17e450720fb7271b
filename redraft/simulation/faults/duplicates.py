"""Hands leaders copies of request batches that were executed before, perhaps long ago.

A real duplicate needs a lost reply or a slow link, so it seldom meets a session that has been through a
snapshot, a restart of its origin, or that node's removal.  These copies do, and must have no effect.
"""

from __future__ import annotations

import random
from collections import Counter
from functools import partial

from redraft.simulation.checkers.writes import Batch, Writes
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process


class Duplicates:
    def __init__(self, cluster: Cluster, writes: Writes, rng: random.Random) -> None:
        self._cluster, self._writes, self._rng = cluster, writes, rng
        self._mean_us = 0
        self.counts = Counter[str]()

    def start(self) -> None:
        """Start sending duplicates, except in some runs, whose groups can then be idle."""
        self._mean_us = self._rng.choice((0, 50, 200)) * MS
        self._send()

    def stop(self) -> None:
        self._mean_us = 0

    def _send(self) -> None:
        if not self._mean_us:
            return
        cluster, rng, executed = self._cluster, self._rng, self._writes.executed
        cluster.events.after(rng.randrange(2 * self._mean_us), self._send)
        # The earliest batches register sessions, and the latest are not acknowledged yet.
        for batches in filter(None, (executed[:20], executed, executed[-10:])):
            batch = rng.choice(batches)
            if (leader := cluster.leader(batch.group)) and (process := cluster.machines[leader].process):
                process.run_in_turn(partial(self._enqueue, process, batch))

    def _enqueue(self, process: Process, batch: Batch) -> None:
        node = process.node
        replica = node.replicas.get(batch.group)
        if replica and replica.leads and replica.can_propose and node.health.has_room_for(batch.data):
            replica.enqueue(batch.data)
            node.work.touch(node.gateways[batch.group])
            self.counts["duplicate_batch"] += 1

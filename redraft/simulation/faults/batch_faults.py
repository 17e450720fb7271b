"""Duplicates and refuses batches of writes, far more often than other faults lead to that.

A real duplicate needs a lost reply or a slow link, so it seldom meets a session that has been through a
snapshot, a restart of its origin, or that node's removal.  Here, leaders get copies of any executed batch.

A real refusal needs full disks at all of a group's voters.  Here, a leader finds no room for a single batch,
most often for one that a leader has accepted before, which must not be reported as refused.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.runtime.health import Health
from redraft.replica.request_batch import uses_reserve
from redraft.simulation.checkers.writes import Batch, Writes
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped

REFUSED_SHARE = 0.02
REFUSED_AGAIN_SHARE = 0.3
HANDOVER_SHARE = 0.1
"""The fraction of refusals for which the leader hands its group to another voter instead."""


class BatchFaults:
    def __init__(self, cluster: Cluster, writes: Writes, rng: random.Random) -> None:
        self._cluster, self._writes, self._rng = cluster, writes, rng
        self._mean_us = 0
        self._refuses = False
        self._has_refused = False
        self._accepted: set[bytes] = set()
        self.counts = Counter[str]()

    def start(self) -> None:
        """Start each kind of fault in some runs."""
        self._mean_us, self._refuses = self._rng.choice((0, 50, 200)) * MS, self._rng.random() < 0.3
        self._send()

    def stop(self) -> None:
        self._mean_us, self._refuses = 0, False

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Allow refusals at the nodes that start within the context."""
        with (
            wrapped(Health, has_room_for=self._has_room),
            wrapped(LeaderBalance, step_aside=self._step_aside),
        ):
            yield

    def _has_room(self, has_room: Callable[[Health, bytes], bool], health: Health, batch: bytes) -> bool:
        self._has_refused = False
        if self._refuses and not uses_reserve(batch):
            share = REFUSED_AGAIN_SHARE if batch in self._accepted else REFUSED_SHARE
            self._has_refused = self._rng.random() < share
            self._accepted.add(batch)
            self.counts["refuse_batch"] += self._has_refused
        return not self._has_refused and has_room(health, batch)

    def _step_aside(self, step_aside: Callable[..., bool], *args: object) -> bool:
        return (not self._has_refused or self._rng.random() < HANDOVER_SHARE) and step_aside(*args)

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
        if replica and replica.leads and replica.can_propose and node.health.has_room(len(batch.data)):
            replica.enqueue(batch.data)
            node.work.touch(node.gateways[batch.group])
            self.counts["duplicate_batch"] += 1

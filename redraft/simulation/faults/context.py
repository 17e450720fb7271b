"""The state that all faults of a run share: the cluster, the random generator and the current victim.

Faults may come in bursts, in which several hit the same machine within a short time, as they do in practice.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial

from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS

BURST_PROBABILITY = 0.2
"""The probability that a fault starts a burst."""


class FaultContext:
    def __init__(
        self,
        cluster: Cluster,
        rng: random.Random,
        probe: Callable[[int], None],
        pause_writes: Callable[[int], None],
    ) -> None:
        """Set up the faults' access to the cluster and its clients.

        `probe` has a client read all keys from a node, to check that a faulty node returns no wrong values.
        `pause_writes` stops all client writes for a number of milliseconds.
        """
        self.cluster = cluster
        self.pause_writes = pause_writes
        self.rng = rng
        self.active = True
        """Whether faults may still happen."""
        self.calm_until_us = 0
        """No new fault begins before this time."""
        self._probe_node = probe
        self._burst_machine = 0
        self._burst_left = 0

    def next_fault(self) -> bool:
        """Start or advance a burst of faults, and return whether it continues after the next fault."""
        if self._burst_left:
            self._burst_left -= 1
        elif self.rng.random() < BURST_PROBABILITY:
            self._burst_machine, self._burst_left = self.victim(), self.rng.randint(1, 4)
        return self._burst_left > 0

    # ---- where ----

    def any_machine(self) -> int:
        """Return a random machine that hasn't been permanently lost."""
        return self.rng.choice([machine.number for machine in self.cluster.usable_machines])

    def victim(self) -> int:
        """Choose the machine for a fault, favoring leaders and the target of the current burst."""
        cluster, rng = self.cluster, self.rng
        if self._burst_left and rng.random() < 0.7:
            cluster.fault_site = self._burst_machine
        else:
            leader = cluster.leader(rng.choice(cluster.map.groups).group_id)
            cluster.fault_site = leader if leader and rng.random() < 0.5 else self.any_machine()
        return cluster.fault_site

    def probe(self, number: int) -> None:
        """Let a client read all keys from a node."""
        if self.active and number:
            self._probe_node(number)

    # ---- when ----

    def schedule(self, choices_ms: Sequence[int], callback: Callable[[], None]) -> None:
        """Call `callback` after a delay drawn from `choices_ms`, plus up to a millisecond of jitter."""
        self.cluster.events.after(self.rng.choice(choices_ms) * MS + self.rng.randrange(MS), callback)

    def block_for(self, pairs: list[tuple[int, int]], choices_ms: Sequence[int]) -> None:
        """Delay all messages between the (sender, receiver) `pairs` for a time drawn from `choices_ms`."""
        if self.active:
            self.cluster.network.block(pairs)
            self.schedule(choices_ms, partial(self.cluster.network.unblock, pairs))

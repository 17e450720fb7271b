"""Breaks links while they carry delegated jobs, so that the origins recall them.

Migrations and splits are short, so a delegation that meets one is much more likely to be hit.
"""

from __future__ import annotations

import random
from functools import partial

from redraft.node.transport.node_messages import Delegate
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.world.event_queue import MS

BREAK_PROBABILITIES = (0.0, 0.03, 0.1)
"""The probabilities that a delegation loses its link, of which each run draws one."""
BREAK_IN_MIGRATION_PROBABILITY = 0.3
DELAYS_MS = (0, 0, 1, 2, 4)
"""The possible times until the break.  They span the delivery, the votes and the reply."""


class DelegationFaults:
    def __init__(self, context: FaultContext, rng: random.Random) -> None:
        self._context, self._rng = context, rng
        self._probability = rng.choice(BREAK_PROBABILITIES)

    def sent(self, origin: int, delegate: int, _group: int, message: object) -> None:
        if isinstance(message, Delegate):
            topology = self._context.cluster.topology()
            is_moving = topology is not None and topology.migrations
            if self._rng.random() < (BREAK_IN_MIGRATION_PROBABILITY if is_moving else self._probability):
                self._context.schedule(DELAYS_MS, partial(self._break, origin, delegate))

    def _break(self, origin: int, delegate: int) -> None:
        if self._context.active:
            self._context.cluster.break_link(origin, delegate, notice_us_max=2 * MS)

"""Decides at which points of a random run the aimed faults strike.

Each run picks a few names of points as its targets.  The chance of a fault falls with the number of times
that a name has come up, so a step that happens once is hit about as often as all heartbeats together.

Transfers of snapshots and splits are too rare for that, so most runs *focus* on all their points.  In some,
nodes also keep needing snapshots.
"""

from __future__ import annotations

import random
import re
from collections import Counter, defaultdict

from redraft.simulation.faults.aimed_faults import AimedFaults, Fault
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.faults.points import Point
from redraft.simulation.world.event_queue import MS

CALM_MS = (0, 100, 400, 900)
"""The possible times between two faults of nodes.  Faults stall the clients, who must get work done too."""
JITTER_MS = (2, 8, 25)
"""The short delays of many steps, in which other clients can finish whole transactions."""
REPEATS = (0, 0, 0, 2, 6)
"""How many more faults may hit the same step in the same group, as they would hit retries and recovery."""
STEP_PROBABILITY_MIN = 0.03
"""The least chance that a targeted step is hit, however often it has come up."""
FOCUS = re.compile("napshot|Offer|Split|SPLIT")
FOCUS_SHARES = (0.0, 0.3, 0.6)
TRANSFERS_PROBABILITY = 0.6
"""The share of the runs without disk engines in which nodes keep needing snapshots.  All others have that."""
TRANSFERS_MS = (300, 800)
"""The possible times between two faults that make a node need snapshots."""


class Aim:
    def __init__(self, context: FaultContext, faults: AimedFaults, rng: random.Random) -> None:
        self._context, self._faults, self._rng = context, faults, rng
        self._seen = Counter[str]()
        share, steps_share = rng.choice((0.02, 0.05, 0.2)), rng.choice((0.2, 0.5, 1.0))
        self._is_target = defaultdict[str, bool](lambda: rng.random() < share)
        self._is_step_target = defaultdict[str, bool](lambda: rng.random() < steps_share)
        self._jitter_probability = rng.choice((0.0, 0.1, 0.3))
        self._links_share = rng.choice((0.0, 0.2, 1.0)) if faults.of_nodes else 0.0
        self._calm_until_us = 0
        self._repeats = defaultdict[tuple[str, int], list[Fault]](list)
        self._focus_share = rng.choice(FOCUS_SHARES)
        self._time_share = rng.choice((0.1, 0.4)) if context.cluster.wrong_clocks is None else 0.0
        self._is_time_target = defaultdict[str, bool](lambda: rng.random() < self._time_share)
        if rng.random() < TRANSFERS_PROBABILITY or context.cluster.disk_engines:
            context.schedule((0, 100), self._need_snapshots)

    def _need_snapshots(self) -> None:
        if self._context.active:
            self._faults.need_snapshots()
            self._context.schedule(TRANSFERS_MS, self._need_snapshots)

    def __call__(self, point: Point) -> None:
        faults, rng, name = self._faults, self._rng, point.name
        if not self._context.active:
            return
        self._seen[name] += 1
        chance, now_us = 1 / (self._seen[name] + 1), self._context.cluster.events.now_us
        is_due = self._is_target[name] and rng.random() < chance
        is_move = self._time_share and name.startswith("step MOVE")
        if point.step and (is_move or self._is_time_target[name]) and rng.random() < chance / 2:
            faults.strike(faults.misjudge_time, point)
        if FOCUS.search(name) and rng.random() < self._focus_share * chance**0.5:
            faults.strike(rng.choice(faults.of_operations + faults.of_links * bool(point.receiver)), point)
        if point.step and (repeated := self._repeats[name, point.step.group]):
            faults.strike(repeated.pop(), point)
        elif point.step and self._is_step_target[name] and rng.random() < chance + STEP_PROBABILITY_MIN:
            faults.strike(rng.choice(faults.of_steps), point)
            self._repeats[name, point.step.group] = rng.choices(faults.of_steps, k=rng.choice(REPEATS))
            is_due |= rng.random() < chance  # The protocol now lingers in this state.
        elif point.step and rng.random() < self._jitter_probability:
            faults.delay_step(point, JITTER_MS)
        elif point.receiver and rng.random() < self._links_share * chance**2:
            faults.strike(rng.choice(faults.of_links), point)
        if is_due and faults.of_nodes and now_us >= self._calm_until_us:
            self._calm_until_us = now_us + rng.choice(CALM_MS) * MS
            faults.strike(rng.choice(faults.of_nodes if point.step else faults.possible_at(point)), point)

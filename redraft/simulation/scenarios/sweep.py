"""Sweeps faults through the scenarios.

A scenario first plays undisturbed, which lists its points (`redraft.simulation.faults.points`).  Each trial
then plays it again with the same seed, and injects one fault at one of these points.  The script ends there,
because what it expects no longer holds.  Clients use the cluster while it copes, more faults may hit steps
that only the first has brought about, and the trial ends with all checks.

Consecutive samples go through the scenarios in rounds.  The first few of a round only play every scenario
undisturbed, because that finds the most bugs for its time.
"""

from __future__ import annotations

import gc
import random
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from math import ceil, inf
from typing import NamedTuple

from redraft.simulation.faults.points import Point
from redraft.simulation.runs.run import Summary
from redraft.simulation.scenarios.stage import SCENARIOS, Scenario, Stage
from redraft.simulation.world.violations import Checker, ViolationError

SCENARIOS_PER_SEED = 3
PLAYING_SEEDS = 3
"""The number of samples at the start of a round that share the undisturbed plays."""
TRIAL_EVENTS = 1600
"""The number of events after which a seed's trials in one scenario end."""
PLAYS_MAX = 4
"""With a few seeds, a script waits for something that doesn't happen.  It fails after this many."""
AFTERMATH_MS = (20, 300, 500)
"""The possible times between a trial's fault and the end of all faults."""
SECOND_FAULT_PROBABILITY = 0.2
"""The chance of another fault at a step that the undisturbed scenario doesn't have."""
STEP_WEIGHT = 4
"""How much likelier a seed tries steps, rare states, entries and the topology's messages than the rest."""

Trace = Callable[[str], None] | None


class Strike(NamedTuple):
    """A point by its position in the scenario, and a fault by its position among those possible there."""

    point: int
    fault: int


class _StruckError(Exception):
    """Ends a script once its fault is injected."""


class Trial(Stage):
    """A scenario with one fault, or with none if `strike` is None."""

    def __init__(
        self, seed: int, of: Scenario, trace: Trace, strike: Strike | None = None, usual: Collection[str] = ()
    ) -> None:
        super().__init__(seed, of, trace)
        self.strikes: dict[str, list[Strike]] = defaultdict(list)
        """Maps the name of each point that has passed to the possible strikes."""
        self._strike, self._usual = strike, usual
        self._passed = 0
        self._aim_rng = self.rng_of(f"{strike}")
        self._title = f"scenario {of.name}, {strike or 'undisturbed'}"
        self.cluster.trace_event(0, self._title)

    def execute(self) -> Summary:
        try:
            return super().execute()
        except ViolationError as violation:
            raise ViolationError(violation.checker, f"{self._title}: {violation}") from violation
        except Exception as bug:
            bug.add_note(self._title)
            raise

    def _play(self) -> None:
        self.points.observer = self._pass
        with suppress(_StruckError):
            super()._play()
        if self._strike is not None:
            assert self._passed > self._strike.point, "a scenario plays the same way each time"
            self._aftermath()
        self.points.observer = None

    def wait(self, duration_ms: int, until: Callable[[], object] | None = None) -> bool:
        has_happened = super().wait(duration_ms, lambda: self.is_struck or (until is not None and until()))
        if self.is_struck:
            raise _StruckError
        return has_happened

    @property
    def is_struck(self) -> bool:
        return self._strike is not None and self._passed > self._strike.point

    def _pass(self, point: Point) -> None:
        faults, at, rng = self.aimed.possible_at(point), self._passed, self._aim_rng
        self._passed += 1
        if self._strike is None:
            self.strikes[point.name] += [Strike(at, fault) for fault in range(len(faults))]
        elif at == self._strike.point:
            self.faults.restarts = True
            self.queues.calm_since_us, self.searches.fault_us = inf, self.cluster.events.now_us
            self.aimed.strike(faults[self._strike.fault], point)
        elif point.step and point.name not in self._usual and rng.random() < SECOND_FAULT_PROBABILITY:
            self.aimed.strike(rng.choice(faults), point)

    def _aftermath(self) -> None:
        self._awaited.clear()
        if not self.transactions.counts_keys:  # This check writes keys of its own.
            self.cluster.invariants.on_elected.append(self.check_deposed_leaders)
        super().wait(self._aim_rng.choice(AFTERMATH_MS))
        self.transactions.read_all()


class Sweep:
    """Trials of every fault at every point of one scenario, or a sample of them in the next few scenarios.

    `of` is the scenario's name, or the serial number of the sample, counted from 1.
    """

    def __init__(self, seed: int, of: str | int, trace: Trace = None) -> None:
        self._seed, self._of, self._trace = seed, of, trace

    def execute(self) -> Summary:
        total = Summary(self._seed)
        if isinstance(self._of, str):
            self._sweep(SCENARIOS[self._of], total)
            return total
        scenarios = [each for _name, each in sorted(SCENARIOS.items())]
        swept = [each for each in scenarios if each.is_swept]
        turn = (self._of - 1) % (PLAYING_SEEDS + (sweeping := ceil(len(swept) / SCENARIOS_PER_SEED)))
        if turn < PLAYING_SEEDS:
            for scenario in scenarios[turn::PLAYING_SEEDS]:
                self._play_undisturbed(scenario, total, self._seed)
                gc.collect(0)  # A campaign turns the collector off during a seed.
        else:
            for scenario in swept[turn - PLAYING_SEEDS :: sweeping]:
                self._sweep(scenario, total)
        return total

    def _play_undisturbed(self, scenario: Scenario, total: Summary, seed: int) -> Trial:
        trial = Trial(seed, scenario, self._trace)
        try:
            total.add(trial.execute())
        except ViolationError as violation:
            if violation.checker is not Checker.SCENARIO or seed + 1 == self._seed + PLAYS_MAX:
                raise
            total.counts[f"{scenario.name} off script"] += 1
            return self._play_undisturbed(scenario, total, seed + 1)
        return trial

    def _sweep(self, scenario: Scenario, total: Summary) -> None:
        end = total.events + TRIAL_EVENTS
        plain = self._play_undisturbed(scenario, total, self._seed)
        is_whole = isinstance(self._of, str)
        every = (strike for strikes in plain.strikes.values() for strike in strikes)
        for strike in sorted(every) if is_whole else _drawn(plain.rng_of(scenario.name), plain.strikes):
            total.add(Trial(plain.seed, scenario, self._trace, strike, plain.strikes).execute())
            total.counts["trial"] += 1
            gc.collect(0)
            if total.events >= end and not is_whole:
                break


def _drawn(rng: random.Random, strikes: dict[str, list[Strike]]) -> Iterator[Strike]:
    """Draw strikes without end, by name first, so that frequent points don't crowd out the others."""
    weights = [STEP_WEIGHT if " " in name else 1 for name in strikes]
    while True:
        yield rng.choice(rng.choices(list(strikes.values()), weights)[0])

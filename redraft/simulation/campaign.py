"""Runs many seeds on all processors and collects the failures and statistics.

Invariant: a run depends on its seed and options only, so any seed can be replayed alone.
"""

from __future__ import annotations

import gc
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from itertools import islice
from multiprocessing import get_context
from typing import Protocol

from redraft.base import rare_states
from redraft.simulation.core.run import CoreRun
from redraft.simulation.faults.points import rare_state_names
from redraft.simulation.mutations.catalog import FOUND_BY, mutated
from redraft.simulation.runs.log_run import LogRun
from redraft.simulation.runs.random_run import RandomRun, RunOptions
from redraft.simulation.runs.run import Summary
from redraft.simulation.runs.storage_run import StorageRun
from redraft.simulation.scenarios.stage import SCENARIOS, Stage
from redraft.simulation.scenarios.sweep import Sweep
from redraft.simulation.state.run import StateRun
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker, ViolationError

SEEDS_PER_PROCESS = 32
"""Processes are replaced after about this many seeds, because each run leaves some megabytes behind."""
QUEUED_SEEDS = 4
"""The number of seeds submitted at a time for each worker process."""
HOUR_MS = 3_600_000.0


class Way(Enum):
    """A way of searching."""

    CLUSTER = "cluster"
    SWEEP = "sweep"
    STORAGE = "storage"
    STATE = "state"
    LOG = "log"
    CORE = "core"


ROUND = (
    *(Way.SWEEP, Way.CLUSTER, Way.STATE, Way.CLUSTER, Way.CLUSTER) * 2,
    *(Way.CORE, Way.CLUSTER, Way.LOG, Way.STORAGE),
)
"""The ways of consecutive seeds.  Taking turns gives even a short campaign its share of each."""
RARE_STATE_SEEDS = 1000
"""The number of seeds within which a campaign without options must reach every rare state."""


@dataclass(frozen=True)
class Search:
    """One way of searching for all seeds.  The sweep of a named scenario tries all its points."""

    way: Way
    scenario: str | None = None


Subject = RunOptions | Search | str
"""What to simulate.  A string names a scenario.  With the default `RunOptions`, each seed picks its way."""


class Runnable(Protocol):
    def execute(self) -> Summary: ...


@dataclass(frozen=True)
class Failure:
    """A failed seed and its error."""

    seed: int
    checker: Checker
    what: str


@dataclass
class Totals(Summary):
    """The statistics of all runs."""

    seed: int = 0
    seeds: int = 0
    failures: list[Failure] = field(default_factory=list)

    def add(self, other: Summary | Failure) -> None:
        self.seeds += 1
        if isinstance(other, Failure):
            self.failures.append(other)
        else:
            super().add(other)

    @property
    def missed_states(self) -> list[str]:
        return [name for name in rare_state_names() if not self.rare_states[name]]

    @property
    def speed(self) -> float:
        """The number of simulated seconds per second of CPU time."""
        return self.virtual_ms / 1000 / self.cpu_s if self.cpu_s else 0.0

    @property
    def virtual_hours(self) -> float:
        return self.virtual_ms / HOUR_MS


def make_run(seed: int, subject: Subject, trace: Callable[[str], None] | None = None) -> Runnable:
    if isinstance(subject, str):
        return Stage(seed, SCENARIOS[subject], trace)
    if isinstance(subject, Search):
        way, serial = subject.way, seed
    elif subject == RunOptions():
        rounds, turn = divmod(seed, len(ROUND))
        way = ROUND[turn]
        serial = rounds * ROUND.count(way) + ROUND[:turn].count(way)
    else:
        return RandomRun(seed, subject, trace)
    match way:
        case Way.CLUSTER:
            return RandomRun(seed, RunOptions(), trace, serial)
        case Way.SWEEP:
            return Sweep(seed, (isinstance(subject, Search) and subject.scenario) or serial, trace)
        case Way.STORAGE:
            return StorageRun(seed, trace)
        case Way.STATE:
            return StateRun(seed, trace)
        case Way.LOG:
            return LogRun(seed, trace)
        case Way.CORE:
            return CoreRun(seed, trace)


def execute(run: Runnable) -> Summary:
    """Execute a run, and count the rare states that it reaches."""
    names: list[str] = []
    with replaced(rare_states, observers=[names.append]):
        summary = run.execute()
    summary.rare_states.update(names)
    return summary


def run_seed(seed: int, subject: Subject) -> Summary | Failure:
    """Run one seed, and return any exception as a `Failure`."""
    collects = gc.isenabled()
    gc.disable()  # A run is too short to accumulate much garbage.
    try:
        return execute(make_run(seed, subject))
    except ViolationError as violation:
        return Failure(seed, violation.checker, str(violation))
    except Exception as bug:  # noqa: BLE001 - runs are to find any kind of bug
        where = "".join(traceback.format_exception(bug)[-4:])
        return Failure(seed, Checker.ASSERTIONS, f"{type(bug).__name__}: {bug}\n{where}")
    finally:
        if collects:
            gc.enable()
            gc.collect(0)  # All objects of the run are still in the youngest generation.


def run_seeds(seeds: Iterable[int], subject: Subject, *, jobs: int) -> Generator[Summary | Failure]:
    """Run seeds in `jobs` processes; yield results as they are ready.  Close the generator to stop early."""
    run, waiting = partial(run_seed, subject=subject), iter(seeds)
    if jobs == 1:
        yield from map(run, islice(waiting, SEEDS_PER_PROCESS))
    while some := list(islice(waiting, jobs * SEEDS_PER_PROCESS)):
        yield from _in_new_processes(run, iter(some), jobs)


def _in_new_processes(
    run: Callable[[int], Summary | Failure], waiting: Iterator[int], jobs: int
) -> Generator[Summary | Failure]:
    with ProcessPoolExecutor(jobs, mp_context=get_context("fork")) as pool:
        running: set[Future[Summary | Failure]] = set()
        try:
            while True:
                for seed in islice(waiting, jobs * QUEUED_SEEDS - len(running)):
                    running.add(pool.submit(run, seed))
                if not running:
                    return
                done, running = wait(running, return_when=FIRST_COMPLETED)
                for future in done:
                    yield future.result()
        finally:
            pool.shutdown(cancel_futures=True)


def detect(
    mutation: str, seeds: Iterable[int], *, jobs: int = 1
) -> Generator[tuple[bool, Summary | Failure]]:
    """Run a mutation's scenario with the mutation applied.

    For each seed, yield whether the expected checker caught the bug, and the result.
    """
    scenario, checker = FOUND_BY[mutation]
    with mutated(mutation):
        for result in run_seeds(seeds, scenario.name, jobs=jobs):
            yield isinstance(result, Failure) and result.checker is checker, result

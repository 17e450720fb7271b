"""Runs many seeds on all processors and collects the failures and statistics.

Invariant: a run depends on its seed and options only, so any seed can be replayed alone.
"""

from __future__ import annotations

import gc
import traceback
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from multiprocessing import get_context

from redraft.simulation.mutations.catalog import FOUND_BY, mutated
from redraft.simulation.runs.random_run import RandomRun, RunOptions
from redraft.simulation.runs.run import Run, Summary
from redraft.simulation.scenarios.stage import SCENARIOS, Stage
from redraft.simulation.world.violations import Checker, ViolationError

QUEUED_SEEDS = 4
"""The number of seeds submitted at a time for each worker process."""
HOUR_MS = 3_600_000.0

Subject = RunOptions | str
"""What to simulate: either the options of a random run, or the name of a scenario."""


@dataclass(frozen=True)
class Failure:
    """A failed seed and its error."""

    seed: int
    checker: Checker
    what: str


@dataclass
class Totals:
    """The statistics of all runs."""

    seeds: int = 0
    failures: list[Failure] = field(default_factory=list)
    events: int = 0
    virtual_ms: float = 0.0
    cpu_s: float = 0.0
    operations: int = 0
    process_starts: int = 0
    elections: int = 0
    counts: Counter[str] = field(default_factory=Counter)

    def add(self, result: Summary | Failure) -> None:
        self.seeds += 1
        if isinstance(result, Failure):
            self.failures.append(result)
            return
        self.events += result.events
        self.virtual_ms += result.virtual_ms
        self.cpu_s += result.cpu_s
        self.operations += result.operations
        self.process_starts += result.process_starts
        self.elections += result.elections
        self.counts += result.counts

    @property
    def speed(self) -> float:
        """The number of simulated seconds per second of CPU time."""
        return self.virtual_ms / 1000 / self.cpu_s if self.cpu_s else 0.0

    @property
    def virtual_hours(self) -> float:
        return self.virtual_ms / HOUR_MS


def make_run(seed: int, subject: Subject, trace: Callable[[str], None] | None = None) -> Run:
    if isinstance(subject, str):
        return Stage(seed, SCENARIOS[subject], trace)
    return RandomRun(seed, subject, trace)


def run_seed(seed: int, subject: Subject) -> Summary | Failure:
    """Run one seed, and return any exception as a `Failure`."""
    collects = gc.isenabled()
    gc.disable()  # A run is too short to accumulate much garbage.
    try:
        return make_run(seed, subject).execute()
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
    run = partial(run_seed, subject=subject)
    if jobs == 1:
        yield from map(run, seeds)
        return
    waiting = iter(seeds)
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

"""`python -m benchmarks.programs`: jobs per second of six real programs, beside a durable Valkey.

Each program (`benchmarks/jobs/`) has one producer and one worker with its default settings, and jobs that do
nothing.  The producer adds one job at a time, and stays at most WINDOW jobs ahead of the worker.

Needs valkey-server, `pip install '.[benchmarks]'`, and for BullMQ `npm install --prefix tests/programs/node`.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.load import GRACE_S, LoadError, Rate
from benchmarks.paired import PEER, Contender, Plan, chosen, plan_options, report, run_rounds, side_by_side
from benchmarks.results import Results
from tests.support.cluster.harness import ROOT
from tests.support.cluster.processes import Process

WINDOW: Final = 100


@dataclass(frozen=True)
class Program:
    """The command lines of a producer and a worker; `python` is this interpreter."""

    name: str
    producer: str
    worker: str

    def __str__(self) -> str:
        return self.name


PROGRAMS: Final = (
    Program("BullMQ", "node benchmarks/jobs/bullmq.js produce", "node benchmarks/jobs/bullmq.js work"),
    Program(
        "Celery",
        "python -m benchmarks.jobs.with_celery",
        "python -m celery -A benchmarks.jobs.with_celery worker --pool solo",
    ),
    Program("RQ", "python -m benchmarks.jobs.with_rq produce", "python -m benchmarks.jobs.with_rq work"),
    Program(
        "Dramatiq",
        "python -m benchmarks.jobs.with_dramatiq",
        "python -m dramatiq benchmarks.jobs.with_dramatiq --processes 1",
    ),
    Program(
        "taskiq",
        "python -m benchmarks.jobs.with_taskiq",
        "python -m taskiq worker benchmarks.jobs.with_taskiq:broker --workers 1 --log-level WARNING",
    ),
    Program(
        "Django Channels",
        "python -m benchmarks.jobs.with_channels produce",
        "python -m benchmarks.jobs.with_channels work",
    ),
)


class Running:
    """A program on one system.  A byte in the pipe `orders` asks for a job; one in `done` reports it."""

    def __init__(self, processes: list[Process], orders: int, done: int) -> None:
        self._processes, self._orders, self._done = processes, orders, done

    def measure(self, seconds: int) -> Rate:
        """Order jobs for so long, and wait for the last of them."""
        start = time.perf_counter()
        ordered, finished = os.write(self._orders, bytes(WINDOW)), 0
        while finished < ordered:
            count = self._wait_for_jobs()
            finished += count
            if time.perf_counter() - start < seconds:
                ordered += os.write(self._orders, bytes(count))
        return Rate(finished / (time.perf_counter() - start), 0.0, 0.0, finished)

    def _wait_for_jobs(self) -> int:
        for _ in range(round(GRACE_S)):
            if select.select([self._done], [], [], 1)[0]:
                return len(os.read(self._done, WINDOW))
            for process in self._processes:
                process.check()
        logs = "".join(f"\n{process.name}:\n{process.tail()}" for process in self._processes)
        raise LoadError(f"no job was done in {GRACE_S:g} s{logs}")


@contextmanager
def running(program: Program, system: Contender) -> Iterator[Running]:
    """Start a program, and let it do its first jobs."""
    directory = system.directory / program.name
    directory.mkdir()
    environment = os.environ | {
        "JOBS_PORT": str(system.port(0)),
        "JOBS_PIPES": str(directory),
        "NODE_PATH": str(ROOT / "tests/programs/node/node_modules"),
    }
    with ExitStack() as stack:
        orders, done = (stack.enter_context(_pipe(directory / name)) for name in ("orders", "done"))
        processes = []
        for role, line in (("worker", program.worker), ("producer", program.producer)):
            command = [sys.executable if word == "python" else word for word in line.split()]
            processes.append(Process(f"{program}'s {role}", command, directory / role, environment))
            processes[-1].start()
            stack.callback(_kill_with_children, processes[-1])
        started = Running(processes, orders, done)
        started.measure(0)
        yield started


@contextmanager
def _pipe(path: Path) -> Iterator[int]:
    os.mkfifo(path)
    descriptor = os.open(path, os.O_RDWR)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _kill_with_children(process: Process) -> None:
    if process.running:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.discard()


@click.command(context_settings={"default_map": {"seconds": 2}})
@plan_options
def main(**options: Any) -> None:
    """Real job queues, as ratios to a durable Valkey; loads only 127.0.0.1."""
    plan, results = Plan(**options), Results(PEER)
    programs = chosen(plan, PROGRAMS)
    with side_by_side(plan) as systems:
        for program in programs:
            with ExitStack() as stack:
                loads = {each.name: stack.enter_context(running(program, each)).measure for each in systems}
                run_rounds(plan, results, program, loads)
    report(plan, results)


if __name__ == "__main__":
    main()

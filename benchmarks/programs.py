"""`python -m benchmarks.programs`: jobs per second of six real programs, beside a durable Valkey.

Each program (`benchmarks/jobs/`) has an instance in every zone: a producer and a worker with their default
settings.  Jobs do nothing.  Producers add one at a time, and together stay at most WINDOW jobs ahead.

Needs valkey-server, `pip install '.[benchmarks]'`, and for BullMQ `npm install --prefix tests/programs/node`.
"""

from __future__ import annotations

import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.load import GRACE_S, LoadError, Rate, Route
from benchmarks.paired import Plan, chosen, plan_options, report, run_rounds, side_by_side
from benchmarks.results import Results
from benchmarks.systems import PEER, System
from benchmarks.zones import open_zones, zone_options
from tests.support.cluster.harness import ROOT
from tests.support.cluster.processes import Process
from tests.support.polling import readable

WINDOW: Final = 100
POLL_S: Final = 0.1
COMPLAINT: Final = re.compile(r"^.*(?:(?<!_)error|exception|traceback).*$", re.IGNORECASE | re.MULTILINE)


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
        "python -m celery -A benchmarks.jobs.with_celery worker --pool solo --hostname worker{instance}",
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
    """A program's instances on one system, each with two pipes.

    A byte in `orders` asks the producer for a job.  The worker reports a job in `done`, with the digit of
    the instance that added it.
    """

    def __init__(self, processes: list[Process], orders: list[int], done: list[int]) -> None:
        self._processes, self._orders, self._done = processes, orders, done
        self._pending = [0] * len(orders)
        self._window = WINDOW // len(orders)
        self._last_job_s = 0.0

    def warm_up(self) -> None:
        """Order jobs until every producer and every worker has had one."""
        self._order(1)
        self.drain()
        idle, give_up_s = set(range(len(self._done))), time.perf_counter() + GRACE_S
        while idle:
            if time.perf_counter() > give_up_s:
                raise self._failure(f"the workers {sorted(idle)} did no job")
            self._order(self._window)
            idle -= {worker for _, worker in self._collect(POLL_S)}

    def count_jobs(self, seconds: float) -> int:
        """Order jobs for so long, and return how many have ended."""
        count, end_s = 0, time.perf_counter() + seconds
        while (left_s := end_s - time.perf_counter()) > 0:
            self._order(self._window)
            count += len(self._collect(min(left_s, POLL_S)))
        return count

    def drain(self) -> int:
        """Wait for the jobs that were ordered, and return their number."""
        count = sum(self._pending)
        while max(self._pending) > 0:
            self._collect(POLL_S)
        return count

    def measure(self, seconds: int) -> Rate:
        """Order jobs for so long, and wait for the last of them."""
        start = time.perf_counter()
        finished = self.count_jobs(seconds) + self.drain()
        return Rate(finished / (time.perf_counter() - start), 0.0, 0.0, finished)

    def _order(self, window: int) -> None:
        for producer, pending in enumerate(self._pending):
            if pending < window:
                self._pending[producer] += os.write(self._orders[producer], bytes(window - pending))
                self._last_job_s = time.perf_counter()

    def _collect(self, timeout_s: float) -> list[tuple[int, int]]:
        """Return the producer and the worker of each job that has ended."""
        ready = readable(self._done, timeout_s)
        jobs = [
            (int(digit), self._done.index(pipe)) for pipe in ready for digit in os.read(pipe, WINDOW).decode()
        ]
        for producer, _ in jobs:
            self._pending[producer] -= 1
            self._last_job_s = time.perf_counter()
        if not jobs:
            self.check()
            if time.perf_counter() - self._last_job_s > GRACE_S:
                raise self._failure("no job was done")
        return jobs

    def check(self) -> None:
        """Raise `DiedError` if a producer or a worker has exited."""
        for process in self._processes:
            process.check()

    def complaints(self) -> list[str]:
        """Return the log lines about errors, which most workers survive."""
        logs = ((each.name, each.output()) for each in self._processes)
        return [f"{name}: {line}" for name, text in logs for line in COMPLAINT.findall(text)]

    def _failure(self, what: str) -> LoadError:
        logs = "".join(f"\n{process.name}:\n{process.tail()}" for process in self._processes)
        return LoadError(f"{what} in {GRACE_S:g} s{logs}")


@contextmanager
def running(program: Program, system: System, routes: Sequence[Route]) -> Iterator[Running]:
    """Start an instance of a program for each route, and let them do their first jobs."""
    processes, orders, done = [], [], []
    with ExitStack() as stack:
        for instance, route in enumerate(routes):
            directory = Path(tempfile.mkdtemp(dir=system.directory))
            orders.append(stack.enter_context(_pipe(directory / "orders")))
            done.append(stack.enter_context(_pipe(directory / "done")))
            environment = os.environ | {
                "REDIS_URL": f"redis://{route.host}:{route.port}",
                "JOBS_INSTANCE": str(instance),
                "JOBS_PIPES": str(directory),
                "NODE_PATH": str(ROOT / "tests/programs/node/node_modules"),
            }
            for role, line in (("worker", program.worker), ("producer", program.producer)):
                words = line.format(instance=instance).split()
                command = [*route.launcher, *(sys.executable if word == "python" else word for word in words)]
                process = Process(f"{program}'s {role} {instance}", command, directory / role, environment)
                process.start()
                stack.callback(_kill_with_children, process)
                processes.append(process)
        started = Running(processes, orders, done)
        started.warm_up()
        yield started
        started.check()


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
@zone_options
def main(loopback: bool, rtt_ms: float, sync_ms: float, **options: Any) -> None:
    """Real job queues, as ratios to a durable Valkey; loads only its own servers."""
    plan, results = Plan(**options), Results(PEER)
    programs = chosen(plan, PROGRAMS)
    with open_zones(loopback, rtt_ms, sync_ms) as zones, side_by_side(plan, zones=zones) as systems:
        for program in programs:
            with ExitStack() as stack:
                loads = {}
                for system in systems:
                    started = stack.enter_context(running(program, system, system.routes()))
                    started.drain()
                    loads[system.name] = started.measure
                run_rounds(plan, results, program, loads)
        report(plan, results, zones)
    click.echo("A Valkey with synced replicas is not measured, because these programs cannot send WAIT.")


if __name__ == "__main__":
    main()

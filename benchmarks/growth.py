"""`python -m benchmarks.growth`: throughput while machines join a saturated cluster, with no other command.

Plain clients keep three machines busy, each of which has a CPU quota.  More machines then join in steps, and
get clients of their own as soon as they serve, as they would behind a load balancer.  Any error ends the run.

With `--load queues`, four job queues with their default key names run at the first three machines instead.
Data is added beside them, which forces the controller to split it and to move it to the new machines.
"""

from __future__ import annotations

import json
import os
import tempfile
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import mean
from typing import Any, Final

import click
import redis

from benchmarks import machine
from benchmarks.cgroups import CpuQuotas
from benchmarks.load import LoadError, Rate, timed_load
from benchmarks.placement import BY_NAME
from benchmarks.programs import running
from benchmarks.results import short_rate, write_json
from benchmarks.scaling import LOADS, OPTIONS, Load
from benchmarks.slow_machines import SlowCluster
from benchmarks.systems import NODES
from tests.support import resources
from tests.support.cluster.machines import Machine

SAMPLE_S: Final = 2
SETTLED_SAMPLES: Final = 5
"""The samples at the end of a step whose mean counts as its rate."""
PLAIN_LOADS: Final = {each.name: each for each in LOADS if not each.knows_slots}
QUEUES: Final = ("BullMQ", "Celery", "RQ", "Sidekiq")
SPLIT_BYTES: Final = 32 << 20
"""The size at which groups are split.  It is small, so that a run needs little data."""
DATA_BYTES: Final = 5 * SPLIT_BYTES // 2
VALUE_BYTES: Final = 64 << 10


class Clients:
    """The clients of every machine that serves, which run until `end_s`."""

    def __init__(self, pool: ThreadPoolExecutor, load: Load, clients: int, end_s: float) -> None:
        self._pool, self._load, self._end_s = pool, load, end_s
        self._options = [*OPTIONS, "-c", str(clients)]
        self._runs: dict[Machine, Future[Rate]] = {}

    def start_at(self, machines: list[Machine]) -> None:
        """Start clients at the machines that have become ready."""
        for each in machines:
            each.process.check()
            with suppress(redis.ConnectionError, redis.BusyLoadingError):
                if each not in self._runs and each.report().ready:
                    seconds = round(self._end_s - time.monotonic()) + SAMPLE_S
                    arguments = each.node.port, self._options, self._load.words, seconds
                    self._runs[each] = self._pool.submit(timed_load, *arguments)

    def sample(self) -> Counter[str]:
        """Let the clients run, and return the number of commands so far.  Raise if one has failed."""
        time.sleep(SAMPLE_S)
        total, name = 0, f"cmdstat_{self._load.words[0].lower()}"
        for each, run in self._runs.items():
            if run.done():
                run.result()
            with each.client() as client:
                total += client.info("commandstats").get(name, {}).get("calls", 0)
        return Counter({self._load.name: total})

    def finish(self) -> None:
        """Wait for all clients, and raise if any has failed."""
        for run in self._runs.values():
            run.result()


class Queues:
    """The job queues, and the client that adds data once the cluster grows."""

    def __init__(self, pool: ThreadPoolExecutor, cluster: SlowCluster, stack: ExitStack) -> None:
        self._pool, self._cluster = pool, cluster
        self._queues = {
            name: stack.enter_context(running(BY_NAME[name], cluster, cluster.entrances)) for name in QUEUES
        }
        self._jobs = Counter[str]()
        self._filling: Future[None] | None = None
        for each in self._queues.values():
            each.drain()
        self._errors_at_start = self._errors()

    def start_at(self, machines: list[Machine]) -> None:
        if len(machines) > NODES and self._filling is None:
            self._filling = self._pool.submit(self._fill)

    def _fill(self) -> None:
        with self._cluster.machines[0].client(protocol=2) as client:
            for first in range(0, DATA_BYTES // VALUE_BYTES, 8):
                pipeline = client.pipeline(transaction=False)
                for number in range(first, first + 8):
                    pipeline.set(f"data:{number}", os.urandom(VALUE_BYTES))
                pipeline.execute()

    def sample(self) -> Counter[str]:
        """Let the queues run, and return the number of jobs so far."""
        counts = self._pool.map(lambda each: sum(each.count_jobs(SAMPLE_S)[1]), self._queues.values())
        self._jobs.update(dict(zip(QUEUES, counts, strict=True)))
        return self._jobs.copy()

    def _ask(self, *words: str) -> list[Any]:
        with ExitStack() as stack:
            clients = [stack.enter_context(each.client(protocol=2)) for each in self._cluster.machines]
            return [each.execute_command(*words) for each in clients]

    def _errors(self) -> Counter[str]:
        """Count the error replies of all nodes, including those that a library retries in silence."""
        errors = Counter[str]()
        for info in self._ask("INFO", "errorstats"):
            errors.update({code: each["count"] for code, each in info.items()})
        return errors

    def finish(self) -> None:
        """Raise if a job is lost, a client has had an error, or the data is not on all machines."""
        problems = [f"{code}: {count}" for code, count in (self._errors() - self._errors_at_start).items()]
        for each in self._queues.values():
            each.drain()
            problems += each.complaints()
        if self._filling is not None:
            self._filling.result()
        reports = [json.loads(each) for each in self._ask("REDRAFT", "CONTROLLER")]
        report = next(each for each in reports if each["decides"])
        click.echo(report["layout"])
        filled = sum(each["stored_bytes"] > SPLIT_BYTES / 4 for each in report["nodes"])
        if filled < len(reports):
            problems.append(f"only {filled} of {len(reports)} machines have a share of the data")
        if problems:
            raise LoadError("\n".join(problems))


@click.command(context_settings={"show_default": True})
@click.option("--load", type=click.Choice([*PLAIN_LOADS, "queues"]), default="SET")
@click.option("--add", default=[3, 6], multiple=True, help="The machines that join in a step.")
@click.option("--seconds", default=60, help="The length of a step.  The first has a third of it.")
@click.option("--share", default=0.1, help="Of a core, for each machine.")
@click.option("--clients", default=50, help="For each machine.")
@click.option("--checkout", type=Path, help="Run the server of another checkout, built in place.")
@click.option("--cgroup", type=Path, help="The parent of the quotas.  [default: this process's cgroup]")
@click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")
@click.option("--json", "json_path", type=Path, help="Write the samples there, for `benchmarks.chart`.")
def main(
    load: str,
    add: list[int],
    seconds: int,
    share: float,
    clients: int,
    checkout: Path | None,
    cgroup: Path | None,
    parent: Path,
    json_path: Path | None,
) -> None:
    """Sample the throughput of a cluster that grows under load."""
    resources.raise_open_files()
    steps, settled = [(0, seconds / 3), *((count, seconds) for count in add)], []
    samples: list[dict[str, Any]] = []
    flags = ["--controller-split-bytes", str(SPLIT_BYTES)] if load == "queues" else []
    with (
        ThreadPoolExecutor(NODES + sum(add) + len(QUEUES)) as pool,
        CpuQuotas(share, cgroup) as quotas,
        SlowCluster(parent, quotas, NODES, 1, checkout, *flags) as cluster,
        ExitStack() as stack,
    ):
        cluster.slow_down()
        end_s = time.monotonic() + sum(length for _, length in steps)
        load_at = Queues(pool, cluster, stack) if flags else Clients(pool, PLAIN_LOADS[load], clients, end_s)
        began_s = sampled_s = until_s = time.monotonic()
        counted = Counter[str]()
        for count, length_s in steps:
            for _ in range(count):
                cluster.start_joining()
            until_s += length_s
            while time.monotonic() + SAMPLE_S < until_s:
                load_at.start_at(cluster.machines)
                before, counted, passed_s = counted, load_at.sample(), time.monotonic() - sampled_s
                sampled_s += passed_s
                rates = {name: (counted[name] - before[name]) / passed_s for name in counted}
                samples.append({"s": round(sampled_s - began_s, 1)} | _row(cluster, rates))
                click.echo(f"{sampled_s - began_s:4.0f} s, {_line(samples[-1])}", err=True)
            last = [each["rates"] for each in samples[-SETTLED_SAMPLES:]]
            settled.append(_row(cluster, {name: mean(each[name] for each in last) for name in counted}))
        click.echo("\n".join(map(_line, settled)))
        parameters = {"load": load, "seconds": seconds, "share": share, "clients": clients}
        document = {"machine": machine.facts(parent), "parameters": parameters}
        write_json(json_path, document | {"results": settled, "samples": samples})
        load_at.finish()


def _row(cluster: SlowCluster, rates: dict[str, float]) -> dict[str, Any]:
    return {"machines": len(cluster.machines), "rps": sum(rates.values()), "rates": rates}


def _line(row: dict[str, Any]) -> str:
    rates = ", ".join(f"{name} {short_rate(rate)}" for name, rate in row["rates"].items())
    return f"{row['machines']} machines: {rates}"


if __name__ == "__main__":
    main()

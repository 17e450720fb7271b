"""`python -m benchmarks.growth`: what job queues see while machines join a cluster, with no other command.

Four job queues with their default key names run at the first three machines.  Data is added beside them,
which forces the controller to split it and to move it to the new machines.  Any error ends the run.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import mean
from typing import Any, Final

import click

from benchmarks import machine
from benchmarks.cgroups import CpuQuotas
from benchmarks.load import LoadError
from benchmarks.options import dir_option, json_option
from benchmarks.programs import PROGRAMS, Program, running
from benchmarks.results import short_rate, write_json
from benchmarks.systems import Redraft

SAMPLE_S: Final = 2
SETTLED_SAMPLES: Final = 5
"""The samples at the end of a step whose mean counts as its rate."""
SIDEKIQ: Final = "./benchmarks/jobs/with_sidekiq.rb"
QUEUES: Final = (
    *(each for each in PROGRAMS if each.name in ("BullMQ", "Celery", "RQ")),
    Program("Sidekiq", f"ruby {SIDEKIQ}", f"sidekiq --require {SIDEKIQ}"),
)
SPLIT_BYTES: Final = 32 << 20
"""The size at which groups are split.  It is small, so that a run needs little data."""
DATA_BYTES: Final = 5 * SPLIT_BYTES // 2
VALUE_BYTES: Final = 64 << 10


class Queues:
    """The job queues, and the client that adds data once the cluster grows."""

    def __init__(self, pool: ThreadPoolExecutor, cluster: Redraft, stack: ExitStack) -> None:
        self._pool, self._cluster = pool, cluster
        self._queues = {
            each.name: stack.enter_context(running(each, cluster, cluster.entrances())) for each in QUEUES
        }
        self._filling: Future[None] | None = None
        for each in self._queues.values():
            each.drain()
        self._errors_at_start = self._errors()

    def start_filling(self) -> None:
        self._filling = self._filling or self._pool.submit(self._fill)

    def _fill(self) -> None:
        with self._cluster.client(protocol=2) as client:
            for first in range(0, DATA_BYTES // VALUE_BYTES, 8):
                pipeline = client.pipeline(transaction=False)
                for number in range(first, first + 8):
                    pipeline.set(f"data:{number}", os.urandom(VALUE_BYTES))
                pipeline.execute()

    def sample(self) -> dict[str, float]:
        """Let the queues run, and return their jobs per second."""
        counts = self._pool.map(lambda each: each.count_jobs(SAMPLE_S), self._queues.values())
        return {name: count / SAMPLE_S for name, count in zip(self._queues, counts, strict=True)}

    def _ask(self, *words: str) -> list[Any]:
        return [self._cluster.ask(node, *words) for node in self._cluster.nodes]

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
@click.option("--load", type=click.Choice(["queues"]), default="queues")
@click.option("--add", default=[3, 6], multiple=True, help="The machines that join in a step.")
@click.option(
    "--seconds",
    type=click.IntRange(10),
    default=60,
    help="The length of a step.  The first has a third of it.",
)
@click.option("--share", default=0.1, help="Of a core, for each machine.")
@click.option("--cgroup", type=Path, help="The parent of the quotas.  [default: this process's cgroup]")
@dir_option
@json_option
def main(
    load: str,
    add: list[int],
    seconds: int,
    share: float,
    cgroup: Path | None,
    parent: Path,
    json_path: Path | None,
) -> None:
    """Sample the throughput of a cluster that grows under load."""
    steps, settled = [(0, seconds / 3), *((count, seconds) for count in add)], []
    samples: list[dict[str, Any]] = []
    flags = "--controller-split-bytes", str(SPLIT_BYTES)
    with (
        ThreadPoolExecutor(len(QUEUES) + 1) as pool,
        CpuQuotas(share, cgroup) as quotas,
        Redraft(parent, *flags, spare=sum(add)) as cluster,
        ExitStack() as stack,
    ):
        for node in cluster.nodes:
            quotas.limit(node.process.pid)
        queues = Queues(pool, cluster, stack)
        began_s = until_s = time.monotonic()
        for count, length_s in steps:
            for _ in range(count):
                quotas.limit(cluster.join(len(cluster.nodes)).process.pid)
                queues.start_filling()
            until_s += length_s
            while time.monotonic() + SAMPLE_S < until_s:
                row = _row(cluster, queues.sample())
                samples.append({"s": round(time.monotonic() - began_s, 1)} | row)
                click.echo(f"{samples[-1]['s']:4.0f} s, {_line(row)}", err=True)
            last = [each["rates"] for each in samples[-SETTLED_SAMPLES:]]
            settled.append(_row(cluster, {name: mean(each[name] for each in last) for name in last[0]}))
        click.echo("\n".join(map(_line, settled)))
        parameters = {"load": load, "seconds": seconds, "share": share}
        document = {"machine": machine.facts(parent), "parameters": parameters}
        write_json(json_path, document | {"results": settled, "samples": samples})
        queues.finish()


def _row(cluster: Redraft, rates: dict[str, float]) -> dict[str, Any]:
    return {"machines": len(cluster.nodes), "rps": sum(rates.values()), "rates": rates}


def _line(row: dict[str, Any]) -> str:
    rates = ", ".join(f"{name} {short_rate(rate)}" for name, rate in row["rates"].items())
    return f"{row['machines']} machines: {rates}"


if __name__ == "__main__":
    main()

"""`python -m benchmarks.growth`: throughput while machines join a saturated cluster, with no other command.

Plain clients keep three machines busy, each of which has a CPU quota.  More machines then join in steps, and
get clients of their own as soon as they serve, as they would behind a load balancer.  Any error ends the run.
"""

from __future__ import annotations

import tempfile
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import mean
from typing import Final

import click
import redis

from benchmarks import machine
from benchmarks.cgroups import CpuQuotas
from benchmarks.load import Rate, timed_load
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


class Clients:
    """The clients of every machine that serves, which run until `end_s`."""

    def __init__(self, pool: ThreadPoolExecutor, load: Load, clients: int, end_s: float) -> None:
        self._pool, self._load, self._end_s = pool, load, end_s
        self._options = [*OPTIONS, "-c", str(clients)]
        self._runs: dict[Machine, Future[Rate]] = {}

    def __len__(self) -> int:
        return len(self._runs)

    def start_at(self, machines: list[Machine]) -> None:
        """Start clients at the machines that have become ready."""
        for each in machines:
            each.process.check()
            with suppress(redis.ConnectionError, redis.BusyLoadingError):
                if each not in self._runs and each.report().ready:
                    seconds = round(self._end_s - time.monotonic()) + SAMPLE_S
                    arguments = each.node.port, self._options, self._load.words, seconds
                    self._runs[each] = self._pool.submit(timed_load, *arguments)

    def commands(self) -> int:
        """Return how many of their commands the machines have answered.  Raise if a client has failed."""
        total, name = 0, f"cmdstat_{self._load.words[0].lower()}"
        for each, run in self._runs.items():
            if run.done():
                run.result()
            with each.client() as client:
                total += client.info("commandstats").get(name, {}).get("calls", 0)
        return total

    def finish(self) -> None:
        """Wait for all clients, and raise if any has failed."""
        for run in self._runs.values():
            run.result()


@click.command(context_settings={"show_default": True})
@click.option("--load", type=click.Choice(list(PLAIN_LOADS)), default="SET")
@click.option("--add", default=[3, 6], multiple=True, help="The machines that join in a step.")
@click.option("--seconds", default=60, help="The length of a step.  The first has a third of it.")
@click.option("--share", default=0.1, help="Of a core, for each machine.")
@click.option("--clients", default=50, help="For each machine.")
@click.option("--checkout", type=Path, help="Run the server of another checkout, built in place.")
@click.option("--cgroup", type=Path, help="The parent of the quotas.  [default: this process's cgroup]")
@click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")
@click.option(
    "--json", "json_path", type=Path, help="Write the samples there, for `benchmarks.chart growth`."
)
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
    steps, samples, settled = [(0, seconds / 3), *((count, seconds) for count in add)], [], []
    with (
        ThreadPoolExecutor(NODES + sum(add)) as pool,
        CpuQuotas(share, cgroup) as quotas,
        SlowCluster(parent, quotas, NODES, 1, checkout) as cluster,
    ):
        cluster.slow_down()
        began_s = sampled_s = until_s = time.monotonic()
        load_at = Clients(pool, PLAIN_LOADS[load], clients, began_s + sum(length for _, length in steps))
        counted = 0
        for count, length_s in steps:
            for _ in range(count):
                cluster.start_joining()
            until_s += length_s
            while time.monotonic() + SAMPLE_S < until_s:
                load_at.start_at(cluster.machines)
                time.sleep(SAMPLE_S)
                before, counted, passed_s = counted, load_at.commands(), time.monotonic() - sampled_s
                sampled_s += passed_s
                rate, machines = (counted - before) / passed_s, len(cluster.machines)
                samples.append({"s": round(sampled_s - began_s, 1), "machines": machines, "rps": rate})
                serving = f"{len(load_at)} of {machines} machines serve"
                click.echo(f"{sampled_s - began_s:4.0f} s, {serving}: {short_rate(rate)}", err=True)
            rate = mean(each["rps"] for each in samples[-SETTLED_SAMPLES:])
            settled.append({"machines": len(cluster.machines), "rps": rate})
        load_at.finish()
    for each in settled:
        click.echo(f"{each['machines']} machines: {short_rate(each['rps'])}")
    parameters = {"load": load, "seconds": seconds, "share": share, "clients": clients}
    document = {"machine": machine.facts(parent), "parameters": parameters}
    write_json(json_path, document | {"results": settled, "samples": samples})


if __name__ == "__main__":
    main()

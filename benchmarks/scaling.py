"""`python -m benchmarks.scaling`: whether more machines serve more, for cluster clients and plain ones.

Every machine has a CPU quota, and the clients grow with the machines.  Valkey Cluster under the same quotas
is the control: it shows how much growth this method can show at all.  Needs root and Valkey 9's programs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import CpuQuotas
from benchmarks.load import LoadError, divided_load, timed_load
from benchmarks.options import dir_option, json_option, numbers
from benchmarks.results import short_rate, write_json
from benchmarks.systems import NODES, Redraft, System, ValkeyCluster
from benchmarks.workloads import GET, KEY, KEYS, SET
from tests.support.cluster.wait import DeadlineError

OPTIONS: Final = ("-d", "64", "-r", str(KEYS))
JOB: Final = (
    "local id=redis.call('incr',KEYS[1]) redis.call('hset',ARGV[1]..id,'data','x') "
    "redis.call('lpush',KEYS[2],id) return id"
)
FIRST: Final = "__rand_1st__"
SPREAD, GROWN = "spread", "grown"
SETTLE_S_MAX, SAMPLE_S = 10.0, 0.3


@dataclass(frozen=True)
class Load:
    """The commands that each client sends together.  In those of cluster clients, `{tag}` picks the node."""

    name: str
    words: Sequence[str]
    knows_slots: bool = False

    def __str__(self) -> str:
        return f"{'Cluster' if self.knows_slots else 'Plain'} clients: {self.name}"


LOADS: Final = (
    Load("SET", ["SET", "k:{tag}:__rand_int__", "__data__"], knows_slots=True),
    Load("GET", ["GET", "k:{tag}:__rand_int__"], knows_slots=True),
    Load("SET", SET.split()),
    Load("GET", GET.split()),
    Load("MGET of 5", ["MGET", *[KEY] * 5]),
    Load("MULTI of two keys", f"MULTI ; {SET} ; INCR o:__rand_int__ ; EXEC".split()),
    Load("MSET of 3", ["MSET", *[KEY, "__data__"] * 3]),
    Load("DEL of 10", ["DEL", *[KEY] * 10]),
    Load(
        "MULTI with a job and its queue",
        f"MULTI ; HSET j:{FIRST} data __data__ ; SADD queues a ; RPUSH queue {FIRST} ; EXEC".split(),
    ),
    Load("script with a job and its queue", ["EVAL", JOB, "2", "mail:id", "mail:waiting", "mail:job:"]),
)


@dataclass(frozen=True)
class Plan:
    """The options of `main`."""

    layout: str
    groups: int
    share: float
    clients: int
    seconds: int
    warmup: int
    only: tuple[str, ...]
    cgroup: Path | None
    parent: Path

    def includes(self, load: Load) -> bool:
        if load.knows_slots and self.layout == GROWN:
            return False  # The cluster mode of valkey-benchmark needs several fixed primaries.
        return not self.only or any(each in str(load) for each in self.only)


def _rate(plan: Plan, load: Load, system: System) -> float:
    """Warm up and measure on the same connections.  After clients hang up, new ones wait for admission."""
    entrances = system.entrances()
    clients = plan.clients * len(entrances)
    if load.knows_slots:
        options = [*OPTIONS, "-c", str(clients), "--cluster"]
        return timed_load(entrances[0], options, load.words, plan.seconds, plan.warmup).rps
    try:
        return divided_load(entrances, clients, OPTIONS, load.words, plan.seconds, plan.warmup).rps
    except LoadError as error:
        if plan.layout != GROWN:
            raise
        click.echo(f"{load} failed, and counts as 0: {error}", err=True)
        return 0.0


def _rates(plan: Plan, loads: list[Load], machines: int) -> Iterator[tuple[str, float]]:
    """Start the clusters of one size in turn, and yield the name and the rate of each row."""
    groups = 1 if plan.layout == GROWN and machines <= NODES else plan.groups * machines
    flags = ("--groups", str(groups)) if groups else ()
    with CpuQuotas(plan.share, plan.cgroup) as quotas, Redraft(plan.parent, *flags, size=machines) as cluster:
        if not groups:
            cluster.administer("slots", "spread")
        for node in cluster.nodes:
            quotas.limit(node.process.pid)
        for load in loads:
            with quotas.lifted(), suppress(DeadlineError):  # The last load has left work behind.
                cluster.wait_until_idle(SETTLE_S_MAX, SAMPLE_S)
            yield str(load), _rate(plan, load, cluster)
    if loads := [each for each in loads if each.knows_slots]:
        with CpuQuotas(plan.share, plan.cgroup) as quotas, ValkeyCluster(plan.parent, machines) as peer:
            for first in range(machines):
                quotas.limit(*(node.process.pid for node in peer.nodes[first::machines]))
            for load in loads:
                yield f"{peer.name}: {load.name}", _rate(plan, load, peer)


@click.command(context_settings={"show_default": True})
@click.option("--nodes", default="3,6,12", callback=numbers, help="The numbers of machines.")
@click.option(
    "--layout",
    type=click.Choice([SPREAD, GROWN]),
    default=SPREAD,
    help="Spread the slots over all nodes, or only if there are more than three nodes.",
)
@click.option("--groups", default=0, help="Start with this many groups for each machine, already spread.")
@click.option("--share", default=0.1, help="Of a core, for each machine.  0 means no quota.")
@click.option("--clients", default=50, help="For each machine.")
@click.option("--seconds", default=5, help="The length of each measurement.")
@click.option("--rounds", default=1, help="Report the medians of this many runs, each on new clusters.")
@click.option("--warmup", default=4, help="Seconds of each row first.")
@click.option("--only", multiple=True, help="Only the rows whose name contains this; repeatable.")
@click.option("--cgroup", type=Path, help="The parent of the quotas.  [default: this process's cgroup]")
@dir_option
@json_option
def main(nodes: list[int], rounds: int, json_path: Path | None, **options: Any) -> None:
    """Measure the throughput of clusters of several sizes."""
    plan = Plan(**options)
    if not (loads := list(filter(plan.includes, LOADS))):
        raise click.BadParameter(f"no row's name contains {' or '.join(plan.only)}", param_hint="--only")
    rates: dict[str, dict[int, list[float]]] = {}
    for size in nodes * rounds:
        for name, rate in _rates(plan, loads, size):
            rates.setdefault(name, {}).setdefault(size, []).append(rate)
            click.echo(f"{size} nodes, {name}: {short_rate(rate)}", err=True)
    table = Table("", *(f"{size} nodes" for size in nodes), "Last ÷ first", header_style="bold")
    for name, row in rates.items():
        medians = list(map(median, row.values()))
        table.add_row(
            name, *map(short_rate, medians), f"{medians[-1] / medians[0]:.2f}" if medians[0] else ""
        )
    machine.console().print(table)
    results = [
        {"case": name, "size": f"{size} nodes", "machines": size, "rps": median(each), "rounds": each}
        for name, row in rates.items()
        for size, each in row.items()
    ]
    parameters = {name: options[name] for name in ("layout", "groups", "share", "clients", "seconds")}
    write_json(
        json_path, {"machine": machine.facts(plan.parent), "parameters": parameters, "results": results}
    )


if __name__ == "__main__":
    main()

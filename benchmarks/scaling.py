"""`python -m benchmarks.scaling`: whether more machines serve more, for cluster clients and plain ones.

Every process has a CPU quota, and the clients grow with the processes.  Valkey Cluster under the same quotas
is the control: it shows how much growth this method can show at all.  Needs root and Valkey 9's programs.
"""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any, Final

import click
from rich.table import Table

from benchmarks import machine
from benchmarks.cgroups import CpuQuotas
from benchmarks.load import LoadError, Route, divided_load, timed_load
from benchmarks.programs import PROGRAMS, Program, running
from benchmarks.results import short_rate, write_json
from benchmarks.slow_machines import SlowCluster, SlowValkeyCluster
from benchmarks.systems import NODES
from benchmarks.workloads import GET, KEY, KEYS, SET
from tests.support import resources

OPTIONS: Final = ("-d", "64", "-r", str(KEYS))
ENQUEUE: Final = (
    "local id=redis.call('incr',KEYS[1]) redis.call('lpush',KEYS[2],id) "
    "redis.call('ltrim',KEYS[2],0,99) return id"
)
JOB: Final = (
    "local id=redis.call('incr',KEYS[1]) redis.call('hset',ARGV[1]..id,'data','x') "
    "redis.call('lpush',KEYS[2],id) return id"
)
PEEK: Final = "return {redis.call('get',KEYS[1]),redis.call('lindex',KEYS[2],0)}"
FIRST: Final = "__rand_1st__"
QUEUES: Final = 12
QUEUE_PROGRAMS: Final = ("BullMQ", "Celery")
SPREADING_S_PER_NODE: Final = 15
SPREAD, CHOSEN, GROWN = "spread", "controller", "grown"


@dataclass(frozen=True)
class Load:
    """The commands that each client sends together.  In those of cluster clients, `{tag}` picks the node."""

    name: str
    words: Sequence[str]
    knows_slots: bool = False
    spreads: bool = False
    """Whether the load makes the controller spread the slots, for which its warm-up must allow."""

    def __str__(self) -> str:
        return f"{'Cluster' if self.knows_slots else 'Plain'} clients: {self.name}"


def _on_tag(script: str, tag: str) -> list[str]:
    return ["EVAL", script, "2", f"{{{tag}}}:id", f"{{{tag}}}:waiting"]


LOADS: Final = (
    Load("SET", ["SET", "k:{tag}:__rand_int__", "__data__"], knows_slots=True),
    Load("GET", ["GET", "k:{tag}:__rand_int__"], knows_slots=True),
    Load("script on one tag", _on_tag(ENQUEUE, "tag"), knows_slots=True),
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
    # The loads share a cluster, so these come last.  The others would inherit their layout.
    Load("script on one tag", _on_tag(ENQUEUE, FIRST), spreads=True),
    Load("script that only reads", _on_tag(PEEK, FIRST)),
)


@dataclass(frozen=True)
class Size:
    machines: int
    processes: int

    def __str__(self) -> str:
        return f"{self.machines} nodes" if self.processes == 1 else f"{self.machines} x {self.processes}"


@dataclass(frozen=True)
class Plan:
    """The options of `main`."""

    layout: str
    groups: int
    share: float
    clients: int
    seconds: int
    warmup: int | None
    only: tuple[str, ...]
    queues: bool
    control: bool
    checkout: Path | None
    cgroup: Path | None
    parent: Path

    @property
    def warmup_s(self) -> int:
        return self.warmup or (10 if self.layout == CHOSEN else 4)

    def includes(self, row: str) -> bool:
        return not self.only or any(each in row for each in self.only)


def _rate_of_load(plan: Plan, load: Load, entrances: Sequence[Route], clients: int) -> float:
    """Warm up and measure on the same connections.  After clients hang up, new ones wait for admission."""
    warmup_s = plan.warmup_s
    if load.knows_slots:
        options = [*OPTIONS, "-c", str(clients), "--cluster"]
        return timed_load(entrances[0], options, load.words, plan.seconds, warmup_s).rps
    if load.spreads and plan.layout == CHOSEN and not plan.warmup:
        warmup_s += SPREADING_S_PER_NODE * max(0, len(entrances) - NODES)
    try:
        return divided_load(entrances, clients, OPTIONS, load.words, plan.seconds, warmup_s).rps
    except LoadError as error:
        if plan.layout != GROWN:
            raise
        click.echo(f"{load} failed, and counts as 0: {error}", err=True)
        return 0.0


def _rate_of_queues(plan: Plan, program: Program, cluster: SlowCluster) -> float:
    """Run QUEUES queues, each with a producer and a worker, and return their total jobs per second."""
    entrances = itertools.cycle(cluster.entrances)
    with ExitStack() as stack, ThreadPoolExecutor(QUEUES) as pool:
        queues = [
            stack.enter_context(running(program, cluster, [next(entrances)], f"{{jobs{number}}}"))
            for number in range(QUEUES)
        ]
        cluster.slow_down()

        def rate_of(seconds: int) -> float:
            return sum(pool.map(lambda queue: queue.count_jobs(seconds)[1][0], queues)) / seconds

        rate_of(plan.warmup_s)
        return rate_of(plan.seconds)


@contextmanager
def _cluster(plan: Plan, size: Size) -> Iterator[SlowCluster]:
    groups = 1 if plan.layout == GROWN and size.machines <= NODES else plan.groups * size.machines
    flags = ("--groups", str(groups)) if groups else ()
    with (
        CpuQuotas(plan.share, plan.cgroup) as quotas,
        SlowCluster(plan.parent, quotas, size.machines, size.processes, plan.checkout, *flags) as cluster,
    ):
        if plan.layout != CHOSEN and not groups:
            cluster.spread()
        yield cluster


def _rates(plan: Plan, size: Size) -> Iterator[tuple[str, float]]:
    """Start the clusters of one size in turn, and yield the name and the rate of each row."""
    clients = plan.clients * size.machines * (size.processes if plan.share else 1)
    loads = [each for each in LOADS if plan.includes(str(each)) and not plan.queues]
    if plan.layout != SPREAD:  # The cluster mode of valkey-benchmark needs several fixed primaries.
        loads = [each for each in loads if not each.knows_slots]
    if plan.layout == GROWN:
        loads = [each for each in loads if "{" not in "".join(each.words[2:])]  # They have no hash tags.
    if loads:
        with _cluster(plan, size) as cluster:
            cluster.slow_down()
            for load in loads:
                cluster.settle()
                yield str(load), _rate_of_load(plan, load, cluster.entrances, clients)
    for program in PROGRAMS if plan.queues else ():
        if program.name in QUEUE_PROGRAMS and plan.includes(program.name):
            with _cluster(plan, size) as cluster:
                yield f"{QUEUES} queues of {program}", _rate_of_queues(plan, program, cluster)
    if plan.control and size.processes == 1 and (loads := [each for each in loads if each.knows_slots]):
        with (
            CpuQuotas(plan.share, plan.cgroup) as quotas,
            SlowValkeyCluster(plan.parent, quotas, size.machines) as peer,
        ):
            peer.slow_down()
            for load in loads:
                yield f"{peer.name}: {load.name}", _rate_of_load(plan, load, peer.entrances, clients)


def _numbers(_context: click.Context, _option: click.Parameter, text: str) -> list[int]:
    return [click.IntRange(1)(each) for each in text.split(",")]


@click.command(context_settings={"show_default": True})
@click.option("--nodes", default="3,6,12", callback=_numbers, help="The numbers of machines.")
@click.option("--processes", default="1", callback=_numbers, help="The numbers of processes on each.")
@click.option(
    "--layout",
    type=click.Choice([SPREAD, CHOSEN, GROWN]),
    default=SPREAD,
    help="Spread the slots first, leave that to the controller, or spread them only beyond three nodes.",
)
@click.option("--groups", default=0, help="Start with this many groups for each machine, already spread.")
@click.option("--share", default=0.1, help="Of a core, for each process.  0 means no quota.")
@click.option("--clients", default=50, help="For each quota, or without quotas for each machine.")
@click.option("--seconds", default=5, help="The length of each measurement.")
@click.option("--rounds", default=1, help="Report the medians of this many runs, each on new clusters.")
@click.option("--warmup", type=int, help="Seconds of each row first.  [default: 4, or 10 for the controller]")
@click.option("--only", multiple=True, help="Only the rows whose name contains this; repeatable.")
@click.option("--queues", is_flag=True, help=f"Run {QUEUES} queues of BullMQ and of Celery instead.")
@click.option("--control/--no-control", default=True, help="Run cluster clients on Valkey Cluster too.")
@click.option("--checkout", type=Path, help="Run the server of another checkout, built in place.")
@click.option("--cgroup", type=Path, help="The parent of the quotas.  [default: this process's cgroup]")
@click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")
@click.option("--json", "json_path", type=Path, help="Write everything measured there.")
def main(nodes: list[int], processes: list[int], rounds: int, json_path: Path | None, **options: Any) -> None:
    """Measure the throughput of clusters of several sizes."""
    plan, sizes = Plan(**options), list(itertools.starmap(Size, itertools.product(nodes, processes)))
    resources.raise_open_files()
    rates: dict[str, dict[Size, list[float]]] = {}
    for size in sizes * rounds:
        for name, rate in _rates(plan, size):
            rates.setdefault(name, {}).setdefault(size, []).append(rate)
            click.echo(f"{size}, {name}: {short_rate(rate)}", err=True)
    if not rates:
        raise click.BadParameter(f"no row's name contains {' or '.join(plan.only)}", param_hint="--only")
    table = Table("", *map(str, sizes), "Last ÷ first", header_style="bold")
    for name, row in rates.items():
        measured = list(map(median, row.values()))
        cells = [short_rate(median(row[size])) if size in row else "" for size in sizes]
        table.add_row(name, *cells, f"{measured[-1] / measured[0]:.2f}" if measured[0] else "")
    machine.console().print(table)
    results = [
        {"case": name, "size": str(size), **asdict(size), "rps": median(each), "rounds": each}
        for name, row in rates.items()
        for size, each in row.items()
    ]
    parameters = {name: options[name] for name in ("layout", "groups", "share", "clients", "seconds")}
    write_json(
        json_path, {"machine": machine.facts(plan.parent), "parameters": parameters, "results": results}
    )


if __name__ == "__main__":
    main()

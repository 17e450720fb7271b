"""`python -m benchmarks.counted`: the Python calls, entries, messages and syncs of an operation.

The clusters run in virtual time (`benchmarks.lockstep`), so the counts are the same on every machine.
"""

from __future__ import annotations

import itertools
import resource
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from types import CodeType

import click

from benchmarks.lockstep import PACKAGE, Lockstep
from benchmarks.results import write_json
from redraft.accel.scan import key_slot
from redraft.node.runtime.questions import topology_question
from redraft.topology.state import Place
from tests.support.node.cluster_in_memory import Cluster

WARMUP_MS = 10
VALUE = "x" * 64
SCRIPT = "redis.call('set',KEYS[1],redis.call('incr',KEYS[2]))"
# Each load makes the commands of one operation from random keys.  With three groups, {b} and {c} differ.
LOADS: dict[str, Callable[[Callable[[], str]], list[str]]] = {
    "set": lambda key: [f"SET {key()} {VALUE}"],
    "get": lambda key: [f"GET {key()}"],
    "pair": lambda key: [f"SET {{b}}{key()} {VALUE}", f"INCR {{c}}{key()}"],
    "multi": lambda key: ["MULTI", *LOADS["pair"](key), "EXEC"],
    "job": lambda key: [
        "MULTI", f"HSET {key()} data {VALUE}", "SADD queues a", "RPUSH queue 1", "LPOP queue", "EXEC"
    ],
    "script": lambda key: [f"EVAL {SCRIPT} 2 {{b}}{key()} {{c}}{key()}"],
    "tagged": lambda key: [f"EVAL {SCRIPT} 2 {{{(tag := key())}}}a {{{tag}}}b"],
    "lock": lambda key: [f"SET {(name := key())} owner NX PX 30000", f"DEL {name}"],
    "mset": lambda key: ["MSET" + "".join(f" {key()} {VALUE}" for _ in range(10))],
    "mget": lambda key: ["MGET" + "".join(f" {key()}" for _ in range(10))],
    "del": lambda key: ["DEL" + "".join(f" {key()}" for _ in range(10))],
}  # fmt: skip
MEASURES = ("calls", "messages", "forwards", "sends", "syncs")


@dataclass(frozen=True)
class Case:
    """A cluster and its load.  The options of `main` describe the fields."""

    load: str = "set"
    clients: str = "one-node"
    connections: int = 50
    leaders: str = "spread"
    groups: int = 0
    nodes: int = 3


@dataclass
class Work:
    """What the nodes have done, divided by the operations of the whole cluster."""

    total: dict[str, float]
    busiest: dict[str, float]
    """The highest count of any node, for each measure."""
    functions: dict[CodeType, float]


def count(case: Case, duration_ms: float = 40) -> Work:
    """Start a cluster, warm it up, and count its work for some virtual time."""
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with Lockstep(Cluster(size=case.nodes, groups=case.groups or case.nodes)) as world:
        _elect(world, together=case.leaders == "together")
        _connect(world, case)
        world.counts_calls = True
        world.run(WARMUP_MS)
        cores = world.cores.values()
        for core in cores:
            core.begin_counting(WARMUP_MS)
        entries_before = _entries(world.cluster)
        world.run(duration_ms)
        total = sum((core.counts for core in cores), Counter[str]())
        total["entries"] = _entries(world.cluster) - entries_before
    operations = total["operations"]
    calls = sum((core.calls for core in cores), Counter[CodeType]())
    return Work(
        {name: total[name] / operations for name in (*MEASURES, "entries")},
        {name: max(core.counts[name] for core in cores) / operations for name in MEASURES},
        {code: times / operations for code, times in calls.items()},
    )


def _elect(world: Lockstep, *, together: bool) -> None:
    cluster, first = world.cluster, world.cluster.nodes[1]
    world.run_until(lambda: all(node.ready for node in cluster.nodes.values()))
    places = {each.group_id: sorted(each.voters) if together else each.voters for each in first.api.groups}
    if together:
        for group, voters in places.items():
            first.requests.submit(topology_question(Place(group, tuple(voters)), lambda _reply: None))
    world.run_until(lambda: all(cluster.leader(group) == voters[0] for group, voters in places.items()))
    world.run(600)


def _connect(world: Lockstep, case: Case) -> None:
    def key(prefix: str) -> str:
        return f"{prefix}k:{world.rng.randrange(100_000)}"

    for number in [1] if case.clients == "one-node" else world.cores:
        prefix = _tag_led_by(world.cluster, number) if case.clients == "cluster" else ""
        for _ in range(case.connections):
            world.cores[number].connect(partial(LOADS[case.load], partial(key, prefix)))


def _tag_led_by(cluster: Cluster, number: int) -> str:
    node = cluster.nodes[number]
    for tag in range(100_000):
        if node.leaders.leads(node.api.group_of_slot[key_slot(b"%d" % tag)]):
            return f"{{{tag}}}"
    raise click.UsageError(f"Node {number} leads no group, so it can't have cluster clients.")


def _entries(cluster: Cluster) -> int:
    groups = [each.group_id for each in cluster.nodes[1].api.groups]
    return sum(cluster.nodes[cluster.leader(group)].replicas[group].raft.last_index for group in groups)


def _show_profile(work: Work, lines: int) -> None:
    files, functions = Counter[str](), Counter[str]()
    for code, calls in work.functions.items():
        file = code.co_filename.removeprefix(PACKAGE)
        files.update({file: calls})
        functions.update({f"{file}: {code.co_qualname}": calls})
    for name, calls in files.most_common(lines) + functions.most_common(lines):
        click.echo(f"{calls:10.1f} {name}")


def _several(name: str, kind: click.ParamType, meaning: str) -> Callable[..., Callable[..., None]]:
    """Return the option for a field of `Case`, whose values are separated by commas."""
    return click.option(
        f"--{name}",
        default=str(getattr(Case, name)),
        callback=lambda context, option, text: [kind(each, option, context) for each in text.split(",")],
        help=meaning,
    )


@click.command(context_settings={"show_default": True})
@_several("load", click.Choice(list(LOADS)), f"The operation: {', '.join(LOADS)}.")
@_several(
    "clients",
    click.Choice(["one-node", "plain", "cluster"]),
    "one-node: plain clients at node 1.  plain, cluster: clients of that kind at every node.",
)
@_several("connections", click.IntRange(1), "The clients of each node that has any.")
@_several("leaders", click.Choice(["spread", "together"]), "spread, or together at the lowest node.")
@_several("groups", click.IntRange(0), "The number of groups, or 0 for one per node.")
@_several("nodes", click.IntRange(1), "The number of nodes.")
@click.option("--ms", default=40.0, help="The virtual time to count.")
@click.option("--profile", default=0, help="List this many files and functions with the most calls.")
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write the counts there.")
def main(ms: float, profile: int, json_path: Path | None, **values: list[str | int]) -> None:
    """Count the work per operation in every combination of the options, as in `--nodes 3,24`."""
    fields = list(asdict(Case()))
    click.echo(f"{'':48}{'all nodes':<54}{'the busiest node'}")
    headings = "".join(f"{name:>9}" for name in (*MEASURES, "entries", *MEASURES))
    click.echo(f"{'load clients connections leaders groups nodes':45}{headings}")
    rows = []
    for combination in itertools.product(*(values[name] for name in fields)):
        case = Case(*combination)
        work = count(case, ms)
        figures = "".join(
            f" {each:8.{1 if each >= 100 else 4}f}" for each in (*work.total.values(), *work.busiest.values())
        )
        click.echo(f"{' '.join(map(str, combination)):45}{figures}")
        _show_profile(work, profile)
        rows.append(asdict(case) | {"total": work.total, "busiest": work.busiest})
    write_json(json_path, {"results": rows})


if __name__ == "__main__":
    main()

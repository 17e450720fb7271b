"""`python -m benchmarks.placement`: what it costs programs to use the node in their own zone.

Each program has an instance in every zone.  It runs once with each instance at its own node, and once with
all of them at the leader.  An error reply, an instance without work or a change of leader fails the run.

Needs what `benchmarks.programs` needs, and Sidekiq.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from benchmarks import machine
from benchmarks.load import LoadError, Route
from benchmarks.paired import Contender, DefaultCluster, Valkey, open_zones, zone_options
from benchmarks.programs import POLL_S, PROGRAMS, Program, running
from benchmarks.results import write_json
from benchmarks.systems import NODES
from tests.support.cluster.processes import DiedError

SIDEKIQ: Final = "./benchmarks/jobs/with_sidekiq.rb"
REDIS_PY: Final = "python -m benchmarks.jobs.with_redis_py"
BY_NAME: Final = {
    program.name: program
    for program in (
        *(each for each in PROGRAMS if each.key),
        Program("Sidekiq", f"ruby {SIDEKIQ}", f"sidekiq --require {SIDEKIQ}", "queue:default"),
        Program("limiter", f"{REDIS_PY} limit", "", "limit", can_wait=True),
        Program("lock", f"{REDIS_PY} lock", "", "lock", can_wait=True),
    )
}
OWN, LEADER = "own node", "leader"
SETTLE_S: Final = 0.4
"""The time in which the workers catch up with what was added while some of them were starting."""


@dataclass
class Row:
    """A program's jobs per second, and how many of the jobs each instance added and did."""

    rps: float = 0.0
    added: list[int] = field(default_factory=list)
    done: list[int] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        added, done = (
            " ".join(f"{count / (sum(counts) or 1):4.0%}" for count in counts)
            for counts in (self.added, self.done)
        )
        return f"{self.rps:7.1f}/s   added {added}   done {done}   {'; '.join(self.failures)}".rstrip()


def measure(program: Program, system: Contender, routes: Sequence[Route], seconds: float) -> Row:
    """Run a program on an emptied system."""
    with system.client() as client:
        client.flushall()
    known = error_replies(system)
    try:
        with running(program, system, routes) as started:
            started.count_jobs(SETTLE_S)
            # While they connect, libraries try commands that only some servers have.
            known["ERR"] = error_replies(system)["ERR"]
            started.count_jobs(POLL_S)  # This takes the jobs that ended while the nodes were asked.
            added, done = started.count_jobs(seconds)
        row = Row(sum(done) / seconds, added, done)
    except (LoadError, DiedError) as error:
        row = Row(failures=[str(error)])
    row.failures += [f"{count} {code}" for code, count in (error_replies(system) - known).items()]
    return row


def measure_cluster(program: Program, cluster: DefaultCluster, at: int | None, seconds: float) -> Row:
    """Run a program at one node, or at all, and check what happened meanwhile."""
    leaders = cluster.leaders()
    routes = [cluster.route(zone, at) for zone in range(cluster.nodes)]
    row = measure(program, cluster, routes, seconds)
    if 0 in row.added + row.done:
        row.failures.append("an instance starved")
    if cluster.leaders() != leaders:
        row.failures.append("a leader moved")
    return row


def error_replies(system: Contender) -> Counter[str]:
    """Count errors at the nodes, because libraries retry silently.  NOSCRIPT only asks for a script."""
    errors: Counter[str] = Counter()
    for info in system.ask_each_process("INFO", "errorstats"):
        errors.update({name.removeprefix("errorstat_"): each["count"] for name, each in info.items()})
    del errors["NOSCRIPT"]
    return errors


def compare(program: Program, cluster: DefaultCluster, peers: list[Valkey], seconds: float) -> dict[str, Row]:
    """Measure and print a program's rows."""
    leader = cluster.leader_of(program.key)
    rows = {
        name: measure_cluster(program, cluster, at, seconds) for name, at in ((OWN, None), (LEADER, leader))
    }
    for peer in peers:
        if program.can_wait or not peer.after_writes:
            routes = [peer.route(zone) for zone in range(cluster.nodes)]
            rows[peer.name] = measure(program, peer, routes, seconds)
    ratios = [
        f"{rows[OWN].rps / row.rps:.2f} of {name}" for name, row in rows.items() if name != OWN and row.rps
    ]
    click.echo(f"{program}: {'; '.join(ratios)} (zone {leader + 1} leads)")
    for name in (OWN, LEADER, *(peer.name for peer in peers)):
        click.echo(f"  {name:18} {rows.get(name, 'not measured: the program cannot send WAIT')}")
    return rows


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(BY_NAME), case_sensitive=False))
@click.option("--seconds", default=3.0, type=click.FloatRange(0.1), show_default=True, help="Of each row.")
@click.option("--nodes", default=NODES, type=click.IntRange(NODES, 9), help="Each has a zone of its own.")
@click.option("--groups", type=click.IntRange(1), help="Divide the keys among this many groups.")
@click.option("--spread", is_flag=True, help="Spread keys and leaders over the nodes.")
@click.option("--processes", type=click.IntRange(1), help="Run each node with this option.")
@click.option("--valkey", is_flag=True, help="Also a durable Valkey, alone and with WAIT for a replica.")
@click.option(
    "--checkout",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Run the server of another checkout, built in place.",
)
@click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")
@click.option("--json", "json_path", type=Path, help="Write everything measured there.")
@zone_options
def main(
    names: tuple[str, ...],
    seconds: float,
    nodes: int,
    groups: int | None,
    spread: bool,
    processes: int | None,
    valkey: bool,
    checkout: Path | None,
    parent: Path,
    json_path: Path | None,
    **network: Any,
) -> None:
    flags = ["--groups", str(groups or nodes)] if groups or spread else []
    flags += ["--controller-layout", "fixed"] if spread else []
    with open_zones(**network, count=nodes) as zones, ExitStack() as stack:
        cluster = DefaultCluster(
            parent, zones, flags=flags, checkout=checkout, nodes=nodes, processes=processes
        )
        stack.enter_context(cluster).pin_leaders(spread=spread)
        peers = [stack.enter_context(Valkey(parent, zones, replicas)) for replicas in (0, 2) if valkey]
        version = cluster.ask_each_process("INFO", "server")[0]["redraft_version"]
        click.echo(
            f"redraft {version}; {zones.name}; node IDs of the leaders: {[*cluster.leaders().values()]}"
        )
        results = [
            {"case": name, "clients_at": place, **asdict(row)}
            for name in names or BY_NAME
            for place, row in compare(BY_NAME[name], cluster, peers, seconds).items()
        ]
    if json_path:
        parameters = {"seconds": seconds, "nodes": nodes, "processes": processes, "flags": flags}
        parameters |= {"network": zones.name, "version": version}
        write_json(
            json_path, {"machine": machine.facts(parent), "parameters": parameters, "results": results}
        )
    if failed := [f"{row['case']} ({row['clients_at']})" for row in results if row["failures"]]:
        raise click.ClickException(f"These rows failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()

"""Paired rounds: redraft and a durable Valkey run side by side, and are asked one after the other.

The order within each round is random, so that neither a drift of the machine nor the aftermath of another
system's run favours anybody.  Every system has a plain port and a TLS port.

In zones, every zone has a node and clients, and the first has redraft's leader and Valkey's primary.
On loopback, all clients use the first node.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from benchmarks import machine
from benchmarks.load import Rate
from benchmarks.options import dir_option, json_option
from benchmarks.results import Case, Results, write_json
from benchmarks.systems import DEFAULT, LOCAL_READS, Redraft, System, Valkey
from benchmarks.zones import LOOPBACK, Zones

LOCAL: Final = "local reads"


@dataclass(frozen=True)
class Plan:
    """The options that all paired benchmarks have."""

    rounds: int
    seconds: int
    only: str
    groups: tuple[int, ...]
    json_path: Path | None
    parent: Path
    local_reads: bool = False


def plan_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of a `Plan` to a command."""
    for option in (
        dir_option,
        json_option,
        click.option("--groups", type=int, multiple=True, help="Also a cluster with this fixed number."),
        click.option("--local-reads", is_flag=True, help="Also a cluster with local reads."),
        click.option("--only", default="", help="Only the rows whose name contains this."),
        click.option("--seconds", default=1, show_default=True, help="The length of each measurement."),
        click.option("--rounds", default=3, show_default=True, help="Figures are medians over the rounds."),
    ):
        command = option(command)
    return command


@contextmanager
def side_by_side(plan: Plan, *more: System, zones: Zones = LOOPBACK) -> Iterator[list[System]]:
    """Start the peer, the default cluster, what the plan asks for, and `more`."""
    systems: list[System] = [Valkey(plan.parent, zones)]
    clusters = {DEFAULT: (), **{f"--groups {count}": ("--groups", str(count)) for count in plan.groups}}
    if plan.local_reads:
        clusters[LOCAL] = LOCAL_READS
    for name, flags in clusters.items():
        systems.append(Redraft(plan.parent, *flags, name=name, zones=zones, tls=True))
    with ExitStack() as stack:
        started = [stack.enter_context(system) for system in (*systems, *more)]
        pinned = {}
        for system in started:
            if isinstance(system, Redraft) and zones is not LOOPBACK:
                system.pin_leaders()
                pinned[system] = system.leaders()
        yield started
        for cluster, leaders in pinned.items():
            if cluster.leaders() != leaders:
                raise click.ClickException(
                    f"A leader of {cluster.name!r} moved, so its ratios are unreliable."
                )


def chosen(plan: Plan, cases: Sequence[Case]) -> list[Case]:
    """The cases that `--only` names."""
    found = [case for case in cases if plan.only in str(case)]
    if not found:
        raise click.BadParameter(f"no row's name contains {plan.only!r}", param_hint="--only")
    return found


def run_rounds(plan: Plan, results: Results, case: Case, loads: dict[str, Callable[[int], Rate]]) -> None:
    """Measure one case.  `loads` has, by the name of each system, what runs it there for so many seconds."""
    for _ in range(plan.rounds):
        rates = {name: loads[name](plan.seconds) for name in random.sample(list(loads), len(loads))}
        for name in loads:
            results.add(case, name, rates[name])
    click.echo(f"{case}: {results.ratio(case, DEFAULT):.2f}", err=True)


def report(plan: Plan, results: Results, zones: Zones = LOOPBACK, **more: object) -> None:
    """Print the facts of the machine and the table, and write the JSON file, which also gets `more`."""
    console, facts = machine.console(), machine.facts(plan.parent)
    console.print(f"{facts['cpu']}; {facts['disk']}; {facts['valkey-server']}", highlight=False)
    console.print(f"Network: {zones.name}", highlight=False)
    console.print(results.ratio_table(f"Ratios, medians of {plan.rounds} rounds"))
    parameters = {"rounds": plan.rounds, "seconds": plan.seconds, "network": zones.name}
    write_json(plan.json_path, results.document(facts, dict(parameters)) | more)

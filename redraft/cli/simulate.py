"""`redraft simulate`: runs simulated clusters, each from a seed, and checks the guarantees.

With --mutations it tests the simulator itself: it injects known bugs, each in the scenario that provokes it.

The exit code is 0 if all seeds pass and all mutations and rare states are found, otherwise 1.
"""

from __future__ import annotations

import itertools
import os
import re
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack

import click
from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from redraft.base.apply_format import GROUPS_MAX, NODES_MAX
from redraft.base.plurals import counted, plural
from redraft.simulation.campaign import (
    RARE_STATE_SEEDS,
    Failure,
    Search,
    Subject,
    Totals,
    Way,
    detect,
    execute,
    make_run,
    run_seeds,
)
from redraft.simulation.mutations.catalog import FOUND_BY, MUTATIONS, mutated
from redraft.simulation.runs.large_run import ZONES, GrowingRun, LargeRun, Phase
from redraft.simulation.runs.random_run import STEPS, Kind, RunOptions
from redraft.simulation.runs.run import Run
from redraft.simulation.scenarios.stage import SCENARIOS

SEEDS = "1-200"
FAILED = 1
SMALL_MAX = 64
"""The maximum number of nodes, and of groups, in a simulation with random faults."""
LARGE_NODES, LARGE_GROUPS = 100, 4000


@click.command()
@click.option("--seeds", metavar="FROM-TO", help=f"The range of seeds to run.  [default: {SEEDS}]")
@click.option("--seed", type=int, metavar="N", help="Run one seed only.")
@click.option("--trace", is_flag=True, help="With --seed: print every event.")
@click.option("--overnight", is_flag=True, help="Run seeds from FROM on until one fails, or until Ctrl-C.")
@click.option(
    "--way",
    type=click.Choice([way.value for way in Way]),
    help="Search in one way only. A sweep of one --scenario tries every fault at every point.  "
    "[default: each seed picks one]",
)
@click.option("--nodes", type=click.IntRange(1), metavar="N", help="The number of nodes.  [default: 3 to 7]")
@click.option(
    "--groups", type=click.IntRange(1), metavar="G", help="The number of Raft groups.  [default: 1 to 3]"
)
@click.option(
    "--large",
    is_flag=True,
    help=f"Measure one large cluster (by default {LARGE_NODES} nodes and {LARGE_GROUPS} groups) as it loses "
    "a zone, grows by a third and goes through a rolling restart, and one that "
    "grows from three nodes and shrinks again.",
)
@click.option(
    "--steps",
    type=click.IntRange(1),
    default=STEPS,
    show_default=True,
    metavar="M",
    help="The number of events before fault injection ends.",
)
@click.option(
    "--busy",
    is_flag=True,
    help="Run only the scenario with busy nodes and a reliable network, which checks availability.",
)
@click.option(
    "--transactions",
    is_flag=True,
    help="Run only scenarios with transactions across groups, injecting faults at each of their steps.",
)
@click.option("--scripts", is_flag=True, help="Like --transactions, but most transactions are Lua scripts.")
@click.option(
    "--races", is_flag=True, help="Like --transactions, but with commands of many kinds on few keys."
)
@click.option("--changes", is_flag=True, help="Run scenarios with change streams whose slots keep moving.")
@click.option(
    "--queues", is_flag=True, help="Run scenarios with blocking commands and transactions on their keys."
)
@click.option(
    "--search", is_flag=True, help="Run scenarios with search indexes, queries and changing documents."
)
@click.option("--caches", is_flag=True, help="Run scenarios with tracking clients, eviction and databases.")
@click.option(
    "--long",
    "long_operations",
    is_flag=True,
    help="Run scenarios without faults, in which slow snapshots and migrations must finish while clients "
    "write.",
)
@click.option("--local-reads", is_flag=True, help="Set read_mode to local in every run, not only in a third.")
@click.option(
    "--scenario", type=click.Choice(list(SCENARIOS)), metavar="NAME", help="Run a directed scenario instead."
)
@click.option(
    "--mutations",
    type=click.IntRange(1),
    metavar="ROUNDS",
    help="Inject each known bug into its scenario, with ROUNDS seeds, and count how often it is found.",
)
@click.option(
    "--mutation",
    "names",
    multiple=True,
    type=click.Choice(list(MUTATIONS)),
    metavar="NAME",
    help="With --mutations or --seed: inject this bug. Can be repeated.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    metavar="N",
    help="The number of processes.  [default: the number of CPUs]",
)
def simulate(
    seeds: str | None,
    seed: int | None,
    trace: bool,
    overnight: bool,
    way: str | None,
    nodes: int | None,
    groups: int | None,
    large: bool,
    steps: int,
    busy: bool,
    transactions: bool,
    scripts: bool,
    races: bool,
    changes: bool,
    queues: bool,
    search: bool,
    caches: bool,
    long_operations: bool,
    local_reads: bool,
    scenario: str | None,
    mutations: int | None,
    names: tuple[str, ...],
    jobs: int | None,
) -> int:
    """Test simulated clusters with injected faults.

    Clocks, networks and disks are simulated, and each run is determined by its seed. The invariants of Raft
    and of the log are checked after every step. At the end, the cluster must recover in time, all replicas
    must be equal, and the replies to clients must be linearizable. Exits with 1 at the first failing seed.
    """
    if large:
        return _measure_large(1 if seed is None else seed, nodes or LARGE_NODES, groups or LARGE_GROUPS)
    if max(nodes or 0, groups or 0) > SMALL_MAX:
        raise click.UsageError(f"More than {SMALL_MAX} nodes or groups need --large.")
    flags = {
        Kind.BUSY: busy,
        Kind.SCRIPTS: scripts,
        Kind.TRANSACTIONS: transactions,
        Kind.RACES: races,
        Kind.CHANGES: changes,
        Kind.QUEUES: queues,
        Kind.SEARCH: search,
        Kind.CACHES: caches,
        Kind.LONG: long_operations,
    }
    sizes = RunOptions(nodes, groups, steps, next(filter(flags.get, flags), None), local_reads)
    options = (scenario or sizes) if way is None else _search(Way(way), scenario, sizes)
    if seed is not None:
        with ExitStack() as stack:
            for name in names:
                stack.enter_context(mutated(name))
            return _replay(seed, options, trace=trace)
    if trace:
        raise click.UsageError("--trace needs --seed: it prints a single run.")
    first, last = _range(seeds or SEEDS)
    processes = jobs or os.cpu_count() or 1
    if mutations is not None:
        chosen = names or tuple(MUTATIONS)
        found = _find_mutations(chosen, range(first, first + mutations), jobs=processes)
        return 0 if found else FAILED
    wanted: Iterable[int] = itertools.count(first) if overnight else range(first, last + 1)
    totals = _campaign(wanted, None if overnight else last - first + 1, options, processes)
    misses = options == RunOptions() and totals.seeds >= RARE_STATE_SEEDS and totals.missed_states
    if misses and not totals.failures:
        click.echo(f"{RARE_STATE_SEEDS} seeds or more must reach every rare state", err=True)
    return FAILED if totals.failures or misses else 0


def _search(way: Way, scenario: str | None, options: RunOptions) -> Subject:
    if scenario is not None and way is not Way.SWEEP:
        raise click.UsageError("--scenario goes only with --way sweep.")
    if scenario is not None and not SCENARIOS[scenario].is_swept:
        raise click.UsageError(f"{scenario} can't be swept: it is too long, or must not end halfway.")
    if options != RunOptions() and way is not Way.CLUSTER:
        raise click.UsageError("The options for sizes and workloads go only with --way cluster.")
    return Search(way, scenario) if options == RunOptions() else options


def _measure_large(seed: int, nodes: int, groups: int) -> int:
    """Simulate a large cluster, printing each phase as it ends because the run may take a long time."""
    nodes_max = NODES_MAX * 3 // 4
    if not ZONES <= nodes <= nodes_max or groups > GROUPS_MAX:
        raise click.UsageError(f"--large takes {ZONES} to {nodes_max} nodes, and up to {GROUPS_MAX} groups.")
    click.echo(f"{nodes} nodes in {ZONES} zones, {counted(groups, 'group')}, seed {seed}")
    LargeRun(seed, nodes, groups).execute(_show_phase)
    click.echo(
        f"from 3 nodes to {max(nodes, ZONES + 1)} and back, with the groups that the controller chooses"
    )
    GrowingRun(seed, max(nodes, ZONES + 1)).execute(_show_phase)
    click.echo("no invariant was broken, all replicas are equal, and the history is linearizable")
    return 0


def _show_phase(phase: Phase) -> None:
    click.echo(
        f"{phase.name}: at rest after {phase.seconds:.1f} s,"
        f" groups without a leader for {phase.leaderless_s:.1f} s\n"
        f"  {phase.moves} moves (at least {phase.fewest_moves}), {phase.entries} entries of the topology;"
        f" then {phase.nodes} nodes with {phase.replicas[0]} to {phase.replicas[1]} replicas"
        f" of {counted(phase.groups, 'group')}\n"
        f"  messages per node and second: {phase.messages[0]:.0f}, at the busiest {phase.messages[1]:.0f}\n"
        f"  CPU: {phase.plan_ms:.0f} ms for the slowest plan, {phase.cpu_s:.0f} s in all"
    )


def _range(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d+)(?:-(\d+))?", text)
    if found is None:
        raise click.BadParameter(f"{text!r} is not a range of seeds such as {SEEDS}", param_hint="--seeds")
    first, last = int(found[1]), int(found[2] or found[1])
    if last < first:
        raise click.BadParameter(f"the range {text!r} is empty", param_hint="--seeds")
    return first, last


def _replay(seed: int, options: Subject, *, trace: bool) -> int:
    """Run one seed in this process, so that an exception shows where it fails."""
    run = make_run(seed, options, _show if trace else None)
    try:
        summary = execute(run)
    except BaseException:
        when = f" after {run.cluster.events.processed} events" if isinstance(run, Run) else ""
        click.echo(f"seed {seed} failed{when}:", err=True)
        raise
    totals = Totals()
    totals.add(summary)
    if not trace:
        _report(totals)
    return 0


def _show(line: str) -> None:
    sys.stdout.write(line + "\n")


def _campaign(seeds: Iterable[int], count: int | None, options: Subject, jobs: int) -> Totals:
    console = Console()
    totals = Totals()
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
    )
    started = time.monotonic()
    results = run_seeds(seeds, options, jobs=jobs)
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as progress:
        task = progress.add_task("seeds", total=count)
        try:
            for result in results:
                totals.add(result)
                progress.update(
                    task,
                    completed=totals.seeds,
                    description=f"seeds, {totals.virtual_hours:.2f} virtual hours",
                )
                if isinstance(result, Failure):
                    break
        except KeyboardInterrupt:
            click.echo("stopped", err=True)
        finally:
            results.close()
    for failure in totals.failures:
        click.echo(f"seed {failure.seed} failed ({failure.checker.value}): {failure.what}", err=True)
        click.echo(f"replay it with: {_command(failure.seed, options)}", err=True)
    _report(totals)
    if options == RunOptions() and not totals.failures:
        _report_rare_states(totals)
    click.echo(f"{time.monotonic() - started:.0f} s, {counted(jobs, 'process')}")
    return totals


def _find_mutations(names: Sequence[str], seeds: range, *, jobs: int) -> bool:
    """Run each injected bug's scenario with the given seeds.  Return whether every bug was detected."""
    table = Table("mutation", "violated rule", "scenario", "checker", "found", box=SIMPLE_HEAD)
    all_found = True
    for name in names:
        found = sum(is_found for is_found, _result in detect(name, seeds, jobs=jobs))
        all_found = all_found and found > 0
        click.echo(f"{name}: found in {found} of {counted(len(seeds), 'round')}")
        scenario, checker = FOUND_BY[name]
        table.add_row(name, MUTATIONS[name].breaks, scenario.name, checker.value, f"{found}/{len(seeds)}")
    Console().print(table)
    return all_found


def _command(seed: int, options: Subject) -> str:
    words = ["redraft", "simulate", "--seed", str(seed), "--trace"]
    if isinstance(options, str):
        return " ".join([*words, "--scenario", options])
    if isinstance(options, Search):
        words += ["--way", options.way.value]
        return " ".join([*words, "--scenario", options.scenario] if options.scenario else words)
    if options.nodes is not None:
        words += ["--nodes", str(options.nodes)]
    if options.groups is not None:
        words += ["--groups", str(options.groups)]
    if options.steps != STEPS:
        words += ["--steps", str(options.steps)]
    if options.kind is not None:
        words.append(f"--{options.kind.value}")
    return " ".join([*words, "--local-reads"] if options.local_reads else words)


def _report(totals: Totals) -> None:
    what = f"{totals.seeds} {plural(totals.seeds, 'seed')}"
    failed = len(totals.failures)
    click.echo(
        f"{what}, {failed or 'none'} failed: {totals.virtual_hours:.2f} virtual hours in"
        f" {totals.cpu_s:.0f} s of CPU ({totals.speed:.0f} virtual hours per CPU hour)"
    )
    click.echo(
        f"  {totals.events} events, {totals.operations} operations, {totals.process_starts} starts of a node,"
        f" {totals.elections} {plural(totals.elections, 'election')}"
    )
    if totals.counts:
        kinds = sorted(totals.counts.items(), key=lambda item: -item[1])
        click.echo("  " + ", ".join(f"{kind} {times}" for kind, times in kinds))


def _report_rare_states(totals: Totals) -> None:
    missed = totals.missed_states
    click.echo(f"rare states: {len(totals.rare_states)} reached, {len(missed) or 'none'} missed")
    for name, times in [*totals.rare_states.most_common(), *((name, 0) for name in missed)]:
        click.echo(f"{times:10}  {name}")

"""`python -m benchmarks.latency`: latency and CPU time at a fixed rate, beside a durable Valkey.

The requests come from `benchmarks.paced`, whose connections are divided among all nodes.  Any error or wrong
value fails the run.  Needs valkey-server.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import click
from rich.table import Table

from benchmarks import machine, paced
from benchmarks.fill import fill_redis
from benchmarks.load import LoadError, Rate
from benchmarks.paired import Plan, chosen, plan_options, run_rounds, side_by_side
from benchmarks.results import Results, write_json
from benchmarks.systems import PEER, System
from benchmarks.workloads import KEYS, VALUE_BYTES


@dataclass(frozen=True)
class Command:
    name: str
    option: str

    def __str__(self) -> str:
        return self.name


COMMANDS: Final = (Command("GET", "--reads=1"), Command("SET", "--reads=0"), Command("script", "--script"))
"""GET comes first, because it expects the values of the fill."""


def measure(system: System, command: Command, rate: float, seconds: int) -> Rate:
    with paced.start_writer(rate, KEYS, VALUE_BYTES, command.option) as load:
        paced.aim(load, [f"{each.host}:{each.port}" for each in system.entrances()])
        before_s = system.cpu_s()
        time.sleep(seconds)
        cpu_us = (system.cpu_s() - before_s) / (rate * seconds) * 1e6
        seen = json.loads(paced.tell(load, ""))
    if seen["errors"] or seen["wrong"]:
        raise LoadError(f"{system.name}: {len(seen['wrong'])} wrong values, errors: {seen['errors']}")
    figures = paced.summary([ms for _, ms in seen["rows"]])
    return Rate(len(seen["rows"]) / seconds, figures["p50_ms"], figures["p99_ms"], len(seen["rows"]), cpu_us)


def lines_of(rounds: list[Rate]) -> str:
    return "\n".join(f"{each.p50_ms:.2f} / {each.p99_ms:.2f} ms; {each.cpu_us:.0f} µs" for each in rounds)


@click.command(help=__doc__, context_settings={"default_map": {"seconds": 10}})
@plan_options
@click.option("--rate", default=1000.0, show_default=True, help="Requests per second, of all connections.")
def main(rate: float, **options: Any) -> None:
    plan, results = Plan(**options), Results(PEER)
    commands = chosen(plan, COMMANDS)
    with side_by_side(plan) as systems:
        for system in systems:
            fill_redis(system.port, KEYS, VALUE_BYTES, is_random=True)
        for command in commands:
            loads = {system.name: partial(measure, system, command, rate) for system in systems}
            run_rounds(plan, results, command, loads)
    table = Table("", *results.systems, title="The median, p99 and CPU time per request of each round")
    for case, by_system in results.rates.items():
        table.add_row(str(case), *map(lines_of, by_system.values()))
    machine.console().print(table)
    parameters = {"rate": rate, "rounds": plan.rounds, "seconds": plan.seconds}
    write_json(plan.json_path, results.document(machine.facts(plan.parent), dict(parameters)))


if __name__ == "__main__":
    main()

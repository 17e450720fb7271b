"""Compares machines of several processes (`--processes`) with machines of one, in interleaved rounds.

    python -m benchmarks.processes [--machines 1] [--processes 8] [--only GET] [--before DIR]

Each round sends the clients to the next machine.  The CPU time in the table is that of the busiest process,
per command.  It shows what more cores would allow when the processes and the clients have to share a few.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import click
import redis

from benchmarks.compare import before_option
from benchmarks.load import HOST, Rate, timed_load
from benchmarks.machine import console, precise_cpu_s
from benchmarks.results import Results
from benchmarks.systems import START_S, settings_of_checkout
from redraft.base.limits import PRIMARY_PORT_OFFSET
from tests.support.certificates import Authority
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

BASE: Final = "1 process"
TLS_PORT_OFFSET: Final = 500
KEYS: Final = 10_000


@dataclass(frozen=True)
class Case:
    """A command, and the options of valkey-benchmark with which 50 clients send it."""

    command: str
    options: str

    def __str__(self) -> str:
        return f"{self.command} {self.options}"


CASES: Final = [
    Case(command, options)
    for options in ("", "-P 16", "--tls", "-c 3", "--cluster")
    for command in ("SET", "GET")
]


@contextmanager
def cluster_of(count: int, processes: int, settings: Mapping[str, str]) -> Iterator[list[Machine]]:
    """Run `count` machines, each with a TLS port, in a temporary directory."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        first = free_client_port(count * processes)
        ports = range(first, first + count * processes, processes)
        authority = Authority(directory / "tls")
        flags = ["--cluster", ",".join(f"{HOST}:{port}" for port in ports), "--tls-auth-clients", "no"]
        flags += ["--tls-cert-file", str(authority.issue()), "--tls-ca-cert-file", str(authority.file)]
        machines = []
        for number, port in enumerate(ports):
            own = [*flags, "--tls-port", str(port + TLS_PORT_OFFSET)]
            machine = Machine(directory, port, *own, number=number, settings=settings)
            machines.append(stack.enter_context(machine))
            machine.start(processes)
        wait_until(
            lambda: all(each.report(number).ready for each in machines for number in range(processes)),
            timeout_s=START_S,
            what="all processes serve",
            poll_s=0.2,
            expected=(redis.RedisError,),
        )
        yield machines


def measure(machines: list[Machine], case: Case, turn: int, seconds: int) -> Rate:
    """Run one case at the machine whose turn it is."""
    port, key = machines[turn % len(machines)].node.port, "key:__rand_int__"
    options = ["-r", str(KEYS), *case.options.split()]
    if "--tls" in options:
        port += TLS_PORT_OFFSET
        options.append("--insecure")
    if "--cluster" in options:
        port += PRIMARY_PORT_OFFSET
        key += "{tag}"
    words = ["SET", key, "v" * 64] if case.command == "SET" else ["GET", key]
    used_s = {pid: precise_cpu_s(pid) for each in machines for pid in each.children().values()}
    rate = timed_load(port, options, words, seconds)
    busiest_s = max(precise_cpu_s(pid) - before_s for pid, before_s in used_s.items())
    return replace(rate, cpu_us=busiest_s / rate.requests * 1e6)


@click.command(help=__doc__)
@click.option("--machines", "sizes", default=(1, 3), type=int, multiple=True, show_default=True)
@click.option("--processes", default=2, type=click.IntRange(min=2), show_default=True)
@click.option("--rounds", default=3, show_default=True, help="Figures are medians over the rounds.")
@click.option("--seconds", default=1, show_default=True, help="The length of each measurement.")
@click.option("--only", default="", help="Only the rows whose name contains this.")
@before_option
def main(
    sizes: tuple[int, ...], processes: int, rounds: int, seconds: int, only: str, before: Path | None
) -> None:
    systems: dict[str, tuple[int, dict[str, str]]] = {
        BASE: (1, {}),
        f"{processes} processes": (processes, {}),
    }
    if before is not None:
        systems[f"{processes} processes, before"] = (processes, settings_of_checkout(before))
    for size in sizes:
        results = Results(BASE)
        with ExitStack() as stack:
            clusters = {name: stack.enter_context(cluster_of(size, *each)) for name, each in systems.items()}
            for case in [case for case in CASES if only in str(case)]:
                for turn in range(rounds):
                    order = random.sample(list(clusters), len(clusters))
                    rates = {name: measure(clusters[name], case, turn, seconds) for name in order}
                    for name in clusters:
                        results.add(case, name, rates[name])
        console().print(results.table(f"Machines: {size}"))


if __name__ == "__main__":
    main()

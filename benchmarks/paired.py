"""Paired rounds: redraft and a durable Valkey run side by side, and are asked one after the other.

The order within each round is random, so that neither a drift of the machine nor the aftermath of another
system's run favours anybody.  Every system has a plain port and a TLS port, and is asked at its first node.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import redis

from benchmarks import machine
from benchmarks.compare import before_option
from benchmarks.load import HOST, Rate
from benchmarks.results import Case, Results, write_json
from benchmarks.systems import NODES, START_S, SpeaksRedis, settings_of_checkout
from tests.support import resources
from tests.support.certificates import Authority
from tests.support.cluster.harness import Cluster, connect, redraft_command
from tests.support.cluster.ports import free_client_port, free_ports
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

PEER: Final = "Valkey"
DEFAULT: Final = "redraft"
DURABLE: Final = ("--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")


class Contender(SpeaksRedis):
    """A system with a TLS port."""

    tls_port = 0

    def _tls_files(self) -> tuple[Path, Path]:
        """Return a new certificate with its key, and its CA's."""
        authority = Authority(self.directory / "tls")
        return authority.issue(), authority.file


class Valkey(Contender):
    """A primary and its replicas, each of which syncs every write."""

    def __init__(self, parent: Path, replicas: int = 0) -> None:
        super().__init__(parent)
        self.name = f"{PEER}, {replicas} replicas" if replicas else PEER
        self.nodes = 1 + replicas
        self._processes: list[Process] = []
        self._port = 0

    def _start(self) -> None:
        self.tls_port, *ports = free_ports(1 + self.nodes)
        self._port = ports[0]
        certificate, authority = self._tls_files()
        primary = ["--tls-port", self.tls_port, "--tls-auth-clients", "no", "--tls-ca-cert-file", authority]
        primary += ["--tls-cert-file", certificate, "--tls-key-file", certificate]
        for port in ports:
            directory = self.directory / str(port)
            directory.mkdir()
            role = primary if port == self._port else ["--replicaof", HOST, self._port]
            flags = ["--bind", HOST, "--port", port, "--dir", directory, "--save", "", *DURABLE, *role]
            command = ["valkey-server", *map(str, flags), "--repl-diskless-sync-delay", "0"]
            self._processes.append(Process(f"Valkey at {port}", command, directory / "log", os.environ))
            self._processes[-1].start()
        wait_until(self._is_ready, timeout_s=START_S, what=self.name, expected=(redis.RedisError, OSError))

    def _is_ready(self) -> bool:
        for process in self._processes:
            process.check()
        with connect(self._port, single_connection_client=True) as client:
            client.set("ready", "yes")
            return client.execute_command("WAITAOF", 1, self.nodes - 1, 100) == [1, self.nodes - 1]

    @property
    def processes(self) -> Sequence[Process]:
        return self._processes

    def port(self, turn: int = 0) -> int:  # noqa: ARG002 - always the primary
        return self._port


class DefaultCluster(Contender):
    """Three redraft nodes with the default settings, but for `flags`; `checkout` has other code for them."""

    nodes = NODES

    def __init__(
        self, parent: Path, name: str = DEFAULT, flags: Sequence[str] = (), checkout: Path | None = None
    ) -> None:
        super().__init__(parent)
        self.name = name
        self._flags = flags
        self._settings = settings_of_checkout(checkout) if checkout else {}
        self._cluster: Cluster | None = None

    def _start(self) -> None:
        self.tls_port = free_client_port(NODES)

        def command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
            tls_port = str(self.tls_port + number)
            return redraft_command("--tls-port", tls_port, *self._flags)(number, ports, directory)

        certificate, authority = self._tls_files()
        settings = self._settings | {
            "REDRAFT_CONTROLLER": "yes",
            "REDRAFT_TLS_CERT_FILE": str(certificate),
            "REDRAFT_TLS_CA_CERT_FILE": str(authority),
            "REDRAFT_TLS_AUTH_CLIENTS": "no",
        }
        self._cluster = Cluster(self.directory, size=NODES, command=command, settings=settings)
        self._cluster.start()

    @property
    def processes(self) -> Sequence[Process]:
        return [node.process for node in self._cluster.nodes] if self._cluster else []

    def port(self, turn: int = 0) -> int:  # noqa: ARG002 - always the first node
        assert self._cluster is not None
        return self._cluster.nodes[0].port


@dataclass(frozen=True)
class Plan:
    """The options that all paired benchmarks have."""

    rounds: int
    seconds: int
    warmup: int
    only: str
    groups: tuple[int, ...]
    before: Path | None
    json_path: Path | None
    parent: Path


def plan_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of a `Plan` to a command."""
    for option in (
        click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data."),
        click.option("--json", "json_path", type=Path, help="Write everything measured there."),
        before_option,
        click.option("--groups", type=int, multiple=True, help="Also a cluster with this fixed number."),
        click.option("--only", default="", help="Only the rows whose name contains this."),
        click.option("--warmup", default=0, help="Seconds of each row for the controller to act on."),
        click.option("--seconds", default=1, show_default=True, help="The length of each measurement."),
        click.option("--rounds", default=3, show_default=True, help="Figures are medians over the rounds."),
    ):
        command = option(command)
    return command


@contextmanager
def side_by_side(plan: Plan, *more: Contender) -> Iterator[list[Contender]]:
    """Start the peer, the default cluster, what the plan asks for, and `more`."""
    systems: list[Contender] = [Valkey(plan.parent)]
    for flags in ([], *(["--groups", str(count)] for count in plan.groups)):
        systems.append(DefaultCluster(plan.parent, " ".join(flags) or DEFAULT, flags))
        if plan.before is not None:
            systems.append(DefaultCluster(plan.parent, " ".join([*flags, "before"]), flags, plan.before))
    resources.raise_open_files()
    with ExitStack() as stack:
        yield [stack.enter_context(system) for system in (*systems, *more)]


def chosen(plan: Plan, cases: Sequence[Case]) -> list[Case]:
    """The cases that `--only` names."""
    found = [case for case in cases if plan.only in str(case)]
    if not found:
        raise click.BadParameter(f"no row's name contains {plan.only!r}", param_hint="--only")
    return found


def run_rounds(plan: Plan, results: Results, case: Case, loads: dict[str, Callable[[int], Rate]]) -> None:
    """Measure one case.  `loads` has, by the name of each system, what runs it there for so many seconds."""
    for name, load in loads.items():
        if plan.warmup and not name.startswith(PEER):
            load(plan.warmup)
    for _ in range(plan.rounds):
        rates = {name: loads[name](plan.seconds) for name in random.sample(list(loads), len(loads))}
        for name in loads:
            results.add(case, name, rates[name])
    click.echo(f"{case}: {results.ratio(case, DEFAULT):.2f}", err=True)


def report(plan: Plan, results: Results, **more: object) -> None:
    """Print the facts of the machine and the table, and write the JSON file, which also gets `more`."""
    console, facts = machine.console(), machine.facts(plan.parent)
    console.print(f"{facts['cpu']}; {facts['data on']}; {facts['valkey-server']}", highlight=False)
    console.print(results.ratio_table(f"Ratios, medians of {plan.rounds} rounds"))
    parameters = {"rounds": plan.rounds, "seconds": plan.seconds, "warmup": plan.warmup}
    write_json(plan.json_path, results.document(facts, dict(parameters)) | more)

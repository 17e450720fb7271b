"""Paired rounds: redraft and a durable Valkey run side by side, and are asked one after the other.

The order within each round is random, so that neither a drift of the machine nor the aftermath of another
system's run favours anybody.  Every system has a plain port and a TLS port.

In zones, every zone has a node and clients, and the first has redraft's leader and Valkey's primary.
On loopback, all clients use the first node.
"""

from __future__ import annotations

import ctypes
import os
import random
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click
import redis
from redis.crc import key_slot

from benchmarks import machine
from benchmarks.compare import before_option
from benchmarks.load import HOST, LoadError, Rate, Route
from benchmarks.results import Case, Results, write_json
from benchmarks.systems import NODES, START_S, SpeaksRedis, settings_of_checkout
from redraft.tools.status import Report
from tests.support import resources
from tests.support.certificates import Authority
from tests.support.cluster.harness import PROBES, connect
from tests.support.cluster.machines import Machine
from tests.support.cluster.namespaces import add_bridge, divert, ip, namespace
from tests.support.cluster.ports import PRIMARY_DISTANCE, free_client_port, free_ports
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

PEER: Final = "Valkey"
DEFAULT: Final = "redraft"
DURABLE: Final = ("--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
LOCAL: Final = "local reads"
LOCAL_READS: Final = ("--read-mode", "local")
WAIT_FOR_MAJORITY: Final = "WAIT 1 0"
"""A replica with `appendfsync always` syncs before it sends anything, so this waits for a second disk.

WAITAOF would stall a single writer.  The replica reports the offset that it had synced when it was asked,
and reports again only a second later, or when another client makes the primary ask.
"""
CLONE_NEWNET: Final = 0x40000000  # This is from <sched.h>.
MTU: Final = 9000


@dataclass(frozen=True)
class Zone:
    """A zone's address, and the words that start a client or a server there."""

    host: str = HOST
    client: tuple[str, ...] = ()
    server: tuple[str, ...] = ()


@dataclass(frozen=True)
class Zones:
    """The network of a benchmark.  Loopback is a single zone, which has all nodes."""

    name: str
    members: tuple[Zone, ...]
    wire_pid: int = 0

    def of(self, node: int) -> Zone:
        return self.members[node % len(self.members)]


LOOPBACK: Final = Zones("loopback", (Zone(),))


def zone_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `open_zones` to a command."""
    duration = {"type": click.FloatRange(0), "show_default": True}
    for option in (
        click.option("--sync-ms", default=2.0, help="Added to each sync in a zone.", **duration),
        click.option("--rtt-ms", default=1.0, help="The round trip between zones.", **duration),
        click.option("--loopback", is_flag=True, help="Use 127.0.0.1 without delays, instead of zones."),
    ):
        command = option(command)
    return command


@contextmanager
def open_zones(loopback: bool, rtt_ms: float, sync_ms: float, count: int = NODES) -> Iterator[Zones]:
    """Make a network namespace for each zone.

    This process leaves the host's network for good, and reaches every zone without a delay.
    """
    if loopback or not os.access("/dev/net/tun", os.W_OK) or ctypes.CDLL(None).unshare(CLONE_NEWNET):
        if not loopback:
            click.echo("Zones need root and /dev/net/tun.  This run uses loopback, without delays.", err=True)
        yield LOOPBACK
        return
    with tempfile.TemporaryDirectory() as built, ExitStack() as stack:
        library = ["-shared", "-fPIC", f"-DDELAY_NS={round(sync_ms * 1e6)}"]
        for name, flags in (("wire", [f"-DMTU={MTU}"]), ("network_disk", library)):
            source = Path(__file__).with_name(f"{name}.c")
            subprocess.run(["cc", "-O2", *flags, "-o", f"{built}/{name}", source], check=True)
        ip("link set lo up")
        members, bridges = [], {}
        for number in range(count):
            bridge, link, router, host = (
                f"zone{number}",
                f"link{number}",
                f"10.0.{number}.1",
                f"10.0.{number}.2",
            )
            add_bridge(bridge, router)
            launcher = stack.enter_context(namespace(link, bridge, host))
            ip(f"link set {link} mtu {MTU}")
            ip(f"link set eth0 mtu {MTU}", launcher)
            ip(f"route add default via {router}", launcher)
            bridges[bridge] = f"10.0.{number}.0/24"
            members.append(Zone(host, launcher, (*launcher, "env", f"LD_PRELOAD={built}/network_disk")))
        device = divert(bridges)
        stack.callback(os.close, device)
        ip(f"link set slow mtu {MTU} txqueuelen 10000")
        wire = subprocess.Popen([f"{built}/wire", str(round(rtt_ms / 2 * 1e6))], stdin=device)
        stack.callback(stack.enter_context(wire).kill)
        yield Zones(
            f"{count} zones, round trip {rtt_ms:g} ms, sync +{sync_ms:g} ms", tuple(members), wire.pid
        )


class Contender(SpeaksRedis):
    """A system in zones, with a TLS port."""

    tls_port = 0
    after_writes = ""
    """The command that clients must send to make their writes durable."""

    def __init__(self, parent: Path, zones: Zones) -> None:
        super().__init__(parent)
        self.zones = zones

    def route(self, zone: int, *, tls: bool = False) -> Route:
        """Return how the clients of a zone reach the system."""
        return Route(
            self.tls_port if tls else self.port(0), self.zones.of(0).host, self.zones.of(zone).client
        )

    def routes(self, *, tls: bool = False) -> list[Route]:
        return [self.route(zone, tls=tls) for zone in range(len(self.zones.members))]

    def client(self, **options: Any) -> redis.Redis:
        """Return a client of the first node."""
        return connect(self.port(0), host=self.zones.of(0).host, **options)

    def ask_each_process(self, *words: str) -> list[Any]:
        """Send a command to each process that serves clients, and return the replies.

        This uses RESP2, because the RESP3 handshake of redis-py 8 adds to a server's count of errors.
        """
        with self.client(protocol=2) as client:
            return [client.execute_command(*words)]

    def _tls_files(self) -> tuple[Path, Path]:
        """Return a new certificate with its key, and its CA's."""
        authority = Authority(self.directory / "tls")
        return authority.issue(), authority.file


class Valkey(Contender):
    """A primary and its replicas, each of which syncs every write."""

    def __init__(self, parent: Path, zones: Zones, replicas: int = 0) -> None:
        super().__init__(parent, zones)
        self.after_writes = WAIT_FOR_MAJORITY if replicas else ""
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
        for number, port in enumerate(ports):
            zone = self.zones.of(number)
            directory = self.directory / str(port)
            directory.mkdir()
            role = primary if port == self._port else ["--replicaof", self.zones.of(0).host, self._port]
            flags = ["--bind", zone.host, "--port", port, "--dir", directory, "--save", "", *DURABLE, *role]
            flags += ["--repl-diskless-sync-delay", 0, "--protected-mode", "no"]
            command = [*zone.server, "valkey-server", *map(str, flags)]
            self._processes.append(Process(f"Valkey at {port}", command, directory / "log", os.environ))
            self._processes[-1].start()
        wait_until(self._is_ready, timeout_s=START_S, what=self.name, expected=(redis.RedisError, OSError))

    def _is_ready(self) -> bool:
        for process in self._processes:
            process.check()
        with self.client(single_connection_client=True) as client:
            client.set("ready", "yes")
            return client.execute_command("WAITAOF", 1, self.nodes - 1, 1500) == [1, self.nodes - 1]

    @property
    def processes(self) -> Sequence[Process]:
        return self._processes

    def port(self, turn: int = 0) -> int:  # noqa: ARG002 - always the primary
        return self._port


class DefaultCluster(Contender):
    """redraft nodes with the default settings, but for `flags`; `checkout` has other code for them."""

    def __init__(
        self,
        parent: Path,
        zones: Zones,
        name: str = DEFAULT,
        flags: Sequence[str] = (),
        checkout: Path | None = None,
        *,
        nodes: int = NODES,
        processes: int | None = None,
    ) -> None:
        super().__init__(parent, zones)
        self.name, self.nodes = name, nodes
        self._flags = [*flags, *(["--processes", str(processes)] if processes else [])]
        self._per_machine = processes or 1
        self._settings = settings_of_checkout(checkout) if checkout else {}
        self.machines: list[Machine] = []

    def _start(self) -> None:
        count = self.nodes * self._per_machine
        first = free_client_port(2 * count)
        self.tls_port = first + count
        ports = range(first, first + count, self._per_machine)
        certificate, authority = self._tls_files()
        settings = self._settings | {
            "REDRAFT_TLS_CERT_FILE": str(certificate),
            "REDRAFT_TLS_CA_CERT_FILE": str(authority),
            "REDRAFT_TLS_AUTH_CLIENTS": "no",
        }
        if self.zones is not LOOPBACK:
            settings |= {"REDRAFT_CLUSTER_SECRET": os.urandom(16).hex(), "REDRAFT_PROTECTED_MODE": "no"}
        members = ",".join(f"{self.zones.of(number).host}:{port}" for number, port in enumerate(ports))
        for number, port in enumerate(ports):
            zone = self.zones.of(number)
            flags = ["--cluster", members, "--tls-port", str(port + count), *self._flags]
            where = {"number": number, "host": zone.host, "launcher": zone.server}
            self.machines.append(Machine(self.directory, port, *flags, **where, settings=settings))
            self.machines[-1].start(None)
        self._wait_until(self._is_ready, "all processes serve")

    def __exit__(self, *raised: Any) -> None:
        # The children of a supervisor would outlive it, and write to the directory that is being removed.
        for each in self.machines:
            if each.process.running:
                each.kill()
        super().__exit__(*raised)

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        wait_until(condition, timeout_s=START_S, what=what, poll_s=0.1, expected=(redis.RedisError, OSError))

    def _is_ready(self) -> bool:
        for process in self.processes:
            process.check()
        return all(each.report(at).ready for each in self.machines for at in range(self._per_machine))

    @property
    def processes(self) -> Sequence[Process]:
        return [each.process for each in self.machines]

    def port(self, turn: int = 0) -> int:  # noqa: ARG002 - always the first node
        return self.machines[0].node.port

    def route(self, zone: int, at: int | None = None, *, tls: bool = False) -> Route:
        """Return how the clients of a zone reach their own node, or the one in the zone `at`."""
        node = self.machines[zone if at is None else at].node
        offset = self.tls_port - self.port() if tls else 0
        return Route(node.port + offset, node.host, self.zones.of(zone).client)

    def ask_each_process(self, *words: str) -> list[Any]:
        replies = []
        for each in self.machines:
            for number in range(self._per_machine):
                with each.client(PRIMARY_DISTANCE + number, protocol=2) as client:
                    replies.append(client.execute_command(*words))
        return replies

    def status(self) -> Report:
        return self.machines[0].report()

    def leaders(self) -> dict[int, int | None]:
        """Return the node ID of the leader of each group that has more than one slot."""
        groups = self.status().groups
        return {each.id: each.leader for each in groups if any(low < high for low, high in each.slots)}

    def leader_of(self, key: str) -> int:
        """Return the number of the machine that leads a key."""
        slot, groups = key_slot(key.encode()), self.status().groups
        (leader,) = (each.leader for each in groups for low, high in each.slots if low <= slot <= high)
        if not leader:
            raise LoadError(f"{key} has no leader")
        return self._machine_numbers()[leader]

    def _machine_numbers(self) -> dict[int, int]:
        first = self.port() + PRIMARY_DISTANCE
        return {row.id: (row.primary_port - first) // self._per_machine for row in self.status().nodes}

    def pin_leaders(self, *, spread: bool = False) -> None:
        """Draw the leaders to the first machine, unless they are to stay spread, and stop the controller."""

        def is_settled() -> bool:
            status = self.status()
            if status.migrations or any(each.reconfiguring for each in status.groups):
                return False
            if any(each.sick or not each.alive for each in status.nodes):
                return False
            if spread:
                return all(each.leader == each.voters[0] for each in status.groups)
            leader, *others = set(self.leaders().values())
            return not others and self._machine_numbers().get(leader) == 0

        def attract() -> bool:
            pipeline = client.pipeline(transaction=False)
            for key in PROBES * 10:
                pipeline.delete(key)
            pipeline.execute()
            return is_settled()

        with self.client() as client:
            self._wait_until(attract, "the leaders are in place")
        self.ask_each_process("CONFIG", "SET", "controller", "no")
        self._wait_until(is_settled, "the controller's last change ends")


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
    local_reads: bool = False


def plan_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of a `Plan` to a command."""
    for option in (
        click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data."),
        click.option("--json", "json_path", type=Path, help="Write everything measured there."),
        before_option,
        click.option("--groups", type=int, multiple=True, help="Also a cluster with this fixed number."),
        click.option("--local-reads", is_flag=True, help="Also a cluster with local reads."),
        click.option("--only", default="", help="Only the rows whose name contains this."),
        click.option("--warmup", default=0, help="Seconds of each row for the controller to act on."),
        click.option("--seconds", default=1, show_default=True, help="The length of each measurement."),
        click.option("--rounds", default=3, show_default=True, help="Figures are medians over the rounds."),
    ):
        command = option(command)
    return command


@contextmanager
def side_by_side(plan: Plan, *more: Contender, zones: Zones = LOOPBACK) -> Iterator[list[Contender]]:
    """Start the peer, the default cluster, what the plan asks for, and `more`."""
    systems: list[Contender] = [Valkey(plan.parent, zones)]
    for flags in ([], *(["--groups", str(count)] for count in plan.groups)):
        systems.append(DefaultCluster(plan.parent, zones, " ".join(flags) or DEFAULT, flags))
        if plan.before is not None:
            systems.append(
                DefaultCluster(plan.parent, zones, " ".join([*flags, "before"]), flags, plan.before)
            )
    if plan.local_reads:
        systems.append(DefaultCluster(plan.parent, zones, LOCAL, LOCAL_READS))
    resources.raise_open_files()
    with ExitStack() as stack:
        started = [stack.enter_context(system) for system in (*systems, *more)]
        pinned = {}
        for system in started:
            if isinstance(system, DefaultCluster) and zones is not LOOPBACK:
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
    for name, load in loads.items():
        if plan.warmup and not name.startswith(PEER):
            load(plan.warmup)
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
    parameters = {
        "rounds": plan.rounds,
        "seconds": plan.seconds,
        "warmup": plan.warmup,
        "network": zones.name,
    }
    write_json(plan.json_path, results.document(facts, dict(parameters)) | more)

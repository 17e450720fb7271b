"""The systems that are measured.  Every benchmark starts and stops its servers here, so that it is fair.

`System` owns the directories, ports and processes.  A subclass gives a node's command line, and says when the
node serves.  Nodes take the zones in turn, so the first zone has the first node, which is Valkey's primary.
"""

from __future__ import annotations

import http.client
import os
import shutil
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final, Self

import click
import msgspec
import redis
from redis.crc import key_slot

from benchmarks import machine
from benchmarks.cgroups import MemoryLimits
from benchmarks.fill import ask_etcd
from benchmarks.load import HOST, LoadError, Route
from benchmarks.zones import LOOPBACK, Zones
from redraft.tools.status import Report
from tests.support import resources
from tests.support.certificates import Authority
from tests.support.cluster.harness import PROBES, ROOT, Node, connect, server_environment
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

NODES: Final = 3
TIMEOUT_S: Final = 300.0
LATE_S: Final = 3600.0
"""The timeout for work on large data."""
POLL_S: Final = 0.05
NO_ANSWER: Final = (redis.RedisError, OSError, http.client.HTTPException, LoadError)
IDLE_CORES: Final = 0.1
"""A node that uses less than this has finished its background work."""
PEER, DEFAULT, KVROCKS = "Valkey", "redraft", "Kvrocks"
APPEND_ONLY: Final = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
LOCAL_READS: Final = ("--read-mode", "local")
WAIT_FOR_MAJORITY: Final = "WAIT 1 0"
"""A replica with `appendfsync always` syncs before it sends anything, so this waits for a second disk.

WAITAOF would stall a single writer.  The replica reports the offset that it had synced when it was asked,
and reports again only a second later, or when another client makes the primary ask.
"""
ETCD_QUOTA_BYTES: Final = 8 << 30


class System(ABC):
    """A context manager that starts `size` nodes in a new directory below `parent`, and removes them again.

    With `keeps_data`, they use `parent` itself, and continue with the data and ports of an earlier run.
    `spare` is the number of nodes that may be added.  `timeout_s` limits every wait for the nodes.
    """

    name: str
    after_writes = ""
    """The command that clients must send to make their writes durable."""
    poll_s = POLL_S

    def __init__(
        self,
        parent: Path,
        *flags: str,
        name: str = "",
        size: int = 1,
        spare: int = 0,
        zones: Zones = LOOPBACK,
        limits: MemoryLimits | None = None,
        keeps_data: bool = False,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.name = name or self.name
        self.directory = self._parent = parent
        self._flags, self._size, self._size_max = flags, size, size + spare
        self.zones, self._limits, self._keeps_data, self.timeout_s = zones, limits, keeps_data, timeout_s
        self.nodes: list[Node] = []
        self._launchers: dict[int, list[str]] = {}
        """The words that put each node into its zone and its cgroup, which it keeps when it restarts."""

    @abstractmethod
    def _command(self, node: Node) -> list[object]:
        """Return a node's command line."""

    def _environment(self) -> Mapping[str, str]:
        return os.environ

    def _serves(self, node: Node) -> bool:
        """Return whether a node has loaded its data and answers.  Raises one of NO_ANSWER."""
        return bool(self.ask(node, "PING"))

    # ---- starting and stopping ----

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(self.stopped())
            self.start()
            self._running = stack.pop_all()
        return self

    def __exit__(self, *raised: Any) -> None:
        self._running.__exit__(*raised)

    @contextmanager
    def stopped(self) -> Iterator[Self]:
        """Like the system's own `with` block, but leave the start to the caller, who can then time it."""
        resources.raise_open_files()
        if not self._keeps_data:
            self.directory = Path(tempfile.mkdtemp(prefix=f"{type(self).__name__}-", dir=self._parent))
        self.directory.mkdir(exist_ok=True)
        if not (port_file := self.directory / "port").exists():
            port_file.write_text(str(free_client_port(2 * self._size_max, HOST)))
        self._first_port = int(port_file.read_text())
        self.nodes = list(map(self._new_node, range(self._size)))
        try:
            yield self
            self.check()
        except Exception as error:
            for node in self.nodes:
                error.add_note(f"{node.process.name} said at the end:\n{node.process.tail()}")
            raise
        finally:
            for node in self.nodes:
                node.process.discard()
            if not self._keeps_data:
                shutil.rmtree(self.directory, ignore_errors=True)

    def _new_node(self, number: int) -> Node:
        directory, zone = self.directory / f"node-{number}", self.zones.of(number)
        self._launchers[number] = [*(self._limits.launcher() if self._limits else ()), *zone.server]
        process = Process(f"{self.name}, node {number}", [], directory.with_suffix(".log"), {})
        return Node(number, self._first_port + number, directory, process, host=zone.host)

    def _second_port(self, node: Node) -> int:
        """Return a node's port for TLS, or for etcd's peers."""
        return node.port + self._size_max

    def _tls_files(self) -> tuple[Path, Path]:
        """Return a new certificate with its key, and its CA's."""
        authority = Authority(Path(tempfile.mkdtemp(dir=self.directory), "tls"))
        return authority.issue(), authority.file

    def launch(self, node: Node) -> None:
        """Start a node on its directory, in its zone and within its memory limit, and don't wait for it."""
        node.directory.mkdir(exist_ok=True)
        node.process.command = [*self._launchers[node.number], *map(str, self._command(node)), *self._flags]
        node.process.environment = dict(self._environment())
        node.process.start()

    def start(self, *nodes: Node) -> None:
        """Start these nodes, or all that are down, and wait until every running node serves."""
        for node in nodes or [each for each in self.nodes if not each.living]:
            self.launch(node)
        self.wait_until_all_serve()

    def kill(self) -> None:
        for node in self.living:
            node.process.kill()

    def check(self) -> None:
        """Raise if a node has exited by itself, or has met a bug."""
        for node in self.nodes:
            node.process.check()
            if "Traceback (most recent call last)" in (tail := node.process.tail()):
                raise click.ClickException(tail)

    def wait_until(self, condition: Callable[[], object], what: str, *expected: type[Exception]) -> None:
        """Wait for a condition, and fail at once if a node exits."""

        def holds() -> object:
            for node in self.nodes:
                node.process.check()
            return condition()

        wait_until(holds, timeout_s=self.timeout_s, what=what, poll_s=self.poll_s, expected=expected)

    def wait_until_all_serve(self) -> None:
        self.wait_until(lambda: all(map(self._serves, self.living)), f"{self.name} serves", *NO_ANSWER)

    # ---- clients ----

    @property
    def living(self) -> list[Node]:
        return [node for node in self.nodes if node.living]

    @property
    def port(self) -> int:
        """The port for clients that all use one node."""
        return self.nodes[0].port

    def route(self, node: Node, zone: int | None = None, *, tls: bool = False) -> Route:
        """Return how the clients in a node's own zone, or in another, reach it."""
        launcher = self.zones.of(node.number if zone is None else zone).client
        return Route(self._second_port(node) if tls else node.port, node.host, launcher)

    def routes(self, *, tls: bool = False) -> list[Route]:
        """Return a route for each zone.  On loopback, that is one route to the first node."""
        return [self.route(node, tls=tls) for node in self.nodes[: len(self.zones.members)]]

    def entrances(self, without: Node | None = None) -> list[Route]:
        """Return a route to each node that takes writes."""
        return [self.route(node) for node in self.living if node is not without]

    def client(self, **options: Any) -> redis.Redis:
        """Return a client of the first node."""
        return connect(self.nodes[0].port, host=self.nodes[0].host, **options)

    @staticmethod
    def ask(node: Node, *words: object) -> Any:
        """Send one command.  The RESP3 handshake of redis-py 8 would add to a server's count of errors."""
        with connect(node.port, host=node.host, protocol=2) as client:
            return client.execute_command(*words)

    # ---- what the nodes use ----

    def cpu_s(self) -> float:
        """Return the CPU time of all running nodes since their start."""
        return sum(machine.cpu_s(node.process.pid) for node in self.living)

    def resident_bytes(self) -> float:
        """Return the memory of the average node."""
        return sum(resources.usage(node.process.pid).resident_bytes for node in self.living) / len(
            self.living
        )

    def peak_resident_bytes(self) -> int:
        """Return the most memory that any running node has had."""
        return max(machine.peak_resident_bytes(node.process.pid) for node in self.living)

    def wait_until_idle(self, timeout_s: float = LATE_S, sample_s: float = 1.0) -> None:
        """Wait for the end of background work such as compactions.  Raises DeadlineError."""
        used_s = [float("-inf")]

        def is_idle() -> bool:
            used_s.append(self.cpu_s())
            return used_s[-1] - used_s[-2] < IDLE_CORES * sample_s * len(self.living)

        wait_until(is_idle, timeout_s=timeout_s, what=f"{self.name} is idle", poll_s=sample_s)


class Redis(System):
    """One server without persistence, unless its flags say otherwise."""

    name = "Redis"
    program: Sequence[str] = ("redis-server", "--save", "")

    def _command(self, node: Node) -> list[object]:
        return [*self.program, "--bind", node.host, "--port", node.port, "--dir", node.directory]


class Kvrocks(Redis):
    """One Kvrocks, which does not sync.  It keeps no old log, so that a new replica gets its files."""

    name = KVROCKS
    program = ("kvrocks", "--rocksdb.wal_ttl_seconds", "0", "--rocksdb.wal_size_limit_mb", "0")


class DurableValkey(Redis):
    """Servers that sync every write."""

    program = (
        *("valkey-server", "--save", "", *APPEND_ONLY, "--appendfsync", "always"),
        *("--repl-diskless-sync-delay", "0", "--protected-mode", "no"),
    )


class Valkey(DurableValkey):
    """A primary, which also has a TLS port, and its replicas."""

    def __init__(self, parent: Path, zones: Zones = LOOPBACK, replicas: int = 0) -> None:
        name = f"{PEER}, {replicas} replicas" if replicas else PEER
        super().__init__(parent, name=name, size=1 + replicas, zones=zones)
        self.after_writes = WAIT_FOR_MAJORITY if replicas else ""

    def _command(self, node: Node) -> list[object]:
        if node.number:
            return [*super()._command(node), "--replicaof", self.nodes[0].host, self.port]
        certificate, authority = self._tls_files()
        tls = ["--tls-port", self._second_port(node), "--tls-auth-clients", "no"]
        tls += [
            "--tls-ca-cert-file",
            authority,
            "--tls-cert-file",
            certificate,
            "--tls-key-file",
            certificate,
        ]
        return [*super()._command(node), *tls]

    def _serves(self, node: Node) -> bool:
        """A replica counts once it has synced a write of the primary."""
        with self.client(single_connection_client=True) as client:
            client.set("ready", "yes")
            return client.execute_command("WAITAOF", 1, node.number, 1500) >= [1, node.number]

    def routes(self, *, tls: bool = False) -> list[Route]:
        return [self.route(self.nodes[0], zone, tls=tls) for zone in range(len(self.zones.members))]

    def entrances(self, without: Node | None = None) -> list[Route]:
        return super().entrances(without)[:1]


class ValkeyCluster(DurableValkey):
    """Each machine has a primary and replicas of two other primaries.  The first nodes are the primaries."""

    name = f"{PEER} Cluster"
    poll_s = 0.2
    COPIES: Final = 3

    def __init__(self, parent: Path, machines: int) -> None:
        super().__init__(parent, "--cluster-enabled", "yes", size=self.COPIES * machines)
        self._machines = machines

    def start(self, *nodes: Node) -> None:
        super().start(*nodes)
        create = ["valkey-cli", "--cluster", "create", *(f"{node.host}:{node.port}" for node in self.nodes)]
        create += ["--cluster-replicas", str(self.COPIES - 1), "--cluster-yes"]
        subprocess.run(create, capture_output=True, timeout=self.timeout_s, check=True)
        self.wait_until(lambda: all(map(self._has_joined, self.nodes)), "the cluster is formed", *NO_ANSWER)

    def _has_joined(self, node: Node) -> bool:
        is_linked = node.number < self._machines or self.ask(node, "INFO").get("master_link_status") == "up"
        return is_linked and self.ask(node, "CLUSTER INFO")["cluster_state"] == "ok"

    def entrances(self, without: Node | None = None) -> list[Route]:
        return super().entrances(without)[: self._machines]


class Etcd(System):
    """Three etcd nodes, whose clients use the leader."""

    name = "etcd leader"

    def __init__(self, parent: Path) -> None:
        super().__init__(parent, size=NODES)

    def _command(self, node: Node) -> list[object]:
        peers = {f"n{each.number}": f"http://{each.host}:{self._second_port(each)}" for each in self.nodes}
        name, for_clients = f"n{node.number}", f"http://{node.host}:{node.port}"
        flags = {
            "name": name,
            "data-dir": node.directory,
            "listen-client-urls": for_clients,
            "advertise-client-urls": for_clients,
            "listen-peer-urls": peers[name],
            "initial-advertise-peer-urls": peers[name],
            "initial-cluster": ",".join(map("=".join, peers.items())),
            "initial-cluster-state": "new",
            "quota-backend-bytes": ETCD_QUOTA_BYTES,
            "log-level": "error",
        }
        return ["etcd", *(f"--{flag}={value}" for flag, value in flags.items())]

    def _serves(self, node: Node) -> bool:
        return self._status(node).get("leader", "0") != "0"

    @staticmethod
    def _status(node: Node) -> dict[str, Any]:
        with closing(http.client.HTTPConnection(node.host, node.port, timeout=5)) as connection:
            return ask_etcd(connection, "/v3/maintenance/status", {})

    @property
    def port(self) -> int:
        for node in self.nodes:
            if (status := self._status(node)).get("leader") == status["header"]["member_id"]:
                return node.port
        raise LoadError("etcd has no leader")


class Redraft(System):
    """Nodes with the default settings, but for the flags and for `settings`, which is their environment."""

    name = DEFAULT

    def __init__(
        self,
        parent: Path,
        *flags: str,
        size: int = NODES,
        settings: Mapping[str, str] | None = None,
        tls: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(parent, *flags, size=size, **options)
        self.settings = settings or {}
        """What a node gets at its next start."""
        self._has_tls = tls
        self._secret = os.urandom(16).hex()
        self._joiners: set[int] = set()

    def _command(self, node: Node) -> list[object]:
        command: list[object] = [sys.executable, "-P", "-m", "redraft", "server"]
        command += ["--listen", self.address(node.number), "--dir", node.directory]
        if node.number in self._joiners:
            command += ["--join", self.address(0)]
        elif self._size > 1:
            command += ["--cluster", ",".join(map(self.address, range(self._size)))]
        if self._has_tls:
            certificate, authority = self._tls_files()
            command += ["--tls-port", self._second_port(node), "--tls-auth-clients", "no"]
            command += ["--tls-cert-file", certificate, "--tls-ca-cert-file", authority]
        return command

    def _environment(self) -> Mapping[str, str]:
        settings = {"REDRAFT_CONTROLLER": "yes", **self.settings}
        if self.zones is not LOOPBACK:
            settings |= {"REDRAFT_CLUSTER_SECRET": self._secret, "REDRAFT_PROTECTED_MODE": "no"}
        return server_environment(settings)

    def _serves(self, node: Node) -> bool:
        """DBSIZE is a linearizable read of every group."""
        return self.report(node).ready and self.ask(node, "DBSIZE") >= 0

    def address(self, number: int) -> str:
        return f"{self.zones.of(number).host}:{self._first_port + number}"

    def join(self, number: int) -> Node:
        """Start a new node, and don't wait for it.  It may take the number of one that has left."""
        assert number < self._size_max
        node = self._new_node(number)
        self.nodes[number : number + 1] = [node]
        self._joiners.add(number)
        self.launch(node)
        return node

    def tool(self, *words: str, at: int = 0) -> list[str]:
        """Return the command line for a subcommand of this checkout's `redraft`."""
        return [sys.executable, "-m", "redraft", *words, "--at", self.address(at)]

    def administer(self, *words: str, at: int = 0, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Run such a subcommand to its end."""
        with (
            tempfile.TemporaryFile("w+") as output,
            subprocess.Popen(
                self.tool(*words, at=at), cwd=ROOT, env=server_environment(), stdout=output, stderr=output
            ) as running,
        ):

            def has_ended() -> bool:
                meanwhile()
                return running.poll() is not None

            try:  # The subcommand may make a node exit, which `self.wait_until` would report.
                wait_until(has_ended, timeout_s=self.timeout_s, what=" ".join(words), poll_s=self.poll_s)
            finally:
                running.kill()
            if running.returncode:
                output.seek(0)
                raise click.ClickException(f"redraft {' '.join(words)}: {output.read()}")

    def report(self, node: Node | None = None) -> Report:
        """Return the status of a node, by default the first."""
        return msgspec.json.decode(self.ask(node or self.nodes[0], "REDRAFT", "STATUS"), type=Report)

    def leaders(self) -> dict[int, int | None]:
        """Return the node ID of the leader of each group that has more than one slot."""
        groups = self.report().groups
        return {each.id: each.leader for each in groups if any(low < high for low, high in each.slots)}

    def leader_of(self, key: str) -> Node:
        slot, report = key_slot(key.encode()), self.report()
        (leader,) = (each.leader for each in report.groups for low, high in each.slots if low <= slot <= high)
        if not leader:
            raise LoadError(f"{key} has no leader")
        (address,) = (row.address for row in report.nodes if row.id == leader)
        return next(node for node in self.nodes if self.address(node.number) == address)

    def pin_leaders(self, *, spread: bool = False) -> None:
        """Draw the leaders to the first node, unless they are to stay spread, and stop the controller."""

        def is_settled() -> bool:
            report = self.report()
            if report.migrations or any(each.reconfiguring for each in report.groups):
                return False
            if any(each.sick or not each.alive for each in report.nodes):
                return False
            if spread:
                return all(each.leader == each.voters[0] for each in report.groups)
            return set(self.leaders().values()) == {report.node}

        def attract() -> bool:
            pipeline = client.pipeline(transaction=False)
            for key in PROBES * 10:
                pipeline.delete(key)
            pipeline.execute()
            return is_settled()

        with self.client() as client:
            self.wait_until(attract, "the leaders are in place", *NO_ANSWER)
        for node in self.nodes:
            self.ask(node, "CONFIG", "SET", "controller", "no")
        self.wait_until(is_settled, "the controller's last change ends", *NO_ANSWER)


class OneGroup(Redraft):
    """Nodes without a controller, whose clients use the leader of the only group."""

    def __init__(self, parent: Path, *flags: str, **options: Any) -> None:
        super().__init__(parent, "--groups", "1", "--controller", "no", *flags, **options)

    @property
    def port(self) -> int:
        return self.leader_of("key").port

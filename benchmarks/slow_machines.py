"""Clusters whose machines each have a small share of a core, so that two cores can stand in for twelve."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import redis

from benchmarks.cgroups import CpuQuotas
from benchmarks.load import HOST, Route
from benchmarks.paired import DURABLE, LOOPBACK, PEER, DefaultCluster
from benchmarks.systems import START_S, SpeaksRedis
from tests.support.cluster.harness import connect
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

COPIES: Final = 3
SPREAD_S: Final = 300.0
SETTLE_S_MAX: Final = 10.0
SAMPLE_S: Final = 0.3
IDLE_SHARE: Final = 0.1


class SlowCluster(DefaultCluster):
    """redraft with the default settings.  Each process gets a quota of its own."""

    def __init__(
        self,
        parent: Path,
        quotas: CpuQuotas,
        machines: int,
        processes: int,
        checkout: Path | None,
        *flags: str,
    ) -> None:
        flag = processes if processes > 1 else None
        super().__init__(parent, LOOPBACK, flags=flags, checkout=checkout, nodes=machines, processes=flag)
        self._quotas = quotas

    @property
    def entrances(self) -> list[Route]:
        """The client port of each machine."""
        return [Route(each.node.port) for each in self.machines]

    def spread(self) -> None:
        """Give every node a group and an equal share of the slots, as `redraft slots spread` does."""
        self.administer("slots", "spread")

    def restart(self, number: int) -> None:
        """Kill a machine with one process, start it again, and wait until all serve."""
        self.machines[number].kill()
        self.machines[number].start(None)
        self._wait_until(self._is_ready, "all processes serve")

    def administer(self, *words: str) -> None:
        """Run a subcommand of `redraft` on the cluster."""
        first = self.machines[0]
        command = [*first.command[: first.command.index("server")], *words]
        command += ["--at", f"{HOST}:{first.node.port}"]
        subprocess.run(
            command, env=first.process.environment, capture_output=True, timeout=SPREAD_S, check=True
        )

    def slow_down(self, machines: Sequence[Machine] = ()) -> None:
        """Apply the quotas, by default to all machines."""
        for each in machines or self.machines:
            for pid in each.children().values() if self._per_machine > 1 else [each.process.pid]:
                self._quotas.limit(pid)

    def settle(self) -> None:
        """Lift the quotas until the nodes have finished the work that a load has left behind."""
        with self._quotas.lifted():
            for _ in range(round(SETTLE_S_MAX / SAMPLE_S)):
                before_s = sum(self.cpu_s())
                time.sleep(SAMPLE_S)
                if sum(self.cpu_s()) - before_s < IDLE_SHARE * SAMPLE_S * len(self.machines):
                    return

    def start_joining(self) -> Machine:
        """Start a machine that joins the cluster by itself.  It has its quota from the start."""
        flags, number = ("--join", f"{HOST}:{self.port()}", *self._flags), len(self.machines)
        machine = Machine(self.directory, free_client_port(1), *flags, number=number, settings=self._settings)
        machine.start(None)
        self.machines.append(machine)
        self.slow_down([machine])
        return machine


class SlowValkeyCluster(SpeaksRedis):
    """Valkey Cluster that syncs every write.  A machine has a primary and replicas of two other primaries."""

    name = f"{PEER} Cluster"

    def __init__(self, parent: Path, quotas: CpuQuotas, machines: int) -> None:
        super().__init__(parent)
        self.nodes, self._quotas = machines, quotas
        self._ports = range(0)
        self._processes: list[Process] = []

    def _start(self) -> None:
        first = free_client_port(COPIES * self.nodes)
        self._ports = range(first, first + COPIES * self.nodes)
        for port in self._ports:
            (directory := self.directory / str(port)).mkdir()
            flags = ["--bind", HOST, "--port", str(port), "--dir", str(directory), "--save", "", *DURABLE]
            flags += ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]
            process = Process(f"Valkey at {port}", ["valkey-server", *flags], directory / "log", os.environ)
            process.start()
            self._processes.append(process)
        self._wait_for(self._ports, b"valkey_version", "INFO", "server")
        create = ["valkey-cli", "--cluster", "create", *(f"{HOST}:{port}" for port in self._ports)]
        create += ["--cluster-replicas", str(COPIES - 1), "--cluster-yes"]
        subprocess.run(create, capture_output=True, timeout=START_S, check=True)
        self._wait_for(self._ports, b"cluster_state:ok", "CLUSTER", "INFO")
        self._wait_for(self._ports[self.nodes :], b"master_link_status:up", "INFO", "replication")

    @staticmethod
    def _wait_for(ports: range, expected: bytes, *words: str) -> None:
        def says_so(port: int) -> bool:
            with connect(port, protocol=2) as client:
                client.response_callbacks.clear()
                return expected in client.execute_command(*words)

        wait_until(
            lambda: all(map(says_so, ports)),
            timeout_s=START_S,
            what=expected.decode(),
            poll_s=0.2,
            expected=(redis.RedisError,),
        )

    @property
    def processes(self) -> Sequence[Process]:
        return self._processes

    def port(self, turn: int = 0) -> int:
        return self._ports[turn % self.nodes]

    @property
    def entrances(self) -> list[Route]:
        """The port of each primary."""
        return [Route(port) for port in self._ports[: self.nodes]]

    def slow_down(self) -> None:
        """Apply the quotas.  The first processes are the primaries, so each machine gets one."""
        for machine in range(self.nodes):
            self._quotas.limit(*(each.pid for each in self._processes[machine :: self.nodes]))

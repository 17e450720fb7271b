"""`python -m benchmarks.floor`: what sockets and read rounds alone cost a GET on this machine.

`floor.c` is a node that does nothing else.  It is measured like redraft in `compare` and in `nodes`.
Needs a C compiler.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from benchmarks import machine
from benchmarks.load import HOST, Case, redis_load
from benchmarks.systems import START_S, Redis, SpeaksRedis, prepare
from tests.cluster.ports import free_ports
from tests.cluster.processes import Process
from tests.cluster.wait import wait_until

SOURCE = Path(__file__).with_suffix(".c")
SIZE = 64
AT_LEADER = Case("get", 50, 1, SIZE)
CLUSTER_CLIENTS = 60


class Floor(SpeaksRedis):
    """Nodes in a ring: each asks the next to confirm its reads.  A single one asks nobody."""

    name = "floor"

    def __init__(self, parent: Path, nodes: int) -> None:
        super().__init__(parent)
        self.nodes = nodes
        self._ports: list[int] = []
        self._processes: list[Process] = []

    def _start(self) -> None:
        program = str(self.directory / "floor")
        subprocess.run(["cc", "-O2", "-o", program, SOURCE], check=True)
        ports = free_ports(2 * self.nodes)
        self._ports, peer_ports = ports[: self.nodes], ports[self.nodes :]
        for number, port in enumerate(self._ports):
            asked = [peer_ports[number - 1]] if self.nodes > 1 else []
            command = [program, *map(str, [port, peer_ports[number], *asked])]
            self._processes.append(Process(f"floor {number}", command, self.directory / f"{number}.log", {}))
            self._processes[-1].start()
        wait_until(lambda: all(map(_answers, self._ports)), timeout_s=START_S, what="the nodes answer")

    @property
    def processes(self) -> Sequence[Process]:
        return self._processes

    def port(self, turn: int) -> int:
        return self._ports[turn % self.nodes]

    def fill(self, count: int, size: int) -> None:
        """It has every key."""

    def busiest_cpu_s(self, requests: int) -> float:
        """Divide clients and requests among the nodes; return the most CPU time that one has spent."""
        case, before = Case("get", CLUSTER_CLIENTS // self.nodes, 1, SIZE), self.cpu_s()
        with ThreadPoolExecutor(self.nodes) as pool:
            list(pool.map(lambda port: redis_load(port, case, requests // self.nodes), self._ports))
        return max(after - then for after, then in zip(self.cpu_s(), before, strict=True))


def _answers(port: int) -> bool:
    try:
        with socket.create_connection((HOST, port)) as client:
            client.sendall(b"GET key\r\n")
            return client.recv(1) == b"$"
    except ConnectionError:
        return False


@click.command()
@click.option("--rounds", default=15, show_default=True)
@click.option("--requests", default=60_000, show_default=True, help="Of each measurement.")
def main(rounds: int, requests: int) -> None:
    """GET at nodes that do nothing but read rounds; loads only 127.0.0.1."""
    console, parent = machine.console(), Path(tempfile.gettempdir())
    machine.show(console, machine.facts(parent))
    to_redis, to_one_node = [], []
    with Redis(parent) as redis, Floor(parent, 1) as one, Floor(parent, 3) as three:
        prepare(redis, SIZE)
        for turn in range(rounds):
            theirs, ours = (redis_load(each.port(turn), AT_LEADER, requests).rps for each in (redis, three))
            to_redis.append(ours / theirs)
            to_one_node.append(one.busiest_cpu_s(requests) / three.busiest_cpu_s(requests))
    for title, ratios in (
        (f"{AT_LEADER} at a leader, to redis-server", to_redis),
        (f"GET -c {CLUSTER_CLIENTS} at three leaders, by the busiest one's CPU, to one node", to_one_node),
    ):
        console.print(f"{title}: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()

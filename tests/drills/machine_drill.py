"""Three machines of four processes: one dies under load, and comes back with two processes, then with six.

    python -m tests.drills.machine_drill [--dir DIR] [--seed N]

Each machine is a network namespace, and so is the bridge between them, where the clients run: the host's own
network is never touched.  A machine dies without a word, as its link is cut before its processes are killed.
The drill fails if an acknowledged write is lost, if the clients' history is not linearizable, or if two
replicas of a group share a machine.  It needs `unshare`, `nsenter` and `ip`, and root or user namespaces.

The cluster has 12 groups, and clients connect to every machine.
"""

from __future__ import annotations

import argparse
import secrets
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import cast

from tests.support.cluster.harness import Cluster
from tests.support.cluster.machines import POLL_S, Machine
from tests.support.cluster.namespaces import add_bridge, ip, leave_host_network, namespace
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import Workload

HOSTS = ("10.77.0.1", "10.77.0.2", "10.77.0.3")
PORT = 6379
GROUPS = 12
COMMANDS = 100
"""What each client completes in each phase."""
PHASE_S = 180.0


class Drill:
    """The machines, as far as a `Workload` needs a cluster."""

    def __init__(self, machines: list[Machine]) -> None:
        self.machines = machines
        self.nodes = [each.node for each in machines]

    def check(self) -> None:
        for machine in self.machines:
            machine.process.check()

    def is_settled(self) -> bool:
        """Whether no group moves; at any time each has its voters on different machines."""
        report = self.machines[0].report()
        host_of = {row.id: row.address.partition(":")[0] for row in report.nodes}
        for group in report.groups:
            hosts = sorted(host_of[voter] for voter in group.voters)
            assert hosts == list(HOSTS), f"group {group.id} is placed on {hosts}"
        return not any(group.reconfiguring for group in report.groups)

    def replicas(self, machine: Machine) -> list[int]:
        """Return how many replicas each process of a machine has."""
        report = self.machines[0].report()
        rows = sorted((row.address, row.id) for row in report.nodes)
        own = [node for address, node in rows if address.startswith(f"{machine.node.host}:")]
        return [sum(node in group.voters for group in report.groups) for node in own]

    def wait_for(self, machine: Machine, processes: int) -> None:
        """Wait until a machine has so many processes, each with replicas."""
        machine.wait_for(processes, PHASE_S)
        wait_until(
            lambda: self.is_settled() and all(self.replicas(machine)),
            timeout_s=PHASE_S,
            what=f"each process of {machine.process.name} has replicas",
            poll_s=5 * POLL_S,
        )

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        replicas = [self.replicas(each) for each in self.machines]
        print(f"{name}: {time.monotonic() - began:.1f} s; replicas by process: {replicas}", flush=True)

    def run(self, seed: int) -> list[str]:
        """Return all that is wrong."""
        victim = self.machines[-1]
        with self.phase("three machines of four processes start"):
            for machine in self.machines:
                machine.start(4)
            for machine in self.machines:
                self.wait_for(machine, 4)
        with Workload(cast("Cluster", self), seed=seed) as load:
            load.progress(COMMANDS)
            for processes in (2, 6):
                with self.phase(f"a machine dies, and the others' clients complete {COMMANDS} commands"):
                    victim.node.outage_begins()
                    ip(f"link set machine{victim.node.number} down")
                    victim.kill()
                    load.progress(COMMANDS)
                with self.phase(f"it comes back with {processes} processes"):
                    ip(f"link set machine{victim.node.number} up")
                    victim.start(processes)
                    self.wait_for(victim, processes)
                load.progress(COMMANDS)
        print(load.summary())
        return load.judge(self.nodes)


def drill(directory: Path, seed: int) -> list[str]:
    add_bridge("switch", "10.77.0.254")
    flags = ["--cluster", ",".join(f"{host}:{PORT}" for host in HOSTS)]
    flags += ["--groups", str(GROUPS), "--protected-mode", "no"]
    settings = {"REDRAFT_CLUSTER_SECRET": secrets.token_hex(32)}
    with ExitStack() as stack:
        machines = []
        for number, host in enumerate(HOSTS):
            launcher = stack.enter_context(namespace(f"machine{number}", "switch", host))
            machine = Machine(
                directory, PORT, *flags, number=number, host=host, launcher=launcher, settings=settings
            )
            machines.append(stack.enter_context(machine))
        return Drill(machines).run(seed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--dir", type=Path, help="keep the data and the logs there")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--outer", help=argparse.SUPPRESS)
    given = parser.parse_args()
    leave_host_network("tests.drills.machine_drill", given.outer)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the machines must not outlive the drill
    with tempfile.TemporaryDirectory() as temporary:
        wrong = drill(given.dir or Path(temporary), given.seed)
    print("\n".join(wrong) or "nothing is lost, and the history is linearizable")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())

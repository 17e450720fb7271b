"""Runs a program that uses client libraries, and takes its servers through a failover and a rolling restart.

A program runs several *scenarios* at once.  Each has keys of its own and clients at every node, and checks
what the library's users rely on.  Environment variables tell the program what to do:

    STANDARD, CLUSTER, SENTINEL, TLS   the addresses for each way to connect, as `host:port,host:port`
    CA_FILE                            the certificate that the TLS ports' certificates are signed with
    MOVES                              `yes` if nodes tell their clients to move before they stop
    ONLY                               the name of the one scenario to run, if it is set
    PAUSE_MS                           how long each worker pauses between its operations

The program prints these lines, and sends its own log to the standard error:

    count NAME N      about five times a second: the scenario has completed N operations in all
    fault NAME TEXT   something that the scenario's users rely on did not hold
    note NAME TEXT    a figure that is worth reading, such as the number of operations that failed

The first round of counts names all scenarios, and ends with the line `ready`.  When its input is closed, the
program lets its work come to rest, makes its final checks, prints `done`, and exits with 0.
"""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.wait import DeadlineError, wait_until

PATIENCE_S = 120
PAUSE_MS = 100
"""Leaves the servers enough of two cores."""
STRETCH = 5
"""How many operations each scenario must complete before, during and after each outage."""


class Program:
    """A running program, and what it has printed so far."""

    def __init__(self, process: subprocess.Popen[str], log: Path) -> None:
        self._process, self._log = process, log
        self.counts: dict[str, int] = {}
        self.faults: list[str] = []
        self.notes: list[str] = []
        self._marks: set[str] = set()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in self._process.stdout:
            match line.split(maxsplit=2):
                case ["count", name, number]:
                    self.counts[name] = int(number)
                case ["fault" | "note" as kind, name, text]:
                    (self.faults if kind == "fault" else self.notes).append(f"{name}: {text.strip()}")
                case [mark]:
                    self._marks.add(mark)

    def _tail(self) -> str:
        return "\n".join([*self.faults, self._log.read_text(errors="replace")[-4000:]])

    def report(self) -> str:
        """Return the faults, and the errors that the libraries have reported in the faulty scenarios."""
        names = tuple({each.split()[0] for each in self.faults})
        errors = [
            each for each in self._log.read_text(errors="replace").splitlines() if each.startswith(names)
        ]
        return "\n".join([*self.faults, *errors])

    def _runs(self) -> bool:
        assert self._process.poll() is None, f"The program has exited.\n{self._tail()}"
        return True

    def wait_until_ready(self) -> None:
        wait_until(lambda: self._runs() and "ready" in self._marks, timeout_s=PATIENCE_S, what="it starts")
        assert self.counts, "The program has no such scenario."

    def work(self, when: str) -> None:
        """Wait until every scenario has completed some more operations."""
        wanted = {name: count + STRETCH for name, count in dict(self.counts).items()}

        def behind() -> list[str]:
            return [name for name, count in wanted.items() if self.counts[name] < count]

        try:
            wait_until(lambda: self._runs() and not behind(), timeout_s=PATIENCE_S, what=when)
        except DeadlineError:
            raise AssertionError(f"No progress {when}: {', '.join(behind())}.\n{self._tail()}") from None

    def kill(self) -> None:
        self._process.kill()
        self._reader.join()

    def finish(self) -> None:
        """Let the program make its final checks."""
        self._process.stdin.close()
        code = self._process.wait(PATIENCE_S)
        self._reader.join()
        assert (code, "done" in self._marks) == (0, True), self._tail()


@contextmanager
def running(line: Sequence[str | Path], variables: Mapping[str, str], log: Path) -> Iterator[Program]:
    environment = {**os.environ, "PAUSE_MS": str(PAUSE_MS), **variables}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with log.open("w") as errors, subprocess.Popen(line, stderr=errors, env=environment, **pipes) as process:
        program = Program(process, log)
        try:
            program.wait_until_ready()
            yield program
        finally:
            program.kill()


def fail_over(program: Program, cluster: Cluster) -> None:
    """Kill a leader and bring it back.  While the slots are gathered, it is the one that has the keys."""
    program.work("before the failover")
    cluster.kill(leader := _leader_of_most_slots(cluster))
    program.work("while the former leader is down")
    cluster.restart(leader)
    program.work("after the failover")


def _leader_of_most_slots(cluster: Cluster) -> Node:
    def leader() -> int:
        with cluster.client(0) as client:
            groups = json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"]
        return max(groups, key=lambda group: sum(1 + high - low for low, high in group["slots"]))["leader"]

    return cluster.nodes[wait_until(leader, timeout_s=PATIENCE_S, what="a leader is known") - 1]


def restart_in_turn(program: Program, cluster: Cluster) -> None:
    """Restart each node as the manual says."""
    for node in cluster.nodes:
        waited = cluster.admin(node, "ping", "--check", "safe-to-stop", "--wait", "50")
        assert waited.returncode == 0, waited.stdout + waited.stderr
        cluster.terminate(node)
        cluster.restart(node)
        program.work(f"after the restart of node {node.number + 1}")

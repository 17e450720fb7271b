"""Machines of several processes (`redraft server --processes`), with the default settings otherwise."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import redis

from redraft.tools.status import Report
from tests.support.cluster.harness import READY_S, Node, connect, server_environment
from tests.support.cluster.ports import HOST, PRIMARY_DISTANCE
from tests.support.cluster.processes import STOP_S, Process
from tests.support.cluster.wait import wait_until

POLL_S = 0.1


class Machine:
    """A supervisor; `node` stands for the whole machine, at its shared port.  A context manager."""

    def __init__(
        self,
        directory: Path,
        port: int,
        *flags: str,
        number: int = 0,
        host: str = HOST,
        launcher: Sequence[str] = (),
        settings: Mapping[str, str] | None = None,
    ) -> None:
        self.directory = directory / f"machine-{number}"
        self.command = [*launcher, sys.executable, "-P", "-m", "redraft", "server"]
        self.command += ["--listen", f"{host}:{port}", "--dir", str(self.directory), *flags]
        environment = server_environment({"REDRAFT_CONTROLLER": "yes", **(settings or {})})
        self.process = Process(f"machine {number}", [], directory / f"machine-{number}.log", environment)
        self.node = Node(number, port, self.directory, self.process, host=host)

    def __enter__(self) -> Machine:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            print(self.process.tail())
        if self.process.running:
            self.kill()

    def start(self, processes: int | None) -> None:
        """Start it; None leaves the flag out."""
        self.process.command = [*self.command, *(["--processes", str(processes)] if processes else [])]
        self.process.start()

    def children(self) -> dict[int, int]:
        """Return the process ids of the supervisor's children, by their numbers."""
        found = {}
        for each in Path("/proc").glob("[0-9]*"):
            with suppress(OSError, ValueError, IndexError):  # one that has ended has no command line
                if int(_stat(int(each.name))[1]) == self.process.pid:
                    found[int((each / "cmdline").read_text().split("\0")[-2])] = int(each.name)
        return found

    def kill(self) -> None:
        """kill -9 of all its processes."""
        self.node.outage_begins()
        with suppress(ProcessLookupError):
            os.kill(self.process.pid, signal.SIGSTOP)
        children = self.children().values()
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        self.process.discard()
        wait_until(lambda: all(map(has_ended, children)), timeout_s=STOP_S, what="the processes end")

    def client(self, offset: int = 0, **options: object) -> redis.Redis:
        """Return a client of the shared port, or of the port so much above it."""
        return connect(self.node.port + offset, host=self.node.host, decode_responses=True, **options)

    def report(self, process: int = 0) -> Report:
        """Return what one process knows."""
        with self.client(PRIMARY_DISTANCE + process) as client:
            return msgspec.json.decode(client.execute_command("REDRAFT", "STATUS"), type=Report)

    def wait_for(self, processes: int, timeout_s: float = READY_S) -> None:
        """Wait until just so many of its processes are members, and ready, and no other has a directory."""
        wanted = {f"{self.node.host}:{self.node.port + number}" for number in range(processes)}

        def is_so() -> bool:
            self.process.check()
            if {each.name for each in self.directory.glob("processes/*")} != set(
                map(str, range(1, processes))
            ):
                return False
            reports = [self.report(number) for number in range(processes)]
            own = {row.address for row in reports[0].nodes if row.address.startswith(f"{self.node.host}:")}
            return own == wanted and all(each.ready for each in reports)

        what = f"{self.process.name} has {processes} processes"
        wait_until(is_so, timeout_s=timeout_s, what=what, poll_s=POLL_S, expected=(redis.RedisError,))
        self.node.outage_ends()


def has_ended(pid: int) -> bool:
    """Whether a process is gone, or only waits for a parent to notice that."""
    try:
        return _stat(pid)[0] == "Z" and len(os.listdir(f"/proc/{pid}/task")) == 1
    except OSError:
        return True


def _stat(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()

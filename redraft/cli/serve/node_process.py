"""Nodes as child processes: those of `redraft local`, and those of a supervisor (`cli.serve.supervisor`).

A child has its own process group, so Ctrl-C reaches only the parent, which passes it on once.  The child also
reads a pipe that the parent holds open, so it stops cleanly even if the parent is killed.  What follows when
a node dies is up to the parent.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from redraft.base.address import Address
from redraft.base.errors import ConfigError
from redraft.cli.client.credentials import local_credentials
from redraft.cli.client.node_client import NoAnswerError
from redraft.cli.client.status_report import fetch_report
from redraft.cli.serve.local_directory import node_environment
from redraft.cli.serve.process_end import describe_exit, read_log
from redraft.tools.status import Report

ANSWER_TIMEOUT_S = 2.0
LOG_TAIL_BYTES = 4096


class ChildProcess:
    """A process that ends with this one."""

    def __init__(self) -> None:
        self.exit_code: int | None = None
        self._process: trio.Process | None = None

    async def spawn(self, command: Sequence[str], *, first_line: bytes = b"", **options: Any) -> None:
        """Start the process, with options of `subprocess.Popen`; raises OSError."""
        process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, process_group=0, **options)
        if first_line:
            await _write_line(process, first_line)
        self._process = process

    @property
    def pid(self) -> int:
        """The process id."""
        assert self._process is not None, "the process was started"
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process was started and has not ended, as far as `wait` knows."""
        return self._process is not None and self.exit_code is None

    async def tell(self, line: bytes) -> None:
        """Write a line to the process's standard input, unless it has ended."""
        assert self._process is not None, "the process was started"
        await _write_line(self._process, line)

    async def wait(self) -> int:
        """Wait until the process has ended and return its exit code, negative for a signal."""
        assert self._process is not None, "the process was started"
        self.exit_code = await self._process.wait()
        await self.close_stdin()
        return self.exit_code

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has ended."""
        if self.running:
            assert self._process is not None
            self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the process if it is still running."""
        self.signal(signal.SIGKILL)

    async def close_stdin(self) -> None:
        """Close the process's standard input, as happens when the parent dies."""
        assert self._process is not None
        assert self._process.stdin is not None
        await self._process.stdin.aclose()


async def _write_line(process: trio.Process, line: bytes) -> None:
    assert process.stdin is not None
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        await process.stdin.send_all(line + b"\n")


async def until_stdin_closes() -> None:
    """In a child: return when the parent has ended."""
    descriptor = sys.stdin.fileno()
    while True:
        await trio.lowlevel.wait_readable(descriptor)
        if not os.read(descriptor, 4096):
            return


class NodeProcess(ChildProcess):
    """A node of `redraft local`, and its last status report, if it has answered."""

    def __init__(self, number: int, address: Address, log: Path, settings: Path, directory: Path) -> None:
        super().__init__()
        self.number = number
        self.address = address
        self.log = log
        self.settings = settings
        self._directory = directory
        self.report: Report | None = None
        self._log_start = 0

    async def start(self, command: Sequence[str]) -> None:
        """Start the process; its output is appended to its log file."""
        with self.log.open("ab") as output:
            self._log_start = output.tell()
            await self.spawn(
                [*command, "--config", str(self.settings), "--stop-with-stdin"],
                stdout=output,
                stderr=subprocess.STDOUT,
                env=node_environment(),
            )

    @property
    def ready(self) -> bool:
        """Whether the node has reported that it can serve."""
        return self.running and self.report is not None and self.report.ready

    async def update_report(self) -> None:
        """Fetch the node's report; keep the last one if it does not answer."""
        login = None
        with suppress(ConfigError):  # the node has not written its password yet
            login = local_credentials(self._directory)
        try:
            self.report = await fetch_report(self.address, ANSWER_TIMEOUT_S, login)
        except NoAnswerError:
            if not self.running:
                self.report = None

    def state(self) -> str:
        """Return the state of the node, to be shown."""
        if self.exit_code is not None:
            return f"ended: {describe_exit(self.exit_code)}"
        if self.report is None:
            return "starting"
        if self.report.ready:
            return "ready"
        alive = sum(row.alive for row in self.report.nodes)
        return "waiting for the other nodes" if alive * 2 <= len(self.report.nodes) else "electing leaders"

    def last_log_line(self) -> str:
        """Return the last line that the process has logged since it was started, "" if there is none."""
        lines = read_log(self.log, self._log_start, LOG_TAIL_BYTES).split("\n")
        return next((line.strip() for line in reversed(lines) if line.strip()), "")


def node_command() -> list[str]:
    """Return the command that starts a node of this installation, without its settings."""
    return [sys.executable, "-m", "redraft", "server"]

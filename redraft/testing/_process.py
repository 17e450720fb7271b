"""A child process that a test may pause and kill.  Any other exit raises an error that shows the log."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from redraft.cli.serve.child_process import LOG_TAIL_BYTES, ChildProcess, describe_exit


class DiedError(AssertionError):
    """A process exited unexpectedly.  The message includes the end of its log."""


class Process(ChildProcess):
    """A restartable command whose output is appended to one log file.

    The process joins the process group `group`, or else starts its own session, so Ctrl-C never reaches it.
    """

    log: Path

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        log: Path,
        environment: Mapping[str, str],
        *,
        group: int | None = None,
    ) -> None:
        super().__init__(log)
        self.name = name
        self.command = list(command)
        self.environment = dict(environment)
        self._group = group

    def start(self) -> None:
        self.log.parent.mkdir(parents=True, exist_ok=True)
        self.spawn(
            self.command,
            stdin=subprocess.DEVNULL,
            env=self.environment,
            start_new_session=self._group is None,
            process_group=self._group,
        )

    def check(self) -> None:
        """Raise `DiedError` if the process has exited unexpectedly."""
        if self.running and self._popen.poll() is not None:
            raise DiedError(f"{self.name} exited unexpectedly ({describe_exit(self.wait())}):\n{self.tail()}")

    def pause(self) -> None:
        """Send SIGSTOP, and return once the kernel says that the process is stopped."""
        self.check()
        assert self.running, f"{self.name} is not running"
        os.kill(self.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        """Let a paused process continue."""
        self.signal(signal.SIGCONT)

    def discard(self) -> None:
        """Kill the process if it is running or paused, and wait for it to exit."""
        if self.running:
            self.signal(signal.SIGKILL)
            self.wait(None)

    def tail(self) -> str:
        """Return the end of the process's log, for use in an error message."""
        return self.output(LOG_TAIL_BYTES) or "(no output)"

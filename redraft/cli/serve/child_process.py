"""Runs a node as a child process, for `redraft local`, `redraft pod`, the supervisor and `redraft.testing`.

By default a child has its own process group, so Ctrl-C reaches only the parent, which passes it on once.  The
child also reads a pipe that the parent keeps open, so it stops cleanly even if the parent is killed.  The
parent decides what follows when a child dies.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

NODE_COMMAND: Final = (sys.executable, "-m", "redraft", "server")
"""The command line that starts a node with the current Python interpreter."""
LOG_TAIL_BYTES: Final = 8_192


class ChildProcess:
    """A restartable child process.  Without a `log` file, it inherits the parent's output streams."""

    _popen: subprocess.Popen[bytes]

    def __init__(self, log: Path | None = None) -> None:
        self.log = log
        self.running = False
        """Whether the process has been started and not yet reaped by `wait`."""
        self.exit_code: int | None = None
        self._log_start = 0

    def spawn(self, command: Sequence[str], **options: Any) -> None:
        """Start the process, with options of `subprocess.Popen`; raises OSError."""
        assert not self.running
        options = {"stdin": subprocess.PIPE, "process_group": 0} | options
        with ExitStack() as files:
            if self.log is not None:
                options |= {"stdout": files.enter_context(self.log.open("ab")), "stderr": subprocess.STDOUT}
            self._popen = subprocess.Popen(command, **options)  # noqa: S603 - the caller's own command
        self.running, self.exit_code = True, None

    @property
    def pid(self) -> int:
        """The process ID from the most recent start."""
        return self._popen.pid

    def tell(self, line: bytes) -> None:
        """Write a line to the standard input of the running process."""
        assert self._popen.stdin is not None
        with suppress(BrokenPipeError):
            self._popen.stdin.write(line + b"\n")
            self._popen.stdin.flush()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, if the process is running."""
        if self.running:
            self._popen.send_signal(number)

    def wait(self, timeout_s: float | None = None) -> int:
        """Block until the process has ended, and return its exit code, which is negative for a signal."""
        self.exit_code = self._popen.wait(timeout_s)
        self.running = False
        if self._popen.stdin is not None:
            with suppress(BrokenPipeError):
                self._popen.stdin.close()
        return self.exit_code

    async def ended(self) -> int:
        """Wait for the process to exit without blocking Trio, and return its exit code."""
        import trio  # noqa: PLC0415 - `redraft.testing.Server` starts sooner without it

        own_thread = trio.CapacityLimiter(1)  # There may be more children than Trio's default thread limit.
        await trio.to_thread.run_sync(self._popen.wait, abandon_on_cancel=True, limiter=own_thread)
        return self.wait()

    def output(self, bytes_max: int = sys.maxsize) -> str:
        """Return up to the last `bytes_max` bytes of the process's log file."""
        assert self.log is not None
        with suppress(FileNotFoundError), self.log.open("rb") as file:
            file.seek(max(self._log_start, file.seek(0, os.SEEK_END) - bytes_max))
            return file.read().decode(errors="replace")
        return ""

    def forget_output(self) -> None:
        """Exclude the log file's current contents from later calls to `output`."""
        self._log_start = self.log.stat().st_size if self.log and self.log.exists() else 0


def describe_exit(code: int) -> str:
    """Describe an exit code, naming the signal if the code is negative."""
    if code >= 0:
        return f"exit code {code}"
    try:
        return f"killed by {signal.Signals(-code).name}"
    except ValueError:
        return f"killed by signal {-code}"

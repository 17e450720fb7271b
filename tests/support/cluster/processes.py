"""Server processes for tests and benchmarks: those of `redraft.testing`, with more ways to end them."""

import signal
import subprocess

from redraft.testing import _process
from redraft.testing._process import DiedError

__all__ = ["STOP_S", "DiedError", "Process"]

STOP_S = 15.0


class Process(_process.Process):
    """Ending it raises `DiedError` if it has died before."""

    @property
    def pid(self) -> int:
        assert self.running, f"{self.name} is not running"
        return super().pid

    @property
    def has_exited(self) -> bool:
        return self._popen.poll() is not None

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process is gone."""
        self.check()
        assert self.running
        self.discard()

    def stop(self, timeout_s: float = STOP_S) -> int:
        """Send SIGTERM, and return the exit code."""
        self.check()
        self.signal(signal.SIGTERM)
        try:
            return self.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.discard()
            raise AssertionError(
                f"{self.name} did not exit on SIGTERM within {timeout_s:g} s\n{self.tail()}"
            ) from None

    def wait(self, timeout_s: float | None = STOP_S) -> int:
        """Wait for the process to end by itself, and return the exit code."""
        assert self.running
        return super().wait(timeout_s)

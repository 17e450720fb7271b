"""`python -m benchmarks.backups --standby`: what a follower's restart costs, and the write rate it sustains.

The primary's highest rate is measured before a follower exists.  The highest steady rate is then found by
bisection.  Both clusters, the follower and the load generator share this machine.
"""

from __future__ import annotations

import secrets
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import redis

from benchmarks.fill import Data, fill_at_once
from benchmarks.load import LoadError, timed_load
from benchmarks.systems import Redraft
from tests.support.cluster.harness import ROOT

CONNECTIONS = 4
PIPELINES = {"plain": 1, "pipelined": 16}
LOAD_S = 12
"""Each rate is tried for longer than the follower's interval between checkpoints."""
BISECTIONS = 4
STEADY_LAG_S = 1.0
"""A rate is steady if a write that directly follows the load reaches the standby within this time."""
WAIT_S_MAX = 900.0


class Pair(ExitStack):
    """Runs the follower between two clusters of one node."""

    def __init__(self, source: Redraft, standby: Redraft, directory: Path) -> None:
        super().__init__()
        self._primary, self._target, self._directory = source, standby, directory
        self._source, self._standby = (self.enter_context(each.client()) for each in (source, standby))

    def command(self, name: str) -> list[str]:
        return self._target.tool("standby", name, self._primary.address(0), f"--work-dir={self._directory}")

    def start(self) -> None:
        self.follower = self.enter_context(
            subprocess.Popen(self.command("follow"), cwd=ROOT, stdout=sys.stderr)
        )
        self.callback(self.follower.kill)

    def lag_s(self) -> float:
        """Return the time that a new write takes to become readable on the standby."""
        began_at = time.monotonic()
        self._source.set("marker", marker := secrets.token_bytes(8))
        while time.monotonic() - began_at < WAIT_S_MAX and self.follower.poll() is None:
            with suppress(redis.ConnectionError, redis.TimeoutError):  # These include -LOADING.
                if self._standby.get("marker") == marker:
                    return time.monotonic() - began_at
            time.sleep(0.02)
        raise LoadError("The standby does not catch up.")

    def rate(self, pipeline: int, limit: float = 0, seconds: int = LOAD_S) -> float:
        options = f"-c 50 -P {pipeline} -r 100000 --rps {round(limit)}".split()
        return timed_load(self._primary.port, options, ["SET", "load:__rand_int__", "v" * 64], seconds).rps

    def steady_rate(self, pipeline: int, highest: float) -> float:
        low, high, best = 0.0, highest, 0.0
        for _ in range(BISECTIONS):
            reached = self.rate(pipeline, limit := (low + high) / 2)
            if self.lag_s() <= STEADY_LAG_S:
                low, best = limit, max(best, reached)
            else:
                high = limit
        return best

    def restart(self, how: signal.Signals) -> dict[str, float]:
        """Restart the follower, with about a thousand writes just before its stop and as many after it."""
        self.rate(1, 1000, seconds=1)
        self.follower.send_signal(how)
        self.follower.wait()
        self.rate(1, 1000, seconds=1)
        before = self._traffic()
        self.start()
        figures = {"seconds": self.lag_s()} | {
            name: size - before[name] for name, size in self._traffic().items()
        }
        return {f"restart after {how.name}, {name}": figure for name, figure in figures.items()}

    def _traffic(self) -> dict[str, int]:
        return {
            "bytes from the primary": self._source.info("stats")["total_net_output_bytes"],
            "bytes to the standby": self._standby.info("stats")["total_net_input_bytes"],
        }


def measure_standby(source: Redraft, standby: Redraft, directory: Path, data: Data) -> dict[str, float]:
    fill_at_once([source.port] * CONNECTIONS, data.keys, data.size)
    source.wait_until_idle()
    with Pair(source, standby, directory) as pair:
        highest = {name: pair.rate(pipeline) for name, pipeline in PIPELINES.items()}
        pair.start()
        figures = {"first copy, seconds": pair.lag_s()}
        figures |= pair.restart(signal.SIGTERM) | pair.restart(signal.SIGKILL)
        for name, pipeline in PIPELINES.items():
            steady = pair.steady_rate(pipeline, highest[name])
            figures[f"{name} SET/s, primary alone"] = highest[name]
            figures[f"{name} SET/s, steady lag"] = steady
            figures[f"{name} SET/s, ratio"] = steady / highest[name]
        began_at = time.monotonic()
        subprocess.run(pair.command("compare"), cwd=ROOT, stdout=sys.stderr, check=True)
        return figures | {"comparison, seconds": time.monotonic() - began_at}

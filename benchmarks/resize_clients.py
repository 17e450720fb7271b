"""The clients of `benchmarks.resize`: a paced load whose replies are checked, and bursts of drawn loads.

Drawn loads have a database of their own, so that the number of keys in the first one stays known.
"""

from __future__ import annotations

import json
import subprocess
import threading
import time
from bisect import bisect
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from typing import Any

from benchmarks import drawn
from benchmarks.load import LoadError, Route
from benchmarks.paced import aim, summary, tell

BURST_DATABASE = 1
BURST_S = 1
BURST_BYTES_MAX = 1_000_000
"""The limit on a burst's number of keys times the size of its values, so that bursts add little data."""
IN_FLIGHT_S = 5.0
"""A request that was due this long before a kill may still fail because of it."""


class Clients:
    """Send nothing until they are aimed at some nodes."""

    def __init__(self, writer: subprocess.Popen[bytes], problems: list[str]) -> None:
        self._writer = writer
        self._problems = problems
        self._routes: Sequence[Route] = ()
        self._bursting = threading.Lock()
        self._burst_edges: list[float] = []
        """The times at which bursts began and ended, alternately."""
        self.kills: list[tuple[float, float]] = []
        """When each node that had clients was killed, and when they were back."""

    def aim(self, routes: Sequence[Route]) -> None:
        """Move all clients to these nodes."""
        aim(self._writer, (f"{route.host}:{route.port}" for route in routes))
        self.aim_bursts(routes)

    def aim_bursts(self, routes: Sequence[Route]) -> None:
        """Wait for the end of a burst, and send the next ones to these nodes."""
        self._routes = routes
        with self._bursting:
            pass

    @contextmanager
    def bursts(self, every_s: float, first_seed: int) -> Iterator[None]:
        """Run the loads of successive seeds, one in each period.  A period of 0 means none."""
        ended = threading.Event()

        def keep_bursting() -> None:
            seeds = count(first_seed)
            while every_s and not ended.wait(every_s - BURST_S):
                with self._bursting:
                    if routes := self._routes:
                        self._burst(next(seeds), routes)

        with ThreadPoolExecutor(1) as pool:
            bursting = pool.submit(keep_bursting)
            try:
                yield
            finally:
                ended.set()
            bursting.result()

    def _burst(self, seed: int, routes: Sequence[Route]) -> None:
        case = drawn.draw(seed)
        case = replace(case, keys=min(case.keys, BURST_BYTES_MAX // case.size))
        self._burst_edges.append(time.monotonic())
        try:
            drawn.rate_of(case, routes, BURST_S, BURST_DATABASE)
        except LoadError as error:
            self._problems.append(f"The load of seed {seed}, {case}, failed: {str(error).strip()[-200:]}")
        self._burst_edges.append(time.monotonic())

    def latencies(self, began: float, ended: float) -> dict[str, Any]:
        """Summarize the paced requests that were due in a period, and forget all so far."""
        seen = json.loads(tell(self._writer, "report"))
        self._judge(seen)
        outside, inside = parts = [], []
        for due, took_ms in seen["rows"]:
            if began <= due <= ended:
                parts[bisect(self._burst_edges, due) % 2].append(took_ms)
        return {
            **(summary(outside) if outside else {}),
            **({f"burst_{name}": value for name, value in summary(inside).items()} if inside else {}),
            "failed": len(seen["failures"]),
        }

    def finish(self) -> None:
        """End the paced load, which then reads back what it has written."""
        self._judge(json.loads(self._writer.communicate(b"\n")[0]))

    def _judge(self, seen: dict[str, Any]) -> None:
        unexplained = sum(
            not any(began - IN_FLIGHT_S <= due <= ended for began, ended in self.kills)
            for due in seen["failures"]
        )
        if unexplained:
            self._problems.append(f"{unexplained} requests failed, and not around a kill: {seen['errors']}")
        if seen["wrong"]:
            self._problems.append(f"{len(seen['wrong'])} values are wrong, such as {seen['wrong'][:9]}")

"""Reports the progress and remaining time of long operations, for both nodes and command-line tools."""

from __future__ import annotations

import logging
import re
import time
from collections import deque
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from redraft.base.units import format_duration, format_size

WINDOW_S: Final = 60.0
"""The remaining time is estimated from the rate of progress over this many recent seconds."""
SAMPLE_S: Final = 1.0
SHARE_MIN: Final = 1e-4
"""No remaining time is estimated if less than this fraction of the work was done in the last WINDOW_S."""
LOG_INTERVAL_S: Final = 10.0
SHOWN_MAX: Final = 12
BYTES: Final = "bytes"

log = logging.getLogger("redraft.node")


class Operation(Struct):
    """The progress of a node's long operation.  The field names appear in REDRAFT STATUS and OVERVIEW."""

    kind: str
    subject: str
    done: int
    total: int
    """The total amount of work, which may be an estimate."""
    unit: str
    """The unit of `done` and `total`: `BYTES` or another plural noun."""
    group: int | None = None
    node: int = 0
    left_s: float | None = None

    @property
    def share(self) -> float:
        """The completed fraction of the operation, from 0 to 1."""
        return min(1.0, self.done / self.total) if self.total else 0.0


def most_telling(operations: Iterable[Operation]) -> tuple[list[Operation], int]:
    """Return the operations to display, and the number omitted.

    Migrations are excluded, because they have their own table.
    """
    others = [each for each in operations if each.kind != "migration"]
    others.sort(key=lambda each: (bool(each.subject), not each.done))
    return others[:SHOWN_MAX], max(0, len(others) - SHOWN_MAX)


class TimeLeft:
    """Estimates an operation's remaining time from its recent rate of progress."""

    __slots__ = ("_samples",)

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque()

    def estimate(self, now_s: float, done: float, total: float | None) -> float | None:
        """Record progress and return the seconds left, or None if there is no total or no recent progress."""
        samples = self._samples
        if samples and done < samples[0][1]:  # The operation has started over.
            samples.clear()
        if not samples or now_s - samples[-1][0] >= SAMPLE_S:
            samples.append((now_s, done))
        while len(samples) > 1 and now_s - samples[1][0] >= WINDOW_S:
            samples.popleft()
        since_s, done_then = samples[0]
        if not total or done - done_then < total * SHARE_MIN or now_s - since_s < SAMPLE_S / 2:
            return None
        return round(max(0.0, total - done) * (now_s - since_s) / (done - done_then), 1)


class Countdown:
    """Tracks progress when only the remaining work is known, using the largest remainder as the total."""

    __slots__ = ("_total",)

    def __init__(self) -> None:
        self._total = 0

    def count(self, rest: int) -> tuple[int, int]:
        """Return (done, total), given the amount of work that remains now."""
        self._total = max(self._total, rest)
        return self._total - rest, self._total


def format_amount(done: int, total: int | None, unit: str) -> str:
    """Format progress as `12.3 MB of 45.6 MB`, or as `1,200 keys` if there is no total."""
    numbers = (done, max(done, total)) if total else (done,)
    if unit == BYTES:
        return " of ".join(map(format_size, numbers))
    if numbers[-1] == 1:  # Make each plural noun in the unit singular.
        unit = re.sub(r"s\b", "", unit).replace(" and ", " or ")
    return " of ".join(f"{number:,}" for number in numbers) + f" {unit}"


def format_progress(done: int, total: int | None, unit: str, left_s: float | None) -> str:
    """Format progress as `1,200 of 4,800 keys (25%), 3m 20s left`, omitting the unknown parts."""
    share = f" ({min(100, 100 * done // total)}%)" if total else ""
    left = "" if left_s is None else f", {format_duration(left_s)} left"
    return format_amount(done, total, unit) + share + left


class ProgressLog:
    """Periodically logs the progress of a node's startup work."""

    def __init__(self, title: str, total: int | None, unit: str) -> None:
        self._title, self._total, self._unit = title, total, unit
        self._time_left = TimeLeft()
        self._line_at = time.monotonic() + LOG_INTERVAL_S

    def update(self, done: int, total: int | None = None) -> None:
        """Record progress and optionally a new total, and log them at most once per LOG_INTERVAL_S."""
        now_s, self._total = time.monotonic(), total or self._total
        left_s = self._time_left.estimate(now_s, done, self._total)
        if now_s >= self._line_at:
            self._line_at = now_s + LOG_INTERVAL_S
            log.info("%s: %s", self._title, format_progress(done, self._total, self._unit, left_s))

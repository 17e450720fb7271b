"""How fast a node may move data in the background: snapshots, migrations and backups.

The rate follows the latency of clients.  In each period the pacer takes the mean of three signals: the time
to commit an entry, the time of the log's fdatasync, and how late the loop runs its ticks.  A signal's
*baseline* is its mean in periods with clients but without background work; long work pauses now and then to
measure it again.  The rate falls when a signal is well above its baseline, and rises otherwise.

Invariants: without clients there is no limit; outside those pauses the rate is never below the floor, so work
that pins the log outruns the writes; `snapshot_bytes_per_s` caps each budget, even below the floor.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from redraft.base.histogram import Histogram
from redraft.base.limits import MIB
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.replica.replica import Replica

PERIOD_MS: Final = 200.0
QUIET_PERIOD_MS: Final = 1000.0
"""The period while there is no background work."""
BASELINE_AGE_MS_MAX: Final = 5000.0
"""With an older baseline the work pauses for a period."""
FLOOR_BYTES_PER_S: Final = 16 * MIB
QUIET_BYTES_PER_S: Final = 2 * MIB
"""Less background work counts as none."""
LOG_FACTOR: Final = 2
"""Work that pins the log may be so many times as fast as the logs grow, whatever the latency."""
TOLERANCE: Final = 1.5
SLACK_MS: Final = 1.0
"""A signal is too high above TOLERANCE times its baseline plus SLACK_MS."""
DECREASE: Final = 0.75
INCREASE: Final = 1.25
SMOOTHING: Final = 0.3
"""The weight of one period in a baseline, and in the growth of the logs."""
BURST_MS: Final = 50.0
"""A budget saves up for so long at most."""
PEER_FLOOR_MS: Final = 3000.0
"""How long the floor that a peer asks for holds."""


class Budget:
    """A token bucket for one kind of work: move a piece while `available` is positive, and `spend` it."""

    __slots__ = ("_bytes", "_is_capped", "_pacer", "_pins_log", "_refilled_ms")

    def __init__(self, pacer: Pacer, *, pins_log: bool, is_capped: bool) -> None:
        self._pacer = pacer
        self._pins_log = pins_log
        self._is_capped = is_capped
        self._bytes = self._refilled_ms = 0.0

    @property
    def bytes_per_s(self) -> float:
        """The present limit; infinite if there is none."""
        return self._pacer.limit(pins_log=self._pins_log, is_capped=self._is_capped)

    @property
    def available(self) -> float:
        """The bytes that may be moved now; negative after a larger piece."""
        rate, now_ms = self.bytes_per_s, self._pacer.now_ms()
        passed_ms, self._refilled_ms = now_ms - self._refilled_ms, now_ms
        if rate == math.inf:
            self._bytes = 0.0
            return rate
        self._bytes = min(self._bytes + rate * passed_ms / 1000, rate * BURST_MS / 1000)
        return self._bytes

    def spend(self, count: int) -> None:
        """Count bytes that were moved."""
        self._bytes -= count
        self._pacer.spent_bytes += count


class _Signal:
    """Durations, of which the mean of each period is compared with a baseline."""

    __slots__ = ("_count", "_usec", "baseline_ms")

    def __init__(self) -> None:
        self._count = self._usec = 0
        self.baseline_ms: float | None = None

    def is_high(self, times: Histogram, *, is_baseline: bool) -> bool:
        """End a period; `times` has all durations so far."""
        count, usec = sum(times.counts) - self._count, times.usec - self._usec
        self._count += count
        self._usec += usec
        if count <= 0:
            return False
        mean_ms, baseline_ms = usec / count / 1000, self.baseline_ms
        if is_baseline:
            self.baseline_ms = mean_ms if baseline_ms is None else _smoothed(baseline_ms, mean_ms)
        return baseline_ms is not None and mean_ms > TOLERANCE * baseline_ms + SLACK_MS


class Pacer:
    """One node's.  The driver fills `tick_delays`, and sets `sync_times`."""

    __slots__ = (
        "_baseline_ms", "_began_ms", "_cap", "_commit_times", "_counts", "_log_bytes_per_s", "_peer_floor",
        "_peer_floor_ms", "_rate", "_signals", "is_paused", "now_ms", "spent_bytes", "sync_times",
        "tick_delays",
    )  # fmt: skip

    def __init__(self, now_ms: Callable[[], float], cap: Callable[[], int], commit_times: Histogram) -> None:
        """`cap` returns the operator's limit, 0 for none."""
        self.now_ms = now_ms
        self._cap = cap
        self._commit_times = commit_times
        self.sync_times: Callable[[], Histogram] = Histogram
        self.tick_delays = Histogram()
        self._signals = _Signal(), _Signal(), _Signal()
        self._rate = math.inf
        self.is_paused = False
        """Whether the baselines are being measured."""
        self.spent_bytes = 0
        """By all budgets in this period."""
        self._began_ms = now_ms()
        self._baseline_ms = self._peer_floor_ms = -math.inf
        self._counts: dict[int, tuple[int, int]] = {}
        """By group: its commands and the size of its log when the period began."""
        self._log_bytes_per_s = self._peer_floor = 0.0

    def budget(self, *, pins_log: bool = True, is_capped: bool = True) -> Budget:
        """Return a budget for one kind of work.  `pins_log`: the logs are not cut until the work ends."""
        return Budget(self, pins_log=pins_log, is_capped=is_capped)

    @property
    def bytes_per_s(self) -> float:
        """The present limit of a snapshot or a backup; infinite if there is none."""
        return self.limit(pins_log=True, is_capped=True)

    @property
    def log_floor(self) -> int:
        """The bytes per second that outrun this node's logs."""
        return int(LOG_FACTOR * self._log_bytes_per_s)

    def limit(self, *, pins_log: bool, is_capped: bool) -> float:
        """Return the bytes per second of a budget."""
        rate = max(self._rate, self.log_floor, self._peer_floor) if pins_log else self._rate
        if self.is_paused:
            rate = QUIET_BYTES_PER_S / 4
        return min(rate, self._cap() or rate) if is_capped else rate

    def raise_floor(self, bytes_per_s: int) -> None:
        """A peer that sends to this node has to outrun its own logs."""
        if bytes_per_s >= self._peer_floor:
            self._peer_floor, self._peer_floor_ms = bytes_per_s, self.now_ms()

    def tick(self, now_ms: float, replicas: Mapping[int, Replica]) -> None:
        """End the period, if it is time; `replicas` are those that are awake."""
        passed_ms = now_ms - self._began_ms
        if passed_ms >= (PERIOD_MS if self.spent_bytes or self.is_paused else QUIET_PERIOD_MS):
            self.end_period(*self._count(replicas))

    def forget(self, group: int) -> None:
        """A replica is gone."""
        self._counts.pop(group, None)

    def _count(self, replicas: Mapping[int, Replica]) -> tuple[bool, int]:
        """Return whether clients were served in this period, and by how much the logs have grown."""
        counts = self._counts
        has_clients, grown = False, 0
        for group, replica in replicas.items():
            applier, is_importing = replica.applier, replica.ownership and replica.ownership.incoming
            commands = applier.reads + (0 if is_importing else applier.writes)
            size = replica.raft.log.bytes
            before, counts[group] = counts.get(group), (commands, size)
            if before is not None and group != TOPOLOGY_GROUP:
                has_clients = has_clients or commands > before[0]
                grown += max(0, size - before[1])
        return has_clients, grown

    def end_period(self, has_clients: bool, log_bytes: int) -> None:
        """Choose the rate of the next period; the logs have grown by `log_bytes` in this one."""
        now_ms = self.now_ms()
        passed_s, self._began_ms = (now_ms - self._began_ms) / 1000, now_ms
        moved, self.spent_bytes = self.spent_bytes / passed_s, 0
        self._log_bytes_per_s = _smoothed(self._log_bytes_per_s, log_bytes / passed_s)
        if now_ms - self._peer_floor_ms > PEER_FLOOR_MS:
            self._peer_floor = 0.0
        is_baseline = has_clients and (self.is_paused or moved < QUIET_BYTES_PER_S)
        times = self._commit_times, self.sync_times(), self.tick_delays
        high = [
            signal.is_high(each, is_baseline=is_baseline)
            for signal, each in zip(self._signals, times, strict=True)
        ]
        if not has_clients:
            self._rate = math.inf
        elif is_baseline:
            self._baseline_ms = now_ms
            if not self.is_paused:
                self._rate = 2 * FLOOR_BYTES_PER_S
        elif any(high):
            self._rate = max(min(self._rate, moved) * DECREASE, FLOOR_BYTES_PER_S)
        else:  # not far beyond what is used, so that the next decrease takes effect at once
            self._rate = max(min(self._rate * INCREASE, 2 * moved), FLOOR_BYTES_PER_S)
        self.is_paused = has_clients and now_ms - self._baseline_ms > BASELINE_AGE_MS_MAX


def _smoothed(before: float, now: float) -> float:
    return before + SMOOTHING * (now - before)

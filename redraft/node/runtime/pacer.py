"""Sets the rate of a node's background work: snapshots, migrations, backups, compactions and expiry.

The rate follows the tail latency of clients.  In each period the pacer takes the 99th percentile of three
signals: the time to commit an entry, the time of the log's fdatasync, and how late the loop runs its ticks.
A signal's *baseline* is its usual value in periods without background work; long work pauses now and then to
measure it again.  The rate falls quickly when a signal is well above its baseline, and rises slowly
otherwise.

Invariants: there is no limit unless this node or one that sends it a snapshot has clients; outside those
pauses the rate is never below the floor, so work that pins the log outruns the writes; `snapshot_bytes_per_s`
caps the budgets of senders, even below the floor.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Mapping
from itertools import accumulate
from operator import sub
from typing import TYPE_CHECKING, Final

from redraft.base.histogram import Histogram
from redraft.base.limits import MIB
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.runtime.clock import Clock
    from redraft.replica.replica import Replica

PERIOD_MS: Final = 200.0
QUIET_PERIOD_MS: Final = 1000.0
"""The period while there is no background work."""
ROUND_MS: Final = 5000.0
"""The work pauses for the first period of each round.  Rounds follow the wall clock, so that all nodes pause
together.  Otherwise each would take the delays that the others cause as normal."""
FLOOR_BYTES_PER_S: Final = 8 * MIB
REPAIR_BYTES_PER_S: Final = 16 * MIB
"""The floor of a node that sends or receives a snapshot of a group that lacks a voter."""
QUIET_BYTES_PER_S: Final = 2 * MIB
"""Less background work counts as none."""
LOG_FACTOR: Final = 2
"""Work that pins the log may be this many times as fast as the logs grow, whatever the latency."""
COMPACTION_FACTOR: Final = 10
"""Compactions may be this many times as fast as the logs grow, because they write each byte repeatedly."""
PERCENTILE: Final = 0.99
TOLERANCE: Final = 2.0
SLACK_US: Final = 2000
"""A signal is too high above TOLERANCE times its baseline plus SLACK_US."""
DECREASE: Final = 0.7
INCREASE: Final = 1.1
SMOOTHING: Final = 0.4
"""The weight of one period in a baseline, and in the growth of the logs."""
QUIET_RISE: Final = 0.05
"""The weight of a period that would raise a baseline outside a pause, when other nodes may be moving data."""
BURST_MS: Final = 50.0
"""A budget saves up for this long at most."""
PEER_FLOOR_MS: Final = 3000.0
"""How long the floor of a snapshot holds.  A lower one replaces it after half of this time."""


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
    """Compares the longest durations of each period with a baseline."""

    __slots__ = ("_baseline", "_counts")

    def __init__(self) -> None:
        self._counts = Histogram().counts
        self._baseline: float | None = None
        """A mean of buckets, and so of logarithms: a single stall hardly raises it."""

    def is_high(self, times: Histogram, *, is_baseline: bool, is_paused: bool) -> bool:
        """End a period; `times` has all durations so far."""
        ranks = list(accumulate(map(sub, times.counts, self._counts)))
        self._counts = list(times.counts)
        if ranks[-1] <= 0:
            return False
        bucket = bisect_left(ranks, PERCENTILE * ranks[-1])
        baseline = bucket if self._baseline is None else self._baseline
        if is_baseline:
            self._baseline = _smoothed(
                baseline, bucket, SMOOTHING if is_paused or bucket < baseline else QUIET_RISE
            )
        return 1 << bucket > TOLERANCE * math.exp2(baseline) + SLACK_US


class Pacer:
    """Keeps a node's rate.  The driver fills `tick_delays`, and sets `sync_times` and `pace_compactions`."""

    def __init__(self, clock: Clock, cap: Callable[[], int], commit_times: Histogram) -> None:
        """`cap` returns the operator's limit, 0 for none."""
        self.now_ms, self._wall_ms = clock.now_ms, clock.wall_ms
        self._cap = cap
        self._commit_times = commit_times
        self.sync_times: Callable[[], Histogram] = Histogram
        self.pace_compactions: Callable[[float], int] = lambda _bytes_per_s: 0
        """Sets the rate of the engines' own threads, and returns what they wrote since the last call."""
        self.has_clients = False
        self.tick_delays = Histogram()
        self._signals = _Signal(), _Signal(), _Signal()
        self._rate = math.inf
        self.is_paused = False
        """Whether the baselines are being measured."""
        self.spent_bytes = 0
        """What all budgets have spent in this period."""
        self._began_ms = self.now_ms()
        self._baseline_round = self._peer_floor_ms = -math.inf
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
        """Note that a snapshot of a node with clients is under way, and needs at least this rate."""
        if bytes_per_s >= self._peer_floor or self.now_ms() - self._peer_floor_ms > PEER_FLOOR_MS / 2:
            self._peer_floor, self._peer_floor_ms = bytes_per_s, self.now_ms()

    def tick(self, now_ms: float, replicas: Mapping[int, Replica]) -> None:
        """End the period, if it is time; `replicas` are those that are awake."""
        period_ms = PERIOD_MS if self.spent_bytes or self.is_paused else QUIET_PERIOD_MS
        if self.spent_bytes and self._rate < math.inf and not self.is_paused and self._is_new_round():
            self.is_paused, self._began_ms = True, now_ms
            self._judge_signals(is_baseline=False)  # The baselines must cover only the pause.
        elif now_ms - self._began_ms >= period_ms:
            self.end_period(*self._count(replicas))
        rate = QUIET_BYTES_PER_S if self.is_paused else self._rate
        self.spent_bytes += self.pace_compactions(max(rate, COMPACTION_FACTOR * self._log_bytes_per_s))

    def _is_new_round(self) -> bool:
        return self._wall_ms() // ROUND_MS != self._baseline_round

    def _judge_signals(self, *, is_baseline: bool) -> bool:
        """Begin a new period for all signals, and return whether any was too high in the last one."""
        times = self._commit_times, self.sync_times(), self.tick_delays
        high = [
            signal.is_high(each, is_baseline=is_baseline, is_paused=self.is_paused)
            for signal, each in zip(self._signals, times, strict=True)
        ]
        return any(high)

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
        self.has_clients, is_paced = has_clients, True
        if now_ms - self._peer_floor_ms > PEER_FLOOR_MS:
            self._peer_floor, is_paced = 0.0, has_clients
        is_baseline = is_paced and (self.is_paused or moved < QUIET_BYTES_PER_S)
        is_high = self._judge_signals(is_baseline=is_baseline)
        if not is_paced:
            self._rate = math.inf
        elif is_baseline:
            self._baseline_round = self._wall_ms() // ROUND_MS
            if not self.is_paused:
                self._rate = 2 * FLOOR_BYTES_PER_S
        elif self._rate == math.inf:
            self._rate = 2 * FLOOR_BYTES_PER_S
        elif is_high:
            self._rate = max(min(self._rate, moved) * DECREASE, FLOOR_BYTES_PER_S)
        else:  # not far beyond what is used, so that the next decrease takes effect at once
            self._rate = max(min(self._rate * INCREASE, 2 * moved), FLOOR_BYTES_PER_S)
        self.is_paused = is_paced and self._is_new_round()


def _smoothed(before: float, now: float, weight: float = SMOOTHING) -> float:
    return before + weight * (now - before)

"""Sets the rate of a node's background work: snapshots, migrations, backups, compactions and expiry.

The rate adapts to the clients' tail latency.  In each period, the pacer takes the 99th percentile of three
signals: commit time, the log's fdatasync time, and the lateness of the event loop's ticks.  A signal's
*baseline* is its usual value without background work.  Long-running work pauses periodically so that the
baselines can be remeasured.  The rate falls quickly when a signal is well above its baseline, and rises
slowly otherwise.

Migrations have their own rate, because all replicas of the target handle every key on their event loops.  It
falls only on *strain*.  That is a signal far above its baseline, a target that answers late or has a lagging
voter, or an event loop that is seldom idle.  The last needs no baseline, which a pause can't measure while
requests queue for the CPU.

Invariants:

- The rate is unlimited unless this node has clients, or a node that it shares a copy with.
- Outside the pauses the rates never fall below their floors, so all work ends.  Work that blocks log
  compaction outruns the writes.
- `snapshot_bytes_per_s` caps the budgets of senders, even below the floor.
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
from redraft.base.wiring import unwired
from redraft.node.runtime.overload import OVERLOADED_SHARE
from redraft.topology.state import TOPOLOGY_GROUP

if TYPE_CHECKING:
    from redraft.node.runtime.clock import Clock
    from redraft.replica.replica import Replica

PERIOD_MS: Final = 200.0
QUIET_PERIOD_MS: Final = 1000.0
"""The interval between rate adjustments while there is no background work."""
ROUND_MS: Final = 5000.0
"""How often background work pauses for one period, so that baseline latencies can be measured.

The pauses follow the wall clock, so that all nodes pause together.  Otherwise each node would mistake the
delays caused by the others for its baseline.
"""
FLOOR_BYTES_PER_S: Final = 8 * MIB
MIGRATION_BYTES_PER_S: Final = 32 * MIB
"""The rate that migrations reach without strain.  They go faster only if the other work may."""
MIGRATION_FLOOR_BYTES_PER_S: Final = 12 * MIB
REPAIR_BYTES_PER_S: Final = 16 * MIB
"""The minimum rate of a node that sends or receives a snapshot for a group that is short of a voter."""
LONG_COPY_S: Final = 64
"""A copy that would take longer than this gets a higher minimum rate."""
FILES_BYTES_PER_S: Final = 32 * MIB
"""The highest minimum rate that its size earns a copy of files, whose keys no main thread has to handle."""
QUIET_BYTES_PER_S: Final = 2 * MIB
"""Background work below this rate is treated as no work when measuring baseline latencies."""
LOG_FACTOR: Final = 2
"""Work that blocks log compaction may always run at this multiple of the logs' growth rate."""
COMPACTION_FACTOR: Final = 10
"""Engine compactions may run at this multiple of the logs' growth rate, as they rewrite each byte often."""
PERCENTILE: Final = 0.99
TOLERANCE: Final = 2.0
SLACK_US: Final = 2000
"""A latency counts as too high when it exceeds TOLERANCE times its baseline plus this margin."""
STRAIN_US: Final = 50_000
"""The same margin for strain."""
DECREASE: Final = 0.7
INCREASE: Final = 1.1
SMOOTHING: Final = 0.4
"""The weight of the latest period in the moving averages of baseline latency and log growth."""
QUIET_RISE: Final = 0.05
"""The smaller weight of a period that would raise a baseline latency outside a pause.

At such times, the delay may be caused by other nodes' background work.
"""
BURST_MS: Final = 50.0
"""The capacity of a token bucket, expressed as time at the current rate."""
PEER_FLOOR_MS: Final = 3000.0
"""How long a snapshot's minimum rate stays in force.  A lower minimum can replace it after half this time."""


def floor_of_copy(size: int, *, as_files: bool) -> int:
    """Return the minimum rate for copying a group, which grows with the group's size up to a limit.

    Several nodes share the copying of many small groups, but one node supplies all of a large one.
    """
    return min(size // LONG_COPY_S, FILES_BYTES_PER_S if as_files else REPAIR_BYTES_PER_S)


class TokenBucket:
    """The bytes left for one kind of background work.  Work while `available` is positive, and `spend`."""

    __slots__ = ("_bytes", "_is_capped", "_is_migration", "_pacer", "_pins_log", "_refilled_ms")

    def __init__(self, pacer: Pacer, *, pins_log: bool, is_capped: bool, is_migration: bool) -> None:
        self._pacer = pacer
        self._is_migration = is_migration
        self._pins_log = pins_log
        self._is_capped = is_capped
        self._bytes = self._refilled_ms = 0.0

    @property
    def bytes_per_s(self) -> float:
        """The bucket's current rate limit, or infinity if there is none."""
        return self._pacer.limit(
            pins_log=self._pins_log, is_capped=self._is_capped, is_migration=self._is_migration
        )

    @property
    def available(self) -> float:
        """The number of bytes that may be processed now, which is negative after overspending."""
        rate, now_ms = self.bytes_per_s, self._pacer.now_ms()
        passed_ms, self._refilled_ms = now_ms - self._refilled_ms, now_ms
        if rate == math.inf:
            self._bytes = 0.0
            return rate
        self._bytes = min(self._bytes + rate * passed_ms / 1000, rate * BURST_MS / 1000)
        return self._bytes

    def spend(self, count: int) -> None:
        """Charge `count` processed bytes to the budget."""
        self._bytes -= count
        self._pacer.spent_bytes += count


class _Signal:
    """Compares each period's 99th percentile of one latency with its baseline."""

    __slots__ = ("_baseline", "_counts")

    def __init__(self) -> None:
        self._counts = Histogram().counts
        self._baseline: float | None = None
        """The usual latency as a moving average of logarithmic buckets, so one stall barely raises it."""

    def excess_us(self, times: Histogram, *, is_baseline: bool, is_paused: bool) -> float:
        """End a period, and return how far its tail latency was above the tolerance.

        `times` is cumulative.
        """
        ranks = list(accumulate(map(sub, times.counts, self._counts)))
        self._counts = list(times.counts)
        if ranks[-1] <= 0:
            return 0.0
        bucket = bisect_left(ranks, PERCENTILE * ranks[-1])
        baseline = bucket if self._baseline is None else self._baseline
        if is_baseline:
            self._baseline = _smoothed(
                baseline, bucket, SMOOTHING if is_paused or bucket < baseline else QUIET_RISE
            )
        return (1 << bucket) - TOLERANCE * math.exp2(baseline)


class Pacer:
    """Adjusts the rate of a node's background work to the observed latencies.

    The driver fills `tick_delays`, and sets `sync_times` and `pace_compactions`.
    """

    def __init__(self, clock: Clock, cap: Callable[[], int], commit_times: Histogram) -> None:
        """`cap` returns the operator's rate limit in bytes per second, or 0 if there is none."""
        self.now_ms, self._wall_ms, self._busy_ms = clock.now_ms, clock.wall_ms, clock.busy_ms
        self._cap = cap
        self._commit_times = commit_times
        self.sync_times: Callable[[], Histogram] = unwired
        self.pace_compactions: Callable[[float], int] = unwired
        """Sets the rate of the engines' compactions, and returns the bytes written since the last call."""
        self.hurries_compactions = False
        """Whether compactions run at any rate, because the disk needs their space back."""
        self.has_clients = False
        self.tick_delays = Histogram()
        self.import_times = Histogram()
        """How long the targets of migrations took to answer.  These times count only as strain."""
        self.has_lagging_target = False
        """Whether a migration has found in this period that a voter of its target is behind."""
        self._signals = _Signal(), _Signal(), _Signal(), _Signal()
        self._rate = math.inf
        self._migration_rate: float = MIGRATION_BYTES_PER_S
        self.is_paused = False
        """Whether background work is paused so that baseline latencies can be measured."""
        self.spent_bytes = 0
        """The bytes of background work done in the current period."""
        self._began_ms, self._began_busy_ms = self.now_ms(), self._busy_ms()
        self._baseline_round = self._peer_floor_ms = -math.inf
        self._counts: dict[int, tuple[int, int]] = {}
        """Maps each group to its command count and log size at the start of the period."""
        self._log_bytes_per_s = self._peer_floor = 0.0

    def budget(
        self, *, pins_log: bool = True, is_capped: bool = True, is_migration: bool = False
    ) -> TokenBucket:
        """Return a token bucket for one kind of background work.

        `pins_log` means that the work blocks log compaction, and `is_capped` that the operator's limit
        applies.
        """
        return TokenBucket(self, pins_log=pins_log, is_capped=is_capped, is_migration=is_migration)

    @property
    def bytes_per_s(self) -> float:
        """The current rate limit for snapshots and backups, or infinity if there is none."""
        return self.limit(pins_log=True, is_capped=True)

    @property
    def log_floor(self) -> int:
        """The rate, in bytes per second, that background work needs to outrun the growth of the logs."""
        return int(LOG_FACTOR * self._log_bytes_per_s)

    def limit(self, *, pins_log: bool, is_capped: bool, is_migration: bool = False) -> float:
        """Return the current rate limit for a kind of background work, in bytes per second."""
        rate = max(self._rate, self.log_floor, self._peer_floor) if pins_log else self._rate
        if is_migration and rate < math.inf:
            rate = self._migration_rate
        if self.is_paused:
            rate = QUIET_BYTES_PER_S / 4
        return min(rate, self._cap() or rate) if is_capped else rate

    def raise_floor(self, bytes_per_s: int) -> None:
        """Record that a node with clients is copying a group, which needs at least this rate."""
        if bytes_per_s >= self._peer_floor or self.now_ms() - self._peer_floor_ms > PEER_FLOOR_MS / 2:
            self._peer_floor, self._peer_floor_ms = bytes_per_s, self.now_ms()

    def tick(self, now_ms: float, replicas: Mapping[int, Replica]) -> None:
        """Adjust the rate if the period is over.  `replicas` contains the replicas that are awake."""
        period_ms = PERIOD_MS if self.spent_bytes or self.is_paused else QUIET_PERIOD_MS
        if self.spent_bytes and self._rate < math.inf and not self.is_paused and self._is_new_round():
            self.is_paused, self._began_ms, self._began_busy_ms = True, now_ms, self._busy_ms()
            self._judge_signals(is_baseline=False)  # The baselines must cover only the pause.
        elif now_ms - self._began_ms >= period_ms:
            self.end_period(*self._count(replicas))
        # A copy may be waiting for the compactions that follow a split.
        of_copy = min(self._peer_floor, FILES_BYTES_PER_S, self._cap() or math.inf)
        rate = QUIET_BYTES_PER_S if self.is_paused else max(self._rate, of_copy)
        floor = math.inf if self.hurries_compactions else COMPACTION_FACTOR * self._log_bytes_per_s
        self.spent_bytes += self.pace_compactions(max(rate, floor))

    def _is_new_round(self) -> bool:
        return self._wall_ms() // ROUND_MS != self._baseline_round

    def _judge_signals(self, *, is_baseline: bool) -> tuple[bool, bool]:
        """Start a new period for all signals, and return whether the last had high latency, and strain."""
        times = self.import_times, self._commit_times, self.sync_times(), self.tick_delays
        of_imports, *own = [
            signal.excess_us(each, is_baseline=is_baseline, is_paused=self.is_paused)
            for signal, each in zip(self._signals, times, strict=True)
        ]
        is_strained = max(of_imports, *own) > STRAIN_US or self.has_lagging_target
        self.has_lagging_target = False
        return max(own) > SLACK_US, is_strained

    def forget(self, group: int) -> None:
        """Drop the counters of a removed replica."""
        self._counts.pop(group, None)

    def _count(self, replicas: Mapping[int, Replica]) -> tuple[bool, int]:
        """Return whether clients were served in this period, and by how much the logs have grown."""
        counts = self._counts
        has_clients, grown = False, 0
        for group, replica in replicas.items():
            applier, imports = replica.applier, replica.ownership.incoming if replica.ownership else {}
            commands = applier.reads + applier.writes - sum([each.number for each in imports.values()])
            size = replica.raft.log.bytes
            before, counts[group] = counts.get(group), (commands, size)
            if before is not None and group != TOPOLOGY_GROUP:
                has_clients = has_clients or commands > before[0]
                grown += max(0, size - before[1])
        return has_clients, grown

    def end_period(self, has_clients: bool, log_bytes: int) -> None:
        """Choose the next period's rate.  `log_bytes` is the logs' growth in the period just ended."""
        now_ms, busy_ms = self.now_ms(), self._busy_ms()
        passed_s, self._began_ms = (now_ms - self._began_ms) / 1000, now_ms
        busy_share, self._began_busy_ms = (busy_ms - self._began_busy_ms) / 1000 / passed_s, busy_ms
        moved, self.spent_bytes = self.spent_bytes / passed_s, 0
        self._log_bytes_per_s = _smoothed(self._log_bytes_per_s, log_bytes / passed_s)
        self.has_clients, is_paced = has_clients, True
        if now_ms - self._peer_floor_ms > PEER_FLOOR_MS:
            self._peer_floor, is_paced = 0.0, has_clients
        is_baseline = is_paced and (self.is_paused or moved < QUIET_BYTES_PER_S)
        is_high, is_strained = self._judge_signals(is_baseline=is_baseline)
        self._pace_migrations(is_strained=is_paced and (is_strained or busy_share > OVERLOADED_SHARE))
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
        else:  # Stay close to the rate actually used, so that the next decrease takes effect immediately.
            self._rate = max(min(self._rate * INCREASE, 2 * moved), FLOOR_BYTES_PER_S)
        self.is_paused = is_paced and self._is_new_round()

    def _pace_migrations(self, *, is_strained: bool) -> None:
        if is_strained:
            self._migration_rate = max(self._migration_rate * DECREASE, MIGRATION_FLOOR_BYTES_PER_S)
        else:
            others = self._rate if self._rate < math.inf else 0
            self._migration_rate = min(self._migration_rate * INCREASE, max(others, MIGRATION_BYTES_PER_S))


def _smoothed(before: float, now: float, weight: float = SMOOTHING) -> float:
    return before + weight * (now - before)

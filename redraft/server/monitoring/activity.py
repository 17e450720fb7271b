"""Tracks this node's recent activity by sampling its existing counters once a second."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple, TypeVar

from redraft.node.node import Node
from redraft.server.diagnostics.command_stats import Totals
from redraft.server.frontend import FrontEnd
from redraft.server.monitoring.vitals import HISTORY_SECONDS, CommandFigures, Load
from redraft.storage.wal.write_ahead_log import WriteAheadLog

SAMPLE_MS: Final = 1000.0
WINDOW_SAMPLES: Final = 5
SLOTS_MAX: Final = 32
"""The number of busiest slots that each activity sample keeps."""
_WAITING: Final = frozenset(("wait", "waitaof", "save"))
Key = TypeVar("Key")


class Counts(NamedTuple):
    """A reading of the node's counters, or the difference between two readings."""

    node: Mapping[str, int]
    calls: Mapping[str, int]
    times: Mapping[str, Mapping[int, int]]
    writes: Mapping[int, int]
    reads: Mapping[int, int]


class Sample(NamedTuple):
    """The node's activity during about one second."""

    seconds: float
    counts: Counts
    key_uses: int
    slot_uses: Mapping[int, int]


class Activity:
    """The node's last few activity samples, and a longer history of load and latency."""

    def __init__(self, node: Node, front: FrontEnd, node_log: WriteAheadLog) -> None:
        self._node = node
        self._front = front
        self._log = node_log
        self._sampled_ms = node.context.now_ms()
        self._counts = self._read_counters()
        self._writes, self._reads = dict(self._counts.writes), dict(self._counts.reads)
        """Each group's write and read counts, as of the last sample in which its replica was awake."""
        node.context.awake.on_remove.append(self._forget)
        self._samples: deque[Sample] = deque(maxlen=WINDOW_SAMPLES)
        self.history: deque[tuple[float, float]] = deque(maxlen=HISTORY_SECONDS)
        self._committed: dict[int, int] = {}
        self.settled_indexes: dict[int, int] = {}
        """Maps each led group to its commit index one sample ago, which a healthy follower has reached."""

    def sample(self) -> None:
        """Record what has happened since the last sample."""
        now_ms = self._node.context.now_ms()
        seconds, self._sampled_ms = (now_ms - self._sampled_ms) / 1000, now_ms
        before = self._counts._replace(writes=self._writes, reads=self._reads)
        self._counts = self._read_counters()
        counts, uses = _difference(self._counts, before), self._node.context.measurements.slot_uses.take()
        self._samples.append(Sample(seconds, counts, uses.total(), dict(uses.most_common(SLOTS_MAX))))
        load = total_load(
            (name, CommandFigures(calls / seconds, dict(counts.times[name])))
            for name, calls in counts.calls.items()
        )
        self.history += [(load.per_s, load.p99_ms or 0.0)] * min(round(seconds), HISTORY_SECONDS)
        self._writes.update(self._counts.writes)
        self._reads.update(self._counts.reads)
        for group, replica in self._node.context.awake.replicas.items():
            self.settled_indexes[group] = self._committed.get(group, 0)
            self._committed[group] = replica.raft.commit_index if replica.leads else 0

    def _forget(self, group: int) -> None:
        for by_group in (self._writes, self._reads, self._committed, self.settled_indexes):
            by_group.pop(group, None)

    def _read_counters(self) -> Counts:
        stats, replicas = self._front.stats, self._node.context.awake.replicas
        syncs, commits = self._log.sync_times(), self._node.context.measurements.commit_times
        commands = {
            name.decode(): each for name, each in stats.totals.items() if not name.startswith(b"redraft")
        }
        return Counts(
            {
                "cpu_usec": time.process_time_ns() // 1000,
                "errors": stats.errors.total(),
                "sync": sum(syncs.counts),
                "sync_usec": syncs.usec,
                "commit": sum(commits.counts),
                "commit_usec": commits.usec,
            },
            {name: each.calls for name, each in commands.items()},
            {name: each.histogram.copy() for name, each in commands.items()},
            {group: each.applier.writes for group, each in replicas.items()},
            {group: each.applier.reads for group, each in replicas.items()},
        )

    @property
    def log_stall_s(self) -> float:
        """The whole seconds for which a log write has been waiting for the disk."""
        return self._node.health.stalls.sync_ms // 1000

    @property
    def _seconds(self) -> float:
        return sum(each.seconds for each in self._samples) or 1.0

    @property
    def key_uses_per_s(self) -> float:
        """The number of key accesses per second by this node's clients."""
        return sum(each.key_uses for each in self._samples) / self._seconds

    def rates(self, part: Callable[[Sample], Mapping[Key, int]]) -> dict[Key, float]:
        """Return the per-second rates of the counts that `part` selects from each recent sample."""
        seconds = self._seconds
        return {key: count / seconds for key, count in summed(map(part, self._samples)).items()}

    def commands(self) -> dict[str, CommandFigures]:
        """Return the rate and latency histogram of each recently called command."""
        return {
            name: CommandFigures(
                per_s, dict(summed(each.counts.times.get(name, {}) for each in self._samples))
            )
            for name, per_s in self.rates(lambda each: each.counts.calls).items()
        }


def _difference(now: Counts, before: Counts) -> Counts:
    calls = _growth(now.calls, before.calls)
    times = {name: _growth(now.times[name], before.times.get(name, {})) for name in calls}
    writes, reads = _growth(now.writes, before.writes), _growth(now.reads, before.reads)
    return Counts(_growth(now.node, before.node), calls, times, writes, reads)


def _growth(now: Mapping[Key, int], before: Mapping[Key, int]) -> dict[Key, int]:
    """Return the increase of each counter that has changed.  A decrease is treated as a reset."""
    return {
        key: count - old if count > old else count
        for key, count in now.items()
        if count and count != (old := before.get(key, 0))
    }


def summed(parts: Iterable[Mapping[Key, int]]) -> Counter[Key]:
    """Add up several mappings, key by key."""
    total: Counter[Key] = Counter()
    for part in parts:
        total.update(part)
    return total


def load_of(commands: list[CommandFigures]) -> Load:
    """Return the combined rate, median latency and 99th percentile of some commands."""
    per_s, totals = round(sum(each.per_s for each in commands), 1), Totals()
    totals.histogram.update(summed(each.times for each in commands))
    if not totals.histogram:
        return Load(per_s)
    return Load(per_s, totals.percentile(50) / 1000, totals.percentile(99) / 1000)


def total_load(commands: Iterable[tuple[str, CommandFigures]]) -> Load:
    """Return the combined load of named commands, ignoring the latency of WAIT, WAITAOF and SAVE."""
    return load_of([CommandFigures(each.per_s, {}) if name in _WAITING else each for name, each in commands])

"""Measures the traffic of a node's clients for the controller (`redraft.node.balancer.demand`).

The measurement costs nothing per command, because it takes differences of the totals that INFO shows.  The
share that arrived through the cluster ports is estimated from a sample of the answered batches.

The commands of scripts are left out, because they may run at the leader for the clients of any node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ROWS
from redraft.node.balancer.load_reports import Traffic
from redraft.server.diagnostics.cross_slot import CrossSlotMeter

SAMPLES_PER_STRIDE: Final = 16
"""The number of samples after which the gap between sampled batches grows by one.

Light traffic is thus counted exactly, and the number of samples grows with the square root of the number of
batches.
"""

_ON_KEYS: Final = frozenset(
    name
    for name, row in ROWS.items()
    if row.has_movable_keys or (row.keys[0] and row.kind is not CommandKind.LOCAL)
) | {b"exec"}
_SCRIPTS: Final = frozenset(name for name, row in ROWS.items() if row.program_by)
_MAY_SPAN: Final = frozenset(
    name for name in _ON_KEYS - _SCRIPTS if ROWS[name].has_movable_keys or len(set(ROWS[name].keys[:2])) > 1
) | {b"exec"}


class Counted(Protocol):
    """The part of a command's statistics that the traffic meter reads."""

    calls: int
    script_calls: int


class TrafficMeter:
    def __init__(self, totals: Mapping[bytes, Counted]) -> None:
        self._totals = totals
        self._before: dict[str, int] = {}
        self.cross_slot = CrossSlotMeter()
        self._sampled = [0, 0]
        """The estimated numbers of commands from standalone clients and from cluster clients."""
        self._cluster_share = 0.0
        self._samples = 0
        self.to_skip = 0
        """The number of batches to skip before the next sample.  `CommandStats.end` decrements it."""

    def sample(
        self,
        counts: Mapping[bytes, int],
        examine_pipeline: Callable[[float], bool] | None,
        *,
        from_cluster_client: bool,
    ) -> float:
        """Sample a batch, given its calls by command name, as if all came through its first client's port.

        Return the weight with which its keys should be examined, or 0.  `examine_pipeline` is given if the
        batch's pipelines are ordered.
        """
        stride = 1 + self._samples // SAMPLES_PER_STRIDE
        commands = stride * sum([count for name, count in counts.items() if name in _ON_KEYS])
        self._sampled[from_cluster_client] += commands
        self._samples += 1
        self.to_skip = self._samples // SAMPLES_PER_STRIDE
        may_span = commands > 0 and not _MAY_SPAN.isdisjoint(counts)
        if examine_pipeline and commands > stride and _SCRIPTS.isdisjoint(counts):
            odds = self.cross_slot.draw(commands)
            if not odds or examine_pipeline(odds * commands):
                return 0.0
            if may_span:
                return stride * odds
            commands = round(odds * commands)
        elif may_span:
            return stride * self.cross_slot.draw(commands)
        self.cross_slot.plain += commands
        for name in _SCRIPTS.intersection(counts):
            self.cross_slot.plain -= stride * counts[name]
        return 0.0

    def take(self) -> Traffic:
        """Return the client traffic since the previous call."""
        totals, spans = self._totals, self.cross_slot.take()
        calls = {
            name: totals[name].calls - totals[name].script_calls for name in _ON_KEYS.intersection(totals)
        }
        commands = self._increase("commands", sum(calls.values()))
        self._samples = self.to_skip = 0
        if sampled := sum(self._sampled):
            self._cluster_share, self._sampled = self._sampled[True] / sampled, [0, 0]
        return Traffic(
            commands,
            cluster=commands * self._cluster_share,
            scripts=self._increase("scripts", sum([calls.get(name, 0) for name in _SCRIPTS])),
            sampled=spans.commands,
            cross_writes=spans.writes,
            cross_reads=spans.reads,
        )

    def _increase(self, counter: str, count: int) -> int:
        before, self._before[counter] = self._before.get(counter, 0), count
        return count - before if count >= before else count  # The statistics may have been reset.

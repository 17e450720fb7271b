"""What a node's clients send, as the controller wants to know it (`redraft.node.balancer.demand`).

It costs nothing per command.  The numbers are differences of the totals that INFO shows.  Which part of them
came through the ports for cluster clients is estimated from a sample of the answered batches.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ROWS
from redraft.node.balancer.load_reports import Traffic

SAMPLES_PER_STRIDE: Final = 16
"""After this many samples, one more batch is skipped between two.  So a few batches are counted exactly, and
the samples of many grow with the square root of their number."""

_ON_KEYS: Final = frozenset(
    name
    for name, row in ROWS.items()
    if row.has_movable_keys or (row.keys[0] and row.kind is not CommandKind.LOCAL)
) | {b"exec"}


class Counted(Protocol):
    """The totals of one command."""

    calls: int


class TrafficMeter:
    """Measures the traffic of a node's clients."""

    def __init__(self, totals: Mapping[bytes, Counted]) -> None:
        self._totals = totals
        self._before = 0
        self._sampled = [0, 0]
        """Commands of plain clients and of cluster clients."""
        self._cluster_share = 0.0
        self._samples = 0
        self.to_skip = 0
        """Batches until the next sample; whoever has answered one counts it down."""

    def sample(self, counts: Mapping[bytes, int], *, from_cluster_client: bool) -> None:
        """Count a batch of commands, by name, as if all came through the port of its first one."""
        commands = sum([count for name, count in counts.items() if name in _ON_KEYS])
        self._sampled[from_cluster_client] += commands * (1 + self._samples // SAMPLES_PER_STRIDE)
        self._samples += 1
        self.to_skip = self._samples // SAMPLES_PER_STRIDE

    def take(self) -> Traffic:
        """Return what was sent since the last call."""
        totals, before = self._totals, self._before
        commands = sum([totals[name].calls for name in _ON_KEYS.intersection(totals)])
        self._before, self._samples, self.to_skip = commands, 0, 0
        if commands >= before:  # Otherwise the totals were reset.
            commands -= before
        if sampled := sum(self._sampled):
            self._cluster_share, self._sampled = self._sampled[True] / sampled, [0, 0]
        return Traffic(commands, cluster=commands * self._cluster_share)

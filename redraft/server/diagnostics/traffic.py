"""Measures the traffic of a node's clients for the controller (`redraft.node.balancer.demand`).

The measurement costs nothing per command, because it takes differences of the totals that INFO shows.  The
share that arrived through the cluster ports is estimated from a sample of the answered batches.

The commands of scripts are left out, because they may run at the leader for the clients of any node.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import ROWS
from redraft.node.balancer.load_reports import Traffic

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


class Counted(Protocol):
    """The part of a command's statistics that the traffic meter reads."""

    calls: int
    script_calls: int


class TrafficMeter:
    def __init__(self, totals: Mapping[bytes, Counted]) -> None:
        self._totals = totals
        self._before: dict[frozenset[bytes], int] = {}
        self._sampled = [0, 0]
        """The estimated numbers of commands from standalone clients and from cluster clients."""
        self._cluster_share = 0.0
        self._samples = 0
        self.to_skip = 0
        """The number of batches to skip before the next sample.  `CommandStats.end` decrements it."""

    def sample(self, counts: Mapping[bytes, int], *, from_cluster_client: bool) -> None:
        """Sample a batch, given its calls by command name, as if all came through its first client's port."""
        commands = sum([count for name, count in counts.items() if name in _ON_KEYS])
        self._sampled[from_cluster_client] += commands * (1 + self._samples // SAMPLES_PER_STRIDE)
        self._samples += 1
        self.to_skip = self._samples // SAMPLES_PER_STRIDE

    def take(self) -> Traffic:
        """Return the client traffic since the previous call."""
        commands = self._new_calls(_ON_KEYS)
        self._samples = self.to_skip = 0
        if sampled := sum(self._sampled):
            self._cluster_share, self._sampled = self._sampled[True] / sampled, [0, 0]
        return Traffic(commands, cluster=commands * self._cluster_share, scripts=self._new_calls(_SCRIPTS))

    def _new_calls(self, names: frozenset[bytes]) -> int:
        totals, before = self._totals, self._before.get(names, 0)
        calls = sum([totals[name].calls - totals[name].script_calls for name in names.intersection(totals)])
        self._before[names] = calls
        return calls - before if calls >= before else calls  # The statistics may have been reset.

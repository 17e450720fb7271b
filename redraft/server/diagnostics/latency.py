"""LATENCY: events that took longer than `latency_monitor_threshold`."""

from __future__ import annotations

from collections import deque
from typing import Final

from msgspec import Struct, field

from redraft.node.node_api import NodeApi

SAMPLES_MAX: Final = 160
"""Of one event; there is one for each second."""


class History(Struct):
    """The samples of one event."""

    samples: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    """Unix time, and milliseconds."""
    longest_ms: int = 0

    def add(self, unix_s: int, duration_ms: int) -> None:
        """Record a sample.  Of those in the same second, the longest is kept."""
        if self.samples and self.samples[-1][0] == unix_s:
            duration_ms = max(duration_ms, self.samples.pop()[1])
        self.samples.append((unix_s, duration_ms))
        self.longest_ms = max(self.longest_ms, duration_ms)


class LatencyEvents:
    """The latency events of a node, by name."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self.histories: dict[bytes, History] = {}

    def add(self, event: bytes, duration_ms: int) -> None:
        """Record an event if it took long enough."""
        if 0 < self._node.config.latency_monitor_threshold <= duration_ms:
            self.histories.setdefault(event, History()).add(int(self._node.wall_ms() / 1000), duration_ms)

"""LATENCY: events that took longer than `latency_monitor_threshold`."""

from __future__ import annotations

from collections import deque
from typing import Final

from msgspec import Struct, field

from redraft.node.node_api import NodeApi

SAMPLES_MAX: Final = 160
"""The number of samples that are kept for each latency event, at no more than one per second."""


class History(Struct):
    """The recent samples and the all-time maximum of one latency event."""

    samples: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    """Pairs of a Unix time in seconds and a duration in milliseconds."""
    longest_ms: int = 0

    def add(self, unix_s: int, duration_ms: int) -> None:
        """Record a sample, keeping only the longest duration within each second."""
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
        """Record an event if its duration reaches `latency_monitor_threshold`."""
        if 0 < self._node.config.latency_monitor_threshold <= duration_ms:
            self.histories.setdefault(event, History()).add(int(self._node.wall_ms() / 1000), duration_ms)

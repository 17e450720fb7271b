"""Measures how long a node has waited without progress: for a sync, a disk read, an entry or the CPU.

No histogram shows an operation that never ends, so each kind of work is sampled.  Time in which the node
itself was busy or suspended doesn't count, because the work may have ended unnoticed.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from redraft.base.limits import UNSYNCED_BYTES_MAX
from redraft.base.wiring import unwired
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.node_log import NodeLog

GAP_MS_MAX: Final = 250.0
"""The most waiting time that one sample adds."""
LATE_MS_MIN: Final = 75.0
CPU_SHARE_MAX: Final = 0.1
"""A node starves while its ticks are LATE_MS_MIN late per sample, although it uses less of a core."""
STARVED_MS_MAX: Final = 1000.0
"""The most starvation that one sample adds, so that a single pause of the process doesn't make it sick."""
APPLY_WEIGHT: Final = 0.2
"""The share of a replica's wait that counts, since a bulk load makes healthy ones wait for checkpoints."""


class Stalls:
    """The current waits of one node, in ms.  Each is 0 while that kind of work advances or is idle."""

    def __init__(self, context: NodeContext, node_log: NodeLog, awaited_read: Callable[[], int]) -> None:
        """`awaited_read` returns the number of the oldest unfinished disk read, or 0."""
        self._context = context
        self._log = node_log
        self._awaited_read = awaited_read
        self.is_dividing: Callable[[int], bool] = unwired
        """Returns whether a group's replica may be waiting for a split to copy its state."""
        self._sampled_ms = context.now_ms()
        self._sequence = self._sampled_sequence = self._flushed_bytes = self._read = 0
        self._applying: dict[tuple[int, int], float] = {}
        """Maps the group and the applied index of each replica with unapplied entries to its wait."""
        self.sync_ms = self.read_ms = self.apply_ms = self.cpu_ms = 0.0
        self._late_us = 0
        self._used_ms = -inf
        """The CPU time of the process at the last sample, if its ticks were late."""
        self.is_log_backed_up = False
        """Whether more than UNSYNCED_BYTES_MAX are queued behind a write that is not durable yet."""

    def follow_log(self) -> None:
        """Watch the newest write of the log once the last watched one is durable.  Call it at every tick."""
        durable, flushed, flushed_bytes = self._log.progress()
        if durable >= self._sequence:
            self._sequence, self._flushed_bytes, self.sync_ms = flushed, flushed_bytes, 0.0
            self._sampled_sequence = 0
        self.is_log_backed_up = flushed_bytes - self._flushed_bytes > UNSYNCED_BYTES_MAX

    def sample(self) -> tuple[float, str]:
        """Update the waits, and return the longest one with what it is for."""
        now_ms = self._context.now_ms()
        passed_ms, self._sampled_ms = now_ms - self._sampled_ms, now_ms
        gap_ms = min(passed_ms, GAP_MS_MAX)
        self.cpu_ms = self.cpu_ms + min(passed_ms, STARVED_MS_MAX) if self._has_starved(passed_ms) else 0.0
        self.sync_ms += gap_ms if self._sampled_sequence else 0.0
        self._sampled_sequence = self._sequence
        before, self._read = self._read, self._awaited_read()
        self.read_ms = self.read_ms + gap_ms if before and before == self._read else 0.0
        waits, self._applying, self.apply_ms = self._applying, {}, 0.0
        for group, replica in self._context.awake.replicas.items():
            applier = replica.applier
            is_behind = applier.applied_index < replica.raft.commit_index
            if is_behind and not (applier.guard.set_aside or self.is_dividing(group)):
                position = group, applier.applied_index
                wait_ms = self._applying[position] = waits.get(position, -gap_ms) + gap_ms
                self.apply_ms = max(self.apply_ms, wait_ms)
        return max(
            (self.sync_ms, "its disk doesn't finish a write"),
            (self.read_ms, "its disk doesn't finish a read"),
            (self.apply_ms * APPLY_WEIGHT, "a replica doesn't apply its entries"),
            (self.cpu_ms, "it gets too little CPU time"),
        )

    def _has_starved(self, passed_ms: float) -> bool:
        late_us, self._late_us = self._late_us, self._context.pacer.tick_delays.usec
        is_late = (self._late_us - late_us) / 1000 > LATE_MS_MIN and bool(self._context.awake.replicas)
        used_ms, self._used_ms = self._used_ms, self._context.clock.cpu_ms() if is_late else -inf
        return is_late and self._used_ms - used_ms < CPU_SHARE_MAX * passed_ms

"""What a node counts for `redraft.server.monitoring`; only the pacer decides by it, by the commit times."""

from __future__ import annotations

import logging
import random
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from redraft.base.histogram import Histogram

PENDING_BYTES_MAX: Final = 128 * 1024
SAMPLE_SIZE: Final = 256
"""Of the pending uses, 16,384 on a busy node, only so many are looked at."""

log = logging.getLogger("redraft.node")


class LongOperation(StrEnum):
    """What may take long, and may have to start over; the values are labels of a metric."""

    SNAPSHOT = "snapshot"
    MIGRATION = "migration"
    DEFRAG = "defrag"
    BACKUP = "backup"
    REPLICA_STREAM = "replica_stream"


class SlotUses:
    """An estimate of how often this node's clients use the keys of each slot."""

    def __init__(self) -> None:
        self._pending = bytearray()
        self._counts = Counter[int]()
        self._random = random.Random(0)  # a fixed stride could keep step with a client's loop

    def add(self, uses: bytes) -> None:
        """Count uses (`redraft.accel.usage`)."""
        self._pending += uses
        if len(self._pending) >= PENDING_BYTES_MAX:
            self._sample()

    def take(self) -> Counter[int]:
        """Return the uses since the last call, by slot."""
        self._sample()
        counts, self._counts = self._counts, Counter()
        return counts

    def _sample(self) -> None:
        slots, self._pending = memoryview(self._pending).cast("I")[1::2], bytearray()
        weight = max(1, len(slots) // SAMPLE_SIZE)
        for slot in slots if weight == 1 else self._random.choices(slots, k=len(slots) // weight):
            self._counts[slot] = self._counts.get(slot, 0) + weight


@dataclass(slots=True)
class Measurements:
    """Since the node's start."""

    commit_times: Histogram = field(default_factory=Histogram)
    """From the proposal of an entry until a quorum has it on disk."""
    slot_uses: SlotUses = field(default_factory=SlotUses)
    snapshots_written: int = 0
    """Checkpoints count as snapshots."""
    snapshots_failed: int = 0
    migrated_bytes: int = 0
    restarts: dict[LongOperation, int] = field(default_factory=lambda: dict.fromkeys(LongOperation, 0))

    def started_over(self, operation: LongOperation, subject: str, why: str) -> None:
        """Count and log that a long operation has lost its progress; `subject` is like "group 3"."""
        self.restarts[operation] += 1
        log.warning("%s: the %s starts over: %s", subject, operation.replace("_", " "), why)

"""A node's counters and histograms, for `redraft.server.monitoring`.

Only the commit times and the hottest slot affect the node's behavior, through the pacer and the controller.
"""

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
"""The number of key accesses sampled from each buffer, which holds 16,384 on a busy node."""

log = logging.getLogger("redraft.node")


class LongOperation(StrEnum):
    """The kinds of long-running operations that may have to restart.  The values are metric labels."""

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
        self._unreported = Counter[int]()
        # Sample randomly, because a fixed stride could fall in step with a client's loop.
        self._random = random.Random(0)

    def add(self, uses: bytes) -> None:
        """Count key accesses, encoded as in `redraft.accel.usage`."""
        self._pending += uses
        if len(self._pending) >= PENDING_BYTES_MAX:
            self._sample()

    def take(self) -> Counter[int]:
        """Return the estimated number of key accesses per slot since the last call."""
        self._sample()
        counts, self._counts = self._counts, Counter()
        return counts

    def take_hottest(self) -> tuple[int, int, int] | None:
        """Return the slot that was used most since the last call, its accesses, and all accesses."""
        self._sample()
        counts, self._unreported = self._unreported, Counter()
        return (*counts.most_common(1)[0], counts.total()) if counts else None

    def _sample(self) -> None:
        slots, self._pending = memoryview(self._pending).cast("I")[1::2], bytearray()
        weight = max(1, len(slots) // SAMPLE_SIZE)
        for slot in slots if weight == 1 else self._random.choices(slots, k=len(slots) // weight):
            self._counts[slot] = self._counts.get(slot, 0) + weight
            self._unreported[slot] = self._unreported.get(slot, 0) + weight


@dataclass(slots=True)
class Measurements:
    """The statistics accumulated since the node started."""

    commit_times: Histogram = field(default_factory=Histogram)
    """The time from proposing an entry until a quorum has it on disk, in microseconds."""
    slot_uses: SlotUses = field(default_factory=SlotUses)
    snapshots_written: int = 0
    """The number of snapshots written, including the checkpoints of disk engines."""
    snapshots_failed: int = 0
    snapshot_bytes_received: int = 0
    """The size of all chunks that have arrived, including those of transfers that started over."""
    migrated_bytes: int = 0
    restarts: dict[LongOperation, int] = field(default_factory=lambda: dict.fromkeys(LongOperation, 0))

    def started_over(self, operation: LongOperation, subject: str, why: str) -> None:
        """Count and log the restart of a long operation.  `subject` is a label such as "group 3"."""
        self.restarts[operation] += 1
        log.warning("%s: the %s starts over: %s", subject, operation.replace("_", " "), why)

"""Sizes and limits of the write-ahead log, and the relations between them."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.base.errors import ConfigError

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class WalOptions:
    """Options of the write-ahead log.  Sizes are in bytes."""

    segment_bytes: int = 64 * MIB
    """The full size of a preallocated log segment.  A batch that is even larger extends its segment."""
    first_segment_bytes: int = 4 * MIB
    """The size of the segment that is created at startup.  Later ones are created in the background."""
    reserve_bytes: int = MIB
    """The log space reserved for terms, votes and leadership transfers when the disk is full."""
    bulk_sync_bytes: int = 64 << 10
    """The average sync size from which new segments are not zero-filled, since filling doubles the writes."""
    cache_bytes: int = 64 * MIB
    """The memory for caching the durable entries of all groups.  Older entries are read from disk."""
    read_bytes: int = 4 * MIB
    """The size of each read from the log during recovery."""
    retry_s: float = 1.0
    """The interval between attempts to create the next segment on a full disk."""
    threads: bool = True
    """Whether the log writes in background threads.  Tests disable them and call `WriteAheadLog.step`."""

    def __post_init__(self) -> None:
        if self.segment_bytes < 4 * self.reserve_bytes or self.first_segment_bytes < 2 * self.reserve_bytes:
            raise ConfigError(
                f"log segments of {self.segment_bytes} and {self.first_segment_bytes} bytes are too small"
                f" for a reserve of {self.reserve_bytes}: make them at least four and two times as large"
            )
        if self.segment_bytes % 4096 or self.first_segment_bytes % 4096:
            raise ConfigError("the size of a log segment must be a multiple of 4096")

    def next_segment_bytes(self, log_bytes: int) -> int:
        """Return the size of the next segment, which doubles a small log of `log_bytes`."""
        size = max(log_bytes - log_bytes % 4096, self.first_segment_bytes, 4 * self.reserve_bytes)
        return min(size, self.segment_bytes)

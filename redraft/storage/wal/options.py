"""Sizes and limits of the write-ahead log, and the relations between them."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.base.errors import ConfigError

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class WalOptions:
    """Options of the write-ahead log.  Sizes are in bytes."""

    segment_bytes: int = 64 * MIB
    """Size of a segment, which is preallocated, once the log is that large.  A larger batch extends it."""
    first_segment_bytes: int = 4 * MIB
    """Size of the segment that is created at startup.  Later ones are created in the background."""
    reserve_bytes: int = MIB
    """Space kept for terms, votes and leadership transfers when the disk is full."""
    bulk_sync_bytes: int = 64 << 10
    """While syncs are this large on average, new segments are not filled: that would double the writes."""
    cache_bytes: int = 64 * MIB
    """Memory for durable entries of all groups.  Older ones are read from disk."""
    read_bytes: int = 4 * MIB
    """Size of a read during recovery."""
    retry_s: float = 1.0
    """Interval at which the next segment is retried on a full disk."""
    threads: bool = True
    """Write in threads.  Tests disable them and call `WriteAheadLog.step`."""

    def __post_init__(self) -> None:
        if self.segment_bytes < 4 * self.reserve_bytes or self.first_segment_bytes < 2 * self.reserve_bytes:
            raise ConfigError(
                f"log segments of {self.segment_bytes} and {self.first_segment_bytes} bytes are too small"
                f" for a reserve of {self.reserve_bytes}: make them at least four and two times as large"
            )
        if self.segment_bytes % 4096 or self.first_segment_bytes % 4096:
            raise ConfigError("the size of a log segment must be a multiple of 4096")

    def next_segment_bytes(self, log_bytes: int) -> int:
        """Return the size of the segment that follows those of `log_bytes`: it doubles a small log."""
        size = max(log_bytes - log_bytes % 4096, self.first_segment_bytes, 4 * self.reserve_bytes)
        return min(size, self.segment_bytes)

"""The batch that collects records until the next flush.

Invariant: `address` is the address of the next record, whatever segment the batch is written to
(`segment_index`).  A batch that reaches the limits of the format is submitted at once (`full`).
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.accel.record import (
    ALIGNMENT,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    BATCH_RECORDS_MAX,
    MAGIC,
    RECORD_HEADER_BYTES,
)

BATCH_BYTES_FULL = 1 << 30
"""A batch of this size is submitted at once, so that many large entries become several writes."""


class PendingBatch:
    """The records of all groups since the last flush.

    `start` is the batch's address in the log, and `size` is its length without the batch header.
    """

    __slots__ = ("_buffers", "_count", "_full", "address", "size", "start")

    def __init__(self, start: int, full: Callable[[], None]) -> None:
        self.start = start
        self.address = start + BATCH_HEADER_BYTES
        self.size = 0
        self._full = full
        self._count = 0
        self._buffers: list[bytes] = [b""]

    def __bool__(self) -> bool:
        return self._count > 0

    def add(self, header: bytes, data: bytes, size: int) -> int:
        """Add a record with `size` bytes of data and return its address."""
        if self._count == BATCH_RECORDS_MAX or self.size + size > BATCH_BYTES_FULL:
            self._full()
        buffers = self._buffers
        buffers.append(header)
        if size:
            buffers.append(data)
        address = self.address
        self.address = address + RECORD_HEADER_BYTES + size
        self.size += RECORD_HEADER_BYTES + size
        self._count += 1
        return address

    def take(self, sequence: int) -> bytearray:
        """Return the encoded batch, without checksums, and start the next one after it."""
        buffers = self._buffers
        padding = -self.size % ALIGNMENT
        if padding:
            buffers.append(bytes(padding))
        buffers[0] = BATCH_HEADER.pack(0, 0, sequence, 0, self.size + padding, self._count, MAGIC)
        batch = bytearray().join(buffers)
        self.start += len(batch)
        self.address = self.start + BATCH_HEADER_BYTES
        self.size = 0
        self._count = 0
        self._buffers = [b""]
        return batch


def encode_batch(sequence: int, records: bytes, count: int) -> bytearray:
    """Encode a batch, without checksums, from records that are already encoded and padded."""
    assert len(records) % ALIGNMENT == 0
    return bytearray(BATCH_HEADER.pack(0, 0, sequence, 0, len(records), count, MAGIC) + records)

"""Batches of log records for the tests of their checksums."""

from __future__ import annotations

from redraft.accel.record import BATCH_HEADER, MAGIC, RECORD_HEADER

Record = tuple[int, int, int, int, int, bytes]  # group, type, kind, term, index, data


def unsealed(sequence: int, batch: list[Record]) -> bytearray:
    """Return a batch whose checksums are not filled in."""
    body = b"".join(
        RECORD_HEADER.pack(0, 0, len(data), group, of_type, kind, 0, 0, term, index) + data
        for group, of_type, kind, term, index, data in batch
    )
    body += bytes(-len(body) % 8)
    return bytearray(BATCH_HEADER.pack(0, 0, sequence, 0, len(body), len(batch), MAGIC) + body)

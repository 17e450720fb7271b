"""The log's record format: its grammar and its code in Python, the specification of native/record.c.

This module defines the layout of batches and records, and knows nothing about files or the meaning of
entries.  docs/internals/log.md explains the design.  Numbers are little-endian, and `crc(from, bytes)` is
CRC-32C continued from `from`.

    segment  = segment header (redraft/storage/wal/segment_format.py), batch*, zeros
    batch    = batch header, record{count}, zeros up to a multiple of 8
    batch header (40 bytes)
         0 u32 crc       crc(seed of the segment, header[4:40])
         4 u32 chain     crc of the previous batch's last record, or of that batch if it has no records;
                         the seed in the first batch of each segment
         8 u64 sequence  1, 2, 3, … over the whole log
        16 u64 durable   the last sequence that was durable when this batch was written; < sequence
        24 u64 length    bytes of the batch after this header
        32 u32 count     number of records, at most 16,384; a batch with 0 only states what is durable
        36 u32 magic     "RRDB"
    record   = record header, data
    record header (40 bytes)
         0 u32 crc       crc(crc of the previous record, header[4:40]); the first uses the batch's crc
         4 u32 data crc  crc(seed of the segment, header[8:40] data), so that a record can be checked alone
         8 u32 length    bytes of the data
        12 u32 group
        16 u8  type      1 entry, 2 hard state, 3 compacted, 4 restored, 5 copy of an entry, 6 oldest
        17 u8  kind      of the entry (redraft/raft/entry.py); 0 otherwise
        18     zeros
        24 u64 term      in an oldest record: the number of the oldest segment that is needed
        32 u64 index     of the entry; the last one compacted, or restored; in a hard state: voted_for

Invariant: a batch is valid as a whole or not at all, and only directly after the batch that its chain names.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from msgspec import Struct

from redraft.base.apply_format import Format, Local

BATCH_HEADER = struct.Struct("<IIQQQII")
RECORD_HEADER = struct.Struct("<IIIIBBHIQQ")
BATCH_HEADER_BYTES: Final[Format] = 40
RECORD_HEADER_BYTES: Final[Format] = 40
MAGIC: Final[Format] = 0x42445252
_MAGIC_AT, _MAGIC_BYTES = 36, b"RRDB"  # Format
BATCH_BYTES_MAX: Final[Format] = 1 << 48
BATCH_RECORDS_MAX: Final[Format] = 1 << 14
SCAN_BATCHES_MAX: Final[Local] = 1 << 14
ALIGNMENT: Final[Format] = 8

TYPE_ENTRY: Final[Format] = 1
TYPE_HARD_STATE: Final[Format] = 2
TYPE_COMPACT: Final[Format] = 3
TYPE_RESTORE: Final[Format] = 4
TYPE_COPY: Final[Format] = 5
TYPE_OLDEST: Final[Format] = 6

assert BATCH_HEADER.size == BATCH_HEADER_BYTES
assert RECORD_HEADER.size == RECORD_HEADER_BYTES


class ScanStatus(IntEnum):
    """The reason why a scan of the log stopped.  The values match native/record.h."""

    MORE = 0
    FULL = 1
    END = 2
    BOUND = 3
    INVALID = 4


class ScanCursor(Struct):
    """The position of a scan over the batches of a segment; `batch_scan` advances it."""

    seed: int
    chain: int
    sequence: int  # The sequence number expected of the next batch.
    bound: int = 0  # The sequence number to stop before, or 0 for no bound.
    position: int = 0  # The byte offset in the buffer being scanned.


class Scanned(NamedTuple):
    """The result of a log scan, as parallel lists with one element per record or (`batch_*`) per batch."""

    status: ScanStatus
    needed: int  # With status MORE, the size of the incomplete batch or of its header.
    failed_offset: int  # With status INVALID, the offset of the damage in the buffer.
    failed_group: int  # With status INVALID, the group of the damaged record, or -1 if unknown.
    offsets: list[int]
    lengths: list[int]
    groups: list[int]
    types: list[int]  # Each record's type << 8 | its entry kind.
    terms: list[int]
    indexes: list[int]
    batch_offsets: list[int]
    batch_durables: list[int]
    batch_records: list[int]  # The running count of records at the end of each batch.


def _table() -> tuple[int, ...]:
    table = []
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
        table.append(crc)
    return tuple(table)


_TABLE = _table()


def crc32c(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Return the CRC-32C (Castagnoli) of `data`, continued from `crc`."""
    table = _TABLE
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = (crc >> 8) ^ table[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def batch_seal(batch: bytearray, seed: int, chain: int, durable: int) -> int:
    """Fill in a log batch's checksums and durable sequence number.

    Return its last checksum, from which the next batch is chained.
    """
    view = memoryview(batch)
    struct.pack_into("<I", batch, 4, chain)
    struct.pack_into("<Q", batch, 16, durable)
    chain = crc32c(view[4:BATCH_HEADER_BYTES], seed)
    struct.pack_into("<I", batch, 0, chain)
    at = BATCH_HEADER_BYTES
    for _ in range(BATCH_HEADER.unpack_from(batch)[5]):
        end = at + RECORD_HEADER_BYTES + RECORD_HEADER.unpack_from(batch, at)[2]
        struct.pack_into("<I", batch, at + 4, crc32c(view[at + 8 : end], seed))
        chain = crc32c(view[at + 4 : at + RECORD_HEADER_BYTES], chain)
        struct.pack_into("<I", batch, at, chain)
        at = end
    return chain


class _InvalidError(Exception):
    def __init__(self, offset: int, group: int = -1) -> None:
        super().__init__(offset, group)
        self.offset = offset
        self.group = group


class _Columns:
    def __init__(self) -> None:
        self.records: list[tuple[int, int, int, int, int, int]] = []
        self.batches: list[tuple[int, int, int]] = []

    def scanned(self, status: ScanStatus, needed: int = 0, failed: tuple[int, int] = (0, -1)) -> Scanned:
        columns = [[row[column] for row in self.records] for column in range(6)]
        ends = [[row[column] for row in self.batches] for column in range(3)]
        return Scanned(status, needed, *failed, *columns, *ends)


def batch_scan(window: bytes | bytearray, cursor: ScanCursor) -> Scanned:
    """Scan the log batches in `window`, advancing the cursor past each complete, valid batch.

    The status says why the scan stopped:

    - MORE: the batch at the cursor extends beyond the window.
    - FULL: the result has reached its size limit, so call again.
    - END: there are zeros instead of a batch.
    - BOUND: the next sequence number is `cursor.bound`.
    - INVALID: the bytes at `failed_offset` are invalid.
    """
    columns = _Columns()
    while True:
        if cursor.bound and cursor.sequence >= cursor.bound:
            return columns.scanned(ScanStatus.BOUND)
        at = cursor.position
        if len(window) - at < BATCH_HEADER_BYTES:
            return columns.scanned(ScanStatus.MORE, BATCH_HEADER_BYTES)
        header = window[at : at + BATCH_HEADER_BYTES]
        if not any(header):
            return columns.scanned(ScanStatus.END)
        crc, chain, sequence, durable, length, count, magic = BATCH_HEADER.unpack(header)
        if (
            magic != MAGIC
            or crc != crc32c(header[4:], cursor.seed)
            or (chain, sequence) != (cursor.chain, cursor.sequence)
            or durable >= sequence
            or length % ALIGNMENT
            or length > BATCH_BYTES_MAX
            or count > BATCH_RECORDS_MAX
        ):
            return columns.scanned(ScanStatus.INVALID, 0, (at, -1))
        end = at + BATCH_HEADER_BYTES + length
        if end > len(window):
            return columns.scanned(ScanStatus.MORE, BATCH_HEADER_BYTES + length)
        if len(columns.batches) == SCAN_BATCHES_MAX or len(columns.records) + count > BATCH_RECORDS_MAX:
            return columns.scanned(ScanStatus.FULL)
        try:
            rows, chain = _records(window, at + BATCH_HEADER_BYTES, end, count, crc, cursor.seed)
        except _InvalidError as error:
            return columns.scanned(ScanStatus.INVALID, 0, (error.offset, error.group))
        columns.records += rows
        columns.batches.append((at, durable, len(columns.records)))
        cursor.chain, cursor.sequence, cursor.position = chain, cursor.sequence + 1, end


def _records(
    window: bytes | bytearray, at: int, end: int, count: int, chain: int, seed: int
) -> tuple[list[tuple[int, int, int, int, int, int]], int]:
    rows = []
    for _ in range(count):
        if end - at < RECORD_HEADER_BYTES:
            raise _InvalidError(at)
        header = window[at : at + RECORD_HEADER_BYTES]
        crc, data_crc, length, group, kind_of, kind, spare, spare_too, term, index = RECORD_HEADER.unpack(
            header
        )
        chain = crc32c(header[4:], chain)
        if crc != chain:
            raise _InvalidError(at)
        after = at + RECORD_HEADER_BYTES + length
        if spare or spare_too or after > end or data_crc != crc32c(window[at + 8 : after], seed):
            raise _InvalidError(at, group)
        rows.append((at, length, group, kind_of << 8 | kind, term, index))
        at = after
    if end - at >= ALIGNMENT or any(window[at:end]):
        raise _InvalidError(at)
    return rows, chain


def claim_find(window: bytes | bytearray, position: int, seed: int, durable: int, bound: int = 0) -> int:
    """Return the offset of the first batch header which proves that batch `durable` was synced, or -1.

    The header must be 8-byte aligned, have a valid checksum, and have a sequence number below `bound`, unless
    that is 0.
    """
    at = window.find(_MAGIC_BYTES, position + _MAGIC_AT) - _MAGIC_AT
    while at >= 0:
        if at % ALIGNMENT == 0:
            crc, _, sequence, claimed, _, _, _ = BATCH_HEADER.unpack_from(window, at)
            wanted = claimed >= durable and not (bound and sequence >= bound)
            if wanted and crc32c(window[at + 4 : at + BATCH_HEADER_BYTES], seed) == crc:
                return at
        at = window.find(_MAGIC_BYTES, at + _MAGIC_AT + 1) - _MAGIC_AT
    return -1


def records_verify(window: bytes | bytearray, seed: int, offsets: Sequence[int]) -> int:
    """Verify records by their own checksums; return the index in `offsets` of the first bad one, or -1."""
    for row, at in enumerate(offsets):
        if len(window) - at < RECORD_HEADER_BYTES:
            return row
        _, data_crc, length, *_ = RECORD_HEADER.unpack_from(window, at)
        end = at + RECORD_HEADER_BYTES + length
        if end > len(window) or crc32c(window[at + 8 : end], seed) != data_crc:
            return row
    return -1

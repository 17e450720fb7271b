"""The log's record format: its grammar, and checksums, sealing and scanning in C (`native/record.c`).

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
from typing import Any, Final, NamedTuple

from msgspec import Struct

from redraft.accel._native import ffi, lib
from redraft.base.apply_format import Format, Local

BATCH_HEADER = struct.Struct("<IIQQQII")
RECORD_HEADER = struct.Struct("<IIIIBBHIQQ")
BATCH_HEADER_BYTES: Final[Format] = 40
RECORD_HEADER_BYTES: Final[Format] = 40
MAGIC: Final[Format] = 0x42445252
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


_COLUMNS = (("offsets", 64), ("lengths", 32), ("groups", 32), ("types", 16), ("terms", 64), ("indexes", 64))
_BATCH_COLUMNS = (("batch_offsets", 64), ("batch_durables", 64), ("batch_records", 64))


def crc32c(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    """Return the CRC-32C (Castagnoli) of `data`, continued from `crc`."""
    return int(lib.redraft_crc32c(crc, ffi.from_buffer("uint8_t[]", data), len(data)))


def crc32c_table(data: bytes) -> int:
    """Compute CRC-32C with the fallback for CPUs that lack the instruction.  Exposed for tests."""
    return int(lib.redraft_crc32c_table(0, ffi.from_buffer("uint8_t[]", data), len(data)))


def batch_seal(batch: bytearray, seed: int, chain: int, durable: int) -> int:
    """Fill in a log batch's checksums and durable sequence number.

    Return its last checksum, from which the next batch is chained.
    """
    return int(lib.redraft_batch_seal(ffi.from_buffer("uint8_t[]", batch), len(batch), seed, chain, durable))


def batch_scan(window: bytes | bytearray, cursor: ScanCursor) -> Scanned:
    """Scan the log batches in `window`, advancing the cursor past each complete, valid batch.

    The status says why the scan stopped:

    - MORE: the batch at the cursor extends beyond the window.
    - FULL: the result has reached its size limit, so call again.
    - END: there are zeros instead of a batch.
    - BOUND: the next sequence number is `cursor.bound`.
    - INVALID: the bytes at `failed_offset` are invalid.
    """
    state, keep = _scan_state()
    state.position, state.seed, state.chain = cursor.position, cursor.seed, cursor.chain
    state.sequence, state.bound = cursor.sequence, cursor.bound
    status = ScanStatus(lib.redraft_batch_scan(ffi.from_buffer("uint8_t[]", window), len(window), state))
    cursor.position, cursor.chain, cursor.sequence = state.position, state.chain, state.sequence
    needed = state.needed if status is ScanStatus.MORE else 0
    failed = (state.failed_offset, state.failed_group) if status is ScanStatus.INVALID else (0, -1)
    columns = [ffi.unpack(keep[name], state.records) for name, _ in _COLUMNS]
    ends = [ffi.unpack(keep[name], state.batches) for name, _ in _BATCH_COLUMNS]
    return Scanned(status, needed, *failed, *columns, *ends)


def _scan_state() -> tuple[Any, dict[str, Any]]:
    state = ffi.new("redraft_scan_state *")
    state.records_max, state.batches_max = BATCH_RECORDS_MAX, SCAN_BATCHES_MAX
    new = ffi.new_allocator(should_clear_after_alloc=False)
    keep = {name: new(f"uint{bits}_t[]", BATCH_RECORDS_MAX) for name, bits in _COLUMNS}
    keep |= {name: new(f"uint{bits}_t[]", SCAN_BATCHES_MAX) for name, bits in _BATCH_COLUMNS}
    for name, column in keep.items():
        setattr(state, name, column)
    return state, keep


def claim_find(window: bytes | bytearray, position: int, seed: int, durable: int, bound: int = 0) -> int:
    """Return the offset of the first batch header which proves that batch `durable` was synced, or -1.

    The header must be 8-byte aligned, have a valid checksum, and have a sequence number below `bound`, unless
    that is 0.
    """
    view = ffi.from_buffer("uint8_t[]", window)
    return int(lib.redraft_claim_find(view, len(window), position, seed, durable, bound))


def records_verify(window: bytes | bytearray, seed: int, offsets: Sequence[int]) -> int:
    """Verify records by their own checksums; return the index in `offsets` of the first bad one, or -1."""
    view, rows = ffi.from_buffer("uint8_t[]", window), ffi.new("uint64_t[]", offsets)
    return int(lib.redraft_records_verify(view, len(window), seed, rows, len(offsets)))

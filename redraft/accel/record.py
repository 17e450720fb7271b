"""The log's record format: checksums, sealing, scanning and verifying, in C or in Python.

`redraft.accel.twins.record` documents the functions and the format.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from redraft.accel.native import NATIVE
from redraft.accel.twins.record import (
    ALIGNMENT,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    BATCH_RECORDS_MAX,
    MAGIC,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    SCAN_BATCHES_MAX,
    TYPE_COMPACT,
    TYPE_COPY,
    TYPE_ENTRY,
    TYPE_HARD_STATE,
    TYPE_OLDEST,
    TYPE_RESTORE,
    ScanCursor,
    Scanned,
    ScanStatus,
)

__all__ = [
    "ALIGNMENT",
    "BATCH_HEADER",
    "BATCH_HEADER_BYTES",
    "BATCH_RECORDS_MAX",
    "MAGIC",
    "RECORD_HEADER",
    "RECORD_HEADER_BYTES",
    "TYPE_COMPACT",
    "TYPE_COPY",
    "TYPE_ENTRY",
    "TYPE_HARD_STATE",
    "TYPE_OLDEST",
    "TYPE_RESTORE",
    "ScanCursor",
    "ScanStatus",
    "Scanned",
    "batch_scan",
    "batch_seal",
    "claim_find",
    "crc32c",
    "records_verify",
]


if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._native import ffi, lib


_COLUMNS = (("offsets", 64), ("lengths", 32), ("groups", 32), ("types", 16), ("terms", 64), ("indexes", 64))
_BATCH_COLUMNS = (("batch_offsets", 64), ("batch_durables", 64), ("batch_records", 64))


def crc32c(data: bytes | bytearray | memoryview, crc: int = 0) -> int:
    return int(lib.redraft_crc32c(crc, ffi.from_buffer("uint8_t[]", data), len(data)))


def crc32c_table(data: bytes) -> int:
    """Compute CRC-32C with the fallback for CPUs that lack the instruction.  Exposed for tests."""
    return int(lib.redraft_crc32c_table(0, ffi.from_buffer("uint8_t[]", data), len(data)))


def batch_seal(batch: bytearray, seed: int, chain: int, durable: int) -> int:
    return int(lib.redraft_batch_seal(ffi.from_buffer("uint8_t[]", batch), len(batch), seed, chain, durable))


def batch_scan(window: bytes | bytearray, cursor: ScanCursor) -> Scanned:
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
    view = ffi.from_buffer("uint8_t[]", window)
    return int(lib.redraft_claim_find(view, len(window), position, seed, durable, bound))


def records_verify(window: bytes | bytearray, seed: int, offsets: Sequence[int]) -> int:
    view, rows = ffi.from_buffer("uint8_t[]", window), ffi.new("uint64_t[]", offsets)
    return int(lib.redraft_records_verify(view, len(window), seed, rows, len(offsets)))


if not TYPE_CHECKING and NATIVE is None:  # Without the extension, use the Python versions instead.
    from redraft.accel.twins.record import batch_scan, batch_seal, claim_find, crc32c, records_verify

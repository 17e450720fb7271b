"""The twin of `native/record.c`, with the functions of `redraft.accel.record`."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from redraft.accel.record import (
    ALIGNMENT,
    BATCH_BYTES_MAX,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    BATCH_RECORDS_MAX,
    MAGIC,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    SCAN_BATCHES_MAX,
    ScanCursor,
    Scanned,
    ScanStatus,
)

_MAGIC_AT, _MAGIC_BYTES = 36, b"RRDB"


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
    table = _TABLE
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = (crc >> 8) ^ table[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def batch_seal(batch: bytearray, seed: int, chain: int, durable: int) -> int:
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
    for row, at in enumerate(offsets):
        if len(window) - at < RECORD_HEADER_BYTES:
            return row
        _, data_crc, length, *_ = RECORD_HEADER.unpack_from(window, at)
        end = at + RECORD_HEADER_BYTES + length
        if end > len(window) or crc32c(window[at + 8 : end], seed) != data_crc:
            return row
    return -1

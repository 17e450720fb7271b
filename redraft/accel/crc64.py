"""CRC-64/Jones, the checksum of Redis's DUMP payloads.

`crc64_python` is the specification of `native/crc64.c`.
"""

from __future__ import annotations

from typing import Final

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format

_POLYNOMIAL: Final[Format] = 0x95AC9329AC4BC9B5  # 0xad93d23594c935a9 with its bits reversed


def _table_entry(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE = [_table_entry(byte) for byte in range(256)]


def crc64_python(data: bytes, crc: int = 0) -> int:
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc


def crc64(data: bytes, crc: int = 0) -> int:
    """Return the CRC-64 of `data`, continuing from the checksum `crc` of any preceding bytes."""
    if NATIVE is None:
        return crc64_python(data, crc)
    checksum: int = NATIVE.lib.redraft_crc64(data, len(data), crc)
    return checksum

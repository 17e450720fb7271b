"""CRC-64/Jones, the checksum of Redis's DUMP payloads (`native/crc64.c`)."""

from __future__ import annotations

from typing import Final

from redraft.accel._native import lib
from redraft.base.apply_format import Format

POLYNOMIAL: Final[Format] = 0x95AC9329AC4BC9B5  # 0xad93d23594c935a9 with its bits reversed


def crc64(data: bytes, crc: int = 0) -> int:
    """Return the CRC-64 of `data`, continuing from the checksum `crc` of any preceding bytes."""
    checksum: int = lib.redraft_crc64(data, len(data), crc)
    return checksum

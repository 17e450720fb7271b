"""CRC-64/Jones in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.crc64 import POLYNOMIAL, crc64
from tests.rules import checks, storage_rules


def _table_entry(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE = [_table_entry(byte) for byte in range(256)]


def crc64_python(data: bytes, crc: int = 0) -> int:
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc


@checks(storage_rules.C_MATCHES_PYTHON)
@given(data=st.binary(max_size=200))
def test_crc64_c_and_python_agree(data: bytes) -> None:
    """Both return the same checksum for any data."""
    assert crc64(data) == crc64_python(data)
    assert crc64(data) == crc64(data[7:], crc64(data[:7])) == crc64_python(data[7:], crc64(data[:7]))


def test_crc64_is_jones() -> None:
    """The check value of CRC-64/Jones in Redis."""
    assert crc64_python(b"123456789") == 0xE9C6D914C4B8D9CA

"""Decompresses LZF, which Redis uses for strings in payloads, and compresses runs of zeros.

    data    = (literal | copy)*
    literal = 1 byte below 0x20: the number of bytes that follow, minus one
    copy    = 3 bits length, 5 bits distance; one more byte of length if it is 7; one byte of distance

A copy produces length + 2 bytes, starting distance + 1 bytes back in the output.
`native/lzf.c` decompresses.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.accel._native import ffi, lib
from redraft.base.apply_format import Format

DISTANCE_MAX: Final[Format] = 8192
GROWTH_MAX: Final[Format] = 88  # The highest expansion ratio: three bytes decode to at most 264.
_LITERAL_END: Final[Format] = 0x20
LONG_COPY: Final[Format] = 7
"""The length of a copy that has one more byte of length."""
_REPEAT: Final = b"\xe0\xff\0"
_REPEAT_BYTES: Final[Format] = 264
"""`_REPEAT` is the longest LZF item that repeats the previous byte, and it produces this many bytes."""


def compress_sparse(parts: Iterable[tuple[int, bytes]], size: int) -> bytes:
    """Compress `size` bytes that are all zero except for `parts`, which are sorted (offset, data) pairs."""
    out, at = bytearray(), 0
    for offset, data in parts:
        out += _zeros(offset - at) + _literals(data)
        at = offset + len(data)
    out += _zeros(size - at)
    return bytes(out)


def _zeros(count: int) -> bytes:
    if not count:
        return b""
    repeats, rest = divmod(count - 1, _REPEAT_BYTES)
    return _literals(bytes(1 + rest)) + _REPEAT * repeats


def _literals(data: bytes) -> bytes:
    runs = [data[at : at + _LITERAL_END] for at in range(0, len(data), _LITERAL_END)]
    return b"".join([(len(run) - 1).to_bytes() + run for run in runs])


def decompress(data: bytes, size: int) -> bytes | None:
    """Return the decompressed data, None if it is not exactly `size` bytes."""
    if size > GROWTH_MAX * len(data):
        return None
    part = decompress_part(data, 0, b"", size)
    return part[0] if part is not None and (len(part[0]), part[1]) == (size, len(data)) else None


def decompress_part(data: bytes, at: int, before: bytes, room: int) -> tuple[bytes, int] | None:
    """Decompress whole items at `at` into at most `room` bytes.  Return the output and the next offset.

    `before` holds the last DISTANCE_MAX bytes of earlier output.  Return None if the data is invalid.
    """
    start = len(before)
    out, ends = ffi.new("char[]", start + room), ffi.new("size_t[]", (at, start))
    ffi.memmove(out, before, start)
    if not lib.redraft_lzf_decompress(data, len(data), out, start + room, ends):
        return None
    return ffi.unpack(out + start, ends[1] - start), ends[0]

"""Unpacks the files that Valkey 9.2 writes with `rdbcompression lz4`.

    file     = "VCS" version(1) codec(1) 0 kind(1) frame
    frame    = magic(4) flags(1) block-limit(1) [size(8)] check(1) block* 0(4) [checksum(4)]
    block    = size(4) sequence* [checksum(4)]      the size's top bit marks a block that is stored as it is
    sequence = token(1) [length] literals [distance(2) [length]]

The frame is LZ4's.  Numbers are little endian, and checksums are XXH32.  The RDB file inside has no checksum
of its own, so only these detect damage.
"""

from __future__ import annotations

import mmap
from collections.abc import Callable, Iterator
from typing import Final

from xxhash import xxh32, xxh32_intdigest

from redraft.base.limits import KIB, MIB
from redraft.commands.rdb.payload import FormatError, PayloadReader
from redraft.tools.client import TransferError

MAGIC: Final = b"VCS"
_RDB_IN_LZ4: Final = MAGIC + b"\1\1\0\1"
_FRAME_MAGIC: Final = b"\x04\x22\x4d\x18"
_HAS_CHECKSUM, _HAS_SIZE, _HAS_BLOCK_CHECKSUMS = 0x04, 0x08, 0x10
_STORED: Final = 1 << 31
_WINDOW_BYTES: Final = 64 * KIB
_BLOCK_BYTES_MAX: Final = 4 * MIB
_MATCH_BYTES_MIN: Final = 4
_LONG: Final = 15
"""In either half of a token, this length continues in the following bytes."""


def unpack(data: bytes | mmap.mmap, name: str, on_progress: Callable[[int], None]) -> Iterator[bytes]:
    """Yield the parts of the RDB file, and then whatever follows the frame.  Raises TransferError."""
    reader = PayloadReader(data)
    try:
        if (header := reader.take(len(_RDB_IN_LZ4))) != _RDB_IN_LZ4:
            raise TransferError(
                f"{name} is a compressed stream of Valkey (version {header[3]}, codec {header[4]}, kind "
                f"{header[6]}), which redraft does not support. Save it with `rdbcompression yes`."
            )
        for block in _blocks(reader):
            on_progress(reader.offset)
            yield block
    except (FormatError, IndexError):
        raise TransferError(f"{name} is truncated or damaged: its LZ4 data can't be unpacked.") from None
    for at in range(reader.offset, len(data), MIB):
        yield data[at : at + MIB]


def _blocks(reader: PayloadReader) -> Iterator[bytes]:
    def number() -> int:
        return int.from_bytes(reader.take(4), "little")

    magic, flags = reader.take(len(_FRAME_MAGIC)), reader.byte()
    descriptor = flags.to_bytes() + reader.take(9 if flags & _HAS_SIZE else 1)
    if magic != _FRAME_MAGIC or reader.byte() != xxh32_intdigest(descriptor) >> 8 & 0xFF:
        raise FormatError
    window, checksum = b"", xxh32()
    while size := number():
        if size & ~_STORED > _BLOCK_BYTES_MAX:
            raise FormatError
        packed = reader.take(size & ~_STORED)
        if flags & _HAS_BLOCK_CHECKSUMS and number() != xxh32_intdigest(packed):
            raise FormatError
        block = packed if size & _STORED else _decompress(packed, window)
        window = (window + block)[-_WINDOW_BYTES:]
        checksum.update(block)
        yield block
    if flags & _HAS_CHECKSUM and number() != checksum.intdigest():
        raise FormatError


def _decompress(packed: bytes, window: bytes) -> bytes:
    """Decompress a block, which may repeat the bytes before it.  Raises FormatError or IndexError."""
    output, at, end, size_max = bytearray(window), 0, len(packed), len(window) + _BLOCK_BYTES_MAX
    while True:
        literals, length, at = packed[at] >> 4, packed[at] & _LONG, at + 1
        if literals == _LONG:
            literals, at = _long_length(packed, at)
        output += packed[at : at + literals]
        at += literals
        if at == end:
            return bytes(output[len(window) :])
        distance, at = packed[at] | packed[at + 1] << 8, at + 2
        if length == _LONG:
            length, at = _long_length(packed, at)
        length, size = length + _MATCH_BYTES_MIN, len(output)
        if not 0 < distance <= size <= size_max - length:
            raise FormatError
        match = output[size - distance : size - distance + length]
        output += match if length <= distance else (match * (length // distance + 1))[:length]


def _long_length(packed: bytes, at: int) -> tuple[int, int]:
    """Return a length that continues at an offset, and the offset after it."""
    length = _LONG
    while packed[at] == 0xFF:
        length, at = length + 0xFF, at + 1
    return length + packed[at], at + 1

"""The framing of DUMP payloads, and the RDB encoding of lengths and strings.

    payload  = type value version crc
    type     = 1 byte that selects the value's format, which each data type's module documents
    version  = 2 bytes, little endian; versions above VERSION_VALKEY_10 are rejected
    crc      = 8 bytes, little endian: CRC-64/Jones of everything before it

    string   = length bytes | integer | compressed
    length   = 0b00 and 6 bits | 0b01 and 14 bits | 0x80 and 4 bytes | 0x81 and 8 bytes, big endian
    integer  = 0xC0, 0xC1 or 0xC2 and 1, 2 or 4 bytes, little endian, signed
    compressed = 0xC3 length(compressed) length(uncompressed) LZF data

A `PayloadReader` never reads beyond its data, and raises FormatError for invalid data.  Strings are written
uncompressed (`redraft.accel.payload`), except for a `SparseString`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from mmap import mmap
from typing import Any, Final, NamedTuple

from redraft.accel.crc64 import crc64
from redraft.accel.lzf import DISTANCE_MAX, GROWTH_MAX, compress_sparse, decompress, decompress_part
from redraft.accel.payload import decode_strings, encode_length
from redraft.base.apply_format import (
    LOADED_MEMBER_BYTES,
    RESTORED_BYTES_PER_STEP,
    UNPACKED_BYTES_MAX,
    Format,
)
from redraft.base.limits import KIB
from redraft.storage.keyspace.budget import RequestBudget

VERSION: Final[Format] = 10
"""The RDB version of Redis 7.0, which DUMP writes unless the value's type requires a newer version."""

VERSION_7_2: Final[Format] = 11
"""The newest RDB version that RESTORE accepts before the gate `NEWER_RDB_TYPES`."""

VERSION_VALKEY_9: Final[Format] = 80
"""The first RDB version in which types newer than Redis 7.2 use Valkey's numbers instead of Redis's."""

VERSION_MAX: Final[Format] = VERSION_VALKEY_9
"""The newest RDB version that RESTORE accepts before the gate `VALKEY_9_2_PAYLOADS`.

Redis 8.8 uses 14, but later versions only add types, and an unknown type is rejected anyway.
"""

VERSION_VALKEY_10: Final[Format] = 82
"""The newest accepted RDB version.  Valkey's 81 and 82 each add only a type (its src/rdb.h)."""

OF_VALKEY: Final[Format] = 1 << 8
"""A flag that distinguishes Valkey's RDB types from Redis's types with the same number."""
_PATH_HASH: Final[Format] = 23
_TIMED_SET: Final[Format] = 24
LACKED_TYPES: Final = {
    OF_VALKEY | _PATH_HASH: "a path hash of Valkey 9.2",
    OF_VALKEY | _TIMED_SET: "a set with expiring members of Valkey 10",
}
"""Maps the RDB types of Valkey that redraft doesn't have to their descriptions."""
_FIRST_TYPE_AFTER_7_2: Final[Format] = 22
_VERSION_OF_TYPE: Final = {22: VERSION_VALKEY_9, 24: 12, 26: 13, 27: 14}
"""Maps each newer RDB type that redraft writes to the RDB version that it requires."""


MODULE_VALUE: Final[Format] = 7
"""The RDB type byte that all module values share.  It is followed by the ID of the module's type."""

_BLOCK_BYTES: Final[Format] = 64 * KIB
_INT8, _INT16, _INT32, _LZF = 0xC0, 0xC1, 0xC2, 0xC3  # Format
_LENGTH_32, _LENGTH_64 = 0x80, 0x81  # Format
_INTEGERS: Final = {
    _INT8: struct.Struct("<b"),
    _INT16: struct.Struct("<h"),
    _INT32: struct.Struct("<i"),
}
_FOOTER: Final = struct.Struct("<HQ")
FOOTER_BYTES: Final[Format] = _FOOTER.size
_CHECKSUM_BYTES: Final[Format] = 8
_WORD: Final = struct.Struct(">I")
_LONG: Final = struct.Struct(">Q")


class FormatError(Exception):
    """A payload has a valid checksum but invalid contents."""


class LimitError(FormatError):
    """A value may be valid, but redraft can't store it.  The message names the limit."""


class SparseString(NamedTuple):
    """A string that is mostly zeros, and can be serialized without being assembled in memory."""

    size: int
    parts: list[tuple[int, bytes]]
    """The nonzero parts of the string, as (offset, bytes) in ascending order."""

    def encode(self) -> bytes:
        """Encode the string as an LZF-compressed RDB string."""
        packed = compress_sparse(self.parts, self.size)
        return b"".join((_LZF.to_bytes(), encode_length(len(packed)), encode_length(self.size), packed))


class PayloadReader:
    """A cursor over RDB data.  Its methods raise FormatError if the data is invalid or truncated."""

    __slots__ = ("_at", "_data", "_held", "_room", "budget", "is_before_0_4", "is_of_valkey", "takes_newer")

    def __init__(
        self, data: bytes | mmap, room: float = UNPACKED_BYTES_MAX, *, takes_newer: bool = True
    ) -> None:
        self.takes_newer = takes_newer
        """Whether the rules of the gate `NEWER_RDB_TYPES` apply: newer encodings, and stricter checks."""
        self.is_before_0_4 = False
        """Whether the payload is being parsed for a log entry older than the gate `LARGE_PAYLOADS`."""
        self.is_of_valkey = False
        """Whether the data uses the RDB type numbers of Valkey 9 and later."""
        self._data = data
        self._at = 0
        self._room = room
        self._held = 0
        self.budget: RequestBudget | None = None
        """The budget of the RESTORE request that is parsing this payload, or None for no limit."""

    @property
    def offset(self) -> int:
        """The read position, which lies beyond the end of the data after a truncated read."""
        return self._at

    @offset.setter
    def offset(self, offset: int) -> None:
        self._at = offset

    @property
    def is_at_end(self) -> bool:
        return self._at == len(self._data)

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes."""
        start, self._at = self._at, self._at + size
        if self._at > len(self._data):
            raise FormatError
        return self._data[start : self._at]

    def byte(self) -> int:
        self._at += 1
        try:
            return self._data[self._at - 1]
        except IndexError:
            raise FormatError from None

    def value_type(self, type_byte: int) -> int:
        """Return the full RDB type for a type byte.

        A module's ID is read and placed above the low 8 bits.
        """
        if type_byte == MODULE_VALUE:
            return self.length() << 8 | MODULE_VALUE
        return (
            OF_VALKEY | type_byte if self.is_of_valkey and type_byte >= _FIRST_TYPE_AFTER_7_2 else type_byte
        )

    def fields(self, layout: struct.Struct) -> tuple[Any, ...]:
        """Read and unpack one fixed-size struct."""
        return layout.unpack(self.take(layout.size))

    def length(self) -> int:
        """Read an integer in RDB's length encoding, which covers all unsigned 64-bit values."""
        return self._length(self.byte())

    def count(self) -> int:
        """Read a nonzero element count, and charge the memory budget for that many elements."""
        number = self.length()
        if not number:
            raise FormatError
        self.hold(min(number, len(self._data)) * LOADED_MEMBER_BYTES)
        return number

    def string(self) -> bytes:
        """Read an RDB string, which may be plain, an integer or compressed."""
        first = self.byte()
        if first in _INTEGERS:
            (number,) = self.fields(_INTEGERS[first])
            return b"%d" % int(number)
        if first != _LZF:
            return self.take(self._length(first))
        packed, size = self.length(), self.length()
        # LZF cannot expand this much, so report corruption instead of a limit.
        if size > GROWTH_MAX * packed:
            raise FormatError
        self.reserve(size)
        value = decompress(self.take(packed), size)
        if value is None:
            raise FormatError
        return value

    def strings(self, count: int, tail_bytes: int = 0) -> list[bytes]:
        """Read `count` strings.  With `tail_bytes`, each is followed in the list by that many raw bytes."""
        found: list[bytes] = []
        wanted = 2 * count if tail_bytes else count
        while len(found) < wanted:
            found.append(self.string())
            if tail_bytes:
                found.append(self.take(tail_bytes))
            # C stops at a string that is compressed or invalid.
            left = min(wanted - len(found), len(self._data)) // (2 if tail_bytes else 1)
            plain, self._at = decode_strings(self._data, self._at, left, tail_bytes)
            found += plain
        return found

    def sparse_string(self, size: int, part_bytes: int) -> SparseString:
        """Read a string of exactly `size` bytes, neither keeping nor charging for its all-zero parts."""
        is_packed = self._data[self._at : self._at + 1] == _LZF.to_bytes()
        in_blocks = is_packed and not self.is_before_0_4  # Older log entries are charged for the zeros too.
        parts, start, zeros = [], 0, bytes(part_bytes)
        for block in self._unpacked_blocks(size, part_bytes) if in_blocks else [self.string()]:
            for at in range(0, len(block), part_bytes) if block != bytes(len(block)) else ():
                if not zeros.startswith(part := block[at : at + part_bytes]):
                    self.reserve(len(part) if in_blocks else 0)
                    parts.append((start + at, part))
            start += len(block)
            if start > size:
                break
        if start != size:
            raise FormatError
        return SparseString(size, parts)

    def _unpacked_blocks(self, size: int, part_bytes: int) -> Iterator[bytes]:
        """Decompress a string in blocks, all but the last of which are multiples of `part_bytes`."""
        _, packed, declared = self.byte(), self.length(), self.length()
        if declared != size:
            raise FormatError
        data, at, block, rest = self.take(packed), 0, b"", b""
        while at < packed:
            if (found := decompress_part(data, at, block[-DISTANCE_MAX:], _BLOCK_BYTES)) is None:
                raise FormatError
            block, at = rest + found[0], found[1]
            end = len(block) - len(block) % part_bytes
            yield block[:end]
            rest = block[end:]
        yield rest

    def skip_string(self) -> None:
        """Skip a string without copying or decompressing it."""
        first = self.byte()
        if first in _INTEGERS:
            size = _INTEGERS[first].size
        elif first == _LZF:
            size, _ = self.length(), self.length()
        else:
            size = self._length(first)
        self._at += size
        if self._at > len(self._data):
            raise FormatError

    def hold(self, size: int) -> None:
        """Charge the request's memory budget for `size` more bytes, or raise CommandError.

        The corresponding work is charged too, but it can only make later commands fail.
        """
        if self.budget is not None:
            self._held += size
            self.budget.need(self._held)
            self.budget.steps_left -= size // RESTORED_BYTES_PER_STEP

    def reserve(self, size: int) -> None:
        """Account for decompressed bytes, and raise LimitError if the payload expands too much."""
        self.hold(2 * size)
        self._room -= size
        if self._room < 0:
            raise LimitError(f"A payload is limited to {UNPACKED_BYTES_MAX} bytes once it is unpacked")

    def _length(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first not in {_LENGTH_32, _LENGTH_64}:
            raise FormatError
        return int(self.fields(_WORD if first == _LENGTH_32 else _LONG)[0])


def version_in(payload: bytes) -> int:
    """Return the RDB version in a DUMP payload's footer."""
    return int(_FOOTER.unpack_from(payload, len(payload) - _FOOTER.size)[0])


def add_footer(contents: bytes, version: int = 0) -> bytes:
    """Append the RDB version and checksum to a value.

    Version 0 selects the oldest that supports its type.
    """
    version = version or (_VERSION_OF_TYPE.get(contents[0], VERSION) if contents else VERSION)
    return contents + footer(crc64(contents), version)


def footer(checksum: int, version: int = VERSION) -> bytes:
    """Return the footer of a value that has this CRC-64."""
    return _FOOTER.pack(version, crc64(version.to_bytes(2, "little"), checksum))


def verify_footer(payload: bytes, version_max: int = VERSION_VALKEY_10) -> bytes | None:
    """Return a payload without its footer, or None if its version or checksum is wrong."""
    if len(payload) < _FOOTER.size:
        return None
    version, checksum = _FOOTER.unpack_from(payload, len(payload) - _FOOTER.size)
    if version > version_max or checksum != crc64(payload[:-_CHECKSUM_BYTES]):
        return None
    return payload[: -_FOOTER.size]

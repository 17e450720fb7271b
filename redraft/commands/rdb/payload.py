"""The frame of DUMP payloads, and the encoding of lengths and strings in them.

    payload  = type value version crc
    type     = 1 byte; the format of the value: see the module of each type
    version  = 2 bytes, little endian; versions above VERSION_MAX are refused
    crc      = 8 bytes, little endian: CRC-64/Jones of everything before it

    string   = length bytes | integer | compressed
    length   = 0b00 and 6 bits | 0b01 and 14 bits | 0x80 and 4 bytes | 0x81 and 8 bytes, big endian
    integer  = 0xC0, 0xC1 or 0xC2 and 1, 2 or 4 bytes, little endian, signed
    compressed = 0xC3 length(compressed) length(uncompressed) LZF data

A `PayloadReader` never reads beyond its data.  Invalid data raises FormatError.  Strings are written
uncompressed (`redraft.accel.payload`), but for a `SparseString`.  Nothing here knows keys or types of values.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from mmap import mmap
from typing import Any, Final, NamedTuple

from redraft.accel.crc64 import crc64
from redraft.accel.lzf import DISTANCE_MAX, GROWTH_MAX, compress_sparse, decompress, decompress_part
from redraft.accel.payload import encode_length
from redraft.base.limits import KIB, VALUE_BYTES_MAX
from redraft.storage.keyspace.budget import LOADED_MEMBER_BYTES, Budget

VERSION: Final = 10
"""The version that is written, unless the type needs a newer one: Redis 7.0's."""

VERSION_7_2: Final = 11
"""The newest that a cluster takes before `semantics.RELEASE_0_3`."""

VERSION_VALKEY_9: Final = 80
"""From this version on, the types that Redis 7.2 lacks are numbered by Valkey, and not as by Redis."""

VERSION_MAX: Final = VERSION_VALKEY_9
"""Redis 8.8 has 14.  Newer versions only add types, and an unknown type is refused."""

OF_VALKEY: Final = 1 << 8
"""Marks a type that Valkey has numbered."""
_FIRST_TYPE_AFTER_7_2: Final = 22
_VERSION_OF_TYPE: Final = {22: VERSION_VALKEY_9, 24: 12, 26: 13, 27: 14}
"""Of the types that are written, by their first byte."""

UNPACKED_BYTES_MAX: Final = VALUE_BYTES_MAX
"""Limit for the size of a payload's contents after decompression."""

MODULE_VALUE: Final = 7
"""The type of the values of all modules; each begins with a length that identifies its own type."""

_HELD_BYTES_PER_STEP: Final = 4
_BLOCK_BYTES: Final = 64 * KIB
_INT8, _INT16, _INT32, _LZF = 0xC0, 0xC1, 0xC2, 0xC3
_LENGTH_32, _LENGTH_64 = 0x80, 0x81
_INTEGERS: Final = {
    _INT8: struct.Struct("<b"),
    _INT16: struct.Struct("<h"),
    _INT32: struct.Struct("<i"),
}
_FOOTER: Final = struct.Struct("<HQ")
FOOTER_BYTES: Final = _FOOTER.size
_CHECKSUM_BYTES: Final = 8
_WORD: Final = struct.Struct(">I")
_LONG: Final = struct.Struct(">Q")


class FormatError(Exception):
    """A payload has a valid checksum but invalid contents."""


class LimitError(FormatError):
    """A value may be valid, but redraft can't store it.  The message names the limit."""


class SparseString(NamedTuple):
    """A string of zeros but for some parts, which is written without being put together."""

    size: int
    parts: list[tuple[int, bytes]]
    """In order, with their offsets."""

    def encode(self) -> bytes:
        """Return it as a compressed string."""
        packed = compress_sparse(self.parts, self.size)
        return b"".join((_LZF.to_bytes(), encode_length(len(packed)), encode_length(self.size), packed))


class PayloadReader:
    """Reads the parts of a payload; all methods raise FormatError."""

    __slots__ = ("_at", "_data", "_held", "_room", "budget", "is_before_0_4", "is_of_valkey", "takes_newer")

    def __init__(
        self, data: bytes | mmap, room: float = UNPACKED_BYTES_MAX, *, takes_newer: bool = True
    ) -> None:
        self.takes_newer = takes_newer
        """Whether the rules of `semantics.RELEASE_0_3` apply: newer encodings, and stricter checks."""
        self.is_before_0_4 = False
        """Whether it reads for an entry that is older than `semantics.RELEASE_0_4`."""
        self.is_of_valkey = False
        """Whether the payload or file has VERSION_VALKEY_9 or a later one."""
        self._data = data
        self._at = 0
        self._room = room
        self._held = 0
        self.budget: Budget | None = None
        """The budget of the RESTORE that it reads for."""

    @property
    def offset(self) -> int:
        """How many bytes were read; more than there are after an attempt to read beyond the end."""
        return self._at

    @property
    def is_at_end(self) -> bool:
        """Whether all was read."""
        return self._at == len(self._data)

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes."""
        start, self._at = self._at, self._at + size
        if self._at > len(self._data):
            raise FormatError
        return self._data[start : self._at]

    def byte(self) -> int:
        """Return the next byte."""
        self._at += 1
        try:
            return self._data[self._at - 1]
        except IndexError:
            raise FormatError from None

    def value_type(self, type_byte: int) -> int:
        """Return the type of the value that follows; for a module's, its id is read and goes above 8 bits."""
        if type_byte == MODULE_VALUE:
            return self.length() << 8 | MODULE_VALUE
        return (
            OF_VALKEY | type_byte if self.is_of_valkey and type_byte >= _FIRST_TYPE_AFTER_7_2 else type_byte
        )

    def fields(self, layout: struct.Struct) -> tuple[Any, ...]:
        """Return the fields that `layout` describes."""
        return layout.unpack(self.take(layout.size))

    def length(self) -> int:
        """Return a length, which can be any 64-bit number."""
        return self._length(self.byte())

    def count(self) -> int:
        """Return a length that must not be 0."""
        number = self.length()
        if not number:
            raise FormatError
        self.hold(min(number, len(self._data)) * LOADED_MEMBER_BYTES)
        return number

    def string(self) -> bytes:
        """Return a string in any of its encodings."""
        first = self.byte()
        if first in _INTEGERS:
            (number,) = self.fields(_INTEGERS[first])
            return b"%d" % int(number)
        if first != _LZF:
            return self.take(self._length(first))
        packed, size = self.length(), self.length()
        if size > GROWTH_MAX * packed:  # This is damage, and must not be reported as a limit.
            raise FormatError
        self.reserve(size)
        value = decompress(self.take(packed), size)
        if value is None:
            raise FormatError
        return value

    def sparse_string(self, size: int, part_bytes: int) -> SparseString:
        """Return a string that must have a size, without ever holding or counting its parts of zeros."""
        is_packed = self._data[self._at : self._at + 1] == _LZF.to_bytes()
        in_blocks = is_packed and not self.is_before_0_4  # Older entries count the zeros too.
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
        """Yield a compressed string in blocks, of which all but the last consist of whole parts."""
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
        """Go past a string without copying or decompressing it."""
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
        """Ask the budget for `size` more bytes; raises CommandError.

        The work counts against the commands that follow, but never keeps a value from being loaded.
        """
        if self.budget is not None:
            self._held += size
            self.budget.need(self._held)
            self.budget.steps_left -= size // _HELD_BYTES_PER_STEP

    def reserve(self, size: int) -> None:
        """Count bytes that the value needs in addition to those in the payload."""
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
    """Return the version in a footer."""
    return int(_FOOTER.unpack_from(payload, len(payload) - _FOOTER.size)[0])


def add_footer(contents: bytes, version: int = 0) -> bytes:
    """Return the payload of a type and its value; by default in the oldest version that has the type."""
    version = version or (_VERSION_OF_TYPE.get(contents[0], VERSION) if contents else VERSION)
    versioned = contents + version.to_bytes(2, "little")
    return versioned + crc64(versioned).to_bytes(_CHECKSUM_BYTES, "little")


def verify_footer(payload: bytes, version_max: int = VERSION_MAX) -> bytes | None:
    """Return the type and value of a payload, None if its version or checksum is wrong."""
    if len(payload) < _FOOTER.size:
        return None
    version, checksum = _FOOTER.unpack_from(payload, len(payload) - _FOOTER.size)
    if version > version_max or checksum != crc64(payload[:-_CHECKSUM_BYTES]):
        return None
    return payload[: -_FOOTER.size]

"""The RDB format of Redis module values, such as JSON documents and Bloom filters.

    value  = 7 length(id) field* length(0)
    id     = the module type's name, as nine 6-bit characters, then a 10-bit encoding version
    field  = length(1 or 2) length                  an integer
           | length(3) 4 bytes | length(4) 8 bytes  a float or a double, little endian
           | length(5) string

Each type defines the meaning of its fields, but any reader can skip them.  Invalid data raises FormatError.
"""

from __future__ import annotations

import string
import struct
from typing import Final

from redraft.accel.payload import encode_length, encode_string
from redraft.base.apply_format import Format
from redraft.commands.rdb.payload import MODULE_VALUE, FormatError, PayloadReader, SparseString

_ALPHABET: Final = (string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_").encode()
_VERSION_BITS: Final[Format] = 10
_SHIFTS: Final = range(58, _VERSION_BITS - 1, -6)
"""The bit offsets of the name's nine characters in a module type ID."""
_END, _SIGNED, _UNSIGNED, _FLOAT, _DOUBLE, _STRING = range(6)  # Format
_NUMBERS: Final = {_FLOAT: struct.Struct("<f"), _DOUBLE: struct.Struct("<d")}


def module_type(name: bytes, version: int) -> int:
    """Return the number that `PayloadReader.value_type` reports for a module type and encoding version."""
    identity = sum(_ALPHABET.index(each) << shift for each, shift in zip(name, _SHIFTS, strict=True))
    return (identity | version) << 8 | MODULE_VALUE


def is_of_module(type_: int) -> bool:
    """Return whether an RDB type belongs to a Redis module."""
    return type_ & 0xFF == MODULE_VALUE


def name_of(type_: int) -> str:
    """Extract the type name, such as `ReJSON-RL`, from a module's RDB type."""
    return bytes(_ALPHABET[type_ >> 8 >> shift & 63] for shift in _SHIFTS).decode()


def version_of(type_: int) -> int:
    """Extract the encoding version from a module's RDB type."""
    return (type_ >> 8) % (1 << _VERSION_BITS)


def module_value(type_: int, *fields: float | bytes | SparseString) -> bytes:
    """Serialize a module value whose fields are unsigned integers, doubles and strings."""
    parts = [MODULE_VALUE.to_bytes(), encode_length(type_ >> 8)]
    for field in fields:
        if isinstance(field, bytes):
            parts += encode_length(_STRING), encode_string(field)
        elif isinstance(field, SparseString):
            parts += encode_length(_STRING), field.encode()
        elif isinstance(field, int):
            parts += encode_length(_UNSIGNED), encode_length(field)
        else:
            parts += encode_length(_DOUBLE), _NUMBERS[_DOUBLE].pack(field)
    return b"".join((*parts, encode_length(_END)))


class ModuleReader:
    """Reads the fields of a module value, raising FormatError if a field has an unexpected type."""

    def __init__(self, reader: PayloadReader) -> None:
        self._reader = reader

    def unsigned(self) -> int:
        """Read an unsigned 64-bit integer field."""
        self._expect(_UNSIGNED)
        return self._reader.length()

    def double(self) -> float:
        """Read a double field, which may be NaN."""
        self._expect(_DOUBLE)
        return float(self._reader.fields(_NUMBERS[_DOUBLE])[0])

    def string(self) -> bytes:
        self._expect(_STRING)
        return self._reader.string()

    def sparse_string(self, size: int, part_bytes: int) -> SparseString:
        """Read a string field of known size, keeping only the parts that are not all zeros."""
        self._expect(_STRING)
        return self._reader.sparse_string(size, part_bytes)

    def end(self) -> None:
        """Consume the marker that ends a module value."""
        self._expect(_END)

    def skip(self) -> None:
        """Skip the module value's remaining fields and its end marker."""
        reader = self._reader
        while (kind := reader.length()) != _END:
            if kind in {_SIGNED, _UNSIGNED}:
                reader.length()
            elif kind in _NUMBERS:
                reader.fields(_NUMBERS[kind])
            elif kind == _STRING:
                reader.skip_string()
            else:
                raise FormatError

    def _expect(self, kind: int) -> None:
        if self._reader.length() != kind:
            raise FormatError

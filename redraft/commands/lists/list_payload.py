"""Serializes lists in the RDB formats.

    type 1      length element*              strings
    type 10     string                       a ziplist
    type 14     length string*               ziplists
    type 18     length (container string)*   container 1: a single element, 2: a listpack

redraft writes type 1, because every version of Redis can read it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from redraft.accel.payload import encode_length, encode_strings
from redraft.commands.collections.long_read import encoded_slices
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.data_type import SlicedDump, StoreValue
from redraft.commands.lists.elements import Elements, find_list
from redraft.commands.rdb.compact_encodings import (
    check_count,
    declared_elements,
    read_listpack,
    read_ziplist,
)
from redraft.commands.rdb.payload import FormatError, PayloadReader
from redraft.storage.engine.value_record import LIST

_PLAIN, _ZIPLIST, _ZIPLISTS, _NODES = 1, 10, 14, 18  # Format
TYPES: Final = (_PLAIN, _ZIPLIST, _ZIPLISTS, _NODES)

_ONE, _PACKED = 1, 2  # Format
_Part = tuple[int, bytes]
"""A quicklist node, as its container type and its data."""


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's list as an RDB type byte and value."""
    elements = find_list(ctx, key)
    assert elements is not None
    values = elements.values(0, elements.size)
    return bytes((_PLAIN,)) + encode_length(len(values)) + encode_strings(values)


def write_in_slices(ctx: Context, key: bytes) -> SlicedDump:
    elements = find_list(ctx, key)
    assert elements is not None
    slices = encoded_slices(MemberReader(ctx, key, elements), lambda _names, values: encode_strings(values))
    return SlicedDump(_PLAIN, elements.size, slices)


def read_elements(type_: int, reader: PayloadReader) -> Iterable[bytes]:
    """Lazily parse the elements of a serialized list.  Raises FormatError."""
    if type_ == _PLAIN:
        return (reader.string() for _ in range(reader.count()))
    return _unpacked(type_, _parts(type_, reader), reader)


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized list and return a function that stores it.  Raises FormatError."""
    values = reader.strings(reader.count()) if type_ == _PLAIN else list(_unpack_within_limit(type_, reader))
    if not values:
        raise FormatError

    def store(ctx: Context, key: bytes) -> None:
        elements = Elements.new(ctx, key, LIST)
        elements.fill_new(values)
        elements.save()

    return store


def _unpack_within_limit(type_: int, reader: PayloadReader) -> Iterator[bytes]:
    """Check the total element count of a quicklist's nodes, and only then unpack them."""
    parts = list(_parts(type_, reader))
    counts = (declared_elements(data, is_ziplist=type_ != _NODES) for kind, data in parts if kind == _PACKED)
    if reader.takes_newer:
        check_count(sum(counts))
    return _unpacked(type_, parts, reader)


def _parts(type_: int, reader: PayloadReader) -> Iterator[_Part]:
    for _ in range(1 if type_ == _ZIPLIST else reader.count()):
        container = reader.length() if type_ == _NODES else _PACKED
        if container not in {_ONE, _PACKED}:
            raise FormatError
        yield container, reader.string()


def _unpacked(type_: int, parts: Iterable[_Part], reader: PayloadReader) -> Iterator[bytes]:
    unpack = read_listpack if type_ == _NODES else read_ziplist
    for container, data in parts:
        if container == _ONE:
            yield data
        else:
            yield from unpack(data, reader)

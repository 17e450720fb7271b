"""Hashes in payloads.

    type 4      length (field value)*        strings
    type 13     string                       a ziplist of fields and values
    type 16     string                       a listpack of fields and values

Type 4 is written, because every Redis can read it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.accel.payload import encode_length, encode_strings
from redraft.commands.context import Context
from redraft.commands.hashes.fields import Fields, find_hash
from redraft.commands.rdb.compact_encodings import distinct, pairs, read_listpack, read_ziplist
from redraft.commands.rdb.payload import PayloadReader, StoreValue
from redraft.engine.value_record import HASH

_PLAIN, _ZIPLIST, _LISTPACK = 4, 13, 16
TYPES: Final = (_PLAIN, _ZIPLIST, _LISTPACK)


def write(ctx: Context, key: bytes) -> bytes:
    """Return the type and value of a key."""
    collection = find_hash(ctx, key)
    assert collection is not None
    names, values, field_at = collection.columns()
    parts = names * 2
    parts[::2], parts[1::2] = names, values
    return bytes((_PLAIN,)) + encode_length(collection.size) + encode_strings(parts, (field_at, 0))


def read_fields(type_: int, reader: PayloadReader) -> Iterable[tuple[bytes, bytes]]:
    """Parse the fields and their values, those of a large hash one by one; raises FormatError."""
    if type_ == _PLAIN:
        return ((reader.string(), reader.string()) for _ in range(reader.count()))
    packed = reader.string()
    return pairs(read_ziplist(packed) if type_ == _ZIPLIST else read_listpack(packed))


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a hash; raises FormatError."""
    fields = list(read_fields(type_, reader))
    names = distinct([field for field, _ in fields])

    def store(ctx: Context, key: bytes) -> None:
        collection = Fields.new(ctx, key, HASH)
        collection.set_many(names, [value for _, value in fields])
        collection.save()

    return store

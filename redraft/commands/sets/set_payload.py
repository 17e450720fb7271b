"""Serializes sets in the RDB formats.

    type 2      length member*               strings
    type 11     string                       an intset
    type 20     string                       a listpack

redraft writes type 2, because every version of Redis can read it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.accel.payload import encode_length, encode_strings
from redraft.accel.words import hashed_names
from redraft.commands.collections.collection import NAME_HASH_BYTES
from redraft.commands.collections.long_read import encoded_slices
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.data_type import SlicedDump, StoreValue
from redraft.commands.rdb.compact_encodings import distinct, read_intset, read_listpack
from redraft.commands.rdb.payload import PayloadReader
from redraft.commands.sets.members import find_set, store_set

_PLAIN, _INTSET, _LISTPACK = 2, 11, 20  # Format
TYPES: Final = (_PLAIN, _INTSET, _LISTPACK)


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's set as an RDB type byte and value."""
    collection = find_set(ctx, key)
    assert collection is not None
    names, member_at = collection.names()
    members = encode_strings(names, (member_at,))
    return bytes((_PLAIN,)) + encode_length(collection.size) + members


def write_in_slices(ctx: Context, key: bytes) -> SlicedDump:
    collection = find_set(ctx, key)
    assert collection is not None
    reader = MemberReader(ctx, key, collection, with_values=False)
    slices = encoded_slices(reader, lambda names, _values: encode_strings(names, (NAME_HASH_BYTES,)))
    return SlicedDump(_PLAIN, collection.size, slices)


def read_members(type_: int, reader: PayloadReader) -> Iterable[bytes]:
    """Parse the members of a serialized set, lazily if it is large.  Raises FormatError."""
    if type_ == _PLAIN:
        return (reader.string() for _ in range(reader.count()))
    packed = reader.string()
    return read_intset(packed) if type_ == _INTSET else read_listpack(packed, reader)


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized set and return a function that stores it.  Raises FormatError."""
    members = reader.strings(reader.count()) if type_ == _PLAIN else list(read_members(type_, reader))
    names = hashed_names(distinct(members))

    def store(ctx: Context, key: bytes) -> None:
        store_set(ctx, key, names)

    return store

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
from redraft.commands.collections.collection import hashed_name
from redraft.commands.context import Context
from redraft.commands.data_type import StoreValue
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


def read_members(type_: int, reader: PayloadReader) -> Iterable[bytes]:
    """Parse the members of a serialized set, lazily if it is large.  Raises FormatError."""
    if type_ == _PLAIN:
        return (reader.string() for _ in range(reader.count()))
    packed = reader.string()
    return read_intset(packed) if type_ == _INTSET else read_listpack(packed, reader)


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized set and return a function that stores it.  Raises FormatError."""
    members = list(read_members(type_, reader))
    names = [hashed_name(member) for member in distinct(members)]

    def store(ctx: Context, key: bytes) -> None:
        store_set(ctx, key, names)

    return store

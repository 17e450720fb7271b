"""Serializes strings as RDB type 0, which is a single RDB string."""

from __future__ import annotations

from typing import Final

from redraft.accel.payload import encode_string
from redraft.commands.context import Context
from redraft.commands.data_type import StoreValue
from redraft.commands.rdb.payload import PayloadReader
from redraft.commands.strings.string_value import find_value
from redraft.storage.engine.value_record import string_body

TYPES: Final = (0,)


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's string as an RDB type byte and value."""
    string = find_value(ctx, key)
    assert string is not None
    return b"\0" + encode_string(string.read(0, len(string)))


def read(_type: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized string and return a function that stores it.  Raises FormatError."""
    body = string_body(reader.string())
    return lambda ctx, key: ctx.keyspace.put(ctx.slot_of(key), key, body)

"""Serializes hashes in the RDB formats.

    type 4      length (field value)*                   strings
    type 13     string                                  a ziplist of fields and values
    type 16     string                                  a listpack of fields and values

Redis 7.4 and later write hashes with expiring fields as follows, where 0 means no expiry.  Only release
candidates wrote types 22 and 23.

    type 24     time length (length field value)*       inner length = 1 + the field's time - the first time
    type 25     time string                             a listpack of fields, values and times
    type 22     length (length field value)*            inner length = the field's time
    type 23     string                                  as in type 25

Valkey 9 has its own format:

    type 22     length (field value time)*              -1 means no expiry

A time is Unix milliseconds in 8 little-endian bytes.  redraft writes type 24 if any field expires, and
otherwise type 4, which every server can read.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from redraft.accel.payload import RAW, encode_length, encode_strings
from redraft.base.apply_format import FIELD_DEADLINE_MS_MAX, Format
from redraft.commands.collections.collection import NAME_HASH_BYTES
from redraft.commands.collections.long_read import encoded_slices
from redraft.commands.context import Context
from redraft.commands.data_type import SlicedDump, StoreValue
from redraft.commands.hashes.expiring_fields import ExpiringFields
from redraft.commands.hashes.fields import Fields, find_hash
from redraft.commands.rdb.compact_encodings import distinct, pairs, read_listpack, read_ziplist
from redraft.commands.rdb.payload import OF_VALKEY, FormatError, PayloadReader
from redraft.storage.engine.value_record import HASH

_PLAIN, _ZIPLIST, _LISTPACK = 4, 13, 16  # Format
_EARLY_TIMED, _EARLY_TIMED_LISTPACK, _TIMED_LISTPACK = 22, 23, 25  # Format
TIMED: Final[Format] = 24
TIMED_BY_VALKEY: Final[Format] = OF_VALKEY | 22
TIMED_TYPES: Final = (_EARLY_TIMED, _EARLY_TIMED_LISTPACK, TIMED, _TIMED_LISTPACK, TIMED_BY_VALKEY)
TYPES: Final = (_PLAIN, _ZIPLIST, _LISTPACK, *TIMED_TYPES)

_TIME: Final = struct.Struct("<q")
_TIME_DIGITS_MAX: Final[Format] = 19

TimedField = tuple[bytes, bytes, int | None]
"""A field, its value, and the Unix time at which it expires."""


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's hash as an RDB type byte and value."""
    collection = find_hash(ctx, key)
    assert collection is not None
    names, values, field_at = collection.columns()
    if collection.next_deadline_ms is None:
        return _encode_plain(names, values, field_at)
    fields = [name[field_at:] for name in names]
    times = [None if at is None else _clamp_expiry(ctx.to_unix(at)) for at in collection.deadlines(fields)]
    return encode(TIMED, list(zip(fields, values, times, strict=True)))


def write_in_slices(ctx: Context, key: bytes) -> SlicedDump:
    collection = find_hash(ctx, key)
    assert collection is not None
    return SlicedDump(_PLAIN, collection.size, encoded_slices(collection.reader(ctx), _encode_fields))


def encode(type_: int, fields: Sequence[TimedField]) -> bytes:
    """Serialize a hash as `type_` (TIMED or TIMED_BY_VALKEY), or as a plain hash if no field expires."""
    names, values, times = map(list, zip(*fields, strict=True))
    first = min(filter(None, times), default=None)
    if first is None:
        return _encode_plain(names, values, 0)
    parts, head = names * 3, (type_ & 0xFF).to_bytes()
    if type_ == TIMED_BY_VALKEY:
        parts[::3], parts[1::3], parts[2::3] = names, values, [_TIME.pack(at or -1) for at in times]
        return head + encode_length(len(names)) + encode_strings(parts, (0, 0, RAW))
    offsets = [encode_length(1 + at - first if at else 0) for at in times]
    parts[::3], parts[1::3], parts[2::3] = offsets, names, values
    return head + _TIME.pack(first) + encode_length(len(names)) + encode_strings(parts, (RAW, 0, 0))


def _encode_plain(names: list[bytes], values: list[bytes], field_at: int) -> bytes:
    return bytes((_PLAIN,)) + encode_length(len(names)) + _encode_fields(names, values, field_at)


def _encode_fields(names: list[bytes], values: list[bytes], field_at: int = NAME_HASH_BYTES) -> bytes:
    parts = names * 2
    parts[::2], parts[1::2] = names, values
    return encode_strings(parts, (field_at, 0))


def read_fields(type_: int, reader: PayloadReader) -> Iterable[tuple[bytes, bytes]]:
    """Parse a serialized hash without expiry times, lazily if it is large.  Raises FormatError."""
    if type_ == _PLAIN:
        return ((reader.string(), reader.string()) for _ in range(reader.count()))
    unpack = read_ziplist if type_ == _ZIPLIST else read_listpack
    return pairs(unpack(reader.string(), reader))


def read_timed_fields(type_: int, reader: PayloadReader) -> Iterable[TimedField]:
    """Parse a serialized hash with expiry times, lazily if it is large.  Raises FormatError."""
    if type_ == TIMED_BY_VALKEY:
        return (_read_field_of_valkey(reader) for _ in range(reader.count()))
    first = reader.fields(_TIME)[0] if type_ in {TIMED, _TIMED_LISTPACK} else 1
    if type_ in {TIMED, _EARLY_TIMED}:
        return (_read_field_of_redis(reader, first) for _ in range(reader.count()))
    elements = read_listpack(reader.string(), reader)
    if len(elements) % 3 or not all(at.isdigit() and len(at) <= _TIME_DIGITS_MAX for at in elements[2::3]):
        raise FormatError
    times = [_clamp_expiry(at) if at else None for at in map(int, elements[2::3])]
    return zip(distinct(elements[::3]), elements[1::3], times, strict=True)


def _read_field_of_redis(reader: PayloadReader, first: int) -> TimedField:
    offset = reader.length()
    if first < 0:
        raise FormatError
    return reader.string(), reader.string(), _clamp_expiry(first + offset - 1) if offset else None


def _read_field_of_valkey(reader: PayloadReader) -> TimedField:
    field, value, (at,) = reader.string(), reader.string(), reader.fields(_TIME)
    if at < -1:
        raise FormatError
    return field, value, _clamp_expiry(at) if at >= 0 else None


def _clamp_expiry(unix_ms: int) -> int:
    """Clamp a field's expiry time, because Valkey allows later times than Redis and redraft."""
    return max(1, min(unix_ms, FIELD_DEADLINE_MS_MAX))


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized hash and return a function that stores it.  Raises FormatError."""
    if type_ in TIMED_TYPES:
        timed = list(read_timed_fields(type_, reader))
        distinct([field for field, _, _ in timed])
        return partial(_store_timed, timed)
    if type_ == _PLAIN:
        strings = reader.strings(2 * reader.count())
    else:
        strings = list(chain.from_iterable(read_fields(type_, reader)))
    names = distinct(strings[::2])

    def store(ctx: Context, key: bytes) -> None:
        collection = Fields.new(ctx, key, HASH)
        collection.set_many(names, strings[1::2])
        collection.save()

    return store


def _store_timed(fields: list[TimedField], ctx: Context, key: bytes) -> None:
    """Store a parsed hash without its expired fields.  If all have expired, the key is deleted."""
    collection = ExpiringFields.new(ctx, key, HASH)
    deadlines = {field: ctx.from_unix(at) for field, _, at in fields if at is not None}
    expired = {field for field, at in deadlines.items() if collection.is_over(at)}
    if values := {field: value for field, value, _ in fields if field not in expired}:
        collection.set_many(list(values), list(values.values()))
        collection.set_deadlines({field: at for field, at in deadlines.items() if field not in expired})
    collection.save()

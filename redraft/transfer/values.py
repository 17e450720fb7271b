"""Takes the values of records apart: into the commands that create them, or to compare them.

Plain commands cost the nodes a tenth of a RESTORE, and bring a large collection in parts between which other
clients are served.  Hashes of Redis 2.4, which RESTORE lacks, are read too:

    type 9 = string: count(1) (size field size free(1) value free-bytes)* 0xFF
    size   = 1 byte below 254, or 254 and 4 bytes, little endian
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Final

from redraft.base.limits import KIB
from redraft.commands.rdb import hash_value, list_value, set_value, sorted_set_value, stream_value
from redraft.commands.rdb.payload import VERSION_MAX, FormatError, PayloadReader, add_footer
from redraft.commands.streams.stream_id import format_id
from redraft.transfer.client import Command, TransferError
from redraft.transfer.records import KeyRecord, quoted

PART_WORDS_MAX: Final = 1000
PART_BYTES: Final = 32 * KIB

STRING: Final = 0
_ZIPMAP: Final = 9
_ZIPMAP_LONG, _ZIPMAP_END = 254, 255
_ADDED_BY: Final = {
    STRING: b"SET",
    **dict.fromkeys((*hash_value.TYPES, _ZIPMAP), b"HSET"),
    **dict.fromkeys(list_value.TYPES, b"RPUSH"),
    **dict.fromkeys(set_value.TYPES, b"SADD"),
    **dict.fromkeys(sorted_set_value.TYPES, b"ZADD"),
    **dict.fromkeys(stream_value.TYPES, b"XADD"),
}
TYPES: Final = frozenset(_ADDED_BY)
_MODULE_TYPES: Final = (6, 7)
_FIELD_EXPIRY_TYPES: Final = range(22, 26)


def unsupported(type_: int, key: bytes) -> TransferError:
    """Return the error for a key whose type is not in `TYPES`."""
    if type_ in _MODULE_TYPES:
        kind = "a value of a module"
    elif type_ in _FIELD_EXPIRY_TYPES:
        kind = "a hash with expiring fields"
    else:
        kind = f"of RDB type {type_}"
    return TransferError(
        f"The key {quoted(key)} is {kind}; redraft has the data types of Redis 7.2. "
        "Delete or convert such keys at the source."
    )


def commands_for(record: KeyRecord) -> Iterator[Command]:
    """Yield the commands that replace a key; raises TransferError."""
    _, key, expires_at_ms, _ = record
    deadline = 0 if expires_at_ms is None else max(1, expires_at_ms)
    try:
        type_, reader = _open(record)
        if type_ == STRING:
            value = reader.string()
            yield (b"SET", key, value, b"PXAT", deadline) if deadline else (b"SET", key, value)
            return
        if type_ in stream_value.TYPES:
            yield from _stream_commands(record)
        else:
            yield (b"DEL", key)
            for part in _parts(_elements(type_, reader)):
                yield (_ADDED_BY[type_], key, *part)
    except FormatError:
        raise _damaged(record) from None
    if deadline:
        yield (b"PEXPIREAT", key, deadline)


def have_same_value(one: KeyRecord, other: KeyRecord) -> bool:
    """Whether two records have the same value, in whatever encodings; raises TransferError."""
    if one.contents == other.contents:
        return True
    try:
        return all(a == b for a, b in zip_longest(_canonical(one), _canonical(other)))
    except FormatError:
        raise _damaged(one) from None


def _canonical(record: KeyRecord) -> Iterator[object]:
    type_, reader = _open(record)
    yield _ADDED_BY[type_]
    if type_ == STRING:
        yield reader.string()
    elif type_ in stream_value.TYPES:
        yield from stream_value.read_entries(reader)
        yield stream_value.read_metadata(type_, reader)
    elif type_ in list_value.TYPES:
        yield from _elements(type_, reader)
    else:
        yield set(_elements(type_, reader))


def _open(record: KeyRecord) -> tuple[int, PayloadReader]:
    reader = PayloadReader(record.payload, room=math.inf)
    if (type_ := reader.byte()) not in TYPES:
        raise unsupported(type_, record.key)
    return type_, reader


def _damaged(record: KeyRecord) -> TransferError:
    return TransferError(f"The value of the key {quoted(record.key)} is damaged.")


def _elements(type_: int, reader: PayloadReader) -> Iterable[tuple[bytes, ...]]:
    """Return the words of each element, as the command that adds it takes them."""
    if type_ in hash_value.TYPES:
        return hash_value.read_fields(type_, reader)
    if type_ in list_value.TYPES:
        return zip(list_value.read_elements(type_, reader))
    if type_ in set_value.TYPES:
        return zip(set_value.read_members(type_, reader))
    if type_ == _ZIPMAP:
        return _zipmap_fields(PayloadReader(reader.string()))
    return ((b"%r" % score, member) for member, score in sorted_set_value.read_members(type_, reader))


def _zipmap_fields(reader: PayloadReader) -> Iterator[tuple[bytes, bytes]]:
    def size(first: int) -> int:
        return first if first < _ZIPMAP_LONG else int.from_bytes(reader.take(4), "little")

    reader.byte()
    while (first := reader.byte()) != _ZIPMAP_END:
        field, length, free = reader.take(size(first)), size(reader.byte()), reader.byte()
        yield field, reader.take(length + free)[:length]


def _parts(elements: Iterable[tuple[bytes, ...]]) -> Iterator[list[bytes]]:
    part: list[bytes] = []
    size = 0
    for words in elements:
        part += words
        size += sum(map(len, words))
        if size >= PART_BYTES or len(part) >= PART_WORDS_MAX:
            yield part
            part, size = [], 0
    if part:
        yield part


def _stream_commands(record: KeyRecord) -> Iterator[Command]:
    """Only RESTORE can create consumer groups exactly, so a long stream is restored without its entries."""
    key = record.key
    if len(record.payload) <= PART_BYTES:
        yield (b"RESTORE", key, 0, add_footer(record.contents, VERSION_MAX), b"REPLACE")
        return
    type_, reader = _open(record)
    stream_value.skip_entries(reader)
    found = stream_value.read_metadata(type_, reader)
    empty = stream_value.without_entries(type_, record.payload[found.groups_offset : reader.offset])
    yield (b"RESTORE", key, 0, add_footer(empty, VERSION_MAX), b"REPLACE")
    for entry_id, words in stream_value.read_entries(_open(record)[1]):
        yield (b"XADD", key, format_id(entry_id), *words)
    last, max_deleted = format_id(found.last), format_id(found.max_deleted)
    yield (b"XSETID", key, last, b"ENTRIESADDED", found.added, b"MAXDELETEDID", max_deleted)
    for group in found.groups:
        if group.entries_read is None:  # RESTORE has estimated it for an empty stream
            yield (b"XGROUP", b"SETID", key, group.name, format_id(group.last))

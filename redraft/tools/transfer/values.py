"""Decodes DUMP payloads, to turn them into the commands that create them or to compare them.

Plain commands cost the nodes a tenth as much as RESTORE, and load a large collection in parts, between which
other clients are served.  The commands have a bounded size, except that a JSON document or a collection's
element must fit in one argument.  Any release accepts the commands for any value that Redis 7.2 can hold.
The zipmap hashes of Redis 2.4, which RESTORE doesn't support, are decoded too:

    type 9 = string: count(1) (size field size free(1) value free-bytes)* 0xFF
    size   = 1 byte below 254, or 254 and 4 bytes, little endian
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from itertools import chain, zip_longest
from typing import Final, TypeVar

from redraft.base.apply_format import REQUEST_MEMORY_BYTES_MIN
from redraft.base.limits import KIB
from redraft.commands.arguments import INT64_MAX
from redraft.commands.data_type import PART, DataType
from redraft.commands.generic.data_types import BY_RDB_TYPE
from redraft.commands.hashes import hash_payload
from redraft.commands.hashes.table import HASHES
from redraft.commands.lists import list_payload
from redraft.commands.rdb.module_value import is_of_module, name_of, version_of
from redraft.commands.rdb.payload import (
    LACKED_TYPES,
    VERSION_7_2,
    VERSION_VALKEY_9,
    FormatError,
    LimitError,
    PayloadReader,
    add_footer,
    version_in,
)
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.streams import stream_payload
from redraft.commands.streams.stream_id import format_id
from redraft.tools.client import Command, TransferError
from redraft.tools.transfer import hash_templates
from redraft.tools.transfer.json_dialects import check_document
from redraft.tools.transfer.records import KeyRecord, quoted

PART_WORDS_MAX: Final = 1000
PART_BYTES: Final = 32 * KIB
STRING_PART_BYTES: Final = REQUEST_MEMORY_BYTES_MIN // 2
"""Strings longer than this are loaded in parts, so that each part fits any node's request memory limit."""

STRING: Final = 0
_ZIPMAP: Final = 9
_ZIPMAP_LONG, _ZIPMAP_END = 254, 255
_OTHER_TYPES: Final = {6: "a value of a module", 28: "an array", **LACKED_TYPES}
TYPES: Final = frozenset({*BY_RDB_TYPE, _ZIPMAP, *hash_templates.TYPES})

T = TypeVar("T", bound=tuple[object, ...])


def unsupported(type_: int, key: bytes) -> TransferError:
    """Return the error for a key whose type is not in `TYPES`."""
    if is_of_module(type_):
        return _lacking(key, f"a value of a module ({name_of(type_)}, encoding {version_of(type_)})")
    return _lacking(key, _OTHER_TYPES.get(type_, f"of RDB type {type_ & 0xFF}"))


def _lacking(key: bytes, kind: str) -> TransferError:
    return TransferError(
        f"The key {quoted(key)} is {kind}, which redraft does not support. Delete or convert such keys at "
        "the source."
    )


def commands_for(record: KeyRecord, *, checks: bool = True) -> Iterator[Command]:
    """Yield the commands that create or replace a key.  Raises TransferError.

    Without `checks`, a payload that is sent whole isn't parsed, so only the server's RESTORE detects damage.
    """
    _, key, expires_at_ms, _ = record
    deadline = 0 if expires_at_ms is None else min(max(1, expires_at_ms), INT64_MAX)
    try:
        type_, reader = _open(record)
        check_document(record, type_)
        if type_ == STRING:
            value = reader.string()
            if len(value) <= STRING_PART_BYTES:
                yield (b"SET", key, value, b"PXAT", deadline) if deadline else (b"SET", key, value)
                return
            yield (b"DEL", key)
            for at in range(0, len(value), STRING_PART_BYTES):
                yield (b"SETRANGE", key, at, value[at : at + STRING_PART_BYTES])
        elif type_ in stream_payload.TYPES:
            yield from _stream_commands(record)
        elif type_ in hash_payload.TIMED_TYPES:
            yield (b"DEL", key)
            for fields in _parts(hash_payload.read_timed_fields(type_, reader)):
                yield (b"HSET", key, *(word for each in fields for word in each[:2]))
                yield from field_time_commands(key, ((field, at) for field, _, at in fields if at))
        elif (import_commands := _data_type(type_).import_commands) is not None:
            yield (b"DEL", key)
            yield from import_commands(type_, reader, key)
        elif (elements := _elements(type_, reader)) is None:
            if checks:
                _data_type(type_).parse(type_, reader)
            yield _restore(key, record.contents)
        else:
            yield (b"DEL", key)
            for part in _parts(elements):
                yield from additions(_data_type(type_).added_by, key, [*chain.from_iterable(part)])
    except FormatError as failure:
        raise _unreadable(record, failure) from None
    if deadline:
        yield (b"PEXPIREAT", key, deadline)


def additions(verb: bytes, key: bytes, arguments: list[bytes]) -> Iterable[Command]:
    """Return the commands that add some elements to a collection."""
    return map(tuple, sorted_set.additions(key, arguments)) if verb == b"ZADD" else [(verb, key, *arguments)]


def field_time_commands(key: bytes, times: Iterable[tuple[bytes, int]]) -> list[Command]:
    """Return the HPEXPIREAT commands that give hash fields their expiry times."""
    by_time: dict[int, list[bytes]] = {}
    for field, at in times:
        by_time.setdefault(at, []).append(field)
    return [(b"HPEXPIREAT", key, at, b"FIELDS", len(fields), *fields) for at, fields in by_time.items()]


def timed_fields(record: KeyRecord) -> list[hash_payload.TimedField]:
    """Return a hash's fields with their expiry times, or [] if its encoding has none.

    Raises TransferError.
    """
    if record.payload[0] not in hash_payload.TIMED_TYPES:
        return []
    try:
        return list(hash_payload.read_timed_fields(*_open(record)))
    except FormatError as failure:
        raise _unreadable(record, failure) from None


def have_same_value(one: KeyRecord, other: KeyRecord) -> bool:
    """Return whether two keys have the same value, regardless of encoding.  Raises TransferError."""
    if one.contents == other.contents:
        return True
    try:
        return all(a == b for a, b in zip_longest(canonical(one), canonical(other)))
    except FormatError as failure:
        raise _unreadable(one, failure) from None


def canonical(record: KeyRecord) -> Iterator[object]:
    """Yield the parts of a value in a form that is independent of its encoding.  Raises FormatError."""
    type_, reader = _open(record)
    yield _data_type(type_).name
    if type_ == STRING:
        yield reader.string()
    elif type_ in stream_payload.TYPES:
        ids = []
        for entry in stream_payload.read_entries(reader):
            ids.append(entry[0])
            yield entry
        yield stream_payload.repaired(stream_payload.read_metadata(type_, reader), ids)
    elif (comparable := _data_type(type_).comparable) is not None:
        yield comparable(type_, reader)
    elif (import_commands := _data_type(type_).import_commands) is not None:
        yield from import_commands(type_, reader, b"")
    elif type_ in hash_payload.TIMED_TYPES:
        yield {each if each[2] else each[:2] for each in hash_payload.read_timed_fields(type_, reader)}
    elif (elements := _elements(type_, reader)) is None:
        yield record.contents
    elif type_ in list_payload.TYPES:
        yield from elements
    else:
        yield set(elements)


def _open(record: KeyRecord) -> tuple[int, PayloadReader]:
    reader = PayloadReader(record.payload, room=math.inf)
    reader.is_of_valkey = version_in(record.payload) >= VERSION_VALKEY_9
    if (type_ := reader.value_type(reader.byte())) not in TYPES:
        raise unsupported(type_, record.key)
    return type_, reader


def _unreadable(record: KeyRecord, failure: FormatError) -> TransferError:
    if isinstance(failure, LimitError):
        return TransferError(f"The value of the key {quoted(record.key)} is beyond a limit. {failure}.")
    return TransferError(f"The value of the key {quoted(record.key)} is damaged.")


def _data_type(type_: int) -> DataType:
    return HASHES if type_ == _ZIPMAP or type_ in hash_templates.TYPES else BY_RDB_TYPE[type_]


def _elements(type_: int, reader: PayloadReader) -> Iterable[tuple[bytes, ...]] | None:
    """Return the arguments that add each element of a collection, or None if no command adds them."""
    if type_ == _ZIPMAP:
        return _zipmap_fields(PayloadReader(reader.string()))
    if type_ in hash_templates.TYPES:
        return hash_templates.read_fields(type_, reader, {})
    elements = BY_RDB_TYPE[type_].elements
    return elements(type_, reader) if elements is not None else None


def _zipmap_fields(reader: PayloadReader) -> Iterator[tuple[bytes, bytes]]:
    def size(first: int) -> int:
        return first if first < _ZIPMAP_LONG else int.from_bytes(reader.take(4), "little")

    reader.byte()
    while (first := reader.byte()) != _ZIPMAP_END:
        field, length, free = reader.take(size(first)), size(reader.byte()), reader.byte()
        yield field, reader.take(length + free)[:length]


def _parts(elements: Iterable[T]) -> Iterator[list[T]]:
    part: list[T] = []
    size = 0
    for words in elements:
        part.append(words)
        size += sum(len(word) for word in words if isinstance(word, bytes))
        if size >= PART_BYTES or len(part) * len(words) >= PART_WORDS_MAX:
            yield part
            part, size = [], 0
    if part:
        yield part


def _stream_commands(record: KeyRecord) -> Iterator[Command]:
    """Yield the commands that recreate a stream.

    Only RESTORE can create consumer groups exactly, so a long stream is restored empty and then filled by
    XADD.  Metadata above `METADATA_BYTES_MAX` takes several RESTOREs, and the internal PART option adds each
    later payload to the first.
    """
    key = record.key
    type_, reader = _open(record)
    stream_payload.skip_entries(reader)
    found = stream_payload.read_metadata(type_, reader)
    if len(record.payload) <= PART_BYTES and len(stream_payload.MetadataParts(found).parts) == 1:
        entries = list(stream_payload.read_entries(_open(record)[1]))
        found = stream_payload.repaired(found, (entry_id for entry_id, _ in entries))
        yield _restore(key, stream_payload.encode(type_, entries, found))
        return
    yield from begin_stream(key, type_, found)
    ids = []
    for entry_id, words in stream_payload.read_entries(_open(record)[1]):
        ids.append(entry_id)
        yield (b"XADD", key, format_id(entry_id), *words)
    yield from end_stream(key, stream_payload.repaired(found, ids))


def _restore(key: bytes, contents: bytes) -> Command:
    return (b"RESTORE", key, 0, add_footer(contents, VERSION_7_2), b"REPLACE")


def begin_stream(key: bytes, type_: int, found: stream_payload.StreamMetadata) -> Iterator[Command]:
    """Yield the commands that create a stream with its groups and producers, but without entries."""
    first, *others = stream_payload.MetadataParts(found).parts
    # XSETID can't set an `entries-added` this large, so let the XADDs count up to it.
    if found.added > INT64_MAX:
        first.added = max(0, found.added - found.length)
    yield _restore(key, stream_payload.encode(type_, [], first))
    yield from ((*_restore(key, stream_payload.encode(type_, [], part)), PART) for part in others)


def end_stream(key: bytes, found: stream_payload.StreamMetadata) -> Iterator[Command]:
    """Yield the commands that set a stream's counters after its entries have been added."""
    last, max_deleted = format_id(found.last), format_id(found.max_deleted)
    added = () if found.added > INT64_MAX else (b"ENTRIESADDED", found.added)
    yield (b"XSETID", key, last, *added, b"MAXDELETEDID", max_deleted)
    for group in found.groups:
        # Undo the `entries-read` that RESTORE estimated while the stream was empty.
        if group.entries_read is None:
            yield (b"XGROUP", b"SETID", key, group.name, format_id(group.last))

"""Serializes streams in the RDB formats.

    stream   = length node* entries last [first max-deleted added] length group* [idmp]
    node     = string(ID of the master entry) string(listpack)
    listpack = entries deleted fields(number) field* 0, then for each entry
               flags ms seq [fields(number)] (field value)* or value* elements
    group    = string(name) last [entries-read] length pending* length consumer* [length ID*]
    pending  = ID delivered deliveries
    consumer = string(name) seen [active] length ID*
    idmp     = duration size length (string(producer) length (string(name) ms seq)*)* added duplicates

Type 15 has none of the metadata in brackets.  Type 21 added `active`, type 26 added `idmp`, type 27 added a
group's final list, and type 19 added the rest.  Unless the stream needs type 27, redraft writes Redis 7.0's
type 19 for clients and Redis, and type 21 for restores and standbys.  A stream also needs type 27 if its
listpacks are ambiguous (`redraft.commands.rdb.compact_encodings`), so that only a server that expects their
newer form accepts it.

Numbers, and both halves of last, first and max-deleted, use the length encoding.  An ID is 16 big-endian
bytes, and a time is Unix milliseconds in 8 little-endian bytes.  An entry's ms and seq are relative to the
master entry's ID.  Flag 1 means that the entry is deleted.  Flag 2 means that it has the master entry's
fields, so only its values follow.

`idmp` is the deduplication state of XADD IDMP.  A group's final list contains the pending entries that XNACK
has released, in order of release.  In older types, those entries are assigned to a consumer with an empty
name, which is how XPENDING shows them anyway.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from math import inf
from typing import Final

from redraft.accel.payload import encode_length, encode_string
from redraft.accel.words import split_request
from redraft.base.apply_format import (
    IDMP_DURATION_S_MAX,
    IDMP_IIDS_MAX,
    MEMBER_BYTES,
    RESTORED_IID_BYTES,
    RESTORED_WORD_BYTES,
    Format,
)
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS
from redraft.base.limits import MIB
from redraft.commands.arguments import INT64_MAX, parse_integer
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.commands.data_type import StoreValue
from redraft.commands.gates import EXACT_STREAM_PARTS, SHORT_LISTPACK_SIZES, UNIX_STREAM_TIMES
from redraft.commands.rdb.compact_encodings import (
    is_ambiguous,
    may_be_ambiguous,
    read_listpack,
    write_listpack,
)
from redraft.commands.rdb.payload import FormatError, PayloadReader
from redraft.commands.streams.consumer_group import (
    Consumer,
    ConsumerGroup,
    GroupChange,
    PendingEntry,
    create_group,
    find_group,
    groups_of,
)
from redraft.commands.streams.idempotence import Producers, Remembered
from redraft.commands.streams.stream import UNKNOWN, Stream
from redraft.commands.streams.stream_id import ID_BYTES, MIN_ID, UINT64_MAX, pack, signed, unpack
from redraft.storage.engine.value_record import STREAM

_TYPE_5_0, _TYPE_7_0, _TYPE_7_2, _TYPE_8_6, _TYPE_8_8 = 15, 19, 21, 26, 27  # Format
NEWER_TYPES: Final = (_TYPE_8_6, _TYPE_8_8)
TYPES_AFTER_7_0: Final = (_TYPE_7_2, *NEWER_TYPES)
TYPES: Final = (_TYPE_5_0, _TYPE_7_0, *TYPES_AFTER_7_0)

_DELETED, _SAME_FIELDS = 1, 2  # Format
_NODE_ENTRIES_MAX: Final[Format] = 100
_NODE_BYTES_MAX: Final[Format] = 4096
"""Redis's defaults of stream-node-max-entries and stream-node-max-bytes."""

METADATA_BYTES_MAX: Final[Format] = 16 * MIB
"""The approximate size of the parts in which a stream's groups and producers are loaded if large."""

_TIME: Final = struct.Struct("<q")
_NOTHING_REMEMBERED: Final = Remembered(
    DEFAULT_SETTINGS.stream_idmp_duration, DEFAULT_SETTINGS.stream_idmp_maxsize
)

_Entries = list[tuple[bytes, list[bytes]]]
"""The IDs of entries, each with its fields and values."""


@dataclass(slots=True)
class _ParsedConsumer:
    name: bytes
    seen_ms: int
    active_ms: int = field(compare=False)  # This is not compared, because RDB type 19 does not contain it.
    ids: list[bytes]


@dataclass(slots=True)
class _ParsedGroup:
    name: bytes
    last: bytes
    entries_read: int | None
    pending: dict[bytes, tuple[int, int]]
    consumers: list[_ParsedConsumer]
    released: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class StreamMetadata:
    """Everything in a parsed stream except its entries."""

    length: int
    last: bytes
    max_deleted: bytes = MIN_ID
    added: int = 0
    groups: list[_ParsedGroup] = field(default_factory=list)
    first: bytes = field(default=MIN_ID, compare=False)  # This is implied by the entries.
    idmp: Remembered | None = field(default=None, compare=False)  # This state expires, so copies may differ.

    @property
    def is_newer(self) -> bool:
        """Whether the stream has state that Redis 7's RDB types cannot represent."""
        return self.idmp is not None or any(group.released for group in self.groups)


# ---- writing ----


def write(ctx: Context, key: bytes, *, is_exact: bool = False) -> bytes:
    """Serialize a key's stream as an RDB type byte and value.

    Unless `is_exact`, it omits the consumers' active times if Redis 7.0 can then read it.
    """
    stream = Stream.find(ctx, key)
    assert stream is not None
    entries = [(entry_id, split_request(value)) for entry_id, value in stream.entries()]
    type_, metadata = describe(ctx, stream)
    if ctx.semantics >= SHORT_LISTPACK_SIZES and _is_ambiguous(entries):
        return _encode(_TYPE_8_8, entries, metadata, has_short_sizes=True)
    return encode(type_ if is_exact or metadata.is_newer else _TYPE_7_0, entries, metadata)


def describe(ctx: Context, stream: Stream) -> tuple[int, StreamMetadata]:
    """Return the RDB type that holds all of a stream, and everything in the stream except its entries."""
    groups = [_described(ctx, each, each.all_pending(), each.all_consumers()) for each in groups_of(stream)]
    metadata = StreamMetadata(
        stream.length, stream.last_id, stream.max_deleted_id, stream.entries_added, groups, stream.first_id
    )
    if (producers := Producers(ctx, stream)).is_stored:
        metadata.idmp = producers.remembered()
    return _TYPE_8_8 if metadata.is_newer else _TYPE_7_2, metadata


def write_part(
    ctx: Context, changes: list[GroupChange], idmp: Remembered | None, with_gaps: Stream | None
) -> bytes:
    """Serialize a stream's changed consumers, pending entries and producers for a partial RESTORE.

    The part also has the highest deleted ID of `with_gaps`, and shows that by a last ID above 0-0.
    """
    metadata = StreamMetadata(0, MIN_ID, idmp=idmp)
    if with_gaps is not None:
        metadata.last, metadata.max_deleted = with_gaps.last_id, with_gaps.max_deleted_id
    for change in changes:
        names = sorted({*change.joined, *change.seen, *(each.consumer for each in change.delivered)})
        consumers = filter(None, map(change.group.consumer, names))
        metadata.groups.append(_described(ctx, change.group, change.delivered, consumers))
    return encode(_TYPE_8_8, [], metadata)


def encode(type_: int, entries: _Entries, metadata: StreamMetadata) -> bytes:
    """Serialize a stream as `type_`, downgrading a newer type to Redis 7.2's if that loses nothing."""
    if type_ > _TYPE_7_2:
        type_ = _TYPE_8_8 if metadata.is_newer else _TYPE_7_2
    return _encode(type_, entries, metadata, has_short_sizes=False)


def _is_ambiguous(entries: _Entries) -> bool:
    return is_ambiguous(chain.from_iterable(words for _, words in entries))


def _encode(type_: int, entries: _Entries, metadata: StreamMetadata, *, has_short_sizes: bool) -> bytes:
    nodes = [_encode_node(node, has_short_sizes=has_short_sizes) for node in _nodes(entries)]
    return b"".join((bytes((type_,)), encode_length(len(nodes)), *nodes, *_encode_metadata(type_, metadata)))


class MetadataParts:
    """Splits a stream's groups and producers into `parts`, each of which is a stream without entries."""

    def __init__(self, found: StreamMetadata) -> None:
        self.parts = [StreamMetadata(0, MIN_ID)]
        self._size = 0
        for group in found.groups:
            self._group(group, len(group.name))
            for consumer in group.consumers:
                self._add_consumer(group, consumer)
            for entry_id in group.released:
                own = self._group(group, 0)
                own.pending[entry_id] = group.pending[entry_id]
                own.released.append(entry_id)
        if found.idmp is not None:
            self._producers(found.idmp, 0)
            for producer, ids in found.idmp.producers.items():
                for iid, entry_id in ids.items():
                    producers = self._producers(found.idmp, len(producer) + len(iid))
                    producers.setdefault(producer, {})[iid] = entry_id

    def _part(self, name_bytes: int) -> StreamMetadata:
        """Return the part to which the next item is added, starting a new part if the last is full.

        An item is stored as up to three members, each of which repeats its name.
        """
        if self._size > METADATA_BYTES_MAX:
            self.parts.append(StreamMetadata(0, MIN_ID))
            self._size = 0
        self._size += 3 * (MEMBER_BYTES + name_bytes)
        return self.parts[-1]

    def _group(self, group: _ParsedGroup, name_bytes: int) -> _ParsedGroup:
        groups = self._part(name_bytes).groups
        if not groups or groups[-1].name != group.name:
            groups.append(replace(group, pending={}, consumers=[], released=[]))
        return groups[-1]

    def _add_consumer(self, group: _ParsedGroup, consumer: _ParsedConsumer) -> None:
        self._group(group, len(consumer.name)).consumers.append(replace(consumer, ids=[]))
        for entry_id in consumer.ids:
            own = self._group(group, len(consumer.name))
            own.consumers = own.consumers or [replace(consumer, ids=[])]
            own.consumers[-1].ids.append(entry_id)
            own.pending[entry_id] = group.pending[entry_id]

    def _producers(self, idmp: Remembered, name_bytes: int) -> dict[bytes, dict[bytes, bytes]]:
        part = self._part(name_bytes)
        part.idmp = part.idmp or Remembered(idmp.duration_s, idmp.iids_max, {}, idmp.added, idmp.duplicates)
        return part.idmp.producers


def has_ambiguous_entries(contents: bytes) -> bool:
    """Return whether older and newer servers need different forms of a serialized stream."""
    reader = PayloadReader(contents, room=inf)
    reader.byte()
    for _ in range(reader.length()):
        _master, packed = reader.string(), reader.string()
        if may_be_ambiguous(packed) and is_ambiguous(read_listpack(packed, reader)):
            return True
    return False


def rewritten(contents: bytes, *, has_short_sizes: bool, is_for_redis_8_8: bool) -> bytes:
    """Serialize a stream anew, with the chosen form of its listpacks.  Raises FormatError."""
    reader = PayloadReader(contents, room=inf)
    type_ = reader.byte()
    entries = list(read_entries(reader))
    metadata = read_metadata(type_, reader)
    for group in metadata.groups:
        group.entries_read = UNKNOWN if group.entries_read is None else group.entries_read
    return _encode(
        _TYPE_8_8 if is_for_redis_8_8 else _TYPE_7_0, entries, metadata, has_short_sizes=has_short_sizes
    )


def for_redis_7(contents: bytes) -> bytes:
    """Convert a serialized stream from a later type to Redis 7.0's type 19.  Raises FormatError."""
    reader = PayloadReader(contents, room=inf)
    type_ = reader.byte()
    skip_entries(reader)
    entries = contents[1 : reader.offset]
    return b"".join(
        (bytes((_TYPE_7_0,)), entries, *_encode_metadata(_TYPE_7_0, read_metadata(type_, reader)))
    )


def _encode_metadata(type_: int, metadata: StreamMetadata) -> Iterator[bytes]:
    yield from (encode_length(metadata.length), _encode_id(metadata.last))
    if type_ >= _TYPE_7_0:
        yield from (
            _encode_id(metadata.first),
            _encode_id(metadata.max_deleted),
            encode_length(metadata.added),
        )
    yield encode_length(len(metadata.groups))
    yield from (_encode_group(type_, group) for group in metadata.groups)
    if type_ >= _TYPE_8_6:
        idmp = metadata.idmp or _NOTHING_REMEMBERED
        yield from map(encode_length, (idmp.duration_s, idmp.iids_max, len(idmp.producers)))
        for producer, ids in idmp.producers.items():
            yield encode_string(producer) + encode_length(len(ids))
            yield from (encode_string(iid) + _encode_id(entry_id) for iid, entry_id in ids.items())
        yield from map(encode_length, (idmp.added, idmp.duplicates))


def _nodes(entries: _Entries) -> Iterator[_Entries]:
    """Divide stream entries into listpack nodes of Redis's default size."""
    node: _Entries = []
    size = 0
    for entry in entries:
        node.append(entry)
        size += sum(map(len, entry[1]))
        if size >= _NODE_BYTES_MAX or len(node) == _NODE_ENTRIES_MAX:
            yield node
            node, size = [], 0
    if node:
        yield node


def _encode_node(entries: _Entries, *, has_short_sizes: bool) -> bytes:
    master, words = entries[0]
    fields = words[::2]
    elements = [b"%d" % len(entries), b"0", b"%d" % len(fields), *fields, b"0"]
    for entry_id, each in entries:
        same = each[::2] == fields
        offsets = (signed(a - b) for a, b in zip(unpack(entry_id), unpack(master), strict=True))
        elements += (b"%d" % (_SAME_FIELDS if same else 0), *(b"%d" % offset for offset in offsets))
        body = each[1::2] if same else [b"%d" % (len(each) // 2), *each]
        elements += (*body, b"%d" % (len(body) + 3))
    return encode_string(master) + encode_string(write_listpack(elements, has_short_sizes=has_short_sizes))


def _encode_id(entry_id: bytes) -> bytes:
    return b"".join(map(encode_length, unpack(entry_id)))


def _shifted(ctx: Context, time_ms: int, sign: int) -> int:
    """Convert a time from Unix time (1) or to it (-1).  0 and -1 stand for no time, and stay."""
    if time_ms <= 0 or ctx.semantics < UNIX_STREAM_TIMES:
        return time_ms
    return max(0, min(INT64_MAX, time_ms + sign * ctx.clock_offset_ms))


def _described(
    ctx: Context, group: ConsumerGroup, entries: list[PendingEntry], members: Iterable[Consumer]
) -> _ParsedGroup:
    unix = partial(_shifted, ctx, sign=-1)
    pending: dict[bytes, tuple[int, int]] = {}
    held: dict[bytes, list[bytes]] = {}
    released: list[tuple[int, bytes]] = []
    for each in entries:
        pending[each.id] = (unix(each.delivered_ms), each.deliveries)
        if each.is_released:
            released.append((each.place, each.id))
        else:
            held.setdefault(each.consumer, []).append(each.id)
    consumers = [
        _ParsedConsumer(each.name, unix(each.seen_ms), unix(each.active_ms), held.get(each.name, []))
        for each in members
    ]
    in_order = [entry_id for _, entry_id in sorted(released)]
    return _ParsedGroup(group.name, group.last_id, group.entries_read, pending, consumers, in_order)


def _encode_group(type_: int, group: _ParsedGroup) -> bytes:
    parts = [encode_string(group.name), _encode_id(group.last)]
    if group.entries_read is not None:
        parts.append(encode_length(group.entries_read & UINT64_MAX))
    parts.append(encode_length(len(group.pending)))
    for entry_id, (delivered_ms, deliveries) in group.pending.items():
        parts += (entry_id, _TIME.pack(delivered_ms), encode_length(deliveries))
    consumers = group.consumers if type_ >= _TYPE_8_8 or not group.released else _holding_released(group)
    parts.append(encode_length(len(consumers)))
    for consumer in consumers:
        parts += (encode_string(consumer.name), _TIME.pack(consumer.seen_ms))
        if type_ >= _TYPE_7_2:
            parts.append(_TIME.pack(consumer.active_ms))
        parts += (encode_length(len(consumer.ids)), *consumer.ids)
    if type_ >= _TYPE_8_8:
        parts += (encode_length(len(group.released)), *group.released)
    return b"".join(parts)


def _holding_released(group: _ParsedGroup) -> list[_ParsedConsumer]:
    """Return a group's consumers, with its released entries assigned to a consumer with an empty name."""
    holder = next((each for each in group.consumers if not each.name), _ParsedConsumer(b"", 0, -1, []))
    others = [each for each in group.consumers if each.name]
    return [replace(holder, ids=sorted(holder.ids + group.released)), *others]


# ---- reading ----


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized stream and return a function that stores it.  Raises FormatError."""
    entries = list(read_entries(reader))
    found = read_metadata(type_, reader)
    ids = (entry_id for entry_id, _ in entries)
    if repaired(found, ids, above=MIN_ID if reader.takes_newer else b"") != found:
        raise FormatError
    return lambda ctx, key: _store(ctx, key, entries, found)


def read_part(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a partial payload and return a function that adds it to a stream.  Raises FormatError."""
    if reader.length():
        raise FormatError
    found = read_metadata(type_, reader)

    def store(ctx: Context, key: bytes) -> None:
        stream = Stream.existing(ctx, key)
        if found.last != MIN_ID and ctx.semantics >= EXACT_STREAM_PARTS:
            stream.max_deleted_id = min(found.max_deleted, stream.last_id)
        _add_metadata(ctx, stream, found)

    return store


def repaired(found: StreamMetadata, ids: Iterable[bytes], *, above: bytes = MIN_ID) -> StreamMetadata:
    """Return stream metadata whose counters are corrected to match the entries' IDs.

    Bugs in old servers left inconsistent counters, which Redis accepts in RDB files.  Raises FormatError if
    the stream cannot be repaired, or if an ID is not greater than `above`.
    """
    length, last = 0, above
    for entry_id in ids:
        if entry_id <= last:
            raise FormatError
        length, last = length + 1, entry_id
    if last > found.last or len({group.name for group in found.groups}) != len(found.groups):
        raise FormatError
    max_deleted = min(found.max_deleted, found.last)
    return replace(found, length=length, added=max(found.added, length), max_deleted=max_deleted)


def read_entries(reader: PayloadReader) -> Iterator[tuple[bytes, list[bytes]]]:
    """Lazily parse a serialized stream's entries into (ID, fields and values).  Raises FormatError."""
    for _ in range(reader.length()):
        master, packed = reader.string(), reader.string()
        if len(master) != ID_BYTES:
            raise FormatError
        entries: _Entries = []
        _read_node(reader, master, read_listpack(packed, reader), entries)
        yield from entries


def skip_entries(reader: PayloadReader) -> None:
    """Skip a serialized stream's entries without decoding them.  Raises FormatError."""
    for _ in range(2 * reader.length()):
        reader.skip_string()


def read_metadata(type_: int, reader: PayloadReader) -> StreamMetadata:
    """Parse the counters, groups and producers that follow a stream's entries.  Raises FormatError."""
    found = StreamMetadata(reader.length(), _read_id(reader))
    if type_ == _TYPE_5_0:
        found.added = found.length
    else:
        found.first = _read_id(reader)
        found.max_deleted = _read_id(reader)
        found.added = reader.length()
    found.groups = [_read_group(type_, reader) for _ in range(reader.length())]
    if type_ >= _TYPE_8_6:
        found.idmp = _read_idmp(reader)
    return found


def _read_idmp(reader: PayloadReader) -> Remembered | None:
    found = Remembered(reader.count(), reader.count())
    for _ in range(reader.length()):
        producer = reader.string()
        ids = found.producers.setdefault(producer, {})
        for _ in range(reader.length()):
            iid = reader.string()
            if iid in ids:
                raise FormatError
            # Each of an iid's three members repeats the producer's name.
            reader.reserve(RESTORED_IID_BYTES + 3 * len(producer))
            ids[iid] = _read_id(reader)
    found.added, found.duplicates = reader.length(), reader.length()
    if found.duration_s > IDMP_DURATION_S_MAX or found.iids_max > IDMP_IIDS_MAX:
        raise FormatError
    if max(found.added, found.duplicates) > INT64_MAX:
        raise FormatError
    return found if found != _NOTHING_REMEMBERED else None


def _read_node(reader: PayloadReader, master: bytes, packed: list[bytes], entries: _Entries) -> None:
    """Decode one listpack node of a stream, and append its undeleted entries to `entries`."""
    elements = _Elements(packed)
    count, deleted, width = elements.number(), elements.number(), elements.number()
    fields = elements.take(width)
    if elements.number():
        raise FormatError
    ms, seq = unpack(master)
    while elements.left:
        flags = elements.number()
        entry_id = pack((ms + elements.number()) & UINT64_MAX, (seq + elements.number()) & UINT64_MAX)
        if flags & _SAME_FIELDS:
            values = elements.take(width)
            words = [word for pair in zip(fields, values, strict=True) for word in pair]
            size = width + 3
        else:
            words = elements.take(2 * elements.number())
            size = len(words) + 4
        if not words or elements.number() != size or entry_id < master:
            raise FormatError
        if flags & _DELETED:
            deleted -= 1
        else:
            count -= 1
            reader.reserve(sum(map(len, words)) + RESTORED_WORD_BYTES * len(words))
            entries.append((entry_id, words))
    if count or deleted:
        raise FormatError


class _Elements:
    """Reads the elements of a node's listpack."""

    def __init__(self, elements: list[bytes]) -> None:
        self._elements = elements
        self._at = 0

    @property
    def left(self) -> int:
        return len(self._elements) - self._at

    def take(self, count: int) -> list[bytes]:
        if not 0 <= count <= self.left:
            raise FormatError
        start, self._at = self._at, self._at + count
        return self._elements[start : self._at]

    def number(self) -> int:
        number = parse_integer(self.take(1)[0])
        if number is None:
            raise FormatError
        return number


def _read_id(reader: PayloadReader) -> bytes:
    return pack(reader.length(), reader.length())


def _read_time(reader: PayloadReader, least: int = 0) -> int:
    (time_ms,) = reader.fields(_TIME)
    if time_ms < least:
        raise FormatError
    return int(time_ms)


def _read_group(type_: int, reader: PayloadReader) -> _ParsedGroup:
    group = _ParsedGroup(reader.string(), _read_id(reader), None, {}, [])
    if type_ != _TYPE_5_0:
        group.entries_read = signed(reader.length())
        if group.entries_read < UNKNOWN:
            raise FormatError
    for _ in range(reader.length()):
        entry_id = reader.take(ID_BYTES)
        if entry_id in group.pending:
            raise FormatError
        group.pending[entry_id] = (_read_time(reader), reader.length())
    for _ in range(reader.length()):
        name, seen_ms = reader.string(), _read_time(reader)
        active_ms = _read_time(reader, least=-1) if type_ >= _TYPE_7_2 else seen_ms
        ids = [reader.take(ID_BYTES) for _ in range(reader.length())]
        if reader.takes_newer:
            # Both members of a pending entry repeat the consumer's name.
            reader.reserve(2 * len(name) * len(ids))
        group.consumers.append(_ParsedConsumer(name, seen_ms, active_ms, ids))
    if type_ >= _TYPE_8_8:
        group.released = [reader.take(ID_BYTES) for _ in range(reader.length())]
    held = [entry_id for consumer in group.consumers for entry_id in consumer.ids] + group.released
    if (
        len({consumer.name for consumer in group.consumers}) != len(group.consumers)
        or len(held) != len(group.pending)
        or set(held) != group.pending.keys()
    ):
        raise FormatError
    return group


def _store(ctx: Context, key: bytes, entries: _Entries, found: StreamMetadata) -> None:
    """Store a parsed stream in a key."""
    stream = Stream(ctx, Collection.new(ctx, key, STREAM))
    for entry_id, words in entries:
        stream.append(entry_id, words)
    stream.last_id, stream.max_deleted_id, stream.entries_added = found.last, found.max_deleted, found.added
    _add_metadata(ctx, stream, found)


def _add_metadata(ctx: Context, stream: Stream, found: StreamMetadata) -> None:
    """Add consumer groups and producers to a stream and save it, keeping existing pending entries."""
    local = partial(_shifted, ctx, sign=1)
    for each in found.groups:
        read = each.entries_read
        group = find_group(stream, each.name) or create_group(
            stream, each.name, each.last, read if read is not None else stream.entries_added_up_to(each.last)
        )
        for one in each.consumers:
            consumer = group.consumer(one.name)
            consumer = consumer or group.create_consumer(one.name, one.seen_ms, is_restored=True)
            consumer.seen_ms, consumer.active_ms = local(one.seen_ms), local(one.active_ms)
            for entry_id in group.not_pending(one.ids):
                unix_ms, deliveries = each.pending[entry_id]
                group.assign(PendingEntry(entry_id, one.name, local(unix_ms), deliveries), consumer, None)
        for entry_id in group.not_pending(each.released):
            group.release(entry_id, each.pending[entry_id][1], None)
        group.save()
    if found.idmp is not None:
        producers = Producers(ctx, stream)
        producers.restore(found.idmp)
        producers.save()
    stream.save()

"""Turns stored keys into the commands that create them, without the detour through a DUMP payload."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Final

from redraft.accel.loading import ExpiryRule, encode_records
from redraft.accel.words import split_request
from redraft.base.databases import database_of, name_of
from redraft.base.limits import MIB
from redraft.commands.arguments import INT64_MAX
from redraft.commands.collections.collection import NAME_HASH_BYTES
from redraft.commands.context import Context
from redraft.commands.sorted_sets.scores import unpack_many
from redraft.commands.sorted_sets.sorted_set import MEMBER_PREFIX
from redraft.commands.streams import stream_payload
from redraft.commands.streams.stream import ENTRY, Stream
from redraft.commands.streams.stream_id import format_id
from redraft.storage.engine.interface import Bounds, MemberMap, Rows
from redraft.storage.engine.value_record import HASH, LIST, SET, STREAM, ZSET, collection_id, memory_bytes
from redraft.storage.stores.disk_store import prefix_end
from redraft.tools.client import Command
from redraft.tools.transfer.records import EncodedKeys, KeyCommands
from redraft.tools.transfer.values import PART_BYTES, PART_WORDS_MAX, additions, begin_stream, end_stream

HELD_BYTES_MAX: Final = 8 * MIB
"""The size in memory above which a collection is read only while it is sent."""
DUMPED_ENTRIES_MAX: Final = PART_BYTES // 10
"""A stream up to this length may fit into a single RESTORE, since an entry can take as little as 10 bytes."""

Strings = list[bytes]


def encode_small_keys(
    keys: Sequence[bytes], records: Sequence[bytes], rule: ExpiryRule
) -> tuple[list[EncodedKeys], Rows]:
    """Return the requests for the stored keys that C can encode, and the other keys with their records."""
    requests = encode_records(list(keys), list(records), rule)
    if all(requests):
        return [EncodedKeys(0, requests)] if requests else [], []
    encoded, declined = [EncodedKeys(0, list(filter(None, requests)))], defaultdict[int, Rows](list)
    for key, record, request in zip(keys, records, requests, strict=True):
        if not request:
            declined[database_of(key)].append((key, record))
    others = declined.pop(0, [])
    for database, rows in declined.items():  # C has declined these keys for their prefixes.
        requests = encode_records([name_of(key) for key, _ in rows], [record for _, record in rows], rule)
        encoded.append(EncodedKeys(database, list(filter(None, requests))))
        others += [row for row, request in zip(rows, requests, strict=True) if not request]
    return [each for each in encoded if each.requests], others


def collection_commands(
    ctx: Context, key: bytes, body: bytes, expires_at_ms: int | None
) -> KeyCommands | None:
    """Return the commands for a collection in `ctx.slot`, or None if the key has to be dumped."""
    size, name = memory_bytes(body), name_of(key)
    if body[0] == STREAM:
        stream = Stream.existing(ctx, key)
        if stream.length <= DUMPED_ENTRIES_MAX and size <= HELD_BYTES_MAX:
            return None
        fill = partial(_fill_stream, *stream_payload.describe(ctx, stream))
    elif body[0] in _COLLECTIONS:
        fill = partial(_fill_collection, *_COLLECTIONS[body[0]])
    else:
        return None
    members = ctx.keyspace.engine.members(ctx.slot, collection_id(body))

    def commands() -> Iterator[Command]:
        yield from fill(name, members)
        if expires_at_ms is not None:
            yield (b"PEXPIREAT", name, min(expires_at_ms, INT64_MAX))

    if size > HELD_BYTES_MAX:
        return KeyCommands(database_of(key), name, size, commands, is_lazy=True)
    return KeyCommands(database_of(key), name, size, list(commands()).__iter__, is_lazy=False)


def _parts(members: MemberMap, prefix: bytes) -> Iterator[tuple[Strings, Strings]]:
    """Yield the names that have a prefix and their values, in parts that each fit into one command."""
    rest: Bounds | None = (prefix, prefix_end(prefix) if prefix else None)
    while rest is not None:
        names, values, rest = members.slice(rest, PART_WORDS_MAX // 2, PART_BYTES)
        if names:
            yield names, values


def _fill_collection(
    verb: bytes,
    prefix: bytes,
    arguments: Callable[[Strings, Strings], Strings],
    key: bytes,
    members: MemberMap,
) -> Iterator[Command]:
    yield (b"DEL", key)
    for names, values in _parts(members, prefix):
        yield from additions(verb, key, arguments(names, values))


def _fill_stream(
    type_: int, found: stream_payload.StreamMetadata, key: bytes, members: MemberMap
) -> Iterator[Command]:
    yield from begin_stream(key, type_, found)
    for names, values in _parts(members, ENTRY):
        for name, value in zip(names, values, strict=True):
            yield (b"XADD", key, format_id(name[len(ENTRY) :]), *split_request(value))
    added, max_deleted = max(found.added, found.length), min(found.max_deleted, found.last)
    yield from end_stream(key, replace(found, added=added, max_deleted=max_deleted))


def _unhashed(names: Strings, at: int = NAME_HASH_BYTES) -> Strings:
    return [name[at:] for name in names]


def _fields(names: Strings, values: Strings) -> Strings:
    return list(chain.from_iterable(zip(_unhashed(names), values, strict=True)))


def _scored(names: Strings, values: Strings) -> Strings:
    scores = [b"%r" % score for score in unpack_many(values)]
    members = _unhashed(names, len(MEMBER_PREFIX) + NAME_HASH_BYTES)
    return list(chain.from_iterable(zip(scores, members, strict=True)))


_COLLECTIONS: Final[dict[int, tuple[bytes, bytes, Callable[[Strings, Strings], Strings]]]] = {
    HASH: (b"HSET", b"", _fields),
    LIST: (b"RPUSH", b"", lambda _names, values: values),
    SET: (b"SADD", b"", lambda names, _values: _unhashed(names)),
    ZSET: (b"ZADD", MEMBER_PREFIX, _scored),
}
"""Maps a type to the command that adds members, their names' prefix, and a function for the arguments."""

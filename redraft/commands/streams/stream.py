"""Stores a stream as a collection of its entries, in ID order, and its metadata.

    members = "e" id                             an entry: fields and values as a RESP array of strings
            | "g" name                           a consumer group
            | "c" number consumer                a consumer of a group
            | "p" number id                      a pending entry of a group
            | "q" number length consumer id      a pending entry, indexed by consumer
            | "t" number time place              a pending entry, indexed by delivery time
            | "n" id                             an emulated node of Redis's radix tree
            | "i" ...                            the deduplication state of XADD IDMP
    extra   = last id, largest deleted id, first id (16 bytes each),
              entries ever added, entries now, groups ever created (8 bytes each), the newest node

The members' values are defined in `consumer_group`, `stream_nodes` and `idempotence`.

In a saved stream, `first_id` is the first entry's ID or zero, no entry has an ID above `last_id`, and
`length` is the number of entries.  Unlike other collections, an empty stream keeps its key.
"""

from __future__ import annotations

import struct
from typing import Final, Self

from redraft.base.apply_format import Format
from redraft.base.resp import CommandError, encode_request
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.commands.errors import NO_SUCH_KEY
from redraft.commands.gates import REDIS_8_STREAMS
from redraft.commands.streams.stream_id import MAX_ID, MIN_ID, unpack
from redraft.commands.streams.stream_nodes import Nodes
from redraft.storage.engine.interface import UNLIMITED, Bounds
from redraft.storage.engine.value_record import STREAM, body_of, collection_of

ENTRY: Final = b"e"
_ENTRIES_END: Final = b"f"

UNKNOWN: Final[Format] = -1
"""The value of a consumer group's `entries_read` when it cannot be determined."""

_EXTRA: Final = struct.Struct(">16s16s16sQQQ")

Entry = tuple[bytes, bytes]
"""A stream entry: its ID, and its fields and values as an encoded RESP array."""


class Stream:
    """A stream that is open for one command.  Call `save` once after changing it."""

    __slots__ = (
        "_ctx",
        "collection",
        "entries_added",
        "first_id",
        "groups_created",
        "last_id",
        "length",
        "max_deleted_id",
        "nodes",
    )

    def __init__(self, ctx: Context, collection: Collection) -> None:
        self._ctx = ctx
        self.collection = collection
        self.nodes = Nodes(collection, collection.extra[_EXTRA.size :])
        self.last_id = self.max_deleted_id = self.first_id = MIN_ID
        self.entries_added = self.length = self.groups_created = 0
        if collection.extra:
            (
                self.last_id, self.max_deleted_id, self.first_id,
                self.entries_added, self.length, self.groups_created,
            ) = _EXTRA.unpack_from(collection.extra)  # fmt: skip

    @classmethod
    def find(cls, ctx: Context, key: bytes) -> Self | None:
        """Return a key's stream, or None if the key is missing.  Raises CommandError for the wrong type."""
        collection = Collection.find(ctx, key, STREAM)
        return cls(ctx, collection) if collection is not None else None

    @classmethod
    def existing(cls, ctx: Context, key: bytes) -> Self:
        """Return a key's stream.  Raises CommandError if the key is missing or has the wrong type."""
        stream = cls.find(ctx, key)
        if stream is None:
            raise CommandError(NO_SUCH_KEY)
        return stream

    @classmethod
    def open_(cls, ctx: Context, key: bytes) -> Self:
        """Return a key's stream, or a new one if it is missing.  Raises CommandError for the wrong type."""
        return cls(ctx, Collection.open_(ctx, key, STREAM))

    @staticmethod
    def counters_of(record: bytes) -> tuple[bytes, bytes, int]:
        """Return `last_id`, `max_deleted_id` and `entries_added` of a stream's record."""
        extra = collection_of(body_of(record))[1]
        last_id, max_deleted_id, _, entries_added, _, _ = _EXTRA.unpack_from(extra)
        return last_id, max_deleted_id, entries_added

    @staticmethod
    def length_in(record: bytes) -> int:
        """Return `length` of a stream's record."""
        return int(_EXTRA.unpack_from(collection_of(body_of(record))[1])[-2])

    @staticmethod
    def groups_created_in(record: bytes) -> int:
        """Return `groups_created` of a stream's record."""
        return int(_EXTRA.unpack_from(collection_of(body_of(record))[1])[-1])

    @property
    def follows_redis_8(self) -> bool:
        """Whether the stream tracks radix tree nodes and computes lag like Redis 8, not like Redis 7.2."""
        return self._ctx.semantics >= REDIS_8_STREAMS

    def save(self) -> None:
        """Write the stream's record.  Changed consumer groups must be saved first."""
        counters = _EXTRA.pack(
            self.last_id,
            self.max_deleted_id,
            self.first_id,
            self.entries_added,
            self.length,
            self.groups_created,
        )
        self.collection.extra = counters + self.nodes.pack()
        self.collection.save(even_if_empty=True)

    # ---- reading ----

    def names(self, start: bytes = MIN_ID, end: bytes = MAX_ID) -> Bounds:
        """Convert an inclusive range of IDs to bounds that leave out the tombstones of trimmed entries."""
        return ENTRY + max(start, self.first_id), ENTRY + end + b"\0"

    def entry(self, entry_id: bytes) -> bytes | None:
        """Return a stream entry's encoded fields and values, or None if it does not exist."""
        return self.collection.members.get(ENTRY + entry_id)

    def entries(
        self, start: bytes = MIN_ID, end: bytes = MAX_ID, limit: int | None = None, *, reverse: bool = False
    ) -> list[Entry]:
        """Return the stream's entries in an inclusive range of IDs."""
        if start > end:
            return []
        limit = self.collection.affordable(limit if limit is None else min(limit, self.length))
        found = self.collection.members.range(*self.names(start, end), limit=limit, reverse=reverse)
        self.collection.visit(len(found))
        return [(name[1:], value) for name, value in found]

    def ids(self, start: bytes = MIN_ID, end: bytes = MAX_ID, limit: int | None = None) -> list[bytes]:
        """Return the IDs of the stream's entries in an inclusive range."""
        names = self.collection.members.names(*self.names(start, end), limit=limit)
        return [name[len(ENTRY) :] for name in names]

    def id_at(self, rank: int) -> bytes:
        """Return the ID of the entry that follows `rank` others."""
        return self.collection.name_at_rank(self.names(), rank, self.length)[len(ENTRY) :]

    def count_between(self, start: bytes, end: bytes) -> int:
        """Count the stream entries between two IDs, without either of them."""
        return self.collection.members.count(ENTRY + start + b"\0", ENTRY + end)

    def count_after(self, entry_id: bytes) -> int:
        """Count the stream entries whose ID is above `entry_id`."""
        if entry_id < self.first_id:
            return self.length
        return self.collection.members.count(ENTRY + entry_id + b"\0", _ENTRIES_END)

    def count_before(self, entry_id: bytes, limit: int = UNLIMITED) -> int:
        """Count up to `limit` stream entries whose ID is below `entry_id`."""
        if entry_id <= self.first_id:
            return 0
        older = ENTRY + self.first_id, ENTRY + entry_id
        return self.collection.count_among(older, [self.names(entry_id)], self.length, limit)

    def highest_id(self) -> bytes:
        """Return the ID of the stream's last remaining entry, or 0-0 if the stream is empty."""
        found = self.entries(limit=1, reverse=True)
        return found[0][0] if found else MIN_ID

    def has_deletions_after(self, entry_id: bytes) -> bool:
        """Return whether entries from an ID onward may have been deleted.

        Under Redis 7.2's rules, deletions before `first_id` do not count.
        """
        start = entry_id if self.follows_redis_8 else max(self.first_id, entry_id)
        return self.length > 0 and self.max_deleted_id != MIN_ID and start <= self.max_deleted_id

    def entries_added_up_to(self, entry_id: bytes) -> int:
        """Return the number of entries ever added up to an ID, UNKNOWN if it cannot be determined."""
        if not self.entries_added or (not self.length and entry_id <= self.last_id):
            return self.entries_added
        if self.follows_redis_8 and MIN_ID < entry_id < self.max_deleted_id:
            return UNKNOWN
        if entry_id == self.last_id:
            return self.entries_added
        if entry_id < self.last_id and (self.max_deleted_id == MIN_ID or self.max_deleted_id < self.first_id):
            if entry_id < self.first_id:
                return self.entries_added - self.length
            if entry_id == self.first_id:
                return self.entries_added - self.length + 1
        return UNKNOWN

    # ---- writing ----

    def append(self, entry_id: bytes, words: list[bytes], encoded: bytes = b"") -> None:
        """Add an entry; its ID must be above `last_id`.  With `encoded`, the words only give its size."""
        assert entry_id > self.last_id
        self.collection.put_new(ENTRY + entry_id, encoded or encode_request(words))
        if self.follows_redis_8:
            self.nodes.add(entry_id, words, self._ctx.keyspace.settings)
        self.last_id = entry_id
        if not self.length:
            self.first_id = entry_id
        self.length += 1
        self.entries_added += 1

    def delete(self, ids: list[bytes], *, is_trim: bool = False) -> int:
        """Delete entries by ID and return how many existed.  Trimming leaves `max_deleted_id` unchanged."""
        names, _ = self.collection.take_many([ENTRY + entry_id for entry_id in ids])
        deleted = [name[len(ENTRY) :] for name in names]
        self.length -= len(deleted)
        if not is_trim:
            self.max_deleted_id = max([self.max_deleted_id, *deleted])
        if self.first_id in deleted:
            self._update_first_id()
        node = None
        for entry_id in deleted:
            if node is None or not node.first_id <= entry_id <= node.last_id:
                node = self.nodes.first_from(entry_id)
                if node is not None and not self.ids(node.first_id, node.last_id, limit=1):
                    self.nodes.drop(node)
        return len(deleted)

    def trim_oldest(self, count: int) -> None:
        """Delete the oldest entries, as trimming does; there must be at least `count`."""

        def rest() -> list[Bounds]:
            return [(b"", ENTRY), (ENTRY + self.id_at(count) if count < self.length else _ENTRIES_END, None)]

        collection = self.collection
        if count <= collection.slice_size:
            names, values = collection.members.columns(*self.names(), limit=count)
            collection.delete_many(names, values)
            last = names[-1]
        else:
            last = collection.delete_ranges([self.names()], count, self.length, rest)
        self.length -= count
        self._update_first_id(last[len(ENTRY) :])
        self.nodes.drop_before(self.first_id if self.length else None)

    def _update_first_id(self, start: bytes = MIN_ID) -> None:
        found = self.entries(start, limit=1) if self.length else []
        self.first_id = found[0][0] if found else MIN_ID


def entry_pieces(names: list[bytes], values: list[bytes]) -> list[bytes]:
    """Encode stream entries as replies, given their stored names and values."""
    return [entry_reply((name[len(ENTRY) :], value)) for name, value in zip(names, values, strict=True)]


def entry_reply(entry: Entry) -> bytes:
    """Encode a stream entry as a RESP array of its ID and its fields."""
    text = b"%d-%d" % unpack(entry[0])
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(text), text, entry[1])


def entries_reply(entries: list[Entry]) -> bytes:
    return b"*%d\r\n%b" % (len(entries), b"".join(map(entry_reply, entries)))

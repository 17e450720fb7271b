"""The nodes into which Redis would divide a stream: trimming with `~` deletes only whole ones.

    node   = first-id entries bytes fields    the member "n" last-id; 16, 8, 8 and 4 bytes
    newest = count last-id node               the end of the stream's `extra`; nothing without nodes

Entries are not stored in nodes here.  A node only notes the range of its IDs, and what decides whether it is
full: its entries and the bytes of its listpack, both with deleted entries.  `fields` is the CRC-32 of the
names that its first entry has, which later entries need not repeat.  The newest node changes with each XADD,
so it is in the record.

Invariants: nodes don't overlap, and each has an entry that exists.  Entries that were added before
`semantics.RELEASE_0_3` are in no node.
"""

from __future__ import annotations

import struct
from binascii import crc32
from bisect import bisect_right
from typing import Final

from msgspec import Struct

from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands.arguments import parse_integer
from redraft.commands.collections.collection import Collection
from redraft.commands.streams.stream_id import ID_BYTES, signed, unpack

_NODE: Final = b"n"
_NODES_END: Final = b"o"
_VALUE: Final = struct.Struct(">16sQQI")
_NEWEST: Final = struct.Struct(">Q16s")

_BYTES_MAX: Final = 1 << 30
"""Of a node, whatever the setting."""
_EMPTY_BYTES: Final = 11
"""A listpack's header and end, the number of deleted entries, and the 0 after the names of the fields."""
_FLAGS_BYTES: Final = 2
_NUMBER_BOUNDS: Final = (-(1 << 31), -(1 << 23), -(1 << 15), -4096, 0, 128, 4096, 1 << 15, 1 << 23, 1 << 31)
_NUMBER_BYTES: Final = (10, 6, 5, 4, 3, 2, 3, 4, 5, 6, 10)
_STRING_BOUNDS: Final = (64, 126, 4096, 16_378, 2_097_146, 268_435_450)
_STRING_OVERHEAD_BYTES: Final = (2, 3, 4, 7, 8, 9, 10)
"""What a listpack takes for numbers, and besides the bytes of strings, between these bounds."""


class Node(Struct):
    """The IDs of its last and first entry, which may be deleted, and how full it is."""

    last_id: bytes
    first_id: bytes
    entries: int
    size: int
    fields: int

    def pack(self) -> bytes:
        """Return the value of its member."""
        return _VALUE.pack(self.first_id, self.entries, self.size, self.fields)

    def has_room(self, words: list[bytes], settings: EntrySettings) -> bool:
        """Whether Redis would add an entry to it."""
        size = self.size + _number_bytes(self.entries) + sum(map(len, words))
        return size < min(settings.stream_node_max_bytes or _BYTES_MAX, _BYTES_MAX) and not (
            0 < settings.stream_node_max_entries <= self.entries
        )


class Nodes:
    """Those of one stream, which saves `pack()` in its record."""

    __slots__ = ("_collection", "_newest", "count")

    def __init__(self, collection: Collection, packed: bytes) -> None:
        self._collection = collection
        self.count = 0
        self._newest: Node | None = None
        if packed:
            self.count, last_id = _NEWEST.unpack_from(packed)
            self._newest = Node(last_id, *_VALUE.unpack_from(packed, _NEWEST.size))

    def pack(self) -> bytes:
        """Return the end of the stream's `extra`."""
        newest = self._newest
        return _NEWEST.pack(self.count, newest.last_id) + newest.pack() if newest is not None else b""

    def first_from(self, entry_id: bytes) -> Node | None:
        """Return the first node that ends with an ID or after it."""
        newest = self._newest
        if newest is None or entry_id > newest.last_id:
            return None
        return newest if entry_id >= newest.first_id else self._stored(_NODE + entry_id, _NODES_END) or newest

    def last_before(self, entry_id: bytes) -> Node | None:
        """Return the last node that ends before an ID."""
        if self._newest is None or self._newest.last_id < entry_id:
            return self._newest
        return self._stored(_NODE, _NODE + entry_id, reverse=True)

    def _stored(self, low: bytes, high: bytes, *, reverse: bool = False) -> Node | None:
        found = self._collection.members.range(low, high, limit=1, reverse=reverse) if self.count > 1 else []
        return Node(found[0][0][-ID_BYTES:], *_VALUE.unpack(found[0][1])) if found else None

    def add(self, entry_id: bytes, words: list[bytes], settings: EntrySettings) -> None:
        """Count a new entry with these fields and values."""
        node, names = self._newest, words[::2]
        fields = crc32(b"\0".join(names))
        # After XSETID an ID may be within the range of the newest node.
        if node is None or (entry_id > node.last_id and not node.has_room(words, settings)):
            if node is not None:
                self._collection.put(_NODE + node.last_id, node.pack())
            node = self._newest = Node(entry_id, entry_id, 0, _EMPTY_BYTES + _names_bytes(names), fields)
            self.count += 1
        (ms, sequence), (first_ms, first_sequence) = unpack(entry_id), unpack(node.first_id)
        size = _number_bytes(signed(ms - first_ms)) + _number_bytes(signed(sequence - first_sequence))
        if fields == node.fields:
            size += _number_bytes(len(names) + 3)
        else:
            size += _names_bytes(names) + _number_bytes(len(words) + 4)
        node.size += _FLAGS_BYTES + size + sum(map(_word_bytes, words[1::2]))
        node.entries += 1
        node.last_id = entry_id

    def drop(self, node: Node) -> None:
        """Forget a node whose entries are all deleted; the one before may become the newest again."""
        last_id = node.last_id
        if node is self._newest:
            self._newest = self._stored(_NODE, _NODES_END, reverse=True)
            last_id = self._newest.last_id if self._newest is not None else last_id
        self._collection.delete(_NODE + last_id)
        self.count -= 1

    def drop_before(self, entry_id: bytes | None) -> None:
        """Forget the nodes that end before an ID; None: all."""
        if self._newest is None:
            return
        if entry_id is None or self._newest.last_id < entry_id:
            self._newest, self.count = None, self.count - 1
        if self.count > (self._newest is not None):
            end = _NODES_END if entry_id is None else _NODE + entry_id
            names, values = self._collection.members.columns(_NODE, end)
            self._collection.delete_many(names, values)
            self.count -= len(names)


def _number_bytes(number: int) -> int:
    return _NUMBER_BYTES[bisect_right(_NUMBER_BOUNDS, number)]


def _word_bytes(word: bytes) -> int:
    if word[-1:].isdigit() and (number := parse_integer(word)) is not None:
        return _number_bytes(number)
    return len(word) + _STRING_OVERHEAD_BYTES[bisect_right(_STRING_BOUNDS, len(word))]


def _names_bytes(names: list[bytes]) -> int:
    return _number_bytes(len(names)) + sum(map(_word_bytes, names))

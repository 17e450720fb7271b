"""Emulates the radix tree nodes of a Redis stream, because trimming with `~` deletes whole nodes.

    node   = first-id entries bytes fields    the value of the member "n" last-id; 16, 8, 8 and 4 bytes
    newest = count last-id node               the end of the stream's `extra`; empty if there are no nodes

Nodes contain no entries here.  A node records only its ID range and what decides when it is full: its entry
count and its listpack's size, both including deleted entries.  `fields` is the CRC-32 of the first entry's
field names, which Redis does not repeat for later entries.  Every XADD changes the newest node, so that node
is kept in the stream's record.

Nodes never overlap, and each covers at least one existing entry.  Entries that were added before
the gate `REDIS_8_STREAMS` belong to no node.
"""

from __future__ import annotations

import struct
from binascii import crc32
from bisect import bisect_right
from typing import Final

from msgspec import Struct

from redraft.base.apply_format import STREAM_NODE_BYTES_MAX, Format
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands.arguments import parse_integer
from redraft.commands.collections.collection import Collection
from redraft.commands.streams.stream_id import ID_BYTES, signed, unpack

_NODE: Final = b"n"
_NODES_END: Final = b"o"
_VALUE: Final = struct.Struct(">16sQQI")
_NEWEST: Final = struct.Struct(">Q16s")

_EMPTY_BYTES: Final[Format] = 11
"""The fixed size of a node's listpack: header, terminator, deleted count and the 0 after the field names."""
_FLAGS_BYTES: Final[Format] = 2
_NUMBER_BOUNDS: Final = (-(1 << 31), -(1 << 23), -(1 << 15), -4096, 0, 128, 4096, 1 << 15, 1 << 23, 1 << 31)
_NUMBER_BYTES: Final = (10, 6, 5, 4, 3, 2, 3, 4, 5, 6, 10)
_STRING_BOUNDS: Final = (64, 126, 4096, 16_378, 2_097_146, 268_435_450)
_STRING_OVERHEAD_BYTES: Final = (2, 3, 4, 7, 8, 9, 10)
"""A listpack's overhead per string, for each range of lengths in `_STRING_BOUNDS`."""


class Node(Struct):
    """An emulated Redis stream node: its ID range and its fill level, both including deleted entries."""

    last_id: bytes
    first_id: bytes
    entries: int
    size: int
    fields: int

    def pack(self) -> bytes:
        """Encode the node for storage, without `last_id`, which is part of its member name."""
        return _VALUE.pack(self.first_id, self.entries, self.size, self.fields)

    def has_room(self, words: list[bytes], settings: EntrySettings) -> bool:
        """Return whether Redis would append an entry to this node instead of starting a new node."""
        size = self.size + _number_bytes(self.entries) + sum(map(len, words))
        return size < min(
            settings.stream_node_max_bytes or STREAM_NODE_BYTES_MAX, STREAM_NODE_BYTES_MAX
        ) and not (0 < settings.stream_node_max_entries <= self.entries)


class Nodes:
    """The emulated radix tree nodes of one stream, which stores the result of `pack` in its record."""

    __slots__ = ("_collection", "_newest", "count")

    def __init__(self, collection: Collection, packed: bytes) -> None:
        self._collection = collection
        self.count = 0
        self._newest: Node | None = None
        if packed:
            self.count, last_id = _NEWEST.unpack_from(packed)
            self._newest = Node(last_id, *_VALUE.unpack_from(packed, _NEWEST.size))

    def pack(self) -> bytes:
        """Encode the node count and the newest node for the stream's record."""
        newest = self._newest
        return _NEWEST.pack(self.count, newest.last_id) + newest.pack() if newest is not None else b""

    def first_from(self, entry_id: bytes) -> Node | None:
        """Return the first stream node whose last ID is at least `entry_id`, or None."""
        newest = self._newest
        if newest is None or entry_id > newest.last_id:
            return None
        return newest if entry_id >= newest.first_id else self._stored(_NODE + entry_id, _NODES_END) or newest

    def last_before(self, entry_id: bytes) -> Node | None:
        """Return the last stream node whose last ID is below `entry_id`, or None."""
        if self._newest is None or self._newest.last_id < entry_id:
            return self._newest
        return self._stored(_NODE, _NODE + entry_id, reverse=True)

    def _stored(self, low: bytes, high: bytes, *, reverse: bool = False) -> Node | None:
        found = self._collection.members.range(low, high, limit=1, reverse=reverse) if self.count > 1 else []
        return Node(found[0][0][-ID_BYTES:], *_VALUE.unpack(found[0][1])) if found else None

    def add(self, entry_id: bytes, words: list[bytes], settings: EntrySettings) -> None:
        """Account for a new stream entry, starting a new node if Redis would."""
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
        """Delete a stream node that has no entries left.  Its predecessor may become the newest node."""
        last_id = node.last_id
        if node is self._newest:
            self._newest = self._stored(_NODE, _NODES_END, reverse=True)
            last_id = self._newest.last_id if self._newest is not None else last_id
        self._collection.delete(_NODE + last_id)
        self.count -= 1

    def drop_before(self, entry_id: bytes | None) -> None:
        """Delete the stream nodes that end before `entry_id`, or all nodes if it is None."""
        if self._newest is None:
            return
        if entry_id is None or self._newest.last_id < entry_id:
            self._newest, self.count = None, self.count - 1
        if self.count > (self._newest is not None):
            end = _NODES_END if entry_id is None else _NODE + entry_id
            for names, values in self._collection.slices([(_NODE, end)]):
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

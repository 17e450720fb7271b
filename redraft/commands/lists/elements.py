"""The elements of a list: packed, or each a member named by its position.

Invariants of the latter: the elements are at the positions `head`, `head` + 1, ... without gaps.  The first
one begins in the middle of all positions, so there is always room on both sides.  The record stores `head`;
the end follows from the size.  An index counts from the head.

Reading an element by index is one lookup, whatever the size.  A change in the middle moves the elements of
the shorter side.  Nothing here knows replies or options.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import compress
from typing import Final, cast

from redraft.accel.packed_search import entry_offset
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands.collections.collection import Collection
from redraft.commands.collections.packed import (
    PACKED_MEMBERS_MAX,
    pack_strings,
    string_at,
    unpack_strings,
)
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.storage.engine.value_record import LIST, body_of, collection_of
from redraft.storage.keyspace.keyspace import Keyspace

PACKED_ELEMENTS_MAX: Final = 128
PACKED_BYTES_MAX: Final = 255
"""The limits of a packed list: its elements by default, and the length of each."""

FIRST_POSITION: Final = 1 << 63
READ_BATCH_SIZE: Final = 1000
"""Elements that a search reads at once; more are read as a range."""

_name: Final = struct.Struct(">Q").pack


def packed_elements_max(settings: EntrySettings) -> int:
    """Return the elements of a packed list; each negative step doubles them, as it does Redis's bytes."""
    size = settings.list_max_listpack_size
    return min(size or 1, PACKED_MEMBERS_MAX) if size >= 0 else (PACKED_ELEMENTS_MAX << min(-size, 5)) // 4


class Elements(Collection):
    """One list, from `find_list` or `open_list`; save it after a change."""

    __slots__ = ("head",)

    def __init__(
        self,
        keyspace: Keyspace,
        slot: int,
        key: bytes,
        letter: int,
        record: bytes | None,
        packed: bytes = b"",
    ) -> None:
        Collection.__init__(self, keyspace, slot, key, letter, record, packed)
        self.head = int.from_bytes(self.extra, "big") if self.extra else FIRST_POSITION
        """The position of the first element."""

    def save(self, *, even_if_empty: bool = False) -> None:
        """See `Collection.save`."""
        self.extra = _name(self.head)
        Collection.save(self, even_if_empty=even_if_empty)

    # ---- reading ----

    def resolve_index(self, number: int) -> int | None:
        """Return the index for a number, which may count from the end; None if it is out of range."""
        index = number if number >= 0 else self.size + number
        return index if 0 <= index < self.size else None

    def get(self, index: int) -> bytes:
        """Return the element at a valid index."""
        if self.packed:
            return string_at(self.packed, entry_offset(self.packed, index))
        value = self.members.get(_name(self.head + index))
        assert value is not None, "a list has a gap"
        return value

    def values(self, start: int, stop: int) -> list[bytes]:
        """Return the elements from `start` up to, but not including, `stop`; they must exist."""
        self.visit(stop - start)
        if self.packed:
            return unpack_strings(self.packed, start, stop - start)
        if stop - start > READ_BATCH_SIZE:
            return self.members.columns(*self.names_between(start, stop))[1]
        return cast("list[bytes]", self.members.get_many(self._names(start, stop)))

    def names_between(self, start: int, stop: int) -> tuple[bytes, bytes]:
        """Return the name of the element at an index, and the one at which a range ends."""
        return _name(self.head + start), _name(self.head + stop)

    def _names(self, start: int, stop: int) -> list[bytes]:
        return list(map(_name, range(self.head + start, self.head + stop)))

    def matches(self, value: bytes, *, backwards: bool = False, limit: int | None = None) -> Iterator[int]:
        """Yield the indexes of elements equal to `value`, from one end, among the first `limit`."""
        size = self.size
        end = size if limit is None else min(limit, size)
        for done in range(0, end, READ_BATCH_SIZE):
            count = min(READ_BATCH_SIZE, end - done)
            start = size - done - count if backwards else done
            values = self.values(start, start + count)
            if value in values:
                indexes = [start + at for at, each in enumerate(values) if each == value]
                yield from reversed(indexes) if backwards else indexes

    # ---- both ends ----

    def push(self, values: list[bytes], *, left: bool) -> None:
        """Add elements at one end, one after the other."""
        if self.packed and self._stays_packed(len(values), max(map(len, values))):
            index = 0 if left else self.size
            self._replace_packed(index, index, values[::-1] if left else values)
        elif len(values) == 1:  # This is the usual push to a list that a disk engine has not cached.
            self.head -= left
            self.put_new(_name(self.head if left else self.head + self.size), values[0])
        elif left:
            self.head -= len(values)
            self.put_new_many(self._names(0, len(values)), values[::-1])
        else:
            self.put_new_many(self._names(self.size, self.size + len(values)), values)

    def pop(self, *, left: bool) -> bytes:
        """Remove and return the element at one end; the list must not be empty."""
        index = 0 if left else self.size - 1
        value = self.get(index) if self.packed else self.delete(_name(self.head + index))
        assert value is not None, "a list has a gap"
        if self.packed:
            self._replace_packed(index, index + 1, [])
        elif left:
            self.head += 1
        return value

    def pop_many(self, count: int, *, left: bool) -> list[bytes]:
        """Remove and return up to `count` elements, starting with the one at the end."""
        if count >= self.size:
            values = self.values(0, self.size)
            self.clear()
            return values if left else values[::-1]
        values = self.values(0, count) if left else self.values(self.size - count, self.size)
        self._remove(values, left=left)
        return values if left else values[::-1]

    def _remove(self, values: list[bytes], *, left: bool) -> None:
        """Remove the elements at one end, given in their order."""
        start = 0 if left else self.size - len(values)
        if self.packed:
            self._replace_packed(start, start + len(values), [])
            return
        self.delete_many(self._names(start, start + len(values)), values)
        if left:
            self.head += len(values)

    def fill_new(self, values: list[bytes]) -> None:
        """Store all elements of a new list; the next step must be to save it."""
        if self.packed and self._stays_packed(len(values), max(map(len, values))):
            self._replace_packed(0, 0, values)
        else:
            self.fill(self._names(0, len(values)), values)

    def clear(self) -> None:
        """Remove all elements: `save` then deletes the key and its members.  Add nothing before it."""
        self.size = 0

    def trim(self, start: int, stop: int) -> None:
        """Remove all elements except those from `start` up to, but not including, `stop`."""
        if start == stop:
            self.clear()
            return
        self._remove(self.values(stop, self.size), left=False)
        self._remove(self.values(0, start), left=True)

    # ---- the middle ----

    def replace(self, index: int, value: bytes) -> None:
        """Replace the element at an index."""
        if self.packed and self._stays_packed(0, len(value)):
            self._replace_packed(index, index + 1, [value])
        else:
            self.put(_name(self.head + index), value)

    def insert(self, index: int, value: bytes) -> None:
        """Insert an element before the one at an index, or at the end."""
        if self.packed and self._stays_packed(1, len(value)):
            self._replace_packed(index, index, [value])
        elif index < self.size - index:
            before = self.values(0, index)
            self._replace_end(before, [*before, value], left=True)
        else:
            after = self.values(index, self.size)
            self._replace_end(after, [value, *after], left=False)

    def delete_at(self, indexes: list[int]) -> None:
        """Remove the elements at some indexes, given in ascending order."""
        left = indexes[-1] + 1 < self.size - indexes[0]
        start, stop = (0, indexes[-1] + 1) if left else (indexes[0], self.size)
        values = self.values(start, stop)
        kept = bytearray(b"\1") * len(values)
        for index in indexes:
            kept[index - start] = 0
        if self.packed:
            self._replace_packed(start, stop, list(compress(values, kept)))
        else:
            self._replace_end(values, list(compress(values, kept)), left=left)

    def _replace_end(self, old: list[bytes], new: list[bytes], *, left: bool) -> None:
        """Replace the elements at one end, given in their order, by others."""
        self._remove(old, left=left)
        self.push(new[::-1] if left else new, left=left)

    # ---- packed ----

    def _stays_packed(self, added: int, longest: int) -> bool:
        """Return whether a packed list has room for more elements, of some length; if not, unpack it."""
        if self.size + added <= packed_elements_max(self._keyspace.settings) and longest <= PACKED_BYTES_MAX:
            return True
        self.unpack(self._names(0, self.size), unpack_strings(self.packed, 0, self.size))
        return False

    def _replace_packed(self, start: int, stop: int, values: list[bytes]) -> None:
        """Replace the elements from `start` up to, but not including, `stop`."""
        self.splice(
            entry_offset(self.packed, start),
            entry_offset(self.packed, stop),
            pack_strings(values),
            len(values) - (stop - start),
        )


def find_list(ctx: Context, key: bytes) -> Elements | None:
    """Return a key's list, None without the key; raises CommandError for another type."""
    return Elements.find(ctx, key, LIST)


def open_list(ctx: Context, key: bytes) -> Elements:
    """Return a key's list, a new one without the key; raises CommandError for another type."""
    return Elements.open_(ctx, key, LIST)


def _positions(record: bytes | None) -> range:
    assert record is not None
    header, head = collection_of(body_of(record))
    return range(int.from_bytes(head), int.from_bytes(head) + header.size)


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """See `DataType.edits`."""
    old, new = _positions(change.old), _positions(change.new)
    kept = range(max(old.start, new.start), min(old.stop, new.stop))
    if not kept:
        return None
    elements = [(int.from_bytes(name), value) for name, value in members.items() if value is not None]
    bounds = [b"%d" % (kept.start - old.start), b"%d" % (kept.stop - old.stop - 1)]
    return change.commands(
        (b"LTRIM", bounds if kept != old else []),
        *((b"LSET", [b"%d" % (at - kept.start), value]) for at, value in elements if at in kept),
        (b"LPUSH", [value for at, value in reversed(elements) if at < kept.start]),
        (b"RPUSH", [value for at, value in elements if at >= kept.stop]),
    )

"""Stores the elements of a list.

A small list is packed into its key's record.  In a larger list, each element is a member whose name is its
position.  The positions are `head`, `head + 1`, ... without gaps, and the record stores `head` and the size.
A new list starts in the middle of the 64-bit range, so it can grow in both directions.

Reading an element by index is one lookup, regardless of the list's size.  Inserting or deleting in the middle
moves the elements on the shorter side.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator
from typing import Final, cast

from redraft.accel.packed_search import entry_offset
from redraft.accel.words import numbered_names
from redraft.base.apply_format import (
    LIST_BATCH_SIZE,
    LOADED_MEMBER_BYTES,
    PACKED_ELEMENT_BYTES_MAX,
    PACKED_ELEMENTS_MAX,
    PACKED_MEMBERS_MAX,
    Format,
    Local,
)
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.base.limits import KIB
from redraft.commands.collections.collection import Collection
from redraft.commands.collections.packed import pack_strings, string_at, unpack_strings
from redraft.commands.collections.splices import splices
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import LIST, body_of, collection_id, collection_of, collection_size
from redraft.storage.keyspace.keyspace import Keyspace

FIRST_POSITION: Final[Format] = 1 << 63
SPLICE_COST: Final[Local] = 16
"""A command that searches a standby's list is sent only if it saves this many that set one element."""

_name: Final = struct.Struct(">Q").pack


def packed_elements_max(settings: EntrySettings) -> int:
    """Return the maximum number of elements in a packed list.

    Each negative step of `list-max-listpack-size` doubles this limit, as it doubles Redis's byte limit.
    """
    size = settings.list_max_listpack_size
    return min(size or 1, PACKED_MEMBERS_MAX) if size >= 0 else (PACKED_ELEMENTS_MAX << min(-size, 5)) // 4


def fits_listpack(record: bytes, settings: EntrySettings) -> bool:
    """Estimate whether Redis would keep a list in one listpack, where an element has two bytes of overhead.

    A negative `list-max-listpack-size` limits the bytes.  A positive one limits the count, and allows 8 KiB.
    """
    (count, size), limit = collection_size(record), settings.list_max_listpack_size
    size += 2 * count - (count * len(_name(0)) if collection_id(record) else count)
    return size < 2 * KIB << min(-limit, 5) if limit < 0 else count <= (limit or 1) and size < 8 * KIB


class Elements(Collection):
    """A list, as returned by `find_list` or `open_list`.  Call `save` after changing it."""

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
        """The storage position of the list's first element."""

    def save(self, *, even_if_empty: bool = False) -> None:
        self.extra = _name(self.head)
        Collection.save(self, even_if_empty=even_if_empty)

    # ---- reading ----

    def resolve_index(self, number: int) -> int | None:
        """Resolve an index that may count from the end of the list, or return None if it is out of range."""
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
        return self._read(start, stop)

    def _read(self, start: int, stop: int, *, is_scan: bool = False) -> list[bytes]:
        """Look up a few elements, which a disk engine caches, or read a range if they are part of a scan."""
        if self.packed:
            return unpack_strings(self.packed, start, stop - start)
        if is_scan or stop - start > LIST_BATCH_SIZE:
            return self.members.columns(*self.names_between(start, stop))[1]
        return cast("list[bytes]", self.members.get_many(self._names(start, stop)))

    def _read_slices(self, start: int, stop: int, *, backwards: bool) -> Iterator[tuple[int, list[bytes]]]:
        """Charge for the elements in [start, stop), and yield each slice's first index and elements."""
        starts = range(start, stop, self.slice_size)
        self.visit(stop - start, at_once=len(starts) == 1)
        for first in reversed(starts) if backwards else starts:
            end = min(first + starts.step, stop)
            yield first, self._read(first, end, is_scan=first > 0 and end < self.size)

    def names_between(self, start: int, stop: int) -> Bounds:
        """Return the member names that bound the list indexes [start, stop)."""
        return _name(self.head + start), _name(self.head + stop)

    def _names(self, start: int, stop: int) -> list[bytes]:
        return numbered_names(self.head + start, stop - start)

    def matches(self, value: bytes, *, backwards: bool = False, limit: int | None = None) -> Iterator[int]:
        """Yield the indexes of elements equal to `value`, examining at most `limit` from one end."""
        size = self.size
        end = size if limit is None else min(limit, size)
        for done in range(0, end, LIST_BATCH_SIZE):
            count = min(LIST_BATCH_SIZE, end - done)
            start = size - done - count if backwards else done
            for first, values in self._read_slices(start, start + count, backwards=backwards):
                if value in values:
                    indexes = [first + at for at, each in enumerate(values) if each == value]
                    yield from reversed(indexes) if backwards else indexes

    # ---- both ends ----

    def push(self, values: list[bytes], *, left: bool) -> None:
        """Push elements onto one end of the list in order, as LPUSH and RPUSH do."""
        if self.packed and self._stays_packed(len(values), max(map(len, values))):
            index = 0 if left else self.size
            self._replace_packed(index, index, values[::-1] if left else values)
        # Single pushes are the common case for lists that a disk engine has not cached.
        elif len(values) == 1:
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
        """Pop up to `count` elements from one end of the list, and return them in the order popped."""
        if count >= self.size:
            values = self.values(0, self.size)
            self.clear()
            return values if left else values[::-1]
        values = self.values(0, count) if left else self.values(self.size - count, self.size)
        self._remove(values, left=left)
        return values if left else values[::-1]

    def _remove(self, values: list[bytes], *, left: bool) -> None:
        """Remove `values`, which are the list's first or last elements in list order."""
        start = 0 if left else self.size - len(values)
        if self.packed:
            self._replace_packed(start, start + len(values), [])
            return
        self.delete_many(self._names(start, start + len(values)), values)
        if left:
            self.head += len(values)

    def fill_new(self, values: list[bytes]) -> None:
        """Fill a new list with its elements.  The caller must save the list next."""
        if self.packed and self._stays_packed(len(values), max(map(len, values))):
            self._replace_packed(0, 0, values)
        else:
            self.fill(self._names(0, len(values)), values)

    def clear(self) -> None:
        """Mark the list as empty, so that `save` deletes the key.  Do not add elements before saving."""
        self.size = 0

    def trim(self, start: int, stop: int) -> None:
        """Remove all elements except those from `start` up to, but not including, `stop`."""
        if start == stop:
            self.clear()
        elif (count := self.size - (stop - start)) <= self.slice_size:
            self._remove(self.values(stop, self.size), left=False)
            self._remove(self.values(0, start), left=True)
        else:
            self.visit(count, at_once=False)
            ends = [self.names_between(0, start), self.names_between(stop, self.size)]
            self.delete_ranges(ends, count, self.size, lambda: [self.names_between(start, stop)])
            self.head += start

    # ---- the middle ----

    def replace(self, index: int, value: bytes) -> None:
        if self.packed and self._stays_packed(0, len(value)):
            self._replace_packed(index, index + 1, [value])
        else:
            self.put(_name(self.head + index), value)

    def insert(self, index: int, value: bytes) -> None:
        """Insert an element before the one at an index, or at the end."""
        if self.packed and self._stays_packed(1, len(value)):
            self._replace_packed(index, index, [value])
            return
        if index < self.size - index:
            self._shift(0, index, to=-1, backwards=False)
            self.head -= 1
        else:
            self._shift(index, self.size, to=self.size + 1, backwards=True)
        self.put_new(_name(self.head + index), value)

    def delete_equal(self, value: bytes, low: int, high: int, count: int) -> None:
        """Remove the `count` elements that equal `value` from index `low` to index `high`, which both do."""

        def kept(first: int, values: list[bytes]) -> list[bytes]:
            begin, end = max(0, low - first), max(0, high + 1 - first)
            return values[:begin] + [each for each in values[begin:end] if each != value] + values[end:]

        left = high + 1 < self.size - low
        start, stop = (0, high + 1) if left else (low, self.size)
        if self.packed:
            self._replace_packed(start, stop, kept(start, self.values(start, stop)))
        elif left:
            self._shift(start, stop, to=stop, backwards=True, kept=kept, removed=count)
            self.head += count
        else:
            self._shift(start, stop, to=start, backwards=False, kept=kept, removed=count)

    def _shift(
        self,
        start: int,
        stop: int,
        *,
        to: int,
        backwards: bool,
        kept: Callable[[int, list[bytes]], list[bytes]] = lambda _first, values: values,
        removed: int = 0,
    ) -> None:
        """Move the elements in [start, stop) so that they begin at index `to`, or end there if `backwards`.

        `kept` selects the elements of a slice that stay in the list, and drops `removed` of them in all.
        """
        is_sliced = stop - start > self.slice_size
        if is_sliced:
            self.budget.buffer((stop - start - removed) * self.loaded_bytes + removed * LOADED_MEMBER_BYTES)
        for first, old in self._read_slices(start, stop, backwards=backwards):
            new = kept(first, old)
            begin = to - len(new) if backwards else to
            self.delete_many(self._names(first, first + len(old)), old)
            self.put_new_many(self._names(begin, begin + len(new)), new)
            to = begin if backwards else begin + len(new)
            if is_sliced:
                self._keyspace.commit_members()

    # ---- packed ----

    def _stays_packed(self, added: int, longest: int) -> bool:
        """Return True if the new elements fit in the packed list.  Otherwise unpack it and return False."""
        if (
            self.size + added <= packed_elements_max(self._keyspace.settings)
            and longest <= PACKED_ELEMENT_BYTES_MAX
        ):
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
    """Return a key's list, or None if the key is missing.  Raises CommandError for the wrong type."""
    return Elements.find(ctx, key, LIST)


def open_list(ctx: Context, key: bytes) -> Elements:
    """Return a key's list, or a new list if the key is missing.  Raises CommandError for the wrong type."""
    return Elements.open_(ctx, key, LIST)


def _positions(record: bytes | None) -> range:
    assert record is not None
    header, head = collection_of(body_of(record))
    return range(int.from_bytes(head), int.from_bytes(head) + header.size)


def edits(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """Return the commands that apply a list's changes on a Redis replica, or None to resend the list."""
    old, new = _positions(change.old), _positions(change.new)
    kept = range(max(old.start, new.start), min(old.stop, new.stop))
    if not kept:
        return None
    elements = [(int.from_bytes(name), value) for name, value in members.items() if value is not None]
    bounds = [b"%d" % (kept.start - old.start), b"%d" % (kept.stop - old.stop - 1)]
    commands = change.commands(
        (b"LTRIM", bounds if kept != old else []),
        *((b"LSET", [b"%d" % (at - kept.start), value]) for at, value in elements if at in kept),
        (b"LPUSH", [value for at, value in reversed(elements) if at < kept.start]),
        (b"RPUSH", [value for at, value in elements if at >= kept.stop]),
    )
    if change.standby_semantics and len(commands) > SPLICE_COST:
        spliced = _spliced(ctx, change, members)
        if spliced and SPLICE_COST * len(spliced) < len(commands):
            return spliced
    return commands


def _spliced(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """Return insertions and removals that have the effect of moving many elements, or [] if none are found.

    LINSERT and LREM find their place by value, so a unique marker is put there first.
    """
    assert change.new is not None
    window = range(int.from_bytes(min(members)), int.from_bytes(max(members)) + 1)
    if len(window) > SPLICE_COST * len(members):
        return []
    names = [at.to_bytes(8) for at in window]
    values = ctx.keyspace.engine.members(ctx.slot, collection_id(change.new)).get_many(names)
    old = [each for each in map(change.old_members.get, names, values) if each is not None]
    new = [each for each in values if each is not None]
    marker = hashlib.sha256(b"".join([change.new, *old, *new])).digest()
    skipped, key = max(0, window.start - _positions(change.old).start), change.name
    commands: list[Words] = []
    for at, removed, inserted in splices(old, new):
        first = skipped + at
        if removed:
            commands += ([b"LSET", key, b"%d" % index, marker] for index in range(first, first + removed))
            commands += ([b"LINSERT", key, b"BEFORE", marker, each] for each in inserted)
            commands.append([b"LREM", key, b"%d" % removed, marker])
        elif at:
            commands.append([b"LSET", key, b"%d" % (first - 1), marker])
            commands += ([b"LINSERT", key, b"AFTER", marker, each] for each in reversed(inserted))
            commands.append([b"LSET", key, b"%d" % (first - 1), new[at - 1]])
        else:
            commands.append([b"LSET", key, b"%d" % first, marker])
            commands += ([b"LINSERT", key, b"BEFORE", marker, each] for each in inserted)
            commands.append([b"LSET", key, b"%d" % (first + len(inserted)), old[0]])
    return commands

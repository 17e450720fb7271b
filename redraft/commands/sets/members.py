"""The members of a set: packed as ascending integers or by insertion, or each with a hashed name.

The flags of a set that is not packed record the encoding that Redis 7.2 would use (OBJECT ENCODING).  It
changes when members are added, and almost never back.  Nothing here knows replies or options.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from redraft.accel.packed_search import ENTRIES_AT, NUMBER_BYTES, entry_rank, find_entry
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.commands.arguments import parse_integer
from redraft.commands.collections.collection import (
    NAME_HASH_BYTES,
    TOGETHER_MIN,
    Collection,
    deleted_members,
    hashed_name,
)
from redraft.commands.collections.packed import LENGTHS, may_pack, pack_strings, unpack_strings
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.storage.engine.value_record import PACKED_INTEGERS, PACKED_SET, SET, collection_of

INTSET: Final = 0
LISTPACK: Final = 1
HASHTABLE: Final = 2
_ENCODINGS: Final = (b"intset", b"listpack", b"hashtable")
_REBUILD_RATIO: Final = 5
"""Redis rebuilds a set if SPOP leaves less than a fifth of what it removes."""

_pack_integer: Final = struct.Struct(">q").pack


def encoding(body: bytes) -> bytes:
    """Return Redis's name for the encoding."""
    if body[0] == SET:
        return _ENCODINGS[collection_of(body)[0].flags]
    return b"intset" if body[0] == PACKED_INTEGERS else b"listpack"


class Members(Collection):
    """One set, from `find_set` or `open_set`; save it after a change."""

    __slots__ = ()

    def has(self, member: bytes) -> bool:
        """Whether the set has a member."""
        if self.packed:
            return self.has_packed(member)
        return self.members.get(hashed_name(member)) is not None

    def has_many(self, members: list[bytes]) -> list[bool]:
        """Whether the set has each of several members."""
        if self.packed:
            return self.has_many_packed(members)
        return [value is not None for value in self.members.get_many(list(map(hashed_name, members)))]

    def names(self) -> tuple[list[bytes], int]:
        """Return the names of all members, and where a member begins in its name."""
        if self.packed:
            return self.packed_columns(0, self.size)[0], 0
        return self.members.names(), NAME_HASH_BYTES

    def has_packed(self, member: bytes) -> bool:
        """See `Collection.has_packed`."""
        return self._entry_of(member) is not None

    def packed_columns(self, index: int, count: int) -> tuple[list[bytes], list[bytes]]:
        """See `Collection.packed_columns`."""
        if self.packed[0] == PACKED_SET:
            return unpack_strings(self.packed, index, count), [b""] * count
        numbers = struct.unpack_from(f">{count}q", self.packed, ENTRIES_AT + index * NUMBER_BYTES)
        return [b"%d" % number for number in numbers], [b""] * count

    def add(self, member: bytes) -> bool:
        """Add a member; return whether it is new."""
        if self.packed:
            if self.has_packed(member):
                return False
            if self._add_packed(member):
                return True
            self._convert(INTSET if self.packed[0] == PACKED_INTEGERS else LISTPACK)
        name = hashed_name(member)
        if self.members.get(name) is not None:
            return False
        self.put_new(name, b"")
        if self.flags != HASHTABLE:
            self.flags = _next_encoding(self._keyspace.settings, self.flags, member, self.size)
        return True

    def add_many(self, members: list[bytes]) -> int:
        """Add members; return how many are new.  As in Redis, their number alone may change the encoding."""
        settings = self._keyspace.settings
        if len(members) > settings.set_max_listpack_entries and (
            len(members) > settings.set_max_intset_entries or not self._is_intset(members[0])
        ):
            self._convert()
        if self.packed or len(members) < TOGETHER_MIN:
            return sum(map(self.add, members))
        names = list(dict.fromkeys(map(hashed_name, members)))
        held = self.members.get_many(names)
        new = [name for name, value in zip(names, held, strict=True) if value is None]
        for size, name in enumerate(new, self.size + 1):
            if self.flags == HASHTABLE:
                break
            self.flags = _next_encoding(self._keyspace.settings, self.flags, name[NAME_HASH_BYTES:], size)
        self.put_new_many(new, [b""] * len(new))
        return len(new)

    def remove_many(self, members: list[bytes]) -> int:
        """Remove members, which may be missing or repeated; return how many existed."""
        if not self.packed:
            return self.discard_many(list(map(hashed_name, members)))
        before = self.size
        for member in self.candidates(members):
            if (entry := self._entry_of(member)) is not None:
                self.splice(*entry, b"", -1)
        return before - self.size

    def remove_popped(self, members: list[bytes]) -> None:
        """Remove distinct members that SPOP has chosen."""
        self.remove_many(members)
        if self.flags == HASHTABLE and self.size * _REBUILD_RATIO <= len(members):
            self.flags = _encoding_of(self._keyspace.settings, self.members.names())

    def fill_new(self, names: Sequence[bytes]) -> None:
        """Store all members of a new set, by distinct hashed names; the next step must be to save it."""
        flags = _encoding_of(self._keyspace.settings, names)
        if (
            not self.packed
            or flags == HASHTABLE
            or not may_pack(len(names), max(map(len, names), default=0) - NAME_HASH_BYTES)
        ):
            self._convert(flags)
            self.fill(names, [b""] * len(names))
            return
        members = [name[NAME_HASH_BYTES:] for name in names]
        if flags == INTSET:
            self.pack(PACKED_INTEGERS, len(names), b"".join(map(_pack_integer, sorted(map(int, members)))))
        else:
            self.pack(PACKED_SET, len(names), pack_strings(members))

    def _is_intset(self, first: bytes) -> bool:
        """Whether the set is encoded as integers; a new one is if its first member is an integer."""
        if not self.size:
            return parse_integer(first) is not None
        return self.packed[0] == PACKED_INTEGERS if self.packed else self.flags == INTSET

    def _entry_of(self, member: bytes) -> tuple[int, int] | None:
        """Return where a member begins and ends in the packed body, or None."""
        body = self.packed
        if body[0] == PACKED_SET:
            at = find_entry(body, member)
            return (at, at + 1 + len(member)) if at else None
        number = parse_integer(member)
        if number is None:
            return None
        entry = _pack_integer(number)
        at = ENTRIES_AT + entry_rank(body, entry) * NUMBER_BYTES
        return (at, at + NUMBER_BYTES) if body.startswith(entry, at) else None

    def _add_packed(self, member: bytes) -> bool:
        """Add a new member if the set can stay packed; return whether it can."""
        body = self.packed
        before = INTSET if body[0] == PACKED_INTEGERS else LISTPACK
        after = _next_encoding(self._keyspace.settings, before, member, self.size + 1)
        if after == HASHTABLE or not may_pack(self.size + 1, len(member)):
            return False
        if after == INTSET:
            entry = _pack_integer(int(member))
            at = ENTRIES_AT + entry_rank(body, entry) * NUMBER_BYTES
            self.splice(at, at, entry, 1)
        elif before == INTSET:
            self.pack(PACKED_SET, self.size + 1, pack_strings([*self.names()[0], member]))
        else:
            self.splice(len(body), len(body), LENGTHS[len(member)] + member, 1)
        return True

    def _convert(self, flags: int = HASHTABLE) -> None:
        """Unpack the set, by default with the encoding of large ones."""
        self.flags = flags
        if self.packed:
            members, values = self.packed_columns(0, self.size)
            self.unpack(list(map(hashed_name, members)), values)


def find_set(ctx: Context, key: bytes) -> Members | None:
    """Return a key's set, None without the key; raises CommandError for another type."""
    return Members.find(ctx, key, SET)


def open_set(ctx: Context, key: bytes) -> Members:
    """Return a key's set, a new one without the key; raises CommandError for another type."""
    return Members.open_(ctx, key, SET)


def store_set(ctx: Context, key: bytes, names: Sequence[bytes]) -> None:
    """Replace a key's value by a set of distinct members, given by hashed names."""
    members = Members.new(ctx, key, SET)
    members.fill_new(names)
    members.save()


def as_added(names: list[bytes]) -> list[bytes]:
    """Return hashed names in the order of a small set to which they were added: it sorts leading integers."""
    if len(names) > DEFAULT_SETTINGS.set_max_intset_entries:
        return names
    integers = list(takewhile(lambda name: parse_integer(name[NAME_HASH_BYTES:]) is not None, names))
    return sorted(integers, key=lambda name: int(name[NAME_HASH_BYTES:])) + names[len(integers) :]


def _next_encoding(settings: EntrySettings, before: int, member: bytes, size: int) -> int:
    """Return the encoding after a member was added to a small set, which now has `size` members."""
    if before == INTSET and parse_integer(member) is not None:
        return INTSET if size <= settings.set_max_intset_entries else HASHTABLE
    return (
        LISTPACK
        if size <= settings.set_max_listpack_entries and len(member) <= settings.set_max_listpack_value
        else HASHTABLE
    )


def _encoding_of(settings: EntrySettings, names: Sequence[bytes]) -> int:
    """Return the encoding that a new set has after these members were added, given by hashed names."""
    result = INTSET
    for size, name in enumerate(names, 1):
        result = _next_encoding(settings, result, name[NAME_HASH_BYTES:], size)
        if result == HASHTABLE:
            break
    return result


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """See `DataType.edits`."""
    added = [name[NAME_HASH_BYTES:] for name, value in members.items() if value is not None]
    return change.commands((b"SADD", added), (b"SREM", deleted_members(members)))

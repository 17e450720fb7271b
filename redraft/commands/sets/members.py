"""Stores the members of a set.

A small set is packed into its key's record, as sorted integers or as strings in insertion order.  A larger
set stores each member under a hashed name, and its flags record the OBJECT ENCODING that Redis 7.2 would
report.  That encoding changes as members are added, and almost never changes back.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import takewhile
from typing import Final

from redraft.accel.packed_search import ENTRIES_AT, NUMBER_BYTES, entry_rank, find_entry
from redraft.accel.words import hashed_names
from redraft.base.apply_format import TOGETHER_MIN, Format
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.commands.arguments import parse_integer
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection, deleted_members, hashed_name
from redraft.commands.collections.packed import LENGTHS, may_pack, pack_strings, unpack_strings
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.storage.engine.value_record import PACKED_INTEGERS, PACKED_SET, SET, collection_of

INTSET: Final[Format] = 0
LISTPACK: Final[Format] = 1
HASHTABLE: Final[Format] = 2
_ENCODINGS: Final = (b"intset", b"listpack", b"hashtable")
_REBUILD_RATIO: Final[Format] = 5
"""Redis rebuilds a set if SPOP leaves less than a fifth of what it removes."""

_pack_integer: Final = struct.Struct(">q").pack


def encoding(body: bytes) -> bytes:
    """Return the OBJECT ENCODING that Redis would report for a set."""
    if body[0] == SET:
        return _ENCODINGS[collection_of(body)[0].flags]
    return b"intset" if body[0] == PACKED_INTEGERS else b"listpack"


class Members(Collection):
    """A set, as returned by `find_set` or `open_set`.  Call `save` after changing it."""

    __slots__ = ()

    def has(self, member: bytes) -> bool:
        if self.packed:
            return self.has_packed(member)
        return self.members.get(hashed_name(member)) is not None

    def has_many(self, members: list[bytes]) -> list[bool]:
        """Return, for each of the members, whether the set contains it."""
        if self.packed:
            return self.has_many_packed(members)
        return [value is not None for value in self.members.get_many(hashed_names(members))]

    def names(self) -> tuple[list[bytes], int]:
        """Return the stored names of all members, and the length of their hash prefix."""
        if self.packed:
            return self.packed_names(), 0
        return self.members.names(), NAME_HASH_BYTES

    def has_packed(self, member: bytes) -> bool:
        return self._entry_of(member) is not None

    def packed_columns(self, index: int, count: int) -> tuple[list[bytes], list[bytes]]:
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
        """Add members and return how many are new.

        As in Redis, a long argument list alone can change the encoding.
        """
        settings = self._keyspace.settings
        if len(members) > settings.set_max_listpack_entries and (
            len(members) > settings.set_max_intset_entries or not self._is_intset(members[0])
        ):
            self._convert()
        if self.packed or len(members) < TOGETHER_MIN:
            return sum(map(self.add, members))
        new = self.add_names(hashed_names(members))
        for size, name in enumerate(new, self.size - len(new) + 1):
            if self.flags == HASHTABLE:
                break
            self.flags = _next_encoding(self._keyspace.settings, self.flags, name[NAME_HASH_BYTES:], size)
        return len(new)

    def remove_many(self, members: list[bytes]) -> int:
        """Remove members, which may be missing or repeated; return how many existed."""
        if not self.packed:
            return self.discard_many(hashed_names(members))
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
        """Fill a new set from distinct hash-prefixed member names.  The caller must save it next."""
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
        """Return whether the set is an intset, or for an empty set, whether `first` would make it one."""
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
        """Add a new member to the packed set, or return False if the set must be unpacked first."""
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
        """Unpack the set if necessary, and record `flags` as its reported encoding."""
        self.flags = flags
        if self.packed:
            members, values = self.packed_columns(0, self.size)
            self.unpack(hashed_names(members), values)


def find_set(ctx: Context, key: bytes) -> Members | None:
    """Return a key's set, or None if the key is missing.  Raises CommandError for the wrong type."""
    return Members.find(ctx, key, SET)


def open_set(ctx: Context, key: bytes) -> Members:
    """Return a key's set, or a new set if the key is missing.  Raises CommandError for the wrong type."""
    return Members.open_(ctx, key, SET)


def store_set(ctx: Context, key: bytes, names: Sequence[bytes]) -> None:
    """Replace a key's value with a set, given distinct hash-prefixed member names."""
    members = Members.new(ctx, key, SET)
    members.fill_new(names)
    members.save()


def in_small_set_order(names: list[bytes]) -> list[bytes]:
    """Order members as Redis would after adding them to a new small set, which sorts leading integers."""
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
    """Return the encoding that Redis would use after adding these members to a new set."""
    result = INTSET
    for size, name in enumerate(names, 1):
        result = _next_encoding(settings, result, name[NAME_HASH_BYTES:], size)
        if result == HASHTABLE:
            break
    return result


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """Return the SADD and SREM commands that apply a set's changes on a Redis replica."""
    added = [name[NAME_HASH_BYTES:] for name, value in members.items() if value is not None]
    return change.commands((b"SADD", added), (b"SREM", deleted_members(members)))

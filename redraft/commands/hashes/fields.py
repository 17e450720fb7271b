"""Stores the fields of a hash.

A small hash is packed into its key's record in insertion order.  A larger hash stores each field as a member
with a hashed name.  The flag `LARGE` records that Redis would have permanently converted the hash from its
compact encoding.  A hash with expiring fields is opened as the subclass in `expiring_fields`.
"""

from __future__ import annotations

from itertools import chain
from typing import Final, cast

from redraft.accel.packed_search import find_entry
from redraft.accel.words import hashed_names
from redraft.base.apply_format import TOGETHER_MIN, Format
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection, deleted_members, hashed_name
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.collections.packed import LENGTHS, may_pack, pack_strings, string_at, unpack_strings
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import (
    BODY_AT,
    EXPIRING_HASH,
    EXPIRING_HASHES,
    HASH,
    PACKED_HASH,
    body_of,
    collection_id,
    collection_of,
    has_expiring_fields,
)
from redraft.storage.keyspace.keyspace import Keyspace

LARGE: Final[Format] = 1


def encoding(body: bytes) -> bytes:
    """Return the OBJECT ENCODING that Redis would report for a hash."""
    if body[0] in {HASH, EXPIRING_HASH} and collection_of(body)[0].flags & LARGE:
        return b"hashtable"
    return b"listpackex" if body[0] in EXPIRING_HASHES else b"listpack"


class Fields(Collection):
    """A hash, as returned by `find_hash` or `open_hash`.  Call `save` after changing it."""

    __slots__ = ()

    @property
    def hidden(self) -> Bounds | None:
        """The range of the expiry index that lists expired but undeleted fields, or None."""
        return None

    @property
    def next_deadline_ms(self) -> int | None:
        """The earliest expiry time of any field as of the last save, or None."""
        return None

    def count_hidden(self, _limit: int, /) -> tuple[int, bool]:
        """Return a lower bound on the number of expired but undeleted fields, and whether it is exact."""
        return 0, True

    def deadlines(self, fields: list[bytes]) -> list[int | None]:
        """Return the expiry time of each existing field, or None if the field does not expire."""
        return [None] * len(fields)

    def reader(self, ctx: Context, *, with_values: bool = True) -> MemberReader:
        """Return a reader that reads all fields of the hash in slices."""
        return MemberReader(ctx, self._key, self, (b"", self.end), with_values=with_values)

    def get(self, field: bytes) -> bytes | None:
        if self.packed:
            return _packed_value(self.packed, field)
        return self.members.get(hashed_name(field))

    def get_many(self, fields: list[bytes]) -> list[bytes | None]:
        if self.packed and self.is_cheaper_to_decode(len(fields)):
            return list(map(dict(zip(*self.packed_columns(0, self.size), strict=True)).get, fields))
        if self.packed:
            return list(map(self.get, fields))
        return self.members.get_many(hashed_names(fields))

    def columns(self) -> tuple[list[bytes], list[bytes], int]:
        """Return all stored field names, their values, and the length of the names' hash prefix."""
        if self.packed:
            return *self.packed_columns(0, self.size), 0
        return *self.members.columns(b"", self.end), NAME_HASH_BYTES

    def names(self) -> tuple[list[bytes], int]:
        """Return all stored field names and the length of their hash prefix."""
        if self.packed or self.hidden:
            return self.columns()[::2]
        return self.members.names(b"", self.end), NAME_HASH_BYTES

    def packed_columns(self, index: int, count: int) -> tuple[list[bytes], list[bytes]]:
        strings = unpack_strings(self.packed, index, 2 * count)
        return strings[::2], strings[1::2]

    def update(self, field: bytes, value: bytes) -> bool:
        """Set a field, keeping its expiry time, and return whether the field is new."""
        longest = max(len(value), len(field))
        if body := self.packed:
            if (at := find_entry(body, field)) and self._stays_packed(self.size, longest):
                at += 1 + len(field)
                self.splice(at, at + 1 + body[at], LENGTHS[len(value)] + value, 0)
                return False
            if not at and self._stays_packed(self.size + 1, longest):
                self.splice(len(body), len(body), pack_strings((field, value)), 1)
                return True
            self._convert()
        is_new = self.put(hashed_name(field), value) is None
        if not self._is_compact(self.size, longest):
            self.flags |= LARGE
        return is_new

    def set_many(self, fields: list[bytes], values: list[bytes]) -> int:
        """Set fields in order, clearing their expiry times, and return how many are new."""
        before = self.size
        if len(fields) < TOGETHER_MIN and before:
            return sum(map(self.update, fields, values))
        longest = max(map(len, chain(fields, values)))
        if self.packed:
            merged = dict(zip(*self.packed_columns(0, before), strict=True))
            merged.update(zip(fields, values, strict=True))
            if self._stays_packed(len(merged), longest):
                self.pack(PACKED_HASH, len(merged), pack_strings(chain.from_iterable(merged.items())))
                return self.size - before
            self._convert()
        self.put_many(dict(zip(hashed_names(fields), values, strict=True)))
        if not self._is_compact(self.size, longest):
            self.flags |= LARGE
        return self.size - before

    def remove_many(self, fields: list[bytes]) -> int:
        """Remove fields, which may be missing or repeated; return how many existed."""
        if not self.packed:
            return self.discard_many(hashed_names(fields))
        before = self.size
        for field in self.candidates(fields):
            if at := find_entry(self.packed, field):
                value_at = at + 1 + len(field)
                self.splice(at, value_at + 1 + self.packed[value_at], b"", -1)
        return before - self.size

    def _is_compact(self, size: int, longest: int) -> bool:
        settings = self._keyspace.settings
        return size <= settings.hash_max_listpack_entries and longest <= settings.hash_max_listpack_value

    def _stays_packed(self, size: int, longest: int) -> bool:
        return self._is_compact(size, longest) and may_pack(size, longest)

    def _convert(self) -> None:
        fields, values = self.packed_columns(0, self.size)
        self.unpack(hashed_names(fields), values)


def find_hash(ctx: Context, key: bytes) -> Fields | None:
    """Return a key's hash, or None if the key is missing.  Raises CommandError for the wrong type."""
    return Fields.find(ctx, key, HASH)


def open_hash(ctx: Context, key: bytes) -> Fields:
    """Return a key's hash, or a new hash if the key is missing.  Raises CommandError for the wrong type."""
    return Fields.open_(ctx, key, HASH)


def field_of(keyspace: Keyspace, slot: int, record: bytes, field: bytes) -> bytes | None:
    """Return the value of a field, given the record of a hash."""
    if has_expiring_fields(record):
        return cast("Fields", Fields.variants[record[BODY_AT]](keyspace, slot, b"", HASH, record)).get(field)
    if number := collection_id(record):
        return keyspace.engine.members(slot, number).get(hashed_name(field))
    return _packed_value(body_of(record), field)


def _packed_value(body: bytes, field: bytes) -> bytes | None:
    at = find_entry(body, field)
    return string_at(body, at + 1 + len(field)) if at else None


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """Return the HSET and HDEL commands that apply a hash's changes on a Redis replica."""
    pairs = ((name[NAME_HASH_BYTES:], value) for name, value in members.items() if value is not None)
    return change.commands((b"HSET", [*chain.from_iterable(pairs)]), (b"HDEL", deleted_members(members)))

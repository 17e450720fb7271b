"""Stores a sorted set as a collection with a member index and a score index.

    "m" hash member            -> the score, as a double
    "s" sortable-score member  -> nothing, or "-" for a score of -0

Every member is in both indexes, with the same score, so `size` is twice `member_count`.  Entries of the score
index are called *rows*.  The flag `LARGE` records that Redis would have permanently converted the set from
its compact encoding, which cannot represent -0.

A packed sorted set has no indexes, and its `size` is its member count.  Its methods still accept bounds and
return rows in the format of the score index.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import compress
from operator import not_
from typing import Final

from redraft.accel.packed_search import ENTRIES_AT, entry_offset, entry_rank, find_entry
from redraft.accel.words import hashed_names, pack_scores, score_rows, scores_in, split_packed
from redraft.base.apply_format import Format, Local
from redraft.commands.collections.collection import (
    NAME_HASH_BYTES,
    Collection,
    deleted_members,
    hashed_name,
)
from redraft.commands.collections.packed import LENGTHS, may_pack
from redraft.commands.command import Executed, Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.commands.sorted_sets.scores import (
    SCORE_BYTES,
    from_sortable,
    pack,
    sortable,
    unpack,
    unpack_many,
)
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import PACKED_ZSET, ZSET, collection_of

MEMBER_PREFIX: Final = b"m"
SCORE_PREFIX: Final = b"s"
ALL_ROWS: Final[Bounds] = (SCORE_PREFIX, None)
MEMBER_AT: Final[Format] = len(SCORE_PREFIX) + SCORE_BYTES
"""The offset of the member in a score index key."""

LARGE: Final[Format] = 1

_ENTRY_BYTES: Final[Format] = SCORE_BYTES + 1
"""The length of a packed entry without its member."""
_NEGATIVE_ZERO: Final = pack(-0.0)
NEGATIVE_ZERO_TEXT: Final = b"%r" % -0.0
_NEGATIVE_ZERO_FORMS: Final = re.compile(rb"-(0x)?[0.]+([ep].*)?", re.IGNORECASE)
_LONG_MEMBER_BYTES: Final[Local] = 4097
_LONG_MEMBER: Final = b"\0redraft ends the compact encoding".ljust(_LONG_MEMBER_BYTES)
"""A member that exceeds any usual `zset-max-listpack-value`.  A set that has held it can hold -0."""

Rows = tuple[list[bytes], list[bytes]]
"""Entries of a sorted set's score index, as parallel lists of keys and values."""


def encoding(body: bytes) -> bytes:
    """Return the OBJECT ENCODING that Redis would report for a sorted set."""
    return b"skiplist" if body[0] == ZSET and collection_of(body)[0].flags & LARGE else b"listpack"


def members_of(rows: Rows) -> list[bytes]:
    """Extract the members from score index entries."""
    return [name[MEMBER_AT:] for name in rows[0]]


def names_of(rows: Rows) -> list[bytes]:
    """Return the member index keys that belong to score index entries."""
    return hashed_names(rows[0], MEMBER_PREFIX, MEMBER_AT)


def scores_of(rows: Rows) -> Sequence[float]:
    """Extract the scores from score index entries."""
    names, values = rows
    scores = scores_in(names)
    if not any(values):
        return scores
    return [-0.0 if value else score for score, value in zip(scores, values, strict=True)]


class SortedSet(Collection):
    """A sorted set, as returned by this module's `find` or `open_`.  Call `save` after changing it."""

    __slots__ = ()

    prefix = MEMBER_PREFIX
    end = SCORE_PREFIX
    name_at = len(MEMBER_PREFIX) + NAME_HASH_BYTES
    is_indexed = True

    @property
    def member_count(self) -> int:
        return self.size if self.packed else self.size >> 1

    def score(self, member: bytes) -> float | None:
        """Return a member's score, None if it is not a member."""
        if self.packed:
            at = find_entry(self.packed, member)
            return from_sortable(self.packed, at) if at else None
        encoded = self.members.get(MEMBER_PREFIX + hashed_name(member))
        return unpack(encoded) if encoded is not None else None

    def scores(self, members: Iterable[bytes]) -> list[float | None]:
        """Return the score of each member, or None if it is not in the set."""
        return self.scores_of(member_names(members))

    def scores_of(self, names: list[bytes]) -> list[float | None]:
        """Return the score for each member index key, or None if it is not in the set."""
        if self.packed and self.is_cheaper_to_decode(len(names)):
            return list(map(dict(zip(*self.all_scores(), strict=True)).get, names))
        if self.packed:
            return [self.score(name[self.name_at :]) for name in names]
        found = self.members.get_many(names)
        scores = iter(unpack_many(list(filter(None, found))))
        return [None if encoded is None else next(scores) for encoded in found]

    def all_scores(self) -> tuple[list[bytes], Sequence[float]]:
        """Return all keys of the member index, and the corresponding scores."""
        if self.packed:
            rows = self._packed_rows(0, self.size)
            return names_of(rows), scores_of(rows)
        names, encoded = self.members.columns(self.prefix, self.end)
        return names, unpack_many(encoded)

    def set_score(self, member: bytes, score: float, old: float | None) -> None:
        """Set a member's score, which must not be NaN.  `old` is its current score, or None if it is new."""
        if old is None and not self.is_compact(self.member_count + 1, len(member)):
            self.convert()
        elif old is None and not may_pack(self.member_count + 1, len(member)):
            self.convert(0)
        if self.packed:
            self._remove_packed(member)
            at = entry_offset(self.packed, entry_rank(self.packed, sortable(score) + member))
            self.splice(at, at, _entry(sortable(score), member), 1)
            return
        name = MEMBER_PREFIX + hashed_name(member)
        encoded = pack(score if self.flags & LARGE else score + 0.0)  # The sum turns -0 into 0.
        if old is None:
            self.put_new(name, encoded)
        else:
            self.delete(SCORE_PREFIX + sortable(old) + member)
            self.put_known(name, encoded, pack(old))
        self.put_new(SCORE_PREFIX + sortable(score) + member, b"-" if encoded == _NEGATIVE_ZERO else b"")

    def _remove_packed(self, member: bytes) -> bool:
        if at := find_entry(self.packed, member):
            self.splice(at, at + _ENTRY_BYTES + len(member), b"", -1)
        return at != 0

    def set_scores(self, names: list[bytes], scores: list[float], old: list[float | None]) -> None:
        """Do what `set_score` does, for distinct member index keys of a set that has the flag `LARGE`."""
        assert self.flags & LARGE
        encoded, is_known = pack_scores(scores), [score is not None for score in old]
        known = list(compress(names, is_known))
        before = pack_scores([each for each in old if each is not None])
        self.delete_many(*score_rows(known, before, self.name_at))
        self.put_known_many(known, list(compress(encoded, is_known)), before)
        is_new = list(map(not_, is_known))
        self.put_new_many(list(compress(names, is_new)), list(compress(encoded, is_new)))
        self.put_new_many(*score_rows(names, encoded, self.name_at))

    def remove_many(self, members: list[bytes]) -> int:
        """Remove members, which may be missing or repeated; return how many existed."""
        if self.packed:
            return sum(map(self._remove_packed, self.candidates(members)))
        names, encoded = self.take_many(member_names(members))
        self.delete_many(*score_rows(names, encoded, self.name_at))
        return len(names)

    def remove_rows(self, rows: Rows) -> None:
        """Remove the members in a contiguous range of the score index, and save the set."""
        names = rows[0]
        if len(names) == self.member_count:
            self.delete_key()
        elif names and self.packed:
            at = find_entry(self.packed, min(names[0], names[-1])[MEMBER_AT:])
            length = sum(map(len, names)) + len(names) * (_ENTRY_BYTES - MEMBER_AT)
            self.splice(at, at + length, b"", -len(names))
            self.save()
        elif names:
            self.delete_many(*self.indexed(rows))
            self.save()

    def remove_long_range(self, bounds: Bounds, offset: int, count: int) -> None:
        """Remove `count` members of the score index without loading them, and save the set.

        They are all members within `bounds`, or those from the rank `offset` on if that is the whole index.
        """
        self.visit(count, at_once=False)
        if count == (total := self.member_count):
            self.delete_key()
            return
        low = self.name_at_rank(bounds, offset, total) if offset else bounds[0]

        def rest() -> list[Bounds]:
            ends_early = bounds == ALL_ROWS and offset + count < total
            return _outside(
                low, self.name_at_rank(bounds, offset + count, total) if ends_early else bounds[1]
            )

        self.delete_ranges([(low, bounds[1])], count, total, rest)
        self.save()

    @staticmethod
    def indexed(columns: Rows) -> Rows:
        names, values = columns
        return names + names_of(columns), values + pack_scores(scores_of(columns))

    def rows(self, first: int, count: int, *, reverse: bool = False) -> Rows:
        """Return up to `count` score index entries, starting at rank `first`."""
        return self.rows_between(
            SCORE_PREFIX, None, offset=first, limit=min(count, self.member_count), reverse=reverse
        )

    def rows_between(
        self,
        low: bytes,
        high: bytes | None,
        *,
        offset: int = 0,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Rows:
        """Return the score index entries in [low, high), with options as in `MemberMap.range`."""
        if self.packed:
            first, end = self._packed_ranks(low, high)
            count = max(0, end - first - offset)
            count = count if limit is None else min(count, limit)
            self.visit(count)
            names, values = self._packed_rows(end - offset - count if reverse else first + offset, count)
            return names[::-1] if reverse else names, values
        if limit and (low, high) == ALL_ROWS and 0 <= (behind := self.member_count - offset - limit) < offset:
            # A disk engine reads the members that it skips, so start at the nearer end.
            names, values = self.rows_between(low, high, offset=behind, limit=limit, reverse=not reverse)
            return names[::-1], values[::-1]
        rows = self.members.columns(low, high, offset=offset, limit=self.affordable(limit), reverse=reverse)
        self.visit(len(rows[0]))
        return rows

    def count_between(self, low: bytes, high: bytes | None) -> int:
        """Count the score index entries in [low, high)."""
        if self.packed:
            first, end = self._packed_ranks(low, high)
            return max(0, end - first)
        return self.count_among((low, high), _outside(low, high), self.member_count)

    # ---- packed ----

    def is_compact(self, members: int, longest: int) -> bool:
        """Return whether the listpack limits allow this member count and this longest member."""
        settings = self._keyspace.settings
        return members <= settings.zset_max_listpack_entries and longest <= settings.zset_max_listpack_value

    def convert(self, flags: int = LARGE) -> None:
        """Unpack the sorted set if necessary, and add `flags`, which by default mark it as a skiplist."""
        self.flags |= flags
        if self.packed:
            names, values = rows = self._packed_rows(0, self.size)
            self.unpack(names_of(rows) + names, pack_scores(scores_of(rows)) + values)

    def packed_columns(self, index: int, count: int) -> tuple[list[bytes], list[bytes]]:
        rows = self._packed_rows(index, count)
        return members_of(rows), pack_scores(scores_of(rows))

    def packed_names(self) -> list[bytes]:
        return members_of(self._packed_rows(0, self.size))

    def _packed_ranks(self, low: bytes, high: bytes | None) -> tuple[int, int]:
        first = entry_rank(self.packed, low[len(SCORE_PREFIX) :]) if low != SCORE_PREFIX else 0
        return first, entry_rank(self.packed, high[len(SCORE_PREFIX) :]) if high is not None else self.size

    def _packed_rows(self, index: int, count: int) -> Rows:
        at = entry_offset(self.packed, index) if index and count else ENTRIES_AT
        return split_packed(self.packed, at, count, SCORE_BYTES, SCORE_PREFIX), [b""] * count


def _outside(low: bytes, high: bytes | None) -> list[Bounds]:
    """Return the ranges of the score index before and after [low, high)."""
    return [(SCORE_PREFIX, low)] if high is None else [(SCORE_PREFIX, low), (high, None)]


def _entry(score: bytes, member: bytes) -> bytes:
    """Build an entry of a packed sorted set from an encoded score and a member."""
    return score + LENGTHS[len(member)] + member


def names_before(member: bytes, score: float, *, reverse: bool) -> tuple[bytes, bytes | None]:
    """Return the range of the score index that precedes a member, whose size is the member's rank."""
    name = SCORE_PREFIX + sortable(score) + member
    return (name + b"\0", None) if reverse else (SCORE_PREFIX, name)


def find(ctx: Context, key: bytes) -> SortedSet | None:
    """Return a key's sorted set, or None if the key is missing.  Raises CommandError for the wrong type."""
    return SortedSet.find(ctx, key, ZSET)


def open_(ctx: Context, key: bytes) -> SortedSet:
    """Return a key's sorted set, or a new one if it is missing.  Raises CommandError for the wrong type."""
    return SortedSet.open_(ctx, key, ZSET)


def member_names(members: Iterable[bytes]) -> list[bytes]:
    """Return each member's key in the member index of a sorted set."""
    return hashed_names(members, MEMBER_PREFIX)


def store(ctx: Context, key: bytes, names: Sequence[bytes], scores: Sequence[float]) -> None:
    """Replace a key's value with a sorted set, given distinct member index keys and their scores."""
    zset = SortedSet.new(ctx, key, ZSET)
    if not names:
        zset.save()
        return
    longest = max(map(len, names)) - SortedSet.name_at
    if not zset.is_compact(len(names), longest):
        zset.convert()
    elif not may_pack(len(names), longest):
        zset.convert(0)
    encoded = pack_scores(scores)
    if not zset.flags & LARGE and _NEGATIVE_ZERO in encoded:
        encoded = pack_scores([score + 0.0 for score in scores])  # The sum turns -0 into 0.
    in_order, values = score_rows(names, encoded, SortedSet.name_at)
    if zset.packed:
        entries = [_entry(name[len(SCORE_PREFIX) : MEMBER_AT], name[MEMBER_AT:]) for name in in_order]
        zset.pack(PACKED_ZSET, len(entries), b"".join(entries))
    else:
        zset.fill([*names, *in_order], encoded + values)
    zset.save()


def store_copy(ctx: Context, key: bytes, source: SortedSet) -> None:
    """Replace a key's value by a copy of a sorted set."""
    # The copy may qualify for the compact encoding even if the source has lost it.
    if source.packed or source.is_compact(source.member_count, 0):
        store(ctx, key, *source.all_scores())
        return
    zset = SortedSet.new(ctx, key, ZSET)
    zset.convert()
    zset.fill_from(source)
    zset.save()


def additions(key: bytes, arguments: Words) -> list[Words]:
    """Return the commands that add (score, member) arguments to a sorted set, and keep each score of -0."""
    if NEGATIVE_ZERO_TEXT not in arguments[::2]:
        return [[b"ZADD", key, *arguments]] if arguments else []
    return [[b"ZADD", key, b"0", _LONG_MEMBER, *arguments], [b"ZREM", key, _LONG_MEMBER]]


def may_add_negative_zero(words: Words) -> bool:
    """Return whether a ZADD or ZINCRBY has an argument that reads as -0."""
    return any(map(_NEGATIVE_ZERO_FORMS.fullmatch, words[2:]))


def unless_negative_zero(done: Executed) -> Words | None:
    """Return a ZADD or ZINCRBY unchanged, unless it may store -0, which a compact copy would turn into 0."""
    return None if may_add_negative_zero(done.words) else done.words


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """Return the ZADD and ZREM commands that apply a sorted set's changes on a Redis replica."""
    at = len(MEMBER_PREFIX) + NAME_HASH_BYTES
    scores = {name: value for name, value in members.items() if name.startswith(MEMBER_PREFIX)}
    arguments: Words = []
    for name, value in scores.items():
        if value is not None:
            if (old := change.old_members[name]) is not None and unpack(old) == unpack(value):
                arguments += (b"1", name[at:])  # ZADD ignores a change between 0 and -0.
            arguments += (b"%r" % unpack(value), name[at:])
    return additions(change.name, arguments) + change.commands((b"ZREM", deleted_members(scores, at)))

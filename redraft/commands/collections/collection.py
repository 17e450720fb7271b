"""The base class of collections, which map member names to values under one key.

A command opens a collection, reads and writes members, and saves it once.  After a change, the command must
either save or fail.  Saving an empty collection deletes its key.  Every write is recorded in the keyspace's
journal, so that it can be undone.  Only a command that works in slices gives that up, to bound its memory.

A small hash, list, set or sorted set is *packed*: all its members are in the body of the key's record, and
the methods that access members by name do not apply.  The subclass edits the body with `splice` and `pack`,
and calls `unpack` when it outgrows a limit.  From then on, the engine stores each member separately and the
record only counts them.  A collection never becomes packed again.

Each data type chooses how to name its members.  A *hashed name* begins with the member's hash, which defines
the order of SSCAN, HSCAN and ZSCAN.
"""

from __future__ import annotations

import struct
from binascii import crc32
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import compress
from typing import ClassVar, Final, Self, cast

from redraft.accel.packed_search import ENTRIES_AT, find_entry
from redraft.base.apply_format import (
    COPIED_REST_RATIO,
    LOADED_MEMBER_BYTES,
    LONG_READ_BYTES,
    LONG_READ_MEMBERS,
    MEMBER_BYTES,
    TOGETHER_MIN,
    WRITE_SLICE_BYTES,
    Format,
    Local,
)
from redraft.base.resp import CommandError
from redraft.commands.collections.packed import EMPTY_BODIES
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers
from redraft.commands.errors import WRONG_TYPE
from redraft.commands.gates import PACKED_COLLECTIONS
from redraft.storage.engine.interface import UNLIMITED, Bounds, MemberMap, differing
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.engine.value_record import (
    HEADER_BYTES,
    PACKED_TYPES,
    body_of,
    collection_size,
    memory_bytes,
    pack_header,
    packed_header,
    unpack_header,
    with_body_of,
)
from redraft.storage.keyspace import renaming
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.keyspace import Keyspace

NAME_HASH_BYTES: Final[Format] = 4
"""The length of the hash that is prefixed to a member's stored name."""


DECODED_PER_SEARCH: Final[Local] = 4
"""One search of a packed collection costs about as much as decoding this many members."""
SEARCHES_PER_DECODING: Final[Local] = 4
"""The fixed cost of decoding a packed collection, measured in searches."""
COUNTED_RATIO: Final[Local] = 4
"""The number of members that `count_among` reads inside a range for each one outside."""

Columns = tuple[list[bytes], list[bytes]]
"""The names of some members, and their values."""

_pack_hash: Final = struct.Struct(">I").pack


def hashed_name(name: bytes) -> bytes:
    """Return the name prefixed with its CRC-32, so that the order is the same on every engine."""
    return _pack_hash(crc32(name)) + name


def deleted_members(members: ChangedMembers, name_at: int = NAME_HASH_BYTES) -> list[bytes]:
    """Return the deleted members among the changed ones, without the hash prefix of their stored names."""
    return [name[name_at:] for name, value in members.items() if value is None]


def is_long(count: int, size: int) -> bool:
    """Return whether `count` members with `size` bytes in all are too much to read in one turn."""
    return count > LONG_READ_MEMBERS or size > LONG_READ_BYTES


def slice_size_of(record: bytes) -> int:
    """Return how many average members of a collection fit in WRITE_SLICE_BYTES once they are loaded."""
    count, size = collection_size(record)
    return max(1, WRITE_SLICE_BYTES // (LOADED_MEMBER_BYTES + 2 * (size // (count or 1))))


class Collection:
    """The members of one key.  Create instances with `find`, `open_` or `new`."""

    __slots__ = (
        "_bytes",
        "_id",
        "_journal",
        "_key",
        "_keyspace",
        "_letter",
        "_record",
        "_slot",
        "extra",
        "flags",
        "members",
        "packed",
        "size",
    )  # fmt: skip

    prefix: ClassVar[bytes] = b""
    """The prefix that separates hashed member names from other entries, such as an index."""
    end: ClassVar[bytes | None] = None
    """The exclusive upper bound of the hashed member names, or None if no other entries follow them."""
    name_at: ClassVar[int] = NAME_HASH_BYTES
    """The offset of the member itself in its stored name, after the prefix and the hash."""
    is_indexed: ClassVar[bool] = False
    """Whether each member has a second entry, which `indexed` derives, and both names contain the data."""
    variants: ClassVar[Mapping[int, type[Collection]]] = {}
    """Maps the type letters of a data type's alternative record formats to their subclasses."""

    members: MemberMap
    """Read access to the members of an unpacked collection.  Writes must use the collection's methods."""

    def __init__(
        self,
        keyspace: Keyspace,
        slot: int,
        key: bytes,
        value_type: int,
        record: bytes | None,
        packed: bytes = b"",
    ) -> None:
        self._keyspace = keyspace
        self._journal = keyspace.journal
        self._slot = slot
        self._key = key
        self._letter = value_type
        self._record = record
        self.extra = b""
        """Type-specific data that is stored at the end of the key's record."""
        self.flags = 0
        """Type-specific flags that are stored in the key's record."""
        self.packed = packed
        """The body of the record if the collection is packed, else empty."""
        if packed:
            self.size = packed[1] << 8 | packed[2]
            return
        self.size = self._bytes = 0
        if record is None:
            self._id = keyspace.new_collection()
        else:
            body = body_of(record)
            _, self.flags, self._id, self.size, self._bytes = unpack_header(body)
            self.extra = body[HEADER_BYTES:]
        self.members = keyspace.engine.members(slot, self._id)

    @property
    def member_count(self) -> int:
        """The number of members that clients see, which excludes index entries."""
        return self.size

    @classmethod
    def find(cls, ctx: Context, key: bytes, value_type: int) -> Self | None:
        """Return a key's collection, None if the key does not exist; raises CommandError for another type."""
        keyspace = ctx.keyspace
        slot = ctx.slot_of(key)
        record = keyspace.find(slot, key)
        if record is None:
            return None
        body = body_of(record)
        if body[0] == value_type:
            return cls(keyspace, slot, key, value_type, record)
        if PACKED_TYPES.get(body[0]) == value_type:
            return cls(keyspace, slot, key, value_type, record, body)
        if body[0] not in cls.variants:
            raise CommandError(WRONG_TYPE)
        return cast("Self", cls.variants[body[0]](keyspace, slot, key, value_type, record))

    @classmethod
    def open_(cls, ctx: Context, key: bytes, value_type: int) -> Self:
        """Return a key's collection, or a new one if the key is missing.

        Raises CommandError for the wrong type.
        """
        found = cls.find(ctx, key, value_type)
        return found if found is not None else cls.new(ctx, key, value_type)

    @classmethod
    def new(cls, ctx: Context, key: bytes, value_type: int) -> Self:
        """Return an empty collection that will replace the key's value when it is saved."""
        if value_type in EMPTY_BODIES and ctx.semantics >= PACKED_COLLECTIONS:
            return cls(ctx.keyspace, ctx.slot_of(key), key, value_type, None, EMPTY_BODIES[value_type])
        return cls(ctx.keyspace, ctx.slot_of(key), key, value_type, None)

    def visit(self, members: int | None = None, *, at_once: bool = True) -> None:
        """Charge the request's budget for reading `members` members, by default all.

        `at_once` means that they are all in memory at the same time.
        """
        members = self.size if members is None else members
        if at_once and members > 1 and not self.packed:
            self.hold(members)
        budget = self._keyspace.budget
        budget.visit(members, self.member_bytes if budget.counts_bytes and not self.packed else 0)

    def hold(self, members: int, besides: int = 0) -> None:
        """Check that the request's memory budget covers `members` average members plus `besides` bytes."""
        self.budget.need(members * self.loaded_bytes + besides)

    def affordable(self, limit: int | None) -> int | None:
        """Cap a read's limit just above the memory budget, so that an oversized read fails early."""
        refused = max(2, self.budget.bytes_left // self.loaded_bytes + 1)
        is_within = refused > (self.size if limit is None else min(limit, self.size))
        return limit if is_within or self.budget.is_waived else refused

    @property
    def budget(self) -> RequestBudget:
        return self._keyspace.budget

    @property
    def loaded_bytes(self) -> int:
        """The estimated memory that an average member occupies once a command has read it."""
        return LOADED_MEMBER_BYTES + 2 * self.member_bytes

    @property
    def member_bytes(self) -> int:
        """The average size of a member when the collection was last saved."""
        count, size = collection_size(self._record) if self._record is not None else (0, 0)
        return size // (count or 1)

    def is_long(self, count: int | None = None) -> bool:
        """Return whether `count` members, by default all, are too many or too large to read in one turn."""
        if self.packed:
            return False
        size = self.size
        if count is None or count >= size:
            return is_long(size, self._bytes)
        return count > LONG_READ_MEMBERS or self._bytes * count > LONG_READ_BYTES * size

    # ---- packed ----

    def packed_columns(self, index: int, count: int) -> tuple[list[bytes], list[bytes]]:
        """Decode `count` packed members from `index`, with their values in the unpacked format."""
        raise NotImplementedError

    def packed_names(self) -> list[bytes]:
        """Decode all packed members without their values."""
        return self.packed_columns(0, self.size)[0]

    def has_packed(self, member: bytes) -> bool:
        return find_entry(self.packed, member) != 0

    def has_many_packed(self, members: list[bytes]) -> list[bool]:
        """Return, for each of the members, whether the packed collection contains it."""
        if not self.is_cheaper_to_decode(len(members)):
            return list(map(self.has_packed, members))
        return list(map(frozenset(self.packed_names()).__contains__, members))

    def is_cheaper_to_decode(self, searches: int) -> bool:
        """Return whether decoding the whole packed collection is cheaper than `searches` searches."""
        return (searches - SEARCHES_PER_DECODING) * DECODED_PER_SEARCH > self.size

    def candidates(self, members: list[bytes]) -> list[bytes]:
        """Return the members to search the packed body for, dropping absent and repeated ones if many."""
        if not self.is_cheaper_to_decode(len(members)):
            return members
        return list(dict.fromkeys(compress(members, self.has_many_packed(members))))

    def splice(self, begin: int, end: int, entries: bytes, added: int) -> None:
        """Replace a byte range of the packed body.  `added` is the change in the number of members."""
        body = self.packed
        self.size += added
        self.packed = b"".join(
            (packed_header(body[0], self.size), body[ENTRIES_AT:begin], entries, body[end:])
        )

    def pack(self, letter: int, count: int, entries: bytes) -> None:
        """Replace all members of a packed collection with `count` already encoded entries."""
        self.size = count
        self.packed = packed_header(letter, count) + entries

    def unpack(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Replace all members with new ones that the engine stores separately, under a new collection id."""
        keyspace, record = self._keyspace, self._record
        self.packed = b""
        self.size = self._bytes = 0
        self._id = keyspace.new_collection()
        self.members = keyspace.engine.members(self._slot, self._id)
        if record is None and not names:
            return
        # Link the key to its members now, so that they are dropped if the command is undone.
        body = pack_header(self._letter, self.flags, self._id, 0, 0)
        self._record = with_body_of(record, body) if record is not None else body
        keyspace.put(self._slot, self._key, self._record)
        self.put_new_many(list(names), list(values))

    # ---- members by name ----

    def put(self, name: bytes, value: bytes) -> bytes | None:
        """Store a member; return its old value."""
        old = self.members.put(name, value)
        self._journal.append((self.members, name, old))
        if old is None:
            self.size += 1
            self._bytes += len(name) + len(value)
        else:
            self._bytes += len(value) - len(old)
        return old

    def put_new(self, name: bytes, value: bytes) -> None:
        """Store a member that does not exist yet; cheaper than `put`."""
        self.members.write(name, value)
        self._journal.append((self.members, name, None))
        self.size += 1
        self._bytes += len(name) + len(value)

    def put_known(self, name: bytes, value: bytes, old: bytes) -> None:
        """Change a member whose old value is known; cheaper than `put`."""
        self.members.write(name, value)
        self._journal.append((self.members, name, old))
        self._bytes += len(value) - len(old)

    def delete_known(self, name: bytes, old: bytes) -> None:
        """Delete a member whose value is known; cheaper than `delete`."""
        self.members.write(name, None)
        self._journal.append((self.members, name, old))
        self.size -= 1
        self._bytes -= len(name) + len(old)

    def delete(self, name: bytes) -> bytes | None:
        """Delete a member; return its value."""
        old = self.members.delete(name)
        if old is not None:
            self._journal.append((self.members, name, old))
            self.size -= 1
            self._bytes -= len(name) + len(old)
        return old

    def fill(self, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Fill a new collection with members that have distinct names.  The caller must save it next."""
        assert self._record is None
        assert not self.size
        self.size = len(names)
        self._bytes = sum(map(len, names)) + sum(map(len, values))
        self._keyspace.budget.need(self._bytes + self.size * MEMBER_BYTES)
        self.members.store_many(names, values)
        self._keyspace.filled(self.members, self.size)

    def fill_from(self, other: Collection) -> None:
        """Fill a new collection with a copy of another's members.  The caller must save it next."""
        assert self._record is None
        assert not self.size
        if other._record is not None and isinstance(self._keyspace.engine, OverlayEngine):
            renaming.count_copy(self._keyspace, other._record)
        self.members.copy_from(other.members)
        self.size, self._bytes = other.size, other._bytes
        self._keyspace.filled(self.members, self.size)

    def put_new_many(self, names: list[bytes], values: list[bytes]) -> None:
        """Store several members that are distinct and do not exist yet."""
        if not names:
            return
        self.members.store_many(names, values)
        self._note_added(names, values)

    def add_names(self, names: list[bytes]) -> list[bytes]:
        """Add names, which may exist or repeat, and return the new ones.  All values must be empty."""
        new, _ = self.members.assign_many(names, b"")
        if new:
            self._note_added(new, ())
        return new

    def _note_added(self, names: list[bytes], values: Sequence[bytes]) -> None:
        self._journal.append((self.members, names, None))
        self.size += len(names)
        self._bytes += sum(map(len, names)) + sum(map(len, values))

    def put_known_many(self, names: list[bytes], values: list[bytes], old: list[bytes]) -> None:
        """Change distinct members whose old values are known."""
        if not names:
            return
        self.members.store_many(names, values)
        self._journal.append((self.members, names, old))
        self._bytes += sum(map(len, values)) - sum(map(len, old))

    def delete_many(self, names: list[bytes], values: list[bytes]) -> None:
        """Delete existing members whose current values are known."""
        if not names:
            return
        self.members.delete_many(names)
        self._note_deleted(names, values)

    def take_many(self, names: list[bytes]) -> Columns:
        """Delete members, which may be missing or repeated; return those that existed, with their values."""
        found, values = cast("Columns", self.members.assign_many(names, None))
        if found:
            self._note_deleted(found, values)
        return found, values

    def _note_deleted(self, names: list[bytes], values: list[bytes]) -> None:
        self._journal.append((self.members, names, values))
        self.size -= len(names)
        self._bytes -= sum(map(len, names)) + sum(map(len, values))

    def put_many(self, values: dict[bytes, bytes]) -> None:
        """Store several members, and remove from `values` the members that already existed."""
        names = list(values)
        known, old = cast("Columns", differing(names, self.members.get_many(names), None))
        self.put_known_many(known, list(map(values.pop, known)), old)
        self.put_new_many(list(values), list(values.values()))

    def discard_many(self, names: list[bytes]) -> int:
        """Delete members, which may be missing or repeated; return how many existed."""
        if len(names) < TOGETHER_MIN:
            return sum([self.delete(name) is not None for name in names])
        return len(self.take_many(names)[0])

    # ---- long ranges ----

    @property
    def slice_size(self) -> int:
        """The number of members that a command loads at a time while it removes or shifts a range."""
        if self.packed or self._record is None or not self.budget.allows_slices:
            return self.size + 1
        return slice_size_of(self._record)

    def _scan(self, ranges: Iterable[Bounds], step: int, limit: int = UNLIMITED) -> Iterator[Columns]:
        """Yield the first `limit` members of ranges, up to `step` at a time."""
        for start, high in ranges:
            low = start
            while limit:
                names, values = self.members.columns(low, high, limit=min(step, limit))
                limit -= len(names)
                yield names, values
                if len(names) < step:
                    break
                low = names[-1] + b"\0"

    def slices(self, ranges: Iterable[Bounds], limit: int = UNLIMITED) -> Iterator[Columns]:
        """Yield the first `limit` members of ranges for the caller to delete, and commit each full slice."""
        step = self.slice_size
        for columns in self._scan(ranges, step, limit):
            yield columns
            if len(columns[0]) == step:
                self._keyspace.commit_members()

    def name_at_rank(self, bounds: Bounds, rank: int, total: int) -> bytes:
        """Return one of the `total` names in a range, skipping a slice at a time from the nearer end."""
        (low, high), step, reverse = bounds, self.slice_size, 2 * rank > total
        offset = total - 1 - rank if reverse else rank
        for skipped in [step] * (offset // step) + [offset % step]:
            (name,) = self.members.names(low, high, offset=skipped, limit=1, reverse=reverse)
            low, high = (low, name + b"\0") if reverse else (name, high)
        return name

    def count_among(self, bounds: Bounds, others: list[Bounds], total: int, limit: int = UNLIMITED) -> int:
        """Count up to `limit` members of a range, which has `total` members together with `others`.

        A disk engine reads what it counts, so both sides are counted in turns until one of them ends.
        """
        if self.members.has_ranks() or self._record is None:
            return min(self.members.count(*bounds), limit)
        count, step = 0, slice_size_of(self._record)
        outside = self._scan(others, step // COUNTED_RATIO + 1)
        for names, _ in self._scan([bounds], step, limit):
            count += len(names)
            if len(names) == step:
                if (columns := next(outside, None)) is None:
                    return min(total, limit)
                total -= len(columns[0])
        return count

    @staticmethod
    def indexed(columns: Columns) -> Columns:
        """Return members of a range together with their entries in the data type's other index, if any."""
        return columns

    def delete_ranges(
        self, ranges: list[Bounds], count: int, total: int, rest: Callable[[], list[Bounds]]
    ) -> bytes:
        """Delete the first `count` members of ascending ranges, out of `total`, with their index entries.

        The members that stay, whose ranges `rest` returns, are copied instead if they are few, or if the
        tombstones would not fit the budget.  Returns the name of the last tombstone, or b"" after a copy.
        """
        budget, rows = self.budget, count * (1 + self.is_indexed)
        tombstone_bytes = rows * (self.loaded_bytes if self.is_indexed else LOADED_MEMBER_BYTES)
        copy_bytes = 2 * (self.size - rows) * self.loaded_bytes
        budget.buffer(min(tombstone_bytes, copy_bytes))
        room = 0
        if tombstone_bytes > copy_bytes and not budget.can_buffer(tombstone_bytes):
            room = UNLIMITED
        elif budget.copies_rest and count >= COPIED_REST_RATIO * (total - count):
            # A script's writes go into the log, where a copy must not be larger than the tombstones.
            is_logged = isinstance(self._keyspace.engine, OverlayEngine)
            room = min(tombstone_bytes if is_logged else rows * self.loaded_bytes, budget.bytes_left) // 2
        last = b""
        if room <= (self.size - rows) * LOADED_MEMBER_BYTES or not self._keep_only(rest(), room):
            for columns in self.slices(ranges, count):
                self.delete_many(*self.indexed(columns))
                last = columns[0][-1] if columns[0] else last
        return last

    def _keep_only(self, ranges: list[Bounds], room: int) -> bool:
        """Copy ranges to a new collection and drop the old one unread, unless they need over `room` bytes."""
        kept: Columns = [], []
        for names, values in map(self.indexed, self._scan(ranges, self.slice_size)):
            room -= len(names) * LOADED_MEMBER_BYTES + 2 * sum(map(len, names + values))
            if room < 0:
                return False
            kept[0].extend(names)
            kept[1].extend(values)
        self.unpack(*kept)
        return True

    # ---- the key ----

    def notify(self, event: bytes) -> None:
        """Emit a keyspace notification for the collection's key."""
        self._keyspace.notify(event, self._key)

    def delete_key(self) -> None:
        self._keyspace.remove(self._slot, self._key)

    @property
    def stored_bytes(self) -> int:
        """The estimated memory of the collection as it was last saved."""
        return memory_bytes(self._record) if self._record else 0

    def save(self, *, even_if_empty: bool = False) -> None:
        """Write the key's record, keeping its expiry time, or delete the key if the collection is empty."""
        if not self.size and not even_if_empty:
            self.delete_key()
            return
        old = self._record
        body = (
            self.packed
            or pack_header(self._letter, self.flags, self._id, self.size, self._bytes) + self.extra
        )
        self._record = record = body if old is None else with_body_of(old, body)
        if old is None:
            self._keyspace.put(self._slot, self._key, record)
        elif self.packed or record != old:
            grown = memory_bytes(record) - memory_bytes(old)
            self._keyspace.put_collection(self._slot, self._key, record, old, grown)
        elif self._journal and self._journal[-1][0] is self.members:
            self._keyspace.note_members(self._slot, self._key, old)

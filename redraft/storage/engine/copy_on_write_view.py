"""A copy-on-write read view of the engine in memory: its state at one moment, read in chunks.

Opening a view copies nothing.  Before the engine changes something that the view has not read yet, it tells
the view.  The view then copies a small slot or a small collection whole; of a large one it saves the values
that are about to be replaced.  So a write checks one byte, and a view never blocks the engine for long.

The view reads the slots first and then the collections.  `copy_on_write` marks the slots that it has not
read.  A collection that it has not read has an older `view_number` than the engine.

Invariant: all that `read` returns, taken together, is every key, record and member that the engine held when
the view was opened, each exactly once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.memory_member_map import MemoryMemberMap

WHOLE_KEYS_MAX: Final = 512
"""Slots and collections with more keys are read in chunks.  (To list 1,000,000 keys still takes 12 ms.)"""

CollectionsById = dict[int, MemoryMemberMap]
"""The collections of one slot."""


class OldValues:
    """The values of a large collection that were replaced before the view had read them."""

    __slots__ = ("deleted", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        """By name; None if there was no value."""
        self.deleted: set[bytes] = set()
        """Names that had a value and may have been deleted since."""

    def save(self, name: bytes, value: bytes | None) -> None:
        """Save the value of a name that is about to be written."""
        if name not in self.values:
            self.values[name] = value
            if value is not None:
                self.deleted.add(name)


class CopyOnWriteView:
    """Implements `redraft.storage.engine.interface.ReadView` for `PythonHashEngine`.

    What the engine has deleted meanwhile goes to `garbage` once the view has read it.
    """

    __slots__ = (
        "_adopted", "_adopted_slots", "_collections", "_copies", "_cursor", "_garbage", "_ids", "_keys",
        "_members", "_number", "_old_members", "_old_records", "_slot", "_slot_collections",
        "_slots_with_collections", "_tables", "_unread", "copy_on_write",
    )  # fmt: skip

    def __init__(
        self,
        tables: Sequence[dict[bytes, bytes] | None],
        collections: Sequence[CollectionsById | None],
        number: int,
        garbage: deque[Any],
    ) -> None:
        self._garbage = garbage
        self._copies: deque[tuple[int, dict[bytes, bytes], int]] = deque()
        """(slot, records by key, collection id) of what was copied and not returned yet.

        There may be thousands, with all keys of a group in them.  They are dicts because the garbage
        collector does not walk a dict of bytes; with lists it paused for 15 to 30 ms.
        """
        # slots
        self._tables = list(tables)
        self.copy_on_write = bytearray(1 if table else 0 for table in tables)
        """1 for each slot that the engine must report (`preserve`, `adopt_slot`) before it changes."""
        self._unread = bytearray(self.copy_on_write)
        self._old_records: dict[int, dict[bytes, bytes | None]] = {}
        """By large slot: records that were replaced before they were read; None if there was none."""
        self._slot = -1
        """The large slot that is being read."""
        self._keys: list[bytes] = []
        """Its keys that are not read yet."""
        # collections
        self._number = number
        self._collections = list(collections)
        self._slots_with_collections: list[int] | None = None
        """Those that are left to read; None until all slots are read."""
        self._slot_collections: CollectionsById | None = None
        """Of the slot whose collections are being read."""
        self._ids: list[int] = []
        """Of these, not read yet."""
        self._adopted_slots: set[int] = set()
        """Slots whose collections the engine dropped all at once."""
        self._adopted: dict[MemoryMemberMap, None] = {}
        """Collections that the engine dropped one by one before they were read."""
        self._members: MemoryMemberMap | None = None
        """The large collection that is being read."""
        self._cursor: bytes | None = None
        """The last name that was read of it."""
        self._old_members: dict[MemoryMemberMap, OldValues] = {}

    def read(self, keys_max: int) -> list[Chunk]:
        """See `ReadView.read`."""
        chunks: list[Chunk] = []
        left = keys_max
        while left > 0 and (chunk := self._next(left)) is not None:
            chunks.append(chunk)
            left -= len(chunk.keys) + 1
        return chunks

    def close(self) -> None:
        """Hand over to `garbage` what the engine has deleted meanwhile, read or not."""
        self._garbage.extend(self._adopted)
        self._garbage.extend(filter(None, (self._collections[slot] for slot in self._adopted_slots)))
        for slot, table in enumerate(self._tables):
            if table and self._unread[slot] and not self.copy_on_write[slot]:
                self._garbage.append(table)

    def _next(self, keys_max: int) -> Chunk | None:
        if self._copies:
            return self._next_copy()
        if self._keys:
            return self._read_slot(keys_max)
        slot = self._unread.find(1)
        if slot < 0:
            return self._next_members(keys_max)
        table = self._tables[slot]
        assert table is not None
        if slot not in self._old_records and len(table) <= WHOLE_KEYS_MAX:
            self._copy_slot(slot, table)
            return self._next_copy()
        self._open_slot(slot)
        return self._read_slot(keys_max)

    def _next_copy(self) -> Chunk:
        slot, records, number = self._copies.popleft()
        return Chunk(slot, list(records), list(records.values()), number)

    # ---- slots ----

    def preserve(self, slot: int, key: bytes) -> None:
        """Save what is needed of a slot in `copy_on_write` before the engine writes `key`."""
        table = self._tables[slot]
        assert table is not None
        old = self._old_records.get(slot)
        if old is None:
            if len(table) <= WHOLE_KEYS_MAX:
                self._copy_slot(slot, table)
                return
            old = self._old_records[slot] = {}
        if key not in old:
            old[key] = table.get(key)

    def adopt_slot(self, slot: int) -> None:
        """Take over the dict of a slot in `copy_on_write` that the engine drops."""
        self.copy_on_write[slot] = 0

    def _copy_slot(self, slot: int, table: dict[bytes, bytes]) -> None:
        self._finish_slot(slot)
        self._copies.append((slot, table.copy(), 0))

    def _open_slot(self, slot: int) -> None:
        """Begin to read a large slot: list the keys that it had when the view was opened."""
        table = self._tables[slot]
        assert table is not None
        keys = list(table)
        old = self._old_records.get(slot)
        if old:
            keys += [key for key, record in old.items() if record is not None and key not in table]
        self._slot, self._keys = slot, keys

    def _read_slot(self, keys_max: int) -> Chunk:
        """Read more of the large slot, from the end of the list of its keys, so that the list shrinks."""
        slot, keys = self._slot, self._keys
        table, old = self._tables[slot], self._old_records.get(slot)
        assert table is not None
        some = keys[-keys_max:]
        del keys[-keys_max:]
        if not keys:
            self._finish_slot(slot)
        if not old:
            return Chunk(slot, some, [table[key] for key in some])
        found = [(key, old[key] if key in old else table[key]) for key in some]
        pairs = [(key, record) for key, record in found if record is not None]
        return Chunk(slot, [key for key, _ in pairs], [record for _, record in pairs])

    def _finish_slot(self, slot: int) -> None:
        if not self.copy_on_write[slot]:  # the engine has dropped it, so it has to be freed here
            self._garbage.append(self._tables[slot])
        self.copy_on_write[slot] = self._unread[slot] = 0
        self._tables[slot] = None
        self._old_records.pop(slot, None)

    # ---- collections ----

    def preserve_member(self, members: MemoryMemberMap, name: bytes) -> None:
        """Save what is needed of an unread collection before the engine writes `name`."""
        old = self._old_members.get(members)
        if old is None:
            if len(members) <= WHOLE_KEYS_MAX and members is not self._members:
                self._copy_members(members)
                return
            old = self._old_members[members] = OldValues()
        if members is not self._members or self._cursor is None or name > self._cursor:
            old.save(name, members.values.get(name))

    def adopt_collection(self, members: MemoryMemberMap) -> None:
        """Take over an unread collection that the engine drops."""
        self._adopted[members] = None

    def adopt_collections(self, slot: int, collections: CollectionsById) -> bool:
        """Take over all collections of a slot that the engine drops, if the view still needs them."""
        if self._collections[slot] is not collections:
            return False  # they are newer than the view, or already read
        self._adopted_slots.add(slot)
        return True

    def copy_rest(self, members: MemoryMemberMap) -> None:
        """Copy the unread rest of a collection now, because its slot and id are about to change."""
        cursor = None
        if members is self._members:
            cursor, self._members = self._cursor, None
        rest = self._read_members(members, cursor, len(members) + 1)[0]
        self._copies.append((rest.slot, dict(zip(rest.keys, rest.records, strict=True)), rest.id))

    def _next_members(self, keys_max: int) -> Chunk | None:
        if self._members is not None:
            return self._read_collection(keys_max)
        members = self._next_unread()
        if members is None:
            return None
        if members not in self._old_members and len(members) <= WHOLE_KEYS_MAX:
            self._copy_members(members)
            return self._next_copy()
        self._members, self._cursor = members, None
        return self._read_collection(keys_max)

    def _next_unread(self) -> MemoryMemberMap | None:
        """Return the next collection to read: slot by slot, then those that were dropped one by one."""
        while True:
            while self._slot_collections is not None and self._ids:
                members = self._slot_collections.get(self._ids.pop())
                if members is not None and members.view_number != self._number:  # else it is newer, or copied
                    return members
            if self._slots_with_collections is None:
                self._slots_with_collections = [slot for slot, some in enumerate(self._collections) if some]
            elif self._slot_collections is not None:
                self._finish_slot_collections(self._slots_with_collections.pop())
            if not self._slots_with_collections:
                return next(iter(self._adopted), None)
            self._slot_collections = found = self._collections[self._slots_with_collections[-1]]
            self._ids = list(found or ())

    def _finish_slot_collections(self, slot: int) -> None:
        if slot in self._adopted_slots:  # the engine has dropped them, so they have to be freed here
            self._adopted_slots.remove(slot)
            self._garbage.append(self._slot_collections)
        self._collections[slot] = self._slot_collections = None

    def _copy_members(self, members: MemoryMemberMap) -> None:
        self._copies.append((members.slot, members.values.copy(), members.id))
        self._finish_members(members)

    def _read_collection(self, keys_max: int) -> Chunk:
        """Read more of the large collection."""
        assert self._members is not None
        chunk, self._cursor = self._read_members(self._members, self._cursor, keys_max)
        if self._cursor is None:
            self._members = None
        return chunk

    def _read_members(
        self, members: MemoryMemberMap, cursor: bytes | None, keys_max: int
    ) -> tuple[Chunk, bytes | None]:
        """Read members after `cursor`; also return the last name read, or None at the end."""
        values, old = members.values, self._old_members.get(members)
        names = members.after(cursor, keys_max)
        last = names[-1] if len(names) == keys_max else None
        if old is not None and old.deleted:
            deleted = [name for name in old.deleted if last is None or name <= last]
            old.deleted.difference_update(deleted)
            names += [name for name in deleted if name not in values]
        slot, number = members.slot, members.id
        if last is None:
            self._finish_members(members)
        if old is None:
            return Chunk(slot, names, [values[name] for name in names], number), last
        saved = old.values
        found = [(name, saved[name] if name in saved else values[name]) for name in names]
        pairs = [(name, value) for name, value in found if value is not None]
        return Chunk(slot, [name for name, _ in pairs], [value for _, value in pairs], number), last

    def _finish_members(self, members: MemoryMemberMap) -> None:
        members.view_number = self._number
        self._old_members.pop(members, None)
        if members in self._adopted:
            del self._adopted[members]
            self._garbage.append(members)

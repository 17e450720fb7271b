"""The engine in memory in Python: a dict per slot for its keys, and one per collection for its members.

It is the specification of `redraft.storage.engine.native_hash_engine`, and replaces it without the C
extension.

The log and the snapshots provide durability: after a restart the engine is empty until the state is loaded
and the log is applied again.

- A slot's dict is created with its first key.
- The keys of a slot are sorted when a SCAN needs them.  A small slot is sorted for each call; of a large one
  the sorted keys are kept until the SCAN reaches the end of the slot.
- A slot or collection that is deleted is detached at once and freed later in steps (`lazy_free`), since
  freeing 1,000,000 members at once would block the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from sortedcontainers import SortedList

from redraft.storage.engine.copy_on_write_view import CollectionsById, CopyOnWriteView
from redraft.storage.engine.expiry_queue import MemoryExpiryQueue
from redraft.storage.engine.interface import POSITION_END, ReadView, scan_position
from redraft.storage.engine.memory_member_map import MemoryMemberMap
from redraft.storage.engine.ordered_map import UNORDERED_MAX
from redraft.storage.engine.value_record import due_of
from redraft.topology.slots import SLOTS

SORTED_KEYS_MIN: Final = 512
"""Slots with fewer keys are sorted for each SCAN call."""

LAZY_FREE_MAX: Final = 5000
"""Keys or members freed by one `lazy_free`: about 1 ms."""


class SortedKeys:
    """The keys of one slot in scan order, kept up to date while a SCAN is in progress."""

    __slots__ = ("_entries",)

    def __init__(self, keys: Iterator[bytes]) -> None:
        self._entries: SortedList[tuple[int, bytes]] = SortedList((scan_position(key), key) for key in keys)

    def add(self, key: bytes) -> None:
        """Add a new key of the slot."""
        self._entries.add((scan_position(key), key))

    def discard(self, key: bytes) -> None:
        """Remove a deleted key."""
        self._entries.discard((scan_position(key), key))

    def scan(self, start: int, limit: int) -> tuple[list[bytes], int]:
        """See `Engine.scan`."""
        entries = self._entries
        low = entries.bisect_left((start, b""))
        high = low + limit
        if high < len(entries):
            high = entries.bisect_left((entries[high - 1][0] + 1, b""))
        taken = [key for _, key in entries.islice(low, high)]
        return taken, entries[high][0] if high < len(entries) else POSITION_END


_NO_SLOTS: Final = bytearray(SLOTS)
"""`copy_on_write` when no read view is open."""


class PythonHashEngine:
    """Implements `redraft.storage.engine.interface.Engine`."""

    __slots__ = (
        "_expiry_queue",
        "_garbage",
        "_read_view",
        "collections",
        "copy_on_write",
        "last_applied",
        "sorted_keys",
        "tables",
        "view_number",
    )

    on_disk = False
    write_stalled = False
    dirty_bytes = 0

    def __init__(self) -> None:
        self._read_view: CopyOnWriteView | None = None
        self._garbage: deque[Any] = deque()
        self._expiry_queue: MemoryExpiryQueue | None = None
        self.collections: list[CollectionsById | None] = [None] * SLOTS
        """By slot."""
        self.view_number = 0
        """The number of the newest read view, which has not read collections with an older number."""
        self.copy_on_write = _NO_SLOTS
        """1 for each slot of which the read view needs the old records: see `preserve`."""
        self.tables: list[dict[bytes, bytes] | None] = [None] * SLOTS
        self.sorted_keys: dict[int, SortedKeys] = {}
        self.last_applied = 0

    def get(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.get`."""
        table = self.tables[slot]
        return table.get(key) if table is not None else None

    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        """See `Engine.put`."""
        table = self.tables[slot]
        if table is None:
            table = self.tables[slot] = {}
        if self.copy_on_write[slot]:
            self.preserve(slot, key)
        old = table.get(key)
        table[key] = record
        if old is None and slot in self.sorted_keys:
            self.sorted_keys[slot].add(key)
        return old

    def replace(self, slot: int, key: bytes, record: bytes) -> None:
        """See `Engine.replace`."""
        table = self.tables[slot]
        assert table is not None
        assert key in table
        if self.copy_on_write[slot]:
            self.preserve(slot, key)
        table[key] = record

    def insert(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.insert`."""
        for key, record in zip(keys, records, strict=True):
            self.put(slot, key, record)

    def delete(self, slot: int, key: bytes) -> bytes | None:
        """See `Engine.delete`."""
        table = self.tables[slot]
        if table is None:
            return None
        if self.copy_on_write[slot]:
            self.preserve(slot, key)
        old = table.pop(key, None)
        if old is not None and slot in self.sorted_keys:
            self.sorted_keys[slot].discard(key)
        return old

    def slot_size(self, slot: int) -> int:
        """See `Engine.slot_size`."""
        return len(self.tables[slot] or ())

    def used_slots(self) -> list[int]:
        """Return the slots that have keys or members."""
        return [
            slot
            for slot, (table, collections) in enumerate(zip(self.tables, self.collections, strict=True))
            if table or (collections and any(collections.values()))
        ]

    def scan(self, slot: int, start: int, limit: int) -> tuple[list[bytes], int]:
        """See `Engine.scan`."""
        assert limit > 0
        table = self.tables[slot]
        if not table:
            return [], POSITION_END
        sorted_keys = self.sorted_keys.get(slot)
        if sorted_keys is None:
            sorted_keys = SortedKeys(iter(table))
            if len(table) >= SORTED_KEYS_MIN:
                self.sorted_keys[slot] = sorted_keys
        keys, following = sorted_keys.scan(start, limit)
        if following == POSITION_END:
            self.sorted_keys.pop(slot, None)
        return keys, following

    def items(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine.items`."""
        return iter((self.tables[slot] or {}).items())

    def load(self, slot: int, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """See `Engine.load`."""
        assert not self.copy_on_write[slot]
        table = self.tables[slot]
        if table is None:
            table = self.tables[slot] = {}
        table.update(zip(keys, records, strict=True))

    def delete_slots(
        self,
        slots: Iterable[int],
        *,
        even_if_empty: bool = False,  # noqa: ARG002 - costs nothing
    ) -> None:
        """See `Engine.delete_slots`."""
        tables, garbage, view = self.tables, self._garbage, self._read_view
        copy_on_write = self.copy_on_write
        for slot in slots:
            if copy_on_write[slot]:
                assert view is not None
                view.adopt_slot(slot)
            elif tables[slot]:
                garbage.append(tables[slot])
            tables[slot] = None
            collections = self.collections[slot]
            if collections is not None:
                if view is None or not view.adopt_collections(slot, collections):
                    garbage.append(collections)
                self.collections[slot] = None
            if self.sorted_keys:
                self.sorted_keys.pop(slot, None)

    def share_slots(self, other: PythonHashEngine, slots: Iterable[int]) -> None:
        """Copy slots of another engine, with their deadlines, to empty ones; the two share the bytes."""
        for slot in slots:
            if table := other.tables[slot]:
                self.load(slot, list(table), list(table.values()))
                deadlines = [(at, slot, key) for key in table if (at := due_of(table[key])) is not None]
                if self._expiry_queue is not None:
                    self._expiry_queue.load(deadlines)
            for number, members in (other.collections[slot] or {}).items():
                self.members(slot, number).copy_from(members)

    # ---- collections ----

    def members(self, slot: int, number: int) -> MemoryMemberMap:
        """See `Engine.members`."""
        collections = self.collections[slot]
        if collections is None:
            collections = self.collections[slot] = {}
        found = collections.get(number)
        if found is None:
            found = collections[number] = MemoryMemberMap(self, slot, number, self.view_number)
        return found

    def _detach(self, slot: int, number: int) -> MemoryMemberMap | None:
        """Remove a collection from its slot and return it, if there is one."""
        collections = self.collections[slot]
        return collections.pop(number, None) if collections is not None else None

    def drop_members(self, slot: int, number: int) -> None:
        """See `Engine.drop_members`."""
        members = self._detach(slot, number)
        if members is None:
            return
        if self._read_view is not None and members.view_number != self.view_number:
            self._read_view.adopt_collection(members)
        else:
            self._garbage.append(members)

    def move_members(self, slot: int, number: int, to_slot: int, to_number: int) -> None:
        """See `Engine.move_members`."""
        members = self._detach(slot, number)
        if members is None:
            return
        if self._read_view is not None and members.view_number != self.view_number:
            self._read_view.copy_rest(members)
        members.slot, members.id, members.view_number = to_slot, to_number, self.view_number
        collections = self.collections[to_slot]
        if collections is None:
            collections = self.collections[to_slot] = {}
        collections[to_number] = members

    def load_members(self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes]) -> None:
        """See `Engine.load_members`."""
        self.members(slot, number).values.update(zip(names, values, strict=True))

    def preserve_member(self, members: MemoryMemberMap, name: bytes) -> None:
        """Save a member for the read view before it is written; its collection is older than the view."""
        if self._read_view is not None:
            self._read_view.preserve_member(members, name)
        else:
            members.view_number = self.view_number

    def lazy_free(self) -> bool:
        """See `Engine.lazy_free`."""
        garbage, left = self._garbage, LAZY_FREE_MAX
        while garbage and left > 0:
            thing = garbage.popleft()
            if isinstance(thing, MemoryMemberMap):
                left -= thing.free(left) + 1
            else:
                left -= _free(thing, left, garbage) + 1
            if len(thing):
                garbage.appendleft(thing)
        return bool(garbage)

    # ---- commits and read views ----

    def commit(self, last_applied: int) -> None:
        """See `Engine.commit`."""
        self.last_applied = last_applied

    def open_read_view(self) -> ReadView:
        """See `Engine.open_read_view`."""
        assert self._read_view is None, "one read view at a time"
        self.view_number += 1
        view = self._read_view = CopyOnWriteView(
            self.tables, self.collections, self.view_number, self._garbage
        )
        self.copy_on_write = view.copy_on_write
        return view

    def close_read_view(self) -> None:
        """See `Engine.close_read_view`."""
        if self._read_view is not None:
            self._read_view.close()
        self._read_view, self.copy_on_write = None, _NO_SLOTS

    def preserve(self, slot: int, key: bytes) -> None:
        """Save a key's record for the read view before it is written; `copy_on_write` marks its slot."""
        assert self._read_view is not None
        self._read_view.preserve(slot, key)

    def finish_load(self) -> None:
        """See `Engine.finish_load`."""

    def expiry_queue(self, is_current: Callable[[int, int, bytes], bool]) -> MemoryExpiryQueue:
        """See `Engine.expiry_queue`."""
        self._expiry_queue = MemoryExpiryQueue(is_current)
        return self._expiry_queue

    def close(self) -> None:
        """See `Engine.close`."""
        self.tables = [None] * SLOTS
        self.collections = [None] * SLOTS
        self.sorted_keys = {}


def _free(table: dict[Any, Any], limit: int, garbage: deque[Any]) -> int:
    """Free up to `limit` entries of a dict, small collections included; return how many keys and members."""
    freed = 0
    while table and freed < limit:
        _key, value = table.popitem()
        freed += 1
        if isinstance(value, MemoryMemberMap):
            if len(value) > UNORDERED_MAX:
                garbage.append(value)
            else:
                freed += len(value)
    return freed

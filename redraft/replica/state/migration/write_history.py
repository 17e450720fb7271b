"""The recent writes to the slots of a migration, as every replica of the source group remembers them.

A leader that takes a copy over learns from them what the target lacks
(`redraft.replica.state.migration.slot_copy`).  They are names, not values, and memory of one node, not
replicated state.

Invariant: it has every change of these slots by an entry after `forgotten_index`, in order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from redraft.base.limits import MIB
from redraft.replica.state.migration.write_tracker import WriteTracker
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import Journal

HISTORY_BYTES_MAX: Final = 32 * MIB
"""The memory of one history: about 150,000 writes, which last for some seconds at any rate."""
CHANGE_BYTES: Final = 176
NAME_BYTES: Final = 48
"""The memory of a change, and of each name in it, besides the bytes of the names."""

_Change = tuple[int, int, Callable[..., None], tuple[Any, ...]]
"""The entry's index, the bytes of memory, and a method of `WriteTracker` with its arguments."""


class WriteHistory:
    """Implements `redraft.storage.keyspace.observers.WriteObserver`."""

    __slots__ = ("_bytes", "_changes", "_keyspace", "forgotten_index", "migration_id", "slots", "tracker")

    def __init__(
        self, keyspace: Keyspace, migration_id: int, slots: Iterable[int], applied_index: int
    ) -> None:
        self._keyspace = keyspace
        self.migration_id = migration_id
        self.slots = frozenset(slots)
        self.forgotten_index = applied_index
        self.tracker: WriteTracker | None = None
        """That of the copy, while this node makes it; it is told each change."""
        self._changes: deque[_Change] = deque()
        self._bytes = 0

    def replay(self, tracker: WriteTracker, index: int) -> None:
        """Tell a tracker the changes by the entries after one, which must not be forgotten."""
        assert index >= self.forgotten_index
        for changed, _size, method, arguments in self._changes:
            if changed > index:
                method(tracker, changed, *arguments)

    def on_write(self, journal: Journal) -> None:
        """See `WriteObserver.on_write`."""
        slots = self.slots
        for target, name, _old in journal:
            if type(target) is int:
                if target in slots:
                    self._add(len(name) + NAME_BYTES, WriteTracker.key_written, target, name)
            elif target.slot in slots:
                names = tuple(name) if type(name) is list else (name,)
                size = sum(map(len, names)) + len(names) * NAME_BYTES
                self._add(size, WriteTracker.members_written, target.slot, target.id, names)

    def on_key_deleted(self, slot: int, key: bytes) -> None:
        """See `WriteObserver.on_key_deleted`."""
        if slot in self.slots:
            self._add(len(key) + NAME_BYTES, WriteTracker.key_written, slot, key)

    def on_fields_expired(self, _slot: int, _key: bytes, _fields: list[bytes], journal: Journal, /) -> None:
        """See `WriteObserver.on_fields_expired`."""
        self.on_write(journal)

    def on_collection_replaced(self, slot: int, number: int, size: int) -> None:
        """See `WriteObserver.on_collection_replaced`."""
        if slot in self.slots:
            self._add(0, WriteTracker.collection_replaced, slot, number, size)

    def on_collection_dropped(self, slot: int, number: int) -> None:
        """See `WriteObserver.on_collection_dropped`."""
        if slot in self.slots:
            self._add(0, WriteTracker.collection_dropped, slot, number)

    def on_slot_emptied(self, slot: int) -> None:
        """See `WriteObserver.on_slot_emptied`."""
        if slot in self.slots:
            self._add(0, WriteTracker.slot_emptied, slot)

    def _add(self, size: int, method: Callable[..., None], *arguments: object) -> None:
        index = self._keyspace.index
        if self.tracker is not None:
            method(self.tracker, index, *arguments)
        self._changes.append((index, size + CHANGE_BYTES, method, arguments))
        self._bytes += size + CHANGE_BYTES
        while self._bytes > HISTORY_BYTES_MAX:
            self.forgotten_index, freed, _method, _arguments = self._changes.popleft()
            self._bytes -= freed


def observe(keyspace: Keyspace, migration_id: int, slots: Iterable[int], applied_index: int) -> WriteHistory:
    """Return a replica's history of a migration; it begins now unless there is one."""
    history = keyspace.tracker
    if not isinstance(history, WriteHistory) or history.migration_id != migration_id:
        history = keyspace.tracker = WriteHistory(keyspace, migration_id, slots, applied_index)
    return history

"""A bounded history of recent writes to migrating slots, kept by every replica of the source group.

A new leader that resumes the copy uses the history to find what the target is missing
(`redraft.replica.state.migration.slot_copy`).  The history contains every change to those slots after the
entry `forgotten_index`, in order.  It stores names without values, and is not replicated state.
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
"""The memory limit of a write history.  It holds about 150,000 writes, or a few seconds of peak load."""
CHANGE_BYTES: Final = 176
NAME_BYTES: Final = 48
"""The estimated memory overhead of each key or member name in the write history."""

_Change = tuple[int, int, Callable[..., None], tuple[Any, ...]]
"""A recorded write, as (log index, bytes of memory, `WriteTracker` method, arguments)."""


class WriteHistory:
    """A `WriteObserver` that remembers which keys and members of migrating slots were recently written."""

    __slots__ = (
        "_bytes",
        "_changes",
        "_keyspace",
        "checked",
        "forgotten_index",
        "migration_id",
        "slots",
        "tracker",
    )

    def __init__(
        self, keyspace: Keyspace, migration_id: int, slots: Iterable[int], applied_index: int
    ) -> None:
        self._keyspace = keyspace
        self.migration_id = migration_id
        self.slots = frozenset(slots)
        self.forgotten_index = applied_index
        self.tracker: WriteTracker | None = None
        """The tracker that receives every change while this node is copying the slots, or None."""
        self.checked: set[int] = set()
        """The slots that were found whole in this replica's store, which a later term need not repeat."""
        self._changes: deque[_Change] = deque()
        self._bytes = 0

    def replay(self, tracker: WriteTracker, index: int) -> None:
        """Feed a tracker all changes after `index`, which must not be below `forgotten_index`."""
        assert index >= self.forgotten_index
        for changed, _size, method, arguments in self._changes:
            if changed > index:
                method(tracker, changed, *arguments)

    def on_write(self, journal: Journal) -> None:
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
        if slot in self.slots:
            self._add(len(key) + NAME_BYTES, WriteTracker.key_written, slot, key)

    def on_fields_expired(self, _slot: int, _key: bytes, _fields: list[bytes], journal: Journal, /) -> None:
        self.on_write(journal)

    def on_collection_replaced(self, slot: int, number: int, size: int) -> None:
        if slot in self.slots:
            self._add(0, WriteTracker.collection_replaced, slot, number, size)

    def on_collection_dropped(self, slot: int, number: int) -> None:
        if slot in self.slots:
            self._add(0, WriteTracker.collection_dropped, slot, number)

    def on_slot_emptied(self, slot: int) -> None:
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
    """Return a replica's write history for a migration, starting a new history if there is none."""
    history = keyspace.tracker
    if not isinstance(history, WriteHistory) or history.migration_id != migration_id:
        history = keyspace.tracker = WriteHistory(keyspace, migration_id, slots, applied_index)
    return history

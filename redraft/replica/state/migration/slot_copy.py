"""The copy of a migration's slots, as a series of imports that any leader of the source can continue.

Each import has keys that the copier found and keys that were written since, and says how far the copy is with
it (`Progress`).  The target keeps that of the last import with the imported keys, in the same entry.

Invariant: in a slot before the cursor, a key or member that no entry after `Progress.index` has changed is in
the target as it is in the source.  The target has no key at or after the cursor.

So the next leader goes on at the cursor, and sends again what was changed after that index:

- If its history reaches back to the index, these are single keys and members.  It does unless the node has
  just started or installed a snapshot: written keys get half of each import, so the index is recent.
- Otherwise it empties and copies again each slot that has changed since, which every replica knows
  (`Keyspace.modified`).
"""

from __future__ import annotations

import msgspec

from redraft.replica.state.migration.imported_keys import Operation
from redraft.replica.state.migration.slot_copier import Cursor, SlotCopier
from redraft.replica.state.migration.write_history import WriteHistory
from redraft.replica.state.migration.write_tracker import WriteTracker
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import ranges_of, slots_in


class Progress(msgspec.Struct, array_like=True, frozen=True):
    """How far a copy is after an import; the target does not look into it."""

    index: int
    """In the source's log."""
    cursor: Cursor
    clock_offset_ms: int
    """That of the source, by which the deadlines were sent."""


class SlotCopy:
    """One leader's part of a copy; the source must have applied all that earlier leaders can have sent."""

    def __init__(self, keyspace: Keyspace, history: WriteHistory, progress: Progress | None = None) -> None:
        self._keyspace = keyspace
        self._history = history
        self._tracker = tracker = history.tracker = WriteTracker(keyspace)
        cursor = progress.cursor if progress is not None else Cursor(ranges_of(history.slots))
        self._outdated: list[int] = []
        """Slots that the next import empties."""
        if progress is not None:
            tracker.slots.update(history.slots - slots_in(cursor.waiting))
            if history.forgotten_index <= progress.index:
                history.replay(tracker, progress.index)
            else:
                cursor = self._repeat_changed_slots(cursor, progress.index)
        self.repeated_slots = len(self._outdated)
        self.keys = keyspace.count(tracker.slots - ({cursor.slot} if cursor.low is not None else set()))
        """About how many have been copied once."""
        self.total_keys = keyspace.count(history.slots)
        self._copier = SlotCopier(keyspace, tracker, cursor)

    def _repeat_changed_slots(self, cursor: Cursor, index: int) -> Cursor:
        modified, started = self._keyspace.open_modified(), self._tracker.slots
        self._outdated = sorted(slot for slot in started if modified[slot] > index)
        started.difference_update(self._outdated)
        waiting = ranges_of(self._history.slots - started)
        return msgspec.structs.replace(cursor, waiting=waiting) if cursor.slot in started else Cursor(waiting)

    def close(self) -> None:
        """Stop copying; the history goes on."""
        if self._history.tracker is self._tracker:
            self._history.tracker = None

    @property
    def has_passed(self) -> bool:
        """Whether everything has been copied once."""
        return self._copier.finished

    @property
    def changed(self) -> int:
        """About how many keys and members have to be sent again; 0 if and only if none have."""
        return self._tracker.remaining

    @property
    def collections_made(self) -> int:
        """The source's last collection id, after which the target has to continue."""
        return self._keyspace.collections_made

    def step(
        self, keys_max: int, bytes_max: int, *, only_changed: bool = False, may_wait: bool = True
    ) -> list[Operation]:
        """Return the operations of the next import, within about these limits; there may be none."""
        assert self._keyspace.tracker is self._history, "a write may have been missed"
        operations: list[Operation] = [("e", slot) for slot in self._outdated]
        self._outdated = []
        if only_changed or self.has_passed:
            return operations + self._tracker.take(keys_max, bytes_max)
        if self.changed:
            keys_max, bytes_max = max(1, keys_max // 2), max(1, bytes_max // 2)
            operations += self._tracker.take(keys_max, bytes_max)
        copied = self._copier.step(keys_max, bytes_max, may_wait=may_wait)
        self.keys += sum([len(each[2]) for each in copied if each[0] == "n"])
        return operations + copied

    def take_missed(self) -> NotCachedError | None:
        """Return what has to be fetched from the disk before a step that may not wait gets further."""
        missed, self._copier.missed = self._copier.missed, None
        return missed

    def progress(self, clock_offset_ms: int) -> bytes:
        """Return how far the copy is with the operations so far."""
        assert not self._outdated
        return msgspec.msgpack.encode(
            Progress(self._tracker.sent_index, self._copier.cursor, clock_offset_ms)
        )


def decode_progress(encoded: bytes) -> Progress | None:
    """Read what `SlotCopy.progress` returned; None for b"", which a target has before the first keys."""
    return msgspec.msgpack.decode(encoded, type=Progress) if encoded else None

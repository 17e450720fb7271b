"""Copies a migration's slots as a series of imports, which any leader of the source can resume.

Each import contains keys from the copier's pass, keys that were written after being copied, and the
`Progress` of the copy.  The target stores the progress atomically with the imported keys.

In the slots before the cursor, every key or member that hasn't changed after `Progress.index` is identical in
the source and the target.  The target has no key at or after the cursor.  A new leader therefore resumes at
the cursor, and resends what has changed after that index:

- If its write history reaches back to the index, it resends individual keys and members.  Rewritten keys get
  half of each import, which keeps the index recent, so this is the usual case unless the node has just
  started or installed a snapshot.
- Otherwise it empties and recopies each slot that has changed since the index.  Every replica knows those
  slots (`Keyspace.modified`).
"""

from __future__ import annotations

from typing import Final

import msgspec

from redraft.base.rare_states import reached
from redraft.replica.state.migration.imported_keys import Operation
from redraft.replica.state.migration.slot_copier import Cursor, SlotCopier
from redraft.replica.state.migration.write_history import WriteHistory
from redraft.replica.state.migration.write_tracker import WriteTracker
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import ranges_of, slots_in

CHECKED_KEYS: Final = 50_000
CHECKED_BYTES: Final = 16 << 20
"""The store is checked ahead of the copy, in whole slots with about this many bytes or CHECKED_KEYS keys."""


class Progress(msgspec.Struct, array_like=True, frozen=True):
    """The point from which a slot copy can resume after an import.  The target stores it as opaque bytes."""

    index: int
    """The index in the source's log through which all changes to already copied keys have been sent."""
    cursor: Cursor
    clock_base_ms: int
    """The base of the source group's clock, which was used to convert the copied expiry times."""


class SlotCopy:
    """The part of a slot copy that one leader performs.

    The replica must first have applied every entry whose effects an earlier leader may have sent.
    """

    def __init__(self, keyspace: Keyspace, history: WriteHistory, progress: Progress | None = None) -> None:
        self._keyspace = keyspace
        self._history = history
        self._tracker = tracker = history.tracker = WriteTracker(keyspace)
        cursor = progress.cursor if progress is not None else Cursor(ranges_of(history.slots))
        self._outdated: list[int] = []
        """The slots whose copy is stale, and which the next import empties at the target."""
        if progress is not None:
            tracker.slots.update(history.slots - slots_in(cursor.waiting))
            if history.forgotten_index <= progress.index:
                reached("a copy resumes from the write history")
                history.replay(tracker, progress.index)
            else:
                reached("a copy resumes without the write history")
                cursor = self._repeat_changed_slots(cursor, progress.index)
        self.repeated_slots = len(self._outdated)
        self.keys = keyspace.count(tracker.slots - ({cursor.slot} if cursor.low is not None else set()))
        """The approximate number of keys that the initial pass has copied."""
        self.total_keys = self.count_keys()
        self._copier = SlotCopier(keyspace, tracker, cursor)
        if progress is None:
            history.checked.clear()

    def require_checks(self) -> None:
        """Copy no slot that has keys now before `note_checked` has named it."""
        history = self._history
        self._copier.unchecked = set(filter(self._keyspace.engine.slot_size, history.slots - history.checked))

    def slots_to_check(self) -> list[int]:
        """Return the slots whose check the copy is waiting for, if any."""
        copier, slots, keys, size = self._copier, list[int](), 0, 0
        if not copier.finished and (first := copier.next_slot) in copier.unchecked:
            for slot in sorted(each for each in copier.unchecked if each >= first):
                slots.append(slot)
                keys += self._keyspace.count((slot,))
                size += self._keyspace.weights.of((slot,))[1]
                if keys >= CHECKED_KEYS or size >= CHECKED_BYTES:
                    break
        return slots

    def note_checked(self, slots: list[int]) -> None:
        self._copier.unchecked.difference_update(slots)
        self._history.checked.update(slots)

    def count_keys(self) -> int:
        """Return the number of keys that the source has in the slots now."""
        return self._keyspace.count(self._history.slots)

    def _repeat_changed_slots(self, cursor: Cursor, index: int) -> Cursor:
        modified, started = self._keyspace.open_modified(), self._tracker.slots
        self._outdated = sorted(slot for slot in started if modified[slot] > index)
        started.difference_update(self._outdated)
        waiting = ranges_of(self._history.slots - started)
        return msgspec.structs.replace(cursor, waiting=waiting) if cursor.slot in started else Cursor(waiting)

    def close(self) -> None:
        """Stop copying.  The replica's write history continues to record."""
        if self._history.tracker is self._tracker:
            self._history.tracker = None

    @property
    def has_passed(self) -> bool:
        """Whether the initial pass over all migrating slots is complete."""
        return self._copier.finished

    @property
    def changed(self) -> int:
        """The estimated number of keys and members to resend, which is 0 exactly when none are left."""
        return self._tracker.remaining

    @property
    def collections_made(self) -> int:
        """The source's highest collection id.  The target must allocate new ids above it."""
        return self._keyspace.collections_made

    def step(
        self, keys_max: int, bytes_max: int, *, only_changed: bool = False, may_wait: bool = True
    ) -> list[Operation]:
        """Return the operations of the next import, possibly none, roughly within the given limits."""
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
        """Return and clear the cache miss that must be fetched before the copy can advance, or None."""
        missed, self._copier.missed = self._copier.missed, None
        return missed

    def progress(self, clock_base_ms: int) -> bytes:
        """Return the encoded `Progress` that covers all operations returned so far."""
        assert not self._outdated
        return msgspec.msgpack.encode(Progress(self._tracker.sent_index, self._copier.cursor, clock_base_ms))


def decode_progress(encoded: bytes) -> Progress | None:
    """Decode a slot copy's `Progress`, or return None if the target has not stored any yet."""
    return msgspec.msgpack.decode(encoded, type=Progress) if encoded else None

"""The keys of one group on one node, as commands see them: with undo, counts and slot ownership.

Invariants:

- `key_count`, `expiring_count` and `data_bytes` (keys, records and members) match the engine's contents.
  `weights` breaks the last two down by slot.
- Every expiring record is in the expiry queue, at the time when it is due.  That includes the hashes with
  fields that expire, and so does `expiring_count`.
- `journal` holds the old values of what the current command has written.  `dropped` holds the collections
  that no record refers to any more.  Both are empty between commands.
- The engine holds the members of exactly those collections that its records refer to.
- `slots` are the owned slots, ascending.  Keys that a slot migration has imported but not yet handed over
  (`redraft.replica.state.migration.imported_keys`) count in `data_bytes` only, and no command sees them.
- `modified` maps each slot to the index of the last entry that changed it, or 0; it is None before the first
  write.  `recent_writes` does the same for keys.  Both are replicated state, for `has_changed`.
- `index` is the entry being applied, or the last one applied.

No command sees an expired key or field (`redraft.storage.keyspace.expiry`).  The keyspace reads no clock: its
caller sets `now_ms`, and `writing` while an entry is applied.

`renaming`, `slot_deletion` and `loading` keep these invariants too.  So do the commands in C, which read and
write many of the attributes by name (native/engine/context.c).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import ClassVar, Final

from redraft.accel.by_slot import SlotNumbers, SlotSet
from redraft.base.apply_format import DEADLINE_OVERHEAD_BYTES, EXPIRE_FIELDS_PER_COMMAND, KEY_OVERHEAD_BYTES
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS
from redraft.base.databases import MARK
from redraft.base.long_reply import Reply
from redraft.raft.history import ORIGIN, Timeline
from redraft.storage.engine.interface import Engine, MemberMap
from redraft.storage.engine.value_record import (
    BODY_AT,
    EXPIRING,
    EXPIRING_HASHES,
    HASH,
    STRING,
    collection_id,
    has_expired,
    memory_bytes,
    next_expiry_of,
)
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.database_counts import COUNTED_PREFIXES, DatabaseCounts, is_upload, totals
from redraft.storage.keyspace.group_votes import GroupVotes
from redraft.storage.keyspace.observers import (
    Capture,
    ChangeObserver,
    ExpiringHash,
    Journal,
    MemberObserver,
    Reservations,
    WriteObserver,
)
from redraft.storage.keyspace.outbox import Outbox
from redraft.storage.keyspace.recent_writes import Precision, RecentWrites
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.keyspace.slot_weights import SlotWeights

NO_SINGLE_SLOT: Final = (-1, -2)
"""The pseudo slots that the native scan reports for a request with no keys, or keys in several slots."""

NO_SLOTS: Final = SlotSet()
NO_STAMPS: Final = range(0)

Counts = tuple[int, int, int]
"""The totals of a keyspace: (key_count, expiring_count, data_bytes)."""


class ExpiredKeyError(Exception):
    """A read found an expired key, and must be retried after a log entry has removed the key.

    Only the first few retries use a later time, or the read might find another expired key on every attempt.
    """

    def __init__(self, deadline_ms: int) -> None:
        super().__init__(f"a key expired at {deadline_ms}")
        self.deadline_ms = deadline_ms


def stored_bytes_of(keys: int, expiring: int, data_bytes: int) -> int:
    """Return the estimated memory use of keys, given their counts."""
    return data_bytes + keys * KEY_OVERHEAD_BYTES + expiring * DEADLINE_OVERHEAD_BYTES


class Keyspace:
    """The keys of the slots that one group owns, stored in an engine."""

    __slots__ = (
        "_split_off_bytes",
        "budget",
        "capture",
        "changes",
        "clock_offset_ms",
        "clock_steps_ms",
        "collections_made",
        "counts_expired",
        "data_bytes",
        "databases",
        "digest_requested",
        "dropped",
        "emptied",
        "engine",
        "expired_fields",
        "expired_keys",
        "expiring_count",
        "expiry_queue",
        "foreign",
        "guarded",
        "hits",
        "importing",
        "index",
        "interceptor",
        "journal",
        "key_count",
        "misses",
        "modified",
        "now_ms",
        "outbox",
        "ownership",
        "readers",
        "recent_writes",
        "reserved",
        "semantics",
        "settings",
        "slots",
        "stamps",
        "timelines",
        "tracker",
        "transactions",
        "weights",
        "writing",
    )  # fmt: skip

    open_expiring_hash: ClassVar[Callable[[Keyspace, int, bytes, int, bytes], ExpiringHash]]
    """Opens a hash with expiring fields, given (keyspace, slot, key, type, record).

    The hash type sets it.
    """

    def __init__(
        self,
        engine: Engine,
        slots: Iterable[int],
        counts: Counts | None = None,
        weights: SlotWeights | None = None,
    ) -> None:
        """Count the engine's contents, unless the counts are given."""
        self.engine = engine
        self.timelines: tuple[Timeline, ...] = (ORIGIN,)
        """The latest timelines of the applied entries, which are replicated state."""
        self.stamps = NO_STAMPS
        """The indexes of the latest consecutive entries that only told the time.  This is not replicated."""
        self.slots: Sequence[int] = sorted(slots)
        self.ownership: SlotOwnership | None = None
        """The group's slot migration state, or None if it has never taken part in a migration."""
        self._split_off_bytes: int | None = 0
        """The memory shared with a split's new group, which accounts for it, or None until computed."""
        self.transactions = GroupVotes()
        """The votes and locks of transactions that span groups."""
        self.foreign = NO_SLOTS
        """The slots that the group does not own, or has frozen for a migration.

        The set is empty without `ownership`, because requests then arrive only for owned slots.
        """
        self.guarded: SlotSet | None = None
        """The slots whose requests `slot_guard` must check, or None if there are none.

        They are the `foreign` slots, those with locked or reserved keys, and `NO_SINGLE_SLOT`.
        """
        self.reserved: Reservations | None = None
        """The keys reserved for blocked clients, as of the last log entry with commands."""
        self.importing: frozenset[int] = frozenset()
        """The slots whose keys a migration is importing."""
        self.tracker: WriteObserver | None = None
        self.interceptor: Callable[..., Reply] | None = None
        """A wrapper around command handlers, used with a `tracker` only by `tools.backup.propagation`."""
        self.readers: list[MemberObserver] = []
        """The long reads in progress, which observe writes (`commands.collections.member_reader`)."""
        self.emptied = 0
        """Counts deletions of slots or long ranges, which are not reported to the long reads in `readers`."""
        self.changes: ChangeObserver | None = None
        self.outbox = Outbox()
        self.capture: Capture | None = None
        """Collects the changes for `outbox`, or is None if that has no rules."""
        self.semantics = 0
        """The semantics version of the current entry or workspace, for change streams."""
        self.settings = DEFAULT_SETTINGS
        """The settings that the last log entry with commands carried."""
        self.hits = self.misses = 0
        """The numbers of successful and failed key lookups by reads on this replica."""
        self.clock_steps_ms = 0
        """The part of the clock's offset from Unix time that all groups share."""
        self.now_ms = self.clock_offset_ms = 0
        self.writing = False
        self.expired_keys = 0
        """The replicated count of expired keys.  It includes lazy expiry only if `counts_expired` is set."""
        self.expired_fields = 0
        """The replicated count of expired hash fields that have been removed."""
        self.counts_expired = False
        """Whether `expired_keys` also counts the keys that commands find expired."""
        self.budget = RequestBudget()
        self.index = 0
        self.digest_requested = False
        """Whether the last entry requested a digest of the state, which must start before the next entry."""
        self.modified: SlotNumbers | None = None
        self.recent_writes = RecentWrites()
        self.collections_made = 0
        """The last collection id that this group has assigned."""
        self.journal: Journal = []
        self.dropped: list[tuple[int, int]] = []
        """The (slot, id) of each collection whose record was replaced or deleted, until it is freed."""
        self.databases = DatabaseCounts()
        self.weights = weights or SlotWeights(known=counts is None or not any(counts))
        self.expiry_queue = engine.expiry_queue
        if counts is None:
            self._count()
        else:
            self.key_count, self.expiring_count, self.data_bytes = counts
        if not self.slots:  # A group created after bootstrap gets its slots through migrations.
            self.set_ownership(SlotOwnership(()))

    @property
    def changed_index(self) -> int:
        """An index after which the applied entries have only told the time."""
        return self.stamps.start - 1 if self.index in self.stamps else self.index

    @property
    def counts(self) -> Counts:
        """The totals that let a new keyspace use the same engine without recounting its keys."""
        return self.key_count, self.expiring_count, self.data_bytes

    @property
    def counts_by_database(self) -> dict[int, tuple[int, int]]:
        """Maps each database to its numbers of keys and of expiring keys in the owned slots."""
        databases = self.databases
        keys, expiring, only_fields = (
            totals(each, self.importing)
            for each in (databases.keys, databases.expiring, databases.only_fields)
        )
        keys[0], expiring[0] = self.key_count - keys.total(), self.expiring_count - expiring.total()
        return {each: (count, expiring[each] - only_fields[each]) for each, count in keys.items()}

    @property
    def volatile_count(self) -> int:
        """The number of keys that have a deadline of their own."""
        return self.expiring_count - totals(self.databases.only_fields, self.importing).total()

    @property
    def used_bytes(self) -> int:
        """The estimated memory use of the keys.  A disk engine counts only its memtable."""
        return self.engine.dirty_bytes if self.engine.on_disk else self.kept_bytes

    @property
    def kept_bytes(self) -> int:
        """The `stored_bytes` without the slots that are being split off, which count in the new group."""
        if self._split_off_bytes is None:
            outgoing = self.ownership.outgoing.values() if self.ownership is not None else ()
            slots = [slot for each in outgoing if each.split is not None for slot in each.slots]
            expiring, size = self.weights.of(slots)
            self._split_off_bytes = stored_bytes_of(self.count(slots), expiring, size)
        return self.stored_bytes - self._split_off_bytes

    @property
    def stored_bytes(self) -> int:
        """The estimated size of the keys, the same on every engine."""
        return stored_bytes_of(self.key_count, self.expiring_count, self.data_bytes)

    # ---- slots ----

    @property
    def era(self) -> int:
        """The time at which the group last got slots from another, or 0."""
        return self.ownership.clock_ms if self.ownership is not None else 0

    def set_ownership(self, ownership: SlotOwnership) -> None:
        """Set which slots the group owns and the migrations it takes part in."""
        before = self.foreign
        if self.ownership is None and self.changes is not None:
            before = SlotSet(self.slots).complement()
        self.ownership, self._split_off_bytes = ownership, None
        self.slots = ownership.owned
        self.foreign = ownership.unserved
        if self.changes is not None and self.changes.watchers and before != self.foreign:
            for watcher in self.changes.watchers:
                watcher.on_served()
        self.importing = ownership.importing
        self.guarded = ownership.unserved
        self.guarded.update((*self.transactions.locked, *self._reserved_slots, *NO_SINGLE_SLOT))
        self.expiry_queue.pause_slots({*self.importing, *ownership.frozen, *self.transactions.locked})

    def keys_locked(self, slots: Collection[int]) -> None:
        """Guard served slots and pause their expiry, because a transaction has locked keys in them."""
        if self.guarded is None:
            self.guarded = SlotSet(NO_SINGLE_SLOT)
        self.guarded.update(slots)
        self.expiry_queue.pause(slots)

    def keys_unlocked(self, slots: Collection[int]) -> None:
        """Stop guarding those of `slots` that have no locks left, and resume their expiry."""
        free = SlotSet(slots)
        free.difference_update(self.transactions.locked)
        self._stop_guarding(free)
        self.expiry_queue.resume(free)

    def reserve(self, reserved: Reservations | None) -> None:
        """Replace the keys that are reserved for blocked clients."""
        before, self.reserved = self._reserved_slots, reserved
        locked = self.transactions.locked
        self._stop_guarding([slot for slot in before if slot not in locked and slot not in self.foreign])
        if reserved is not None:
            if self.guarded is None:
                self.guarded = SlotSet(NO_SINGLE_SLOT)
            self.guarded.update(reserved.slots)

    def is_reserved(self, keys: Iterable[bytes]) -> bool:
        """Return whether any of `keys` has an element that is reserved for a blocked client."""
        return self.reserved is not None and self.reserved.holds_any(keys)

    @property
    def _reserved_slots(self) -> frozenset[int]:
        return self.reserved.slots if self.reserved is not None else frozenset()

    def _stop_guarding(self, slots: Collection[int]) -> None:
        """Remove served, unlocked slots from `guarded`, unless they contain reserved keys."""
        if self.ownership is None and not self.transactions.locked and self.reserved is None:
            self.guarded = None
        elif self.guarded is not None:
            self.guarded.difference_update(slots)
            self.guarded.update(self._reserved_slots)

    def is_withheld(self, slot: int, key: bytes) -> bool:
        """Return whether a key is locked, reserved for a blocked client, or in an unserved slot."""
        return slot in self.foreign or self.transactions.locks((slot,), (key,)) or self.is_reserved((key,))

    def serves(self, slot: int) -> bool:
        """Return whether the group owns a slot and has not frozen it.  Its keys may still be locked."""
        return slot not in self.foreign

    @property
    def served(self) -> Sequence[int]:
        """The owned slots that no migration has frozen."""
        frozen = self.ownership.frozen if self.ownership is not None else None
        return [slot for slot in self.slots if slot not in frozen] if frozen else self.slots

    def count(self, slots: Iterable[int]) -> int:
        """Return the number of keys in some slots."""
        return sum(map(self.engine.slot_size, slots))

    def mark_modified(self, slots: Collection[int]) -> None:
        """Record that the entry being applied may have changed any key of these slots."""
        modified, index = self.open_modified(), self.index
        for slot in slots:
            modified[slot] = index
        self.recent_writes.put_slots(slots, index)

    def mark_key(self, slot: int, key: bytes) -> None:
        """Record that the entry being applied has changed a key."""
        self.open_modified()[slot] = self.index
        self.recent_writes.current.put(key, self.index)

    # ---- keys ----

    def find(self, slot: int, key: bytes) -> bytes | None:
        """Return a key's record, or None.  A write removes expired data; a read raises ExpiredKeyError."""
        record = self.engine.get(slot, key)
        if record is None or record[0] != EXPIRING:
            return record
        deadline_ms = int.from_bytes(record[1:BODY_AT], "big")
        if deadline_ms > self.now_ms or (deadline_ms := next_expiry_of(record)) > self.now_ms:
            return record
        if not self.writing:
            raise ExpiredKeyError(deadline_ms)
        if has_expired(record, self.now_ms):
            self.remove(slot, key)
            return None
        self.expire_fields(slot, key, record, EXPIRE_FIELDS_PER_COMMAND)
        return self.engine.get(slot, key)

    def put(self, slot: int, key: bytes, record: bytes) -> None:
        """Store a record; if its deadline has passed, delete the key."""
        if record[0] == EXPIRING and has_expired(record, self.now_ms):
            self.remove(slot, key)
        else:
            self.journal.append((slot, key, self._swap(slot, key, record)))

    def note_members(self, slot: int, key: bytes, record: bytes) -> None:
        """Journal a key as written when its collection's members changed but its record did not."""
        self.journal.append((slot, key, record))

    def put_collection(self, slot: int, key: bytes, record: bytes, old: bytes, grown: int) -> None:
        """Store the changed record of a collection that keeps its id and deadline; cheaper than `put`.

        `old` is the record that it replaces, `grown` the difference in memory.
        """
        self.engine.put(slot, key, record)
        self.journal.append((slot, key, old))
        self.count_bytes(slot, grown)

    def count_bytes(self, slot: int, change: int) -> None:
        """Add `change` to the data size of a slot and of the whole keyspace."""
        self.data_bytes += change
        self.weights.sizes[slot] += change

    def put_all(self, slots: Iterable[int], keys: Iterable[bytes], records: Iterable[bytes]) -> None:
        """Store strings without deadlines; cheaper than many calls of `put`."""
        put, note = self.engine.put, self.journal.append
        for slot, key, record in zip(slots, keys, records, strict=True):
            old = put(slot, key, record)
            note((slot, key, old))
            if old is None:
                self._count_key(slot, key, record, 1)
            elif old[0] == STRING:
                self.count_bytes(slot, len(record) - len(old))
            else:
                self._replaced(slot, key, old, record)

    def remove(self, slot: int, key: bytes) -> bool:
        """Delete a key; return whether it was stored, expired or not."""
        old = self.delete_record(slot, key)
        if old is None:
            return False
        self.journal.append((slot, key, old))
        return True

    def delete_record(self, slot: int, key: bytes) -> bytes | None:
        """Delete a key and return its record, which the caller must journal or report."""
        old = self.engine.delete(slot, key)
        if old is not None:
            self._count_key(slot, key, old, -1)
            if old[0] == EXPIRING:
                self._count_deadline(slot, key, old, -1)
            number = collection_id(old)
            if number:
                self.dropped.append((slot, number))
        return old

    def open_modified(self) -> SlotNumbers:
        """Return `modified` for writing; it is allocated at a group's first write."""
        if self.modified is None:
            self.modified = SlotNumbers()
        return self.modified

    def modified_slots(self) -> dict[int, int]:
        """Return the index of the last entry that changed each slot, omitting unchanged slots."""
        return self.modified.nonzero() if self.modified is not None else {}

    def raise_precision(self, precision: Precision) -> None:
        """Track writes more precisely from now on.  Earlier writes count for all keys of their slot."""
        last = max(self.modified_slots().values(), default=0)
        is_release_0_2 = precision is Precision.BUCKET
        self.recent_writes = RecentWrites(precision, self.index if last and is_release_0_2 else last)
        if precision is Precision.KEY and self.ownership is not None:
            # `commit_unseen` has not marked any slot yet, and a migration may resume from an earlier index.
            for migration in self.ownership.outgoing.values():
                for slot in migration.slots:
                    self.open_modified()[slot] = self.index

    def has_changed(self, slot: int, key: bytes, index: int) -> bool:
        """Return whether an entry after `index` changed a key.  `recent_writes` explains false positives."""
        modified = self.modified
        return (
            modified is not None
            and modified[slot] > index
            and self.recent_writes.has_changed(slot, key, index)
        )

    def notify(self, event: bytes, key: bytes) -> None:
        """Queue a keyspace event, in addition to those derived from the command's writes."""
        if self.changes is not None:
            self.changes.noted.append((event, key))

    def notify_flush(self) -> None:
        """Tell listeners that any key may have changed."""
        if self.changes is not None:
            self.changes.on_flush()

    def notify_emptied(self, slots: Collection[int]) -> None:
        for watcher in self.changes.watchers if self.changes is not None else ():
            watcher.on_slots(slots)

    def commit_command(self, name: bytes = b"", words: Sequence[bytes] = ()) -> None:
        """Make the current command's writes final, and report them to observers and to WATCH."""
        if self.changes is not None:
            self.changes.on_commit(name, words)
        if self.capture is not None:
            self.capture.on_commit(name, words)
        if self.tracker is not None:
            self.tracker.on_write(self.journal)
        for reader in self.readers:
            reader.on_write(self.journal)
        modified, written, index = self.open_modified(), self.recent_writes.current, self.index
        for target, key, old in self.journal:
            if type(target) is int:  # Skip member writes, since their key is journaled too.
                modified[target] = index
                written.put(key, index)
                if old and old[0] == EXPIRING and self.counts_expired:
                    self.expired_keys += has_expired(old, self.now_ms)
        self.journal.clear()
        if self.dropped:  # The command may go on and fail, and `undo_command` would then forget them.
            self.free_dropped()

    def commit_members(self) -> None:
        """Make the current command's writes of members final, which frees their old values.

        The command must succeed from here on, and save the collection.
        """
        written = [item for item in self.journal if type(item[0]) is not int]
        self.journal[:] = [item for item in self.journal if type(item[0]) is int]
        self.budget.is_final = True
        if self.tracker is not None:
            self.tracker.on_write(written)
        # Long reads start again, because they would otherwise keep all the old values.
        slots = {members.slot for members, _names, _old in written}
        self.emptied += any(slot in reader.slots for reader in self.readers for slot in slots)

    def commit_unseen(self) -> None:
        """Commit writes that no other command can observe, without counting them as changes for WATCH."""
        if self.tracker is not None:
            self.tracker.on_write(self.journal)
        # A migration that is resumed must know that the slot has changed.
        is_migrating = self.ownership is not None and self.ownership.outgoing
        if is_migrating and self.recent_writes.precision is Precision.KEY:
            for target, _key, _old in self.journal:
                if type(target) is int:
                    self.open_modified()[target] = self.index
        self.journal.clear()

    def undo_command(self) -> None:
        """Roll back the current command's writes from the journal."""
        if self.changes is not None:
            self.changes.noted.clear()
        self.dropped.clear()
        for target, name, old in reversed(self.journal):
            if type(name) is list:
                if old is None:
                    target.delete_many(name)
                else:
                    target.store_many(name, old)
            elif type(target) is not int:
                if old is None:
                    target.delete(name)
                else:
                    target.put(name, old)
            elif old is None:
                self.delete_record(target, name)
            else:
                self._swap(target, name, old)
        self.journal.clear()
        self.free_dropped()

    def free_dropped(self) -> None:
        """Delete the members of collections that no record refers to any more."""
        for slot, number in self.dropped:
            self.engine.drop_members(slot, number)
            if self.tracker is not None:
                self.tracker.on_collection_dropped(slot, number)
        self.dropped.clear()

    def new_collection(self) -> int:
        """Return a collection id that the group has never used."""
        self.collections_made += 1
        return self.collections_made

    def filled(self, members: MemberMap, size: int) -> None:
        """Note that all members of a new collection were stored together.

        They are not in the journal.  The record of the collection must be stored next: when that is undone,
        its members are dropped with it.
        """
        if self.tracker is not None:
            self.tracker.on_collection_replaced(members.slot, members.id, size)

    def lazy_free(self) -> bool:
        """Free some of the memory of deleted data, and return whether more remains."""
        return self.engine.lazy_free()

    def expire_fields(self, slot: int, key: bytes, record: bytes, limit: int) -> int:
        """Hide all expired fields of a hash, remove about `limit` of them, and return how many.

        The hash must have expired fields.  The current command must not have written the key, and has to open
        the hash again.  The removal is not part of that command, and is not undone with it.
        """
        of_command = self.journal, self.dropped
        self.journal, self.dropped = [], []
        try:
            opened = Keyspace.open_expiring_hash(self, slot, key, HASH, record)
            fields = opened.remove_expired(self.now_ms, limit)
            is_deleted = (rest := self.engine.get(slot, key)) is None
            is_new = next_expiry_of(record) <= self.now_ms  # Fields that were hidden earlier had their event.
            if self.capture is not None and is_new:
                self.capture.on_change(b"hexpired", key, record, rest)
            for reader in self.readers:
                reader.on_write(self.journal)
            if self.tracker is not None and is_deleted:
                self.tracker.on_key_deleted(slot, key)
            elif self.tracker is not None:
                self.tracker.on_fields_expired(slot, key, fields, self.journal)
            if self.changes is not None:
                self.changes.on_fields_expired(key, is_new=is_new, is_deleted=is_deleted)
            self.mark_key(slot, key)
            self.free_dropped()
        finally:
            self.journal, self.dropped = of_command
        return len(fields)

    def discard(self, slot: int, key: bytes, event: bytes) -> None:
        """Delete an existing key outside of any command; `free_dropped` must follow."""
        old = self.delete_record(slot, key)
        for reader in self.readers:
            reader.on_write([(slot, key, old)])
        if self.tracker is not None:
            self.tracker.on_key_deleted(slot, key)
        if self.changes is not None and not is_upload(slot, key):
            self.changes.on_removed(event, key)
        if self.capture is not None and not is_upload(slot, key):
            self.capture.on_change(event, key, old, None)
        self.mark_key(slot, key)

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline, None if no key expires."""
        first = self.expiry_queue.first()
        return first[0] if first is not None else None

    def _swap(self, slot: int, key: bytes, record: bytes) -> bytes | None:
        old = self.engine.put(slot, key, record)
        if old is None:
            self._count_key(slot, key, record, 1)
        else:
            self._replaced(slot, key, old, record)
        if record[0] == EXPIRING:
            self._count_deadline(slot, key, record, 1)
        return old

    def _count_key(self, slot: int, key: bytes, record: bytes, sign: int) -> None:
        """Add a key to the counts (1), or subtract it (-1)."""
        self.key_count += sign
        self.count_bytes(slot, sign * (len(key) + memory_bytes(record)))
        if key.startswith(COUNTED_PREFIXES):
            self.databases.add(slot, key, sign, 0)

    def _count_deadline(self, slot: int, key: bytes, record: bytes, sign: int) -> None:
        """Add an expiring record to the counts and the expiry queue (1), or take it out (-1)."""
        self.expiring_count += sign
        self.weights.expiring[slot] += sign
        if key.startswith(MARK):
            self.databases.add(slot, key, 0, sign)
        if record[BODY_AT] in EXPIRING_HASHES:
            self.databases.add_hash(slot, key, record, sign)
        update = self.expiry_queue.add if sign > 0 else self.expiry_queue.discard
        update(int.from_bytes(record[1:BODY_AT], "big"), slot, key)

    def _replaced(self, slot: int, key: bytes, old: bytes, record: bytes) -> None:
        """Update the counts after a record has replaced another one."""
        self.count_bytes(slot, memory_bytes(record) - memory_bytes(old))
        if old[0] == EXPIRING:
            self._count_deadline(slot, key, old, -1)
        number = collection_id(old)
        if number and number != collection_id(record):
            self.dropped.append((slot, number))

    def _count(self) -> None:
        self.key_count = self.expiring_count = self.data_bytes = 0
        for slot in self.slots:
            for key, record in self.engine.items(slot):
                self._count_key(slot, key, record, 1)
                if record[0] == EXPIRING:
                    self._count_deadline(slot, key, record, 1)

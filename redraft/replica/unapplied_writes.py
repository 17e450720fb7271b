"""Decides which reads the holder of a lease can answer before it has applied its whole log.

A holder has every committed entry (`redraft.raft.read_leases`), but learns only later which of its entries
are committed.  A read is *settled* if none of the unapplied entries can change its reply.  The applied state
is then as good as the committed one.

Whatever this module doesn't recognize counts as using every key.  The last steps of a transaction need no
keys, because those are locked, either in the applied state or by an earlier entry that is not yet applied.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto
from functools import cached_property
from typing import Final

from redraft.accel.scan import scan_commands
from redraft.accel.words import slots_of_keys
from redraft.base.databases import name_of
from redraft.base.limits import KIB
from redraft.commands.blocking import pop_runs
from redraft.commands.blocking.reserved_keys import PRIORITY
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of, watched_keys
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.replica import Replica
from redraft.replica.request_batch import decode_batches, decode_evicted
from redraft.replica.state import change_streams, group_reads, group_transactions, stored_reads, write_sets
from redraft.replica.state.request_slots import keys_of_request, requests_in
from redraft.topology.slots import SLOTS

UNAPPLIED_BYTES_MAX: Final = 256 * KIB
"""With more unapplied entries than this, no read is settled.  Examining them would cost more than a round."""

_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]
_ALL_SLOTS: Final = range(SLOTS)
_ON_NAMED_KEYS: Final = frozenset(
    number
    for number, row in enumerate(COMMANDS)
    if row.keys[0] and not (row.has_movable_keys or row.has_patterns or row.shows_time)
)
"""The commands whose replies depend only on the keys that the scanner finds."""


class Scope(Enum):
    """What requests use, if it is more than the keys that they name."""

    ANY_KEY = auto()
    LEADER = auto()
    """The reply shows the group's time or its position in the log, which only the leader knows."""


def scope_of(requests: bytes, *, are_reads: bool) -> list[bytes] | Scope:
    """Return the keys that requests may read, write or lock."""
    found: list[bytes] = []
    scope = None
    for number, _slot, words in requests_in(requests, _ALL_SLOTS):
        keys: Collection[bytes] | Scope | None
        if number == _REDRAFT:
            keys = _scope_of_internal_read(words) if are_reads else _keys_of_internal_write(words)
        elif number == _EXEC:
            keys = scope_of(b"".join([each for _, _, each in segments_of(words)]), are_reads=are_reads)
            found += watched_keys(words)
        elif are_reads and COMMANDS[number].shows_time:
            keys = Scope.LEADER
        else:
            keys = keys_of_request(number, words)
        if keys is Scope.LEADER:
            return keys
        if keys is None or keys is Scope.ANY_KEY:
            scope = Scope.ANY_KEY
        else:
            found += keys
    return scope or found


def _scope_of_internal_read(words: list[bytes]) -> list[bytes] | Scope:
    if words[1] == group_reads.NAME:
        return scope_of(b"".join(group_reads.requests_of_lookup(words)), are_reads=True)
    if words[1] == stored_reads.NAME:
        keys = stored_reads.keys_of_later_fetch(words)
        return Scope.LEADER if keys is None else keys
    if words[1] == PRIORITY:
        return []
    return Scope.ANY_KEY if words[1] in {b"SEARCH", b"SLOTS"} else Scope.LEADER


def _keys_of_internal_write(words: list[bytes]) -> list[bytes] | None:
    if words[1] == group_transactions.NAME:
        return group_transactions.locks_of_step(words)[1]
    if words[1] == write_sets.NAME:
        return write_sets.keys_of_write_set(words)
    if words[1] == change_streams.NAME:
        return change_streams.keys_of_step(words)
    return [] if words[1] in {PRIORITY, pop_runs.NAME} else None


class _Writes:
    """What one entry may change.  Most reads need only its slots, which take no Python code per command."""

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        self._requests = b""
        if entry.kind == EntryKind.BATCHES:
            batches = decode_batches(entry.data)
            self._requests = b"".join([batch.commands for batch in batches])
        slots = set(scan_commands(self._requests)[1::3])
        self.slots: set[int] | None = slots
        """The slots of the keys, or None if the entry may change anything."""
        if min(slots, default=-1) < 0:
            self.slots = None if self.names is None else set(slots_of_keys(list(self.names)))

    @cached_property
    def names(self) -> set[bytes] | None:
        """The keys without their databases, so that they include the targets of MOVE and COPY."""
        keys: list[bytes] | Scope = Scope.ANY_KEY
        if self._entry.kind == EntryKind.BATCHES:
            keys = scope_of(self._requests, are_reads=False)
        elif self._entry.kind == EntryKind.EVICT:
            keys = list(decode_evicted(self._entry.data)[1])
        elif self._entry.kind == EntryKind.EXPIRE:
            keys = []  # A holder finds these keys expired too, and waits for their removal.
        return None if isinstance(keys, Scope) else set(map(name_of, keys))


class UnappliedWrites:
    """What a replica's unapplied entries may change, as of one moment."""

    __slots__ = ("_entries", "_slots", "position")

    def __init__(self, replica: Replica, earlier: UnappliedWrites | None = None) -> None:
        """Examine the entries, except those that `earlier` has examined in the same term."""
        term, applied_index, last_index = self.position = position_of(replica)
        known = earlier._entries if earlier is not None and earlier.position[0] == term else {}
        self._entries: dict[int, _Writes] = {}
        self._slots: set[int] | None = set()
        """The slots of all entries, or None if they may change anything."""
        if applied_index == last_index:
            return
        entries = replica.raft.log.slice(applied_index + 1, last_index + 1, UNAPPLIED_BYTES_MAX)
        if entries[-1].index < last_index or len(entries[0].data) > UNAPPLIED_BYTES_MAX:
            self._slots = None
            return
        for entry in entries:
            writes = self._entries[entry.index] = known.get(entry.index) or _Writes(entry)
            if writes.slots is None:
                self._slots = None
                return
            self._slots |= writes.slots
        assert len(self._entries) == last_index - applied_index, "every unapplied entry is examined"

    def may_change(self, keys: list[bytes]) -> bool:
        """Return whether an entry may write or lock any of `keys`."""
        if self._slots is None:
            return True
        slots = slots_of_keys(keys)
        return not self._slots.isdisjoint(slots) and any(
            writes.slots and not writes.slots.isdisjoint(slots) and _has_any(writes.names, keys)
            for writes in self._entries.values()
        )

    def are_settled(self, replica: Replica, reads: bytes, clock_ms: int) -> bool:
        """Return whether the applied state can answer reads, at a time that is not before the group's.

        Locked and reserved keys are not settled, because only the leader reports at once when they are free.
        """
        if self._slots is None:
            return False
        keyspace, commands = replica.applier.keyspace, scan_commands(reads)
        withholds = bool(keyspace.transactions.locked) or keyspace.reserved is not None
        if not withholds and _ON_NAMED_KEYS.issuperset(commands[0::3]):
            slots = commands[1::3]
            if not self._slots or (self._slots.isdisjoint(slots) and min(slots) >= 0):
                return True
        keys = scope_of(reads, are_reads=True)
        if isinstance(keys, Scope):
            # Some of these commands skip an expired key without waiting for its removal.
            return keys is Scope.ANY_KEY and not (self._entries or withholds or replica.may_expire(clock_ms))
        is_withheld = withholds and any(map(keyspace.is_withheld, slots_of_keys(keys), keys))
        return not (is_withheld or self.may_change(keys))


def position_of(replica: Replica) -> tuple[int, int, int]:
    """Return the term, the applied index and the last index, which identify the unapplied entries."""
    return replica.raft.term, replica.applier.applied_index, replica.raft.log.last_index


def _has_any(names: set[bytes] | None, keys: Iterable[bytes]) -> bool:
    return names is None or not names.isdisjoint(map(name_of, keys))

"""Finds the keys that an entry has changed by comparing the group's contents, and checks who has noticed.

- WATCH and every search index that covers the key know of the change.
- The outbox of each rule that covers the key has the change, a flush of its slot, or a gap.
- The key is not locked by a transaction that the entry has left alone.
- An entry that removes expired keys changes only keys that are due.

Reading all contents is slow, so only stretches of consecutive entries are compared.  Each entry earns some
*credit*, and each reading spends as much as it has read.  Small groups are thus compared more often.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.base.databases import UPLOAD_PREFIX, database_of, name_of
from redraft.commands.streams.consumer_group import is_only_seen
from redraft.commands.streams.idempotence import is_only_counted
from redraft.raft.entry import EntryKind
from redraft.replica.apply import Applier
from redraft.replica.key_watch import KeyWatch
from redraft.simulation.checkers.keyspace_invariants import check_keyspace
from redraft.simulation.checkers.moved_slots import Contents, contents_of
from redraft.simulation.checkers.states import used_slots
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.engine.value_record import STREAM, due_of, has_expiring_fields, type_of
from redraft.storage.keyspace.group_votes import LOCKING, Vote
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import decode_ranges

CREDIT_PER_ENTRY = 25
"""The number of keys that may be read for each entry."""
STRETCH_CREDIT = 1000
"""The credit at which a stretch begins."""
MEMBERS_PER_KEY = 10
"""The number of members that take as long to read as one key."""
DISK_COST = 5
"""How many times as long a disk engine takes."""

_END = b"$5\r\nevent\r\n$3\r\nend\r\n"
"""The first field of the entry that a stream gets after its rule has gone."""


class _State(NamedTuple):
    applier: Applier
    applied_index: int
    contents: Contents
    foreign: SlotSet
    votes: list[Vote]
    commits: int
    rules: dict[int, bytes]
    """Maps each rule to its stream."""


class ChangedKeys:
    def __init__(self, applies: FirstApplies) -> None:
        self.observers: list[Callable[[int, Applier, set[bytes]], None]] = []
        """Callbacks that receive a group, its state after each entry, and keys that the entry has changed."""
        self._applies, self._credits = applies, Counter[int]()
        self._states: dict[int, _State] = {}
        applies.observers.append(self._applied)

    def _applied(self, group: int, applier: Applier) -> None:
        before, changed = self._states.pop(group, None), set[bytes]()
        self._credits[group] += CREDIT_PER_ENTRY
        if before is not None or self._credits[group] >= STRETCH_CREDIT:
            now = self._read(group, applier)
            if before is not None and before[:2] == (applier, applier.applied_index - 1):
                changed = _changed(before, now)
                for key in sorted(changed):
                    for checker, what in self._violations(key, before, now):
                        where = f"entry {applier.applied_index} of group {group}"
                        raise ViolationError(checker, f"{where} has changed {key!r}, {what}")
            if before is None or self._credits[group] > 0:
                self._states[group] = now
            elif applier.disk is None:  # This check would fill the caches of a disk engine.
                check_keyspace(applier.keyspace)
        for observe in self.observers:
            observe(group, applier, changed)

    def _read(self, group: int, applier: Applier) -> _State:
        keyspace, votes = applier.keyspace, applier.keyspace.transactions
        contents = contents_of(applier, filter(keyspace.serves, used_slots(keyspace)))
        cost = len(contents) + sum(len(members) for _record, members in contents.values()) // MEMBERS_PER_KEY
        self._credits[group] -= max(cost * (DISK_COST if applier.disk else 1), 2 * CREDIT_PER_ENTRY)
        locking = [vote for vote in votes.votes.values() if vote.phase in LOCKING]
        rules = {number: queue.rule.stream for number, queue in keyspace.outbox.queues.items()}
        index = applier.applied_index
        return _State(applier, index, contents, keyspace.foreign, locking, votes.commits, rules)

    def _violations(self, key: bytes, before: _State, now: _State) -> Iterator[tuple[Checker, str]]:
        keyspace, slot = now.applier.keyspace, key_slot(key)
        old = before.contents[key][0] if key in before.contents else b""
        if not keyspace.has_changed(slot, key, before.applied_index):
            yield Checker.WATCH, "but WATCH would miss that"
        for watch in keyspace.changes.watchers if keyspace.changes is not None else ():
            assert isinstance(watch, KeyWatch)
            if watch.matching([key]) and not (key in watch.keys or slot in watch.slots):
                yield Checker.SEARCH, "but an index does not count it as stale"
        for vote in before.votes:
            is_locked = slot in vote.slot_set if vote.keys is None else key in vote.keys
            # Another transaction may have shared the lock and committed.
            if is_locked and now.commits == before.commits and any(each is vote for each in now.votes):
                yield Checker.LOCK_RULES, "which is locked"
        is_due = old and (due_ms := due_of(old)) is not None and due_ms <= now.applier.clock_ms
        if self._applies.kind == EntryKind.EXPIRE and not is_due:
            yield Checker.TIME_TO_LIVE, "which has not expired"
        for number in sorted(before.rules.keys() & now.rules.keys()):
            if not (_is_recorded(keyspace, number, key) or _is_exempt(key, before, now)):
                yield Checker.CHANGES, f"but the outbox of rule {number} lacks that"


def _changed(before: _State, now: _State) -> set[bytes]:
    """Return the keys that differ, except for uploads and the keys of slots that have just come or gone."""
    old, new = before.contents, now.contents
    return {
        key
        for key in old.keys() | new.keys()
        if old.get(key) != new.get(key) and not key.startswith(UPLOAD_PREFIX)
        if key_slot(key) not in before.foreign and key_slot(key) not in now.foreign
    }


def _is_recorded(keyspace: Keyspace, number: int, key: bytes) -> bool:
    """Return whether a rule needs no entry for a key, or the last log entry has made one or a gap."""
    outbox, name = keyspace.outbox, name_of(key)
    rule, place = outbox.queues[number].rule, (outbox.group, keyspace.index)
    if rule.database != database_of(key) or not name.startswith(rule.prefixes):
        return True
    return any(
        batch.gap or (batch.changes and _includes(batch.changes, name, key_slot(key)))
        for batch in outbox.queues[number].pending
        if (batch.group, batch.index) == place
    )


def _includes(changes: bytes, name: bytes, slot: int) -> bool:
    """Return whether some changes name a key or a flush of its slot, or have a gap."""
    return any(
        subject == name
        if field == b"key"
        else event == b"gap" or any(low <= slot <= high for low, high in decode_ranges(subject))
        for _, event, field, subject, *_ in msgspec.msgpack.decode(changes)
    )


def _is_exempt(key: bytes, before: _State, now: _State) -> bool:
    """Return whether a change is one that no rule records.

    These are changes to the rules' own streams, including the `end` of a former rule, a stream's statistics,
    and the late removal of fields that have expired.
    """
    if key in before.rules.values() or key in now.rules.values():
        return True
    if key not in now.contents:
        return False
    (old, old_members), (new, members) = before.contents.get(key, (b"", [])), now.contents[key]
    if type_of(new) != STREAM:
        return bool(old) and has_expiring_fields(old)
    earlier = dict(old_members)
    written = [(name, earlier.get(name), value) for name, value in members if earlier.get(name) != value]
    return any(was is None and _END in value for _name, was, value in written) or (
        (old, len(old_members)) == (new, len(members))
        and all(
            was and (is_only_seen(name, was, value) or is_only_counted(name, was, value))
            for name, was, value in written
        )
    )

"""Turns the writes of commands into the entries of change streams (`Keyspace.capture`).

The result is replicated state, so it must not depend on whether a command ran in C.  C therefore leaves the
writes of keys under `prefixes` to Python, except for a few that only store a string.

A workspace captures its own changes, since its write sets have only each key's last value.  They travel among
the write sets' keyspace events.  A rule that the workspace didn't know gets a gap instead.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from redraft.accel.scan import key_slot
from redraft.accel.words import encode_bulks
from redraft.base.apply_format import CAPTURED_BYTES_MAX, CAPTURED_WORD_BYTES, ENCODED_FIELDS_MIN, Format
from redraft.base.changes import KeyEvent
from redraft.base.databases import MARK, STANDBY_KEY, UPLOAD_PREFIX, database_of, name_of, prefix_of
from redraft.base.long_reply import whole
from redraft.base.resp import CommandError
from redraft.commands.collections.collection import NAME_HASH_BYTES
from redraft.commands.context import Context
from redraft.commands.gates import ANY_KEY_NAMES, CHANGE_STREAMS, ENDED_CHANGE_STREAMS, LOSSLESS_CHANGE_RULES
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.hashes.fields import Fields as Hash
from redraft.commands.json.table import JSON_DOCUMENTS
from redraft.commands.streams.consumer_group import is_only_seen
from redraft.commands.streams.idempotence import is_only_counted
from redraft.commands.table.all_commands import ROWS
from redraft.replica.state.keyspace_events import events_of, written_keys
from redraft.storage.engine.value_record import (
    HASH,
    STREAM,
    STRINGS,
    body_of,
    collection_id,
    collection_size,
    deadline_of,
    payload,
    type_of,
)
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.change_rules import ChangeRule
from redraft.topology.slots import SLOTS, encode_ranges, ranges_of

Fields = tuple[bytes, ...]
"""The alternating fields and values of a stream entry."""
ENCODED: Final = b""
"""The name of a field that stands for many.  Its value is a RESP array of their names and values."""
CARRIED: Final = b"\0"
"""The first byte of a write set's event that carries a rule's ID and `Fields`, which are empty if lost."""

_UNCHANGED: Final[Fields] = (b"unchanged",)
"""Carried for a key that was written without a change, to show that the workspace knew the rule."""
_FLUSHED: Final[Fields] = (b"flushed",)
"""Carried to all groups, to show where among the changes the workspace flushed their keys."""
_UNRECORDED: Final[Fields] = (b"event", b"gap", b"reason", b"unrecorded")
_KEY_AT: Final[Format] = 3
_TYPE_AT: Final[Format] = 5
_GETTERS: Final = {b"string": b"get", b"hash": b"hgetall", JSON_DOCUMENTS.name: b"json.get"}
_decode_carried: Final = msgspec.msgpack.Decoder(tuple[int, Fields]).decode


class ChangeCapture:
    """Collects the changes that some rules cover, for one log entry or workspace at a time."""

    def __init__(self, keyspace: Keyspace, rules: Sequence[ChangeRule] = ()) -> None:
        self._keyspace = keyspace
        self.stored_strings: list[bytes] | None = None
        """The event, key and new record of each write that C has made, or None if C must make none."""
        self._changes: defaultdict[int, list[Fields]] = defaultdict(list)
        self._lost: dict[tuple[int, bytes], None] = {}
        """The (rule ID, key) of the changes that came after CAPTURED_BYTES_MAX."""
        self.size = 0
        self._size_by_rule: defaultdict[int, int] = defaultdict(int)
        self._carried: set[tuple[int, bytes]] = set()
        """The (rule ID, key) of the changes that the current write set has carried."""
        self._is_in_write_set = False
        self._hashes: dict[bytes, tuple[int, list[bytes], list[bytes]]] = {}
        """The collection ID, stored names and entry fields of the large hashes captured since `take`."""
        self.follow(rules)

    def follow(self, rules: Sequence[ChangeRule]) -> None:
        """Replace the rules, and keep what has been captured."""
        self._take_strings()
        self._rules = {rule.id: rule for rule in rules}
        self._streams = {rule.stream for rule in rules}
        self.prefixes = tuple({prefix_of(rule.database) + each for rule in rules for each in rule.prefixes})

    def take(self) -> tuple[dict[int, list[Fields]], list[tuple[int, bytes]]]:
        """Return each rule's changes since the last call, and the (rule ID, key) of those that were lost."""
        self._take_strings()
        taken = self._changes, list(self._lost)
        self._changes, self._lost, self.size = defaultdict(list), {}, 0
        self._size_by_rule.clear()
        self._hashes.clear()
        return taken

    # ---- writes ----

    def on_commit(self, name: bytes, words: Sequence[bytes]) -> None:
        """Capture one change for each key that a command has changed or overwritten."""
        journal, prefixes = self._keyspace.journal, self.prefixes
        if not any(type(slot) is int and key.startswith(prefixes) for slot, key, _old in journal):
            return
        written, expired = written_keys(self._keyspace)
        for key, record in expired.items():
            self.on_change(b"expired", key, record, None)
        events: dict[bytes, bytes] = {}
        for event, key in events_of(name, words, written):
            if event != b"new":
                events.setdefault(key, event)
        other = name.replace(b"|", b"-") if name in ROWS else b"write"
        for key, (old, new) in written.items():
            if key in self._hashes:
                self._update_hash(key, new)
            if self._is_in_write_set:
                # The name of a rule's stream is recorded like any other while it holds another type.
                if key in self._streams and old != new and type_of(new or old or b"") != STREAM:
                    self._note_gaps((rule.id, key) for rule in self._covering(key))
            elif old != new or (new and (key in events or self._has_changed_members(key, new))):
                self._capture(events.get(key, other), key, old, new)

    def _written_members(
        self, key: bytes, record: bytes
    ) -> Iterator[tuple[bytes, bytes | None, bytes | None]]:
        """Yield the name, old value and new value of each member that the current command has written."""
        place, before = (key_slot(key), collection_id(record)), dict[bytes, bytes | None]()
        for target, name, old in reversed(self._keyspace.journal):
            if type(target) is not int and (target.slot, target.id) == place:
                names, values = (name, old or [None] * len(name)) if type(name) is list else ([name], [old])
                before.update(zip(names, values, strict=True))
        if before:
            after = self._keyspace.engine.members(*place).get_many(list(before))
            yield from zip(before, before.values(), after, strict=True)

    @property
    def _has_partial_journal(self) -> bool:
        """Whether the current command has taken members out of its journal (`Keyspace.commit_members`)."""
        return self._keyspace.budget.is_final

    def _has_changed_members(self, key: bytes, record: bytes) -> bool:
        """Return whether a key with the same record has changed in more than a stream's statistics."""
        if self._keyspace.semantics < ENDED_CHANGE_STREAMS or self._has_partial_journal:
            return True
        is_stream = type_of(record) == STREAM
        return any(
            not (
                is_stream
                and old
                and new
                and (is_only_seen(name, old, new) or is_only_counted(name, old, new))
            )
            for name, old, new in self._written_members(key, record)
            if old != new
        )

    def on_change(self, event: bytes, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Capture a change that no command's journal describes, given the key's records."""
        self._hashes.pop(key, None)
        self._capture(event, key, old, new)

    def _capture(self, event: bytes, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Capture a key's change for each rule.  Changes of the rules' own streams would never end."""
        if self.stored_strings:
            self._take_strings()
        if key == STANDBY_KEY or (key.startswith(UPLOAD_PREFIX) and self._keyspace.semantics < ANY_KEY_NAMES):
            return
        if key in self._streams and (record := new or old) and type_of(record) == STREAM:
            return
        name = name_of(key) if key.startswith(MARK) else key
        for rule in self._covering(key):
            if self._carried and (rule.id, key) in self._carried:
                continue
            if self.size > CAPTURED_BYTES_MAX and self._is_over_share(rule.id):
                self._lost[rule.id, key] = None
                continue
            fields = (b"event", event, b"key", name, *self._describe(key, new, rule.value_bytes_max))
            self._add(rule.id, fields, sum(map(len, fields)) + CAPTURED_WORD_BYTES * len(fields))

    def _covering(self, key: bytes) -> list[ChangeRule]:
        database, name = (database_of(key), name_of(key)) if key.startswith(MARK) else (0, key)
        rules = self._rules.values()
        return [each for each in rules if each.database == database and name.startswith(each.prefixes)]

    def _is_over_share(self, number: int) -> bool:
        return self._size_by_rule[number] * len(self._rules) > CAPTURED_BYTES_MAX

    def _add(self, number: int, fields: Fields, size: int) -> None:
        self._changes[number].append(fields)
        self.size += size
        self._size_by_rule[number] += size

    def on_flush(self, database: int | None, slots: Sequence[int]) -> None:
        """Capture that one database, or each, has lost its keys in some slots."""
        self._take_strings()
        fields = b"event", b"flush", b"slots", encode_ranges(ranges_of(slots))
        for number, rule in self._rules.items():
            if slots and database in {None, rule.database}:
                self._changes[number].append(fields)
                if database in {None, database_of(rule.stream)} and key_slot(rule.stream) in slots:
                    queue = self._keyspace.outbox.queues[number]
                    queue.flushed_id = queue.last_id

    def _take_strings(self) -> None:
        if stored := self.stored_strings:
            events, keys, records = stored[::3], stored[1::3], stored[2::3]
            stored.clear()
            for event, key, record in zip(events, keys, records, strict=True):
                self._capture(event, key, None, record)

    # ---- write sets ----

    def on_workspace_flush(self, database: int | None) -> None:
        """Capture the place of a flush, which the groups will execute before all of a workspace's writes."""
        for number, rule in self._rules.items() if self._keyspace.semantics >= LOSSLESS_CHANGE_RULES else ():
            if database not in {None, rule.database}:
                continue
            if self.size > CAPTURED_BYTES_MAX and self._is_over_share(number):
                self._lost[number, b""] = None
            else:
                self._add(number, _FLUSHED, SLOTS)  # The groups' entries will name all slots.

    def to_carry(self, written: Iterable[bytes]) -> Iterator[tuple[bytes, bytes | None]]:
        """Take a workspace's changes, and yield them as events.  One without a key is for all groups."""
        changes, lost = self.take()
        carried = set(lost)
        for number, own in changes.items():
            prefix = prefix_of(self._rules[number].database)
            for fields in own:
                if fields == _FLUSHED:
                    yield _carrying(number, fields), None
                else:
                    carried.add((number, key := prefix + fields[_KEY_AT]))
                    yield _carrying(number, fields), key
        for number, key in lost:
            yield _carrying(number, ()), key
        for number, key in self._covered(written):
            if (number, key) not in carried:
                yield _carrying(number, _UNCHANGED), key

    def _covered(self, written: Iterable[bytes]) -> list[tuple[int, bytes]]:
        """Return each (rule ID, key) for which a write set must carry something.

        The streams of rules are left to the group, because a node may not know yet that a rule has ended.
        """
        if self._keyspace.semantics < LOSSLESS_CHANGE_RULES:
            return []
        keys = (key for key in written if key.startswith(self.prefixes) and key not in self._streams)
        return [(rule.id, key) for key in keys for rule in self._covering(key)]

    def commit_carried(self, events: Sequence[KeyEvent], written: Sequence[bytes]) -> None:
        """Commit a write set with the changes that it carries.

        Before release 0.9, a rule that the workspace didn't know gets each key's last state instead of a gap.
        """
        keyspace, covered = self._keyspace, self._covered(written)
        is_lossless = keyspace.semantics >= LOSSLESS_CHANGE_RULES
        if not (events or covered or (is_lossless and not self._streams.isdisjoint(written))):
            return
        self._take_strings()
        latest, unchanged = self._take_carried(events)
        self._note_gaps(each for each in covered if each not in unchanged)
        self._is_in_write_set = is_lossless
        try:
            keyspace.commit_command()
        finally:
            self._carried, self._is_in_write_set = set(), False
        for number, own in latest.items():
            for key, last in own.items():
                # The key may have expired on the way.  Before release 0.9, it may also have been flushed.
                if last and last[_TYPE_AT] != b"none" and keyspace.engine.get(key_slot(key), key) is None:
                    event = b"expired" if b"expires" in last[::2] else b"del"
                    self._changes[number].append((b"event", event, b"key", last[_KEY_AT], b"type", b"none"))

    def _note_gaps(self, written: Iterable[tuple[int, bytes]]) -> None:
        """Add a gap for each (rule ID, key) for which the write set has carried no change."""
        for number, key in written:
            if (number, key) not in self._carried and self._changes[number][-1:] != [_UNRECORDED]:
                self._changes[number].append(_UNRECORDED)

    def _take_carried(
        self, events: Sequence[KeyEvent]
    ) -> tuple[dict[int, dict[bytes, Fields]], set[tuple[int, bytes]]]:
        """Add the changes in events.  Return each rule's last one for each key, and the unchanged keys."""
        latest, unchanged = defaultdict[int, dict[bytes, Fields]](dict), set[tuple[int, bytes]]()
        carried = [(*_decode_carried(event[len(CARRIED) :]), key) for event, key in events]
        # The group has just executed the flush, whose entry belongs at each of its places instead.
        flushed = {number for number, fields, _key in carried if fields == _FLUSHED}
        flushes = {number: self._changes[number].pop() for number in flushed if self._changes.get(number)}
        for number, fields, key in carried:
            if fields == _UNCHANGED:
                unchanged.add((number, key))
            elif fields == _FLUSHED:
                latest[number].clear()
                self._changes[number] += [flushes[number]] if number in flushes else []
            else:
                self._carried.add((number, key))
                latest[number][key] = fields
                if fields:
                    self._changes[number].append(fields)
                else:
                    self._lost[number, key] = None
        return latest, unchanged

    # ---- a key's new state ----

    def _describe(self, key: bytes, record: bytes | None, bytes_max: int) -> Fields:
        if record is None:
            return b"type", b"none"
        kind = data_type_of(record).name
        fields: Fields = b"type", kind
        if (deadline_ms := deadline_of(record)) is not None:
            fields += b"expires", b"%d" % (deadline_ms - self._keyspace.clock_offset_ms)
        if bytes_max and kind in _GETTERS:
            fields += self._value(key, kind, body_of(record), bytes_max)
        return fields

    def _value(self, key: bytes, kind: bytes, body: bytes, bytes_max: int) -> Fields:
        if body[0] in STRINGS:
            size = len(value := payload(body))
            return (b"value", value) if size <= bytes_max else (b"omitted", b"%d" % size)
        size = int(self._read(b"strlen", key)[1:]) if kind == b"string" else collection_size(body)[1]
        if size <= bytes_max and kind == b"hash":
            words = self._hashes[key][2] if key in self._hashes else self._read_hash(key, body)
            if len(words) < 2 * ENCODED_FIELDS_MIN or self._keyspace.semantics < ENDED_CHANGE_STREAMS:
                return tuple(words)
            return ENCODED, b"*%d\r\n" % len(words) + encode_bulks(words, (0,))
        if size > bytes_max or (reply := self._read(_GETTERS[kind], key)).startswith(b"-"):
            return b"omitted", b"%d" % size
        return b"value", payload(reply)

    def _read_hash(self, key: bytes, body: bytes) -> list[bytes]:
        with reading(self._keyspace) as reader:
            found = Hash.find(reader, key, HASH)
            assert found is not None
            names, values, field_at = found.columns()
        words = names * 2
        words[::2], words[1::2] = [b"value:" + name[field_at:] for name in names], values
        if body[0] == HASH:
            self._hashes[key] = collection_id(body), names, words
        return words

    def _update_hash(self, key: bytes, record: bytes | None) -> None:
        """Repeat a command's writes in the copy of a hash, which spares reading all of its fields again."""
        number, names, words = self._hashes[key]
        if (
            not record
            or (body_of(record)[0], collection_id(record)) != (HASH, number)
            or self._has_partial_journal
        ):
            del self._hashes[key]
            return
        for name, old, new in self._written_members(key, record):
            at = bisect_left(names, name)
            end = at + (old is not None)
            names[at:end] = () if new is None else (name,)
            words[2 * at : 2 * end] = () if new is None else (b"value:" + name[NAME_HASH_BYTES:], new)

    def _read(self, name: bytes, key: bytes) -> bytes:
        handler = ROWS[name].handler
        assert handler is not None
        try:
            with reading(self._keyspace) as reader:
                return whole(handler(reader, [name, key]))
        except CommandError as refused:
            return refused.reply


def _carrying(number: int, fields: Fields) -> bytes:
    return CARRIED + msgspec.msgpack.encode((number, fields))


@contextmanager
def reading(keyspace: Keyspace) -> Iterator[Context]:
    """Provide a context for reads that expire nothing, and leave the writer's budget alone."""
    before = keyspace.now_ms, keyspace.writing, keyspace.budget
    reader = Context(keyspace)
    reader.semantics, keyspace.now_ms, keyspace.writing = CHANGE_STREAMS, -1, False
    try:
        yield reader
    finally:
        keyspace.now_ms, keyspace.writing, keyspace.budget = before

"""Checks a change stream against the clients' writes and against the data.

A *ledger* is a string to which each write appends its own number, so its value is its whole history.  A
stream *owes* its reader every write that began after the last break was read.  A *break* is a `gap` entry, a
jump in the IDs, or the earlier of a new rule's first entry and the reply to its CHANGES ADD.

- A write appears at most once for each of its ledgers, and never if it was refused.
- A ledger's entries are in order, and skip no write that is owed.
- The ID from CHANGES SYNC covers every owed write that was acknowledged before the call.
- A break needs a cause.
- A dropped rule's stream has an `end`, after every owed write from while the rule was listed.
- A consumer group that trimming has passed finds a gap with its name.
- A copy that is loaded after each break, and otherwise follows the stream, ends up equal to the data.
- Between breaks, a key has the entries that its commands give one by one (`KeyChanges`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import count, zip_longest
from typing import NamedTuple

from redraft.accel.scan import key_slot
from redraft.simulation.world.violations import Checker

LEDGER = b"watched:ledger"
"""The prefix of all ledgers."""


class Value(NamedTuple):
    """What an entry says about a key."""

    type: bytes
    expires: bool
    content: Mapping[bytes, bytes] | None
    """The fields whose names begin with `value`, or None if the value was omitted."""


@dataclass(frozen=True)
class Rule:
    stream: bytes
    stream_database: int
    database: int
    prefix: bytes
    value_bytes: int
    length_max: int


class Ledgers:
    """The outcomes of the writes to ledgers, which several threads may record."""

    def __init__(self, database: int) -> None:
        self.loaded_with: dict[bytes, set[bytes]] = {}
        """The keys that any reader has loaded in a pipeline with each key."""
        self.database = database
        self.numbers = count(1)
        self.acknowledged: list[tuple[bytes, int]] = []
        """Pairs of a ledger and the number of a write."""
        self.refused: set[tuple[bytes, int]] = set()


def _number(entry_id: bytes) -> int:
    return int(entry_id.partition(b"-")[2])


def _has_slot(slots: bytes, key: bytes) -> bool:
    ranges = (each.split(b"-") for each in slots.split(b","))
    return any(int(bounds[0]) <= key_slot(key) <= int(bounds[-1]) for bounds in ranges)


class KeyChanges:
    """The entries of each key, without their times.  A flush counts as an entry of each key it deletes."""

    def __init__(self) -> None:
        self.of = defaultdict[bytes, list[dict[bytes, bytes]]](list)

    def add(self, fields: Mapping[bytes, bytes]) -> None:
        if b"key" in fields:
            timeless = {name: b"" if name == b"expires" else value for name, value in fields.items()}
            timeless.pop(b"time", None)
            self.of[fields[b"key"]].append(timeless)
        elif fields[b"event"] == b"flush":
            for key, own in self.of.items():
                if own and own[-1][b"type"] != b"none" and _has_slot(fields[b"slots"], key):
                    own.append({b"event": b"flushdb", b"key": key, b"type": b"none"})


class ChangeHistory:
    """What one reader has found in the stream of a rule."""

    def __init__(self, rule: Rule, ledgers: Ledgers, counts: Counter[str]) -> None:
        self.rule, self.ledgers, self.counts = rule, ledgers, counts
        self.position = b"0-0"
        self.copy: dict[bytes, Value] = {}
        self.needs_load = True
        self.gaps_allowed = defaultdict[bytes, float](float)
        """How many more gaps have a cause, by their reason."""
        self.may_jump = False
        """Whether the stream may be trimmed or deleted ahead of the reader."""
        self.is_dropped = False
        """Whether a DROP has been sent, and its `end` is yet to be read."""
        self.awaits_start = True
        """Whether the rule is new, and neither its first entry nor the reply to its ADD has come."""
        self.breaks = 0
        self._changes = KeyChanges()
        self._owed_from = 0
        self._synced = 0
        self._seen: set[tuple[bytes, int]] = set()
        self._latest: dict[bytes, bytes] = {}

    def start_over(self) -> None:
        """Excuse all writes that have begun so far, because the rule is new or the stream has a break."""
        self._owed_from, self.needs_load = next(self.ledgers.numbers), True
        self.awaits_start, self.breaks = False, self.breaks + 1
        self._latest.clear()

    def add(self, entry_id: bytes, fields: Mapping[bytes, bytes]) -> None:
        """Check the next entry, and apply it to the copy."""
        is_first = self.position == b"0-0" or (self._may_be_new and entry_id.endswith(b"-1"))
        self._advance(entry_id, step=1)
        self._changes.add(fields)
        if b"key" in fields:
            self._change(fields[b"key"], fields)
        elif fields[b"event"] == b"flush":
            self._flush(fields[b"slots"])
        elif fields[b"event"] == b"end":
            self._require(self.is_dropped and fields[b"reason"] == b"dropped", f"has {fields}")
            self.is_dropped = False
        elif fields.get(b"reason") == b"trimmed":
            self._require(self.may_jump, f"has {fields}")
        elif fields[b"event"] == b"gap":
            self._require(self.gaps_allowed[fields[b"reason"]] > 0, f"has a gap without a cause: {fields}")
            self.gaps_allowed[fields[b"reason"]] -= 1
            self.counts["change_gap"] += 1
            self.start_over()
        else:
            self._require(fields[b"event"] == b"start" and is_first, f"has {fields}")
            if self.awaits_start:
                self.start_over()

    def compare(self, key: bytes, expected: Sequence[Mapping[bytes, bytes]], *, is_all: bool) -> None:
        """Require that a key's entries begin with those of a model, and with `is_all` that none follow."""
        entries = self._changes.of[key]
        for got, wanted in zip_longest(entries if is_all else entries[: len(expected)], expected):
            self._require(got == wanted, f"has {got} where commands one by one give {wanted}")
        self.counts["compared_change"] += len(expected)
        self.counts["compared_flush"] += sum(each[b"event"] == b"flushdb" for each in expected)

    def synced(self, entry_id: bytes, acknowledged: int) -> None:
        """Check a SYNC that was sent after so many acknowledgments, once all up to its ID has been read."""
        self._advance(entry_id, step=0)
        if self.rule.database == self.ledgers.database:
            for key, number in self.ledgers.acknowledged[self._synced : acknowledged]:
                self._require_seen(key, number, "which was acknowledged before SYNC")
        self._synced = acknowledged
        refused = self._seen & self.ledgers.refused
        self._require(not refused, f"has writes that were refused: {sorted(refused)}")
        self.counts["change_sync"] += 1

    def ended(self, acknowledged: int) -> None:
        """Check a rule that has ended after so many acknowledgments, once the whole stream has been read."""
        self._require(not self.is_dropped, "has no end")
        self.synced(self.position, acknowledged)
        self.gaps_allowed[b"interrupted"] = 0
        self.counts["change_end"] += 1

    def read_by_group(self, name: bytes, start: bytes, entries: Sequence[tuple[bytes, list[bytes]]]) -> None:
        """Check all the entries that a consumer group has found after the ID `start`."""
        if entries and _number(entries[0][0]) > _number(start) + 1:
            is_told = any(b"group:" + name in fields[::2] for _, fields in entries)
            self._require(is_told, f"has passed {name!r} at {start!r} without a gap")
            self.counts["change_group_gap"] += 1

    def differences(self, data: Mapping[bytes, Value]) -> list[str]:
        return [
            f"{key!r} is {data.get(key)}, but {self.rule.stream!r} makes it {self.copy.get(key)}"
            for key in sorted(data.keys() | self.copy.keys())
            if not self._describes(self.copy.get(key), data.get(key))
        ]

    def _describes(self, copied: Value | None, stored: Value | None) -> bool:
        if copied and stored and copied.content is None and stored.content:
            size = sum(len(name) + len(value) for name, value in stored.content.items())
            # The stored size of a hash also has its overhead, and expired fields until they are removed.
            may_be_large = size > self.rule.value_bytes or stored.type == b"hash"
            return may_be_large and copied == stored._replace(content=None)
        return copied == stored

    @property
    def _may_be_new(self) -> bool:
        """Whether the stream may have been flushed between two rules, so that its numbers begin again."""
        return self.gaps_allowed[b"interrupted"] > 0 and self.gaps_allowed[b"stream-deleted"] > 0

    def _advance(self, entry_id: bytes, step: int) -> None:
        before, after = _number(self.position), _number(entry_id)
        if after != before + step:
            self._require(
                self._may_be_new or (self.may_jump and after > before), f"continues at {entry_id!r}"
            )
            self.counts["change_jump"] += 1
            self.start_over()
        self.position = entry_id

    def _change(self, key: bytes, fields: Mapping[bytes, bytes]) -> None:
        is_own = key == self.rule.stream and fields[b"type"] == b"stream"
        self._require(key.startswith(self.rule.prefix) and not is_own, f"has the key {key!r}")
        self._require(fields.get(b"event") != b"write", f"has merged some writes: {fields}")
        self.counts["change"] += 1
        if fields[b"type"] == b"none":
            self.copy.pop(key, None)
        else:
            content = {name: value for name, value in fields.items() if name.startswith(b"value")}
            is_whole = b"omitted" not in fields
            self._require(is_whole or int(fields[b"omitted"]) > self.rule.value_bytes, f"has {fields}")
            self.copy[key] = Value(fields[b"type"], b"expires" in fields, content if is_whole else None)
        if key.startswith(LEDGER):
            self._require(b"value" in fields, f"has {fields}")
            self._append(key, fields[b"value"])

    def _append(self, key: bytes, value: bytes) -> None:
        *earlier, number = map(int, value.split())
        self._require((key, number) not in self._seen, f"repeats write {number} to {key!r}")
        before = self._latest.get(key, b"")
        self._require(value.startswith(before), f"changes {key!r} from {before!r} to {value!r}")
        for each in earlier:
            self._require_seen(key, each, f"which precedes write {number}")
        self._seen.add((key, number))
        self._latest[key] = value

    def _flush(self, slots: bytes) -> None:
        self.counts["change_flush"] += 1
        for table in (self.copy, self._latest):
            for key in [key for key in table if _has_slot(slots, key)]:
                del table[key]

    def _require_seen(self, key: bytes, number: int, why: str) -> None:
        if number > self._owed_from:
            self._require((key, number) in self._seen, f"lacks write {number} to {key!r}, {why}")

    def _require(self, condition: bool, what: str) -> None:
        Checker.CHANGES.require(condition, f"at {self.position.decode()}, {self.rule.stream!r} {what}")

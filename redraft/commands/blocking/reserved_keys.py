"""Reserves elements for blocked clients, so that later requests cannot take them first.

A log entry names the keys on which clients are blocked (`redraft.replica.wait_queue`).  While such a key
contains an element for those clients, requests on the key are rejected unless they only push to it.  Since
release 0.9, so are flushes, and pushes that would get ahead of that element.  Woken clients are exempt, as
are requests that have waited for RESERVED_MS_MAX.  They are preceded by:

    REDRAFT OVERTAKE count ""    -> OK; the next `count` requests of the run ignore reservations

The readers of a stream have a second protection.  If an entry may remove what they await, it lists their
conditions as *threatened*, and rejects the writes that would do so (`awaited_entries`).  That is all that
XREAD needs, so no other entry lists its conditions.

Reservations are not part of the replicated state: each entry carries its own, and reads use those of the
latest entry.  `redraft.node.blocking.reservations` explains the fairness rule that they enforce.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.base.apply_format import Local, LocalFloat
from redraft.base.resp import encode_request
from redraft.commands.blocking.awaited_entries import Awaited, awaited_in
from redraft.commands.blocking.wait_conditions import WaitCondition, adds_behind, count_available, may_cut_in
from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import COMMANDS
from redraft.storage.engine.value_record import STREAM
from redraft.storage.keyspace.budget import RequestBudget

if TYPE_CHECKING:
    from redraft.commands.context import Context

PRIORITY: Final = b"OVERTAKE"
RESERVED_MS_MAX: Final[LocalFloat] = 250.0
"""The longest time that an element stays reserved for a woken client, delaying other commands."""
RESERVED_KEYS_MAX: Final[Local] = 1024
RESERVED_BYTES_MAX: Final[Local] = 256 * 1024
"""The maximum total length of the reserved keys in one log entry."""
_FLUSHES: Final = frozenset(row.name for row in COMMANDS if row.all_groups and row.kind is CommandKind.WRITE)


def encode_priority(count: int) -> bytes:
    """Encode the request that exempts the next `count` requests from reservations."""
    return encode_request([b"REDRAFT", PRIORITY, b"%d" % count, b""])


def observed_keys(command: Command, words: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the keys in which a command could see or take an element."""
    if not command.only_adds and command.accepts(len(words)):
        yield from (words[at] for at in command.key_positions(words))


def is_flush(words: Sequence[bytes]) -> bool:
    """Return whether a request may remove keys that it doesn't name, as SWAPDB does too."""
    is_wrapped = len(words) > 3 and words[0] == b"REDRAFT" and words[1] == b"SLOTS"
    return words[3 if is_wrapped else 0].lower() in _FLUSHES


class ReservedKeys:
    """The keys that one log entry reserves for blocked clients."""

    __slots__ = ("_by_key", "_reader", "conditions", "slots", "threatened")

    def __init__(self, reader: Context, conditions: Sequence[WaitCondition]) -> None:
        """`reader` must be a read-only context that is not shared with other code."""
        self._reader = reader
        self.conditions = conditions
        self._by_key: dict[bytes, list[WaitCondition]] = {}
        self.threatened: dict[bytes, list[WaitCondition]] = {}
        for condition in conditions:
            if not condition.only_reads:
                self._by_key.setdefault(condition.key, []).append(condition)
            if condition.only_reads or (condition.group is not None and condition.after):
                self.threatened.setdefault(condition.key, []).append(condition)
        self.slots = frozenset(map(key_slot, (*self._by_key, *self.threatened)))

    def __contains__(self, key: bytes) -> bool:
        return key in self._by_key or key in self.threatened

    def holds_any(self, keys: Iterable[bytes]) -> bool:
        """Return whether any of the keys currently contains an element that a blocked client waits for."""
        return any(self.is_met(condition) for key in keys for condition in self._by_key.get(key, ()))

    def conditions_on(self, key: bytes, push: Sequence[bytes] = ()) -> list[WaitCondition]:
        """Return the conditions on a key, or only those whose elements a push could get ahead of."""
        own = self._by_key.get(key, [])
        if not push:
            return own
        return [each for each in own if each.value_type != STREAM and may_cut_in(push, each.after)]

    def is_met(self, condition: WaitCondition, push: Sequence[bytes] = ()) -> bool:
        """Return whether a wait condition is met, unless `push` adds only behind the members that meet it."""
        with self._reading(condition.key):
            if not count_available(self._reader, condition):
                return False
            return not (push and adds_behind(self._reader, list(push), condition.after))

    def awaited(self, key: bytes) -> list[Awaited]:
        """Return the entries of a stream that its threatened readers have yet to get."""
        if key not in self.threatened:
            return []
        with self._reading(key):
            found = [awaited_in(self._reader, each) for each in self.threatened[key]]
        return [each for each in found if each.entries]

    @contextmanager
    def _reading(self, key: bytes) -> Iterator[None]:
        """Let the reader see a key without side effects, such as expiring it."""
        keyspace = self._reader.keyspace
        before = keyspace.now_ms, keyspace.writing, keyspace.budget
        keyspace.now_ms, keyspace.writing, self._reader.slot = 0, False, key_slot(key)
        keyspace.budget = RequestBudget()
        try:
            yield
        finally:
            keyspace.now_ms, keyspace.writing, keyspace.budget = before

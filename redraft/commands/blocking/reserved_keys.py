"""Keys whose elements are reserved for blocked clients; `redraft.node.blocking.reservations` has the rule.

An entry names the keys for which clients wait (`redraft.replica.wait_queue`).  While such a key has something
for them, a request that names it is refused, unless it only pushes there.  Woken clients have priority, and
so has whoever has waited for RESERVED_MS_MAX:

    REDRAFT OVERTAKE count ""    -> OK; no reservation holds for the next `count` requests of its run

This is no replicated state: each entry has its own reservations.  Reads go by those of the last entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.blocking.wait_conditions import WaitCondition, count_available
from redraft.commands.reply import OK
from redraft.storage.keyspace.budget import Budget

if TYPE_CHECKING:
    from redraft.commands.command import Command
    from redraft.commands.context import Context

PRIORITY: Final = b"OVERTAKE"
RESERVED_MS_MAX: Final = 250.0
"""How long an element is kept for a woken client, and how long a command waits for such clients."""
RESERVED_KEYS_MAX: Final = 1024
RESERVED_BYTES_MAX: Final = 256 * 1024
"""Of the keys in one entry."""


def encode_priority(count: int) -> bytes:
    """Return the request that lets the next `count` requests pass."""
    return encode_request([b"REDRAFT", PRIORITY, b"%d" % count, b""])


def priority(_ctx: Context, _words: list[bytes]) -> bytes:
    """Reply to that request; `redraft.replica.state.slot_guard` gives it its effect."""
    return OK


def observed_keys(command: Command, words: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the keys in which a command could see or take an element."""
    if not command.only_adds and command.accepts(len(words)):
        yield from (words[at] for at in command.key_positions(words))


class ReservedKeys:
    """The reservations of one entry."""

    __slots__ = ("_by_key", "_reader", "conditions", "slots")

    def __init__(self, reader: Context, conditions: Sequence[WaitCondition]) -> None:
        """`reader` is a context for reads that nobody else uses."""
        self._reader = reader
        self.conditions = conditions
        self._by_key: dict[bytes, list[WaitCondition]] = {}
        for condition in conditions:
            self._by_key.setdefault(condition.key, []).append(condition)
        self.slots = frozenset(map(key_slot, self._by_key))

    def __contains__(self, key: bytes) -> bool:
        return key in self._by_key

    def holds_any(self, keys: Iterable[bytes]) -> bool:
        """Whether one of these keys has something for a blocked client now."""
        return any(self.is_met(condition) for key in keys for condition in self._by_key.get(key, ()))

    def is_met(self, condition: WaitCondition) -> bool:
        """Whether there is something for a condition; this changes nothing, so no key expires."""
        keyspace = self._reader.keyspace
        before = keyspace.now_ms, keyspace.writing, keyspace.budget
        keyspace.now_ms, keyspace.writing, self._reader.slot = 0, False, key_slot(condition.key)
        keyspace.budget = Budget()
        try:
            return count_available(self._reader, condition) > 0
        finally:
            keyspace.now_ms, keyspace.writing, keyspace.budget = before

"""Bounds the stored data that many small requests make a disk engine write again.

EXPIRE rewrites a value of up to 64 KiB, SETBIT a piece of a string, LMOVE an element, and LREM the elements
that it shifts.  A thousand such requests fit into one entry, and no measurement of the disk comes between
them.  So while the room is tight, a batch ends before it would rewrite half of it, and its other requests are
postponed (`redraft.replica.tight_batches`).  A transaction can't be cut, and has to fit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.apply_format import Format
from redraft.commands.command import Command, CommandKind
from redraft.commands.costs import SHIFTS_ELEMENTS
from redraft.commands.generic import key_commands
from redraft.storage.engine.value_record import collection_id, collection_size, memory_bytes
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.keyspace import Keyspace

TIGHT_BYTES: Final[Format] = 1 << 30
"""With more room than this, nothing is counted."""
BATCH_BYTES_MIN: Final[Format] = 2 << 20
"""A batch may rewrite this much without any room, because the reserve covers it."""
RENAMING: Final = (key_commands.rename, key_commands.renamenx)


class Rewrites:
    """Adds up a key's record and one average member for each further argument, but at most the whole key."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._by_key: dict[bytes, int] = {}
        self.bytes = 0

    def add(self, commands: Iterable[tuple[Command, Sequence[bytes], object]]) -> int:
        """Add client commands, and return the total."""
        for row, words, _request in commands:
            if row.kind is not CommandKind.WRITE or not (row.denied_on_oom or row.rewrites):
                continue
            # A command that only reads or replaces its first key rewrites nothing of it.
            if not row.key_specs or "RW" not in row.key_specs[0].flags_of(words):
                continue
            if row.handler is key_commands.renamenx and self._record(words[2]):
                continue
            members = 0 if row.group == "generic" or row.only_adds else max(len(words) - 2, 1)
            if row.cost is SHIFTS_ELEMENTS or moves_members(row, words):
                members = UNLIMITED
            for at in row.key_positions(words)[:1]:
                self._add(words[at], members)
        return self.bytes

    def _record(self, key: bytes) -> bytes | None:
        return self._keyspace.engine.get(slot, key) if self._keyspace.serves(slot := key_slot(key)) else None

    def _add(self, key: bytes, members: int) -> None:
        if record := self._record(key):
            count, size = collection_size(record) if collection_id(record) else (0, 0)
            known = self._by_key.get(key, 0)
            total = min(max(known, len(record)) + members * size // max(count, 1), memory_bytes(record))
            self._by_key[key] = total
            self.bytes += total - known


def moves_members(row: Command, words: Sequence[bytes]) -> bool:
    """Return whether a command renames a key to another slot.  Members are stored by slot."""
    return row.handler in RENAMING and key_slot(words[1]) != key_slot(words[2])

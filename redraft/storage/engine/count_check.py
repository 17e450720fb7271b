"""Compares the keys and members that are read from a checkpoint with the counts that it stores.

Checksums prove that a row is intact, but not that every row was found.  A checkpoint has the number of keys
in each slot, and a collection's record has the number of its stored members, hidden fields and index entries
included.  Both are written atomically with the rows, so any difference is a loss.  That loss may be older
than the store and common to all replicas, so it fails the copy but never marks the store as damaged.

Members that belong to no key are ignored, because no command can see them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Final

from redraft.base.apply_format import Local
from redraft.base.databases import database_of, name_of
from redraft.base.errors import CorruptionError
from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.value_record import SELF_CONTAINED, collection_id, collection_size, letters_of

COLLECTIONS_MAX: Final[Local] = 50_000
"""The number of a slot's collections that are counted one by one.  The others are counted together."""
SHOWN_KEY_BYTES: Final[Local] = 100
MISCOUNTED: Final = "the store differs from its own counts"
"""The beginning of a `MiscountError`.  Backups match on this text."""


class MiscountError(CorruptionError):
    """A store has other keys or members than it has counted.  It stays usable, but can't be copied."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{MISCOUNTED}: {what}. Run `redraft digest`, and rebuild this node if it differs from the "
            "others. Otherwise delete the key if one is named, or restore a backup"
        )


class CountCheck:
    """Takes the chunks of a checkpoint in the store's order: slot by slot, and keys before members."""

    def __init__(self, slot_sizes: Mapping[int, int], importing: Container[int], key_at: int) -> None:
        """Collections in `importing` slots may be incomplete.

        `key_at` is the length of the prefix that the chunks' keys have in the store.
        """
        self._shown = slice(key_at, key_at + SHOWN_KEY_BYTES)
        self._unread, self._importing = dict(slot_sizes), importing
        self._begin_slot(-1)

    def _begin_slot(self, slot: int) -> None:
        self._slot, self._keys, self._other_members = slot, 0, 0
        self._collections: dict[int, tuple[bytes, int]] = {}
        self._members: dict[int, int] = {}

    def add(self, chunks: Iterable[Chunk]) -> None:
        for chunk in chunks:
            if chunk.slot != self._slot:
                self._end_slot()
                self._begin_slot(chunk.slot)
            if not chunk.id:
                self._add_keys(chunk)
            elif chunk.id in self._members:
                self._members[chunk.id] += len(chunk.keys)
            else:
                self._other_members -= len(chunk.keys)

    def _add_keys(self, chunk: Chunk) -> None:
        self._keys += len(chunk.keys)
        if letters_of(chunk.records) <= SELF_CONTAINED or chunk.slot in self._importing:
            return
        for key, record in zip(chunk.keys, chunk.records, strict=True):
            if number := collection_id(record):
                size, _bytes = collection_size(record)
                if len(self._members) < COLLECTIONS_MAX:
                    self._collections[number], self._members[number] = (key[self._shown], size), 0
                else:
                    self._other_members += size

    def _end_slot(self) -> None:
        if self._keys != (size := self._unread.pop(self._slot, 0)):
            raise MiscountError(f"slot {self._slot} has {self._keys} keys instead of {size}")
        for number, (key, size) in self._collections.items():
            if self._members[number] != size:
                name = f"key {name_of(key)!r} in database {database_of(key)}"
                raise MiscountError(f"{name} has {self._members[number]} members instead of {size}")
        if self._other_members > 0:
            raise MiscountError(f"the collections of slot {self._slot} lack {self._other_members} members")

    def finish(self) -> None:
        """Check the last slot, and that no slot was left out."""
        for slot in (*(self._unread.keys() - {self._slot}), -1):
            self._end_slot()
            self._begin_slot(slot)

"""What a keyspace needs of those that watch or guard its keys; the layers above implement these."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Protocol

from redraft.base.changes import Author, KeyEvent
from redraft.storage.keyspace.group_votes import Vote

Journal = list[tuple[Any, Any, Any]]
"""In the order of the writes: (slot, key, old record), (members, name, old value), or for members that were
written together (members, list of names, list of old values or None if all are new).
"""


class WriteObserver(Protocol):
    """Receives all changes while a slot migration copies keys: `WriteHistory`."""

    @property
    def slots(self) -> Collection[int]:
        """Those whose changes it needs; commands in C do not report the others."""

    def on_write(self, journal: Journal) -> None:
        """Keys and members were written."""

    def on_key_deleted(self, slot: int, key: bytes) -> None:
        """A key was deleted."""

    def on_fields_expired(self, slot: int, key: bytes, fields: list[bytes], journal: Journal, /) -> None:
        """Expired fields of a hash were removed by these writes, which belong to no command."""

    def on_collection_replaced(self, slot: int, number: int, size: int) -> None:
        """A collection has new contents, of `size` members."""

    def on_collection_dropped(self, slot: int, number: int) -> None:
        """A collection was deleted."""

    def on_slot_emptied(self, slot: int) -> None:
        """All keys of a slot were deleted."""


class MemberObserver(Protocol):
    """Receives the changes of keys and members during a long read."""

    @property
    def slots(self) -> Collection[int]:
        """Those whose changes it needs."""

    def on_write(self, journal: Journal) -> None:
        """Keys and members were written."""


class KeyWatcher(Protocol):
    """Learns which keys a cache has to read again: `redraft.replica.key_watch`."""

    def on_keys(self, keys: list[bytes]) -> None:
        """Keys were written or removed."""

    def on_slots(self, slots: Collection[int]) -> None:
        """Slots were emptied, or the group has started or stopped serving them."""

    def on_transaction(self, vote: Vote) -> None:
        """The group has executed its part of a transaction over several groups."""


class ChangeObserver(Protocol):
    """Records changed keys and their events: `redraft.replica.state.change_recorder`."""

    noted: list[KeyEvent]
    missed: list[bytes] | None
    watchers: list[KeyWatcher]
    has_listeners: bool

    def expect_writes(self, classes: str) -> None:
        """Commands follow for which these classes of events are wanted."""

    def on_commit(self, name: bytes, words: Sequence[bytes]) -> None:
        """A command has written what is in the journal."""

    def on_removed(self, event: bytes, key: bytes) -> None:
        """A key has expired or was evicted."""

    def on_fields_expired(self, key: bytes, *, is_deleted: bool) -> None:
        """Fields of a hash have expired, perhaps its last ones."""

    def on_flush(self) -> None:
        """Any key may have changed."""

    def take_events(self) -> list[KeyEvent]:
        """Return the events so far, and forget the rest."""

    def end_change(self, index: int, author: Author | None = None) -> None:
        """The entry with this index has ended, or the request of an author."""


class ExpiringHash(Protocol):
    """A hash with fields that expire: `redraft.commands.hashes.expiring_fields`."""

    def has_fields_at(self, now_ms: int) -> bool:
        """Whether a field lasts beyond a time."""

    def load_expired(self, now_ms: int, limit: int) -> int:
        """Read what `remove_expired` will; return the number of fields."""

    def remove_expired(self, now_ms: int, limit: int) -> list[bytes]:
        """Hide all fields that have expired, and remove about `limit` of them, which are returned.

        If no other field is left, it deletes the key instead.
        """


class Reservations(Protocol):
    """The keys whose elements are reserved for blocked clients: `redraft.commands.blocking.reserved_keys`."""

    slots: frozenset[int]
    conditions: Sequence[Any]

    def __contains__(self, key: bytes) -> bool: ...

    def is_met(self, condition: Any) -> bool:
        """Whether there is something for a blocked client that waits for this."""

    def holds_any(self, keys: Iterable[bytes]) -> bool:
        """Whether one of these keys has something for a blocked client now."""

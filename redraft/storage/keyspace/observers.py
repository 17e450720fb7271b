"""The interfaces through which higher layers observe or guard a keyspace."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Protocol

from redraft.base.changes import Author, KeyEvent
from redraft.storage.keyspace.group_votes import Vote
from redraft.topology.change_rules import ChangeRule

Journal = list[tuple[Any, Any, Any]]
"""A command's undo log, in the order of its writes.

An item is (slot, key, old record) or (members, name, old value).  For members written in bulk, it is
(members, list of names, list of old values or None if all are new).
"""


class WriteObserver(Protocol):
    """Receives all changes while a slot migration copies keys.  `WriteHistory` implements it."""

    @property
    def slots(self) -> Collection[int]:
        """The slots that the observer watches.  Commands in C do not report changes to other slots."""

    def on_write(self, journal: Journal) -> None:
        """Record the keys and members that a command has written."""

    def on_key_deleted(self, slot: int, key: bytes) -> None:
        """Record the deletion of a key outside of any command."""

    def on_fields_expired(self, slot: int, key: bytes, fields: list[bytes], journal: Journal, /) -> None:
        """Record the writes that removed expired hash fields, which belong to no command."""

    def on_collection_replaced(self, slot: int, number: int, size: int) -> None:
        """Record that a collection has entirely new contents, with `size` members."""

    def on_collection_dropped(self, slot: int, number: int) -> None:
        """Record that a collection's members were deleted."""

    def on_slot_emptied(self, slot: int) -> None:
        """Record that all keys of a slot were deleted."""


class MemberObserver(Protocol):
    """Receives the changes of keys and members during a long read."""

    @property
    def slots(self) -> Collection[int]:
        """The slots whose changes the long read needs to see."""

    def on_write(self, journal: Journal) -> None:
        """Receive the old values of keys and members that were just written."""


class KeyWatcher(Protocol):
    """Receives the keys that a cache must invalidate.  `redraft.replica.key_watch` implements it."""

    def on_keys(self, keys: list[bytes]) -> None:
        """Invalidate keys that were written or removed."""

    def on_slots(self, slots: Collection[int]) -> None:
        """Invalidate slots that were emptied."""

    def on_served(self) -> None:
        """Note that the group has started or stopped serving some slots."""

    def on_import(self, keys: list[bytes], collections: set[tuple[int, int]]) -> None:
        """Note which keys, and the members of which (slot, id), a migration has written."""

    def on_transaction(self, vote: Vote) -> None:
        """Note that the group has executed its part of a cross-group transaction."""


class ChangeObserver(Protocol):
    """Records changed keys and their events: `redraft.replica.state.change_recorder`."""

    noted: list[KeyEvent]
    missed: list[bytes] | None
    watchers: list[KeyWatcher]
    has_listeners: bool

    def on_import(self, keys: list[bytes], collections: set[tuple[int, int]]) -> None:
        """Note which keys, and the members of which (slot, id), a migration has written."""

    def expect_writes(self, classes: str) -> None:
        """Select the classes of keyspace events to record for the commands that follow."""

    def on_commit(self, name: bytes, words: Sequence[bytes]) -> None:
        """Record the changes and events of a finished command from the keyspace's journal."""

    def on_removed(self, event: bytes, key: bytes) -> None:
        """Record that a key has expired or was evicted."""

    def on_fields_expired(self, key: bytes, *, is_new: bool, is_deleted: bool) -> None:
        """Record a removal of expired hash fields.

        `is_new` means that some have expired since the last removal, and `is_deleted` that no field was left.
        """

    def on_flush(self) -> None:
        """Record that any key may have changed."""

    def take_events(self) -> list[KeyEvent]:
        """Return the keyspace events so far, and discard the other recorded changes."""

    def end_change(self, index: int, author: Author | None = None) -> None:
        """Close the changes of log entry `index`, or of one request by `author` within that entry."""


class Capture(Protocol):
    """Collects the entries of change streams.  `redraft.replica.state.change_capture` has the details."""

    size: int
    stored_strings: list[bytes] | None

    def follow(self, rules: Sequence[ChangeRule]) -> None: ...

    def take(self) -> tuple[dict[int, list[tuple[bytes, ...]]], list[tuple[int, bytes]]]: ...

    def on_commit(self, name: bytes, words: Sequence[bytes]) -> None: ...

    def on_change(self, event: bytes, key: bytes, old: bytes | None, new: bytes | None) -> None: ...

    def on_flush(self, database: int | None, slots: Sequence[int]) -> None: ...

    def on_workspace_flush(self, database: int | None) -> None: ...

    def to_carry(self, written: Iterable[bytes]) -> Iterable[tuple[bytes, bytes | None]]: ...

    def commit_carried(self, events: Sequence[KeyEvent], written: Sequence[bytes]) -> None: ...


class ExpiringHash(Protocol):
    """A hash with fields that expire: `redraft.commands.hashes.expiring_fields`."""

    def has_fields_at(self, now_ms: int) -> bool:
        """Return whether any field is still unexpired at `now_ms`."""

    def load_expired(self, now_ms: int, limit: int) -> int:
        """Preload the fields that `remove_expired` will read, and return their number."""

    def remove_expired(self, now_ms: int, limit: int) -> list[bytes]:
        """Hide all fields that have expired, and remove about `limit` of them, which are returned.

        If no other field is left, it deletes the key instead.
        """


class Reservations(Protocol):
    """The keys whose elements are reserved for blocked clients: `redraft.commands.blocking.reserved_keys`."""

    slots: frozenset[int]
    conditions: Sequence[Any]
    threatened: dict[bytes, list[Any]]

    def __contains__(self, key: bytes) -> bool: ...

    def conditions_on(self, key: bytes, push: Sequence[bytes] = ()) -> list[Any]:
        """Return the conditions on a key, or only those whose elements a push could get ahead of."""

    def is_met(self, condition: Any, push: Sequence[bytes] = ()) -> bool:
        """Return whether the data that a blocked client is waiting for is available."""

    def awaited(self, key: bytes) -> list[Any]:
        """Return the entries of a stream that its threatened readers have yet to get."""

    def holds_any(self, keys: Iterable[bytes]) -> bool:
        """Return whether any of `keys` currently contains data reserved for a blocked client."""

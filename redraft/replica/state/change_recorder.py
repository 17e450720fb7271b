"""Records changed keys and keyspace events while there is a consumer for them (`Keyspace.changes`).

The record is not replicated, and no command's result depends on it.  Commands implemented in C append
directly to `keys` and `writes`.  Listeners of the change feed receive complete changes with their events, and
watchers, such as search indexes, receive only the keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from operator import itemgetter
from typing import Final

from redraft.base.apply_format import Local
from redraft.base.changes import DROPPED, Author, KeyChange, KeyEvent
from redraft.base.limits import CHANGES_BYTES_MAX
from redraft.base.prefix_map import PrefixMap
from redraft.commands.generic.data_types import CLASS_OF
from redraft.replica.state.keyspace_events import events_of, written_keys
from redraft.storage.engine.value_record import STRING, with_deadline
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import KeyWatcher

_NAME_BYTES: Final[Local] = 64
"""The estimated memory overhead of keeping one key name in a list."""


class ChangeRecorder:
    """Records the changes of one keyspace.  The consumer drains `recorded` and `missed`."""

    __slots__ = (
        "_by_prefix",
        "_events",
        "_is_flushed",
        "_keyspace",
        "_removed",
        "has_listeners",
        "keys",
        "missed",
        "noted",
        "recorded",
        "watchers",
        "writes",
    )

    def __init__(self, keyspace: Keyspace, *, has_listeners: bool = True) -> None:
        self._keyspace = keyspace
        self.has_listeners = has_listeners
        """Whether the change feed is consuming `recorded`.  If not, only watchers are notified."""
        self.watchers: list[KeyWatcher] = []
        self._by_prefix: PrefixMap[KeyWatcher] = PrefixMap()
        self._events: list[KeyEvent] = []
        self._is_flushed = False
        self._removed: list[bytes] = []
        """The keys that expired, lost expired fields or were evicted.  No client made these changes."""
        self.keys: list[bytes] = []
        self.writes: list[bytes] | None = None
        """The writes made by C code, as alternating kinds and keys, or None if no events are wanted.

        `_events_by_kind` describes the format of a kind.
        """
        self.noted: list[KeyEvent] = []
        """The keyspace events that the current command's handler has reported explicitly."""
        self.missed: list[bytes] | None = None
        """The keys that unlogged reads failed to find, or None if key misses aren't being recorded."""
        self.recorded: list[KeyChange] = []

    def watch(self, watcher: KeyWatcher, prefixes: Sequence[bytes]) -> None:
        """Register a watcher to receive the changed keys that have one of `prefixes`."""
        self.watchers.append(watcher)
        self._by_prefix.add(watcher, prefixes)

    def unwatch(self, watcher: KeyWatcher, prefixes: Sequence[bytes]) -> None:
        self.watchers.remove(watcher)
        self._by_prefix.remove(watcher, prefixes)
        self.stop_if_unused()

    def _tell_watchers(self, keys: list[bytes]) -> None:
        for watcher, own in self._by_prefix.route(keys).items():
            watcher.on_keys(own)

    def on_import(self, keys: list[bytes], collections: set[tuple[int, int]]) -> None:
        """Tell the watchers which keys, and the members of which (slot, id), a migration has written."""
        routed = self._by_prefix.route(keys)
        for watcher in self.watchers:
            watcher.on_import(routed.get(watcher, []), collections)

    def stop_if_unused(self) -> None:
        """Detach the recorder from its keyspace if no listener or watcher remains."""
        if not (self.has_listeners or self.watchers):
            self._keyspace.changes = None

    def expect_writes(self, classes: str) -> None:
        """Turn the recording of writes in C on or off, according to the enabled keyspace event classes."""
        if self.has_listeners and classes.strip("xed"):
            self.writes = self.writes or []
        else:
            self.writes = None

    def _take_writes(self) -> None:
        if self.writes:
            kinds, keys = self.writes[::2], self.writes[1::2]
            events = {
                kind: _events_by_kind(kind, self._keyspace.settings.event_classes) for kind in set(kinds)
            }
            self._events += [
                (event, key) for kind, key in zip(kinds, keys, strict=True) for event in events[kind]
            ]
            self.writes.clear()

    def on_commit(self, name: bytes, words: Sequence[bytes]) -> None:
        """Record the keys and events of a command that has just succeeded, using its undo journal."""
        self._take_writes()
        keyspace = self._keyspace
        written, expired = written_keys(keyspace)
        for key in expired:
            self.on_removed(b"expired", key)
        if self.watchers or not self._is_flushed:
            self.keys += written
        if classes := keyspace.settings.event_classes:
            events = chain(events_of(name, words, written), self.noted)
            self._events += [event for event in events if CLASS_OF[event[0]] in classes]
        self.noted.clear()

    def on_removed(self, event: bytes, key: bytes) -> None:
        """Record that a key has expired or was evicted."""
        self._take_writes()
        self._removed.append(key)
        self._events.append((event, key))

    def on_fields_expired(self, key: bytes, *, is_new: bool, is_deleted: bool) -> None:
        """Record a removal of expired hash fields, which is an event only if some have newly expired."""
        if is_new:
            self.on_removed(b"hexpired", key)
        else:
            self._removed.append(key)
        if is_deleted:
            self._events.append((b"del", key))

    def on_flush(self) -> None:
        """Record that any key may have changed, as after FLUSHALL."""
        self._is_flushed = True

    def take_events(self) -> list[KeyEvent]:
        """Return and clear the events of commands that ran on a workspace, and discard the recorded keys."""
        self._take_writes()
        events, self._events, self.keys, self._removed = self._events, [], [], []
        return [event for event in events if event[0] != b"expired"]  # The group reports expired keys itself.

    def end_change(self, index: int, author: Author | None = None) -> None:
        """Publish the changes collected so far, at the end of an entry or of one connection's commands."""
        self._take_writes()
        if self.watchers:
            self._tell_watchers(self.keys + self._removed)
        if self._removed:
            self._record(KeyChange(index, self._removed))
            self._removed = []
        if self.keys or self._events or self._is_flushed:
            self._record(KeyChange(index, None if self._is_flushed else self.keys, self._events, author))
            self.keys, self._events, self._is_flushed = [], [], False

    def _record(self, change: KeyChange) -> None:
        if self.has_listeners:
            if change_bytes(change) > CHANGES_BYTES_MAX:
                count = len(change.events)
                change = KeyChange(change.index, None, [(DROPPED, b"%d" % count)] if count else [])
            self.recorded.append(change)


def recorder_of(keyspace: Keyspace) -> ChangeRecorder:
    """Return a keyspace's change recorder, creating and attaching it if necessary."""
    if not isinstance(keyspace.changes, ChangeRecorder):
        keyspace.changes = ChangeRecorder(keyspace, has_listeners=False)
    return keyspace.changes


@lru_cache(maxsize=256)
def _events_by_kind(kind: bytes, classes: str) -> list[bytes]:
    """Return the enabled keyspace events for one kind of write made by C code.

    `kind` is one byte each for the old and the new record (0 absent, 1 persistent, 2 expiring), followed by
    the command name.
    """
    records = None, bytes([STRING]), with_deadline(bytes([STRING]), 1)
    events = events_of(kind[2:], (), {b"": (records[kind[0]], records[kind[1]])})
    return [event for event, _key in events if CLASS_OF[event] in classes]


def change_bytes(change: KeyChange) -> int:
    """Estimate the bytes of memory that a recorded key change occupies."""
    keys = [*(change.keys or ()), *map(itemgetter(1), change.events)]
    return sum(map(len, keys)) + _NAME_BYTES * (len(keys) + 4)

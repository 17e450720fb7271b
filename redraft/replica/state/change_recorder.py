"""Records the keys that commands change, and their events, while anybody listens (`Keyspace.changes`).

It is no replicated state, and no result depends on it.  Commands in C append to `keys` and `writes`
themselves.  Listeners of the change feed get whole changes, and watchers get only the keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from operator import itemgetter
from typing import Final

from redraft.base.changes import Author, KeyChange, KeyEvent
from redraft.base.limits import CHANGES_BYTES_MAX
from redraft.commands.generic.data_types import CLASS_OF
from redraft.commands.strings.uploads import is_upload
from redraft.replica.state.keyspace_events import Written, events_of
from redraft.storage.engine.value_record import STRING, deadline_of, with_deadline
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import KeyWatcher

_NAME_BYTES: Final = 64
"""The memory for a key in a list, besides its own bytes."""


class ChangeRecorder:
    """Those of one keyspace; its user takes `recorded` and `missed`."""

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
        """Whether anybody takes `recorded`."""
        self.watchers: list[KeyWatcher] = []
        self._by_prefix: dict[int, dict[bytes, list[KeyWatcher]]] = {}
        """The prefixes are grouped by length, so that a write costs nothing for each unrelated watcher."""
        self._events: list[KeyEvent] = []
        self._is_flushed = False
        self._removed: list[bytes] = []
        """Keys that have expired, also in part, or were evicted: these changes have no author."""
        self.keys: list[bytes] = []
        self.writes: list[bytes] | None = None
        """For each key that C has written, a kind (see `_events_by_kind`) and the key; None: no events."""
        self.noted: list[KeyEvent] = []
        """Events that the current command's handler has named."""
        self.missed: list[bytes] | None = None
        """Keys that reads outside of entries have not found; None: they are not wanted."""
        self.recorded: list[KeyChange] = []

    def watch(self, watcher: KeyWatcher, prefixes: Sequence[bytes]) -> None:
        """Give a watcher the keys of each change that includes a key with one of the prefixes."""
        self.watchers.append(watcher)
        for prefix in prefixes:
            self._by_prefix.setdefault(len(prefix), {}).setdefault(prefix, []).append(watcher)

    def unwatch(self, watcher: KeyWatcher, prefixes: Sequence[bytes]) -> None:
        """Undo `watch`."""
        self.watchers.remove(watcher)
        for prefix in prefixes:
            watchers = self._by_prefix[len(prefix)]
            watchers[prefix].remove(watcher)
            if not watchers[prefix]:
                del watchers[prefix]
            if not watchers:
                del self._by_prefix[len(prefix)]
        self.stop_if_unused()

    def _tell_watchers(self, keys: list[bytes]) -> None:
        for watcher in {
            each: None
            for length, watchers in self._by_prefix.items()
            for start in dict.fromkeys([key[:length] for key in keys])
            for each in watchers.get(start, ())
        }:
            watcher.on_keys(keys)

    def stop_if_unused(self) -> None:
        """Leave the keyspace, unless there is a listener or a watcher."""
        if not (self.has_listeners or self.watchers):
            self._keyspace.changes = None

    def expect_writes(self, classes: str) -> None:
        """Commands follow for which these classes of events are wanted."""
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
        """A command has written what is in the journal."""
        self._take_writes()
        keyspace = self._keyspace
        written: dict[bytes, Written] = {}
        for slot, key, old in keyspace.journal:
            if type(slot) is not int or key in written or is_upload(key):
                continue
            new = keyspace.engine.get(slot, key)
            if old is None or (deadline_ms := deadline_of(old)) is None or deadline_ms > keyspace.now_ms:
                written[key] = old, new
            else:
                self.on_removed(b"expired", key)
                written[key] = None, new
        if self.watchers or not self._is_flushed:
            self.keys += written
        if classes := keyspace.settings.event_classes:
            events = chain(events_of(name, words, written), self.noted)
            self._events += [event for event in events if CLASS_OF[event[0]] in classes]
        self.noted.clear()

    def on_removed(self, event: bytes, key: bytes) -> None:
        """A key has expired or was evicted."""
        if not is_upload(key):
            self._take_writes()
            self._removed.append(key)
            self._events.append((event, key))

    def on_fields_expired(self, key: bytes, *, is_deleted: bool) -> None:
        """Fields of a hash have expired, perhaps its last ones."""
        self.on_removed(b"hexpired", key)
        if is_deleted:
            self._events.append((b"del", key))

    def on_flush(self) -> None:
        """Any key may have changed."""
        self._is_flushed = True

    def take_events(self) -> list[KeyEvent]:
        """Return the events of commands that were executed on copies, and forget the rest."""
        self._take_writes()
        events, self._events, self.keys, self._removed = self._events, [], [], []
        return [event for event in events if event[0] != b"expired"]  # the group finds these itself

    def end_change(self, index: int, author: Author | None = None) -> None:
        """The entry with this index has ended, or the request of an author."""
        self._take_writes()
        if self.watchers:
            self._tell_watchers(self.keys + self._removed)
        if self._removed:
            self._record(KeyChange(index, self._removed))
        if self.keys or self._events or self._is_flushed:
            self._record(KeyChange(index, None if self._is_flushed else self.keys, self._events, author))
            self.keys, self._events, self._removed, self._is_flushed = [], [], [], False

    def _record(self, change: KeyChange) -> None:
        if self.has_listeners:
            self.recorded.append(
                change if change_bytes(change) <= CHANGES_BYTES_MAX else KeyChange(change.index, None)
            )


def recorder_of(keyspace: Keyspace) -> ChangeRecorder:
    """Return the recorder of a keyspace, which starts now if there is none."""
    if not isinstance(keyspace.changes, ChangeRecorder):
        keyspace.changes = ChangeRecorder(keyspace, has_listeners=False)
    return keyspace.changes


@lru_cache(maxsize=256)
def _events_by_kind(kind: bytes, classes: str) -> list[bytes]:
    """`kind`: a byte for the old record and one for the new (0 none, 1 plain, 2 expiring), then a command."""
    records = None, bytes([STRING]), with_deadline(bytes([STRING]), 1)
    events = events_of(kind[2:], (), {b"": (records[kind[0]], records[kind[1]])})
    return [event for event, _key in events if CLASS_OF[event] in classes]


def change_bytes(change: KeyChange) -> int:
    """Return the memory that a change needs, about."""
    keys = [*(change.keys or ()), *map(itemgetter(1), change.events)]
    return sum(map(len, keys)) + _NAME_BYTES * (len(keys) + 4)

"""ACL LOG: a node's recent failed logins and denied commands, with repeated events merged."""

from __future__ import annotations

from collections import Counter, deque
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct

REPEATED_WITHIN_MS: Final = 60_000
COMPARED_ENTRIES: Final = 10


class Event(NamedTuple):
    """A failed login or denied command, with the field names of ACL LOG."""

    reason: str
    context: str
    object: bytes
    username: bytes


class LogEntry(Struct):
    """An entry of ACL LOG, which counts the repetitions of one event.  Its times are Unix times."""

    entry_id: int
    event: Event
    created_ms: int
    updated_ms: int = 0
    count: int = 0
    client_info: str = ""


class DenialLog:
    """A node's ACL LOG.  `entries` is ordered newest first, and `totals` counts all events by reason."""

    def __init__(self) -> None:
        self.entries: deque[LogEntry] = deque()
        self.totals: Counter[str] = Counter()
        self._next_id = 0

    def add(self, event: Event, client_info: str, now_ms: int, length_max: int) -> None:
        """Record an event, merging it into a recent entry for an equal event if there is one."""
        self.totals[event.reason] += 1
        for entry in islice(self.entries, COMPARED_ENTRIES):
            if entry.event == event and now_ms - entry.updated_ms <= REPEATED_WITHIN_MS:
                self.entries.remove(entry)
                break
        else:
            entry = LogEntry(self._next_id, event, now_ms)
            self._next_id += 1
        entry.count += 1
        entry.updated_ms, entry.client_info = now_ms, client_info
        self.entries.appendleft(entry)
        while len(self.entries) > length_max:
            self.entries.pop()

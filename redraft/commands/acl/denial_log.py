"""ACL LOG: a node's latest failed logins and refused commands; repetitions are counted, not listed."""

from __future__ import annotations

from collections import Counter, deque
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct

REPEATED_WITHIN_MS: Final = 60_000
COMPARED_ENTRIES: Final = 10


class Event(NamedTuple):
    """What was refused, under the names that ACL LOG shows."""

    reason: str
    context: str
    object: bytes
    username: bytes


class LogEntry(Struct):
    """An event with its repetitions; times are Unix times."""

    entry_id: int
    event: Event
    created_ms: int
    updated_ms: int = 0
    count: int = 0
    client_info: str = ""


class DenialLog:
    """`entries` has the newest first; `totals` counts all events by reason."""

    def __init__(self) -> None:
        self.entries: deque[LogEntry] = deque()
        self.totals: Counter[str] = Counter()
        self._next_id = 0

    def add(self, event: Event, client_info: str, now_ms: int, length_max: int) -> None:
        """Record an event."""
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

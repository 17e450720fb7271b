"""Log entries and hard state: what a replica must keep durably (Raft figure 2, "persistent state").

The core interprets few kinds of entry.  It begins each term with a NOOP or a TIMELINE (Raft §8), and it
applies CONFIGURATION entries (`configuration`).  All other kinds belong to the replica's state machine.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

import msgspec


class EntryKind(IntEnum):
    """The type of an entry's data.  The numbers are stored in the log and sent to peers."""

    NOOP = 0
    BATCHES = 1
    CONFIGURATION = 2
    EXPIRE = 3
    END_SESSIONS = 4
    CLOCK_OFFSET = 5
    EVICT = 6
    SPLIT = 7
    AMENDED = 8
    """An entry that `redraft.replica.crash_guard` has amended, found only in backups and archives."""
    TIMELINE = 9
    """Random bytes, which replace the NOOP at the start of a term since release 0.5 (`history`)."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One log entry.  `data` never changes once the leader of `term` has proposed it.

    Tens of thousands are in memory at a time.  An entry cannot be part of a reference cycle, so Python's
    garbage collector neither scans nor counts them.
    """

    term: int
    index: int
    kind: int
    data: bytes


class HardState(NamedTuple):
    """Term and vote, which must be durable before a message mentions them; `voted_for` 0 means no vote."""

    term: int = 0
    voted_for: int = 0

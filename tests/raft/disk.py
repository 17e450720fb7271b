"""The disk of a simulated node: its log and its newest snapshot.

A snapshot consists of index, term, configuration and a checksum of all applied entries.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from typing import NamedTuple

from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry
from redraft.raft.log_view import matches_term
from tests.support.raft.memory_log import MemoryLog


class Snapshot(NamedTuple):
    """The state as of entry `index` in `term`."""

    index: int  # type: ignore[assignment]  # the paper's name
    term: int
    configuration: Configuration
    state: int


def applied(state: int, entry: Entry) -> int:
    """The state machine: a checksum over all entries in order."""
    return zlib.crc32(entry.data, zlib.crc32(b"%d %d %d " % (entry.term, entry.index, entry.kind), state))


@dataclass
class Disk:
    """The disk.  Everything but the end of the log is durable."""

    log: MemoryLog
    founding: Configuration
    """The initial configuration for an initial member, else an empty one."""
    snapshot: Snapshot | None = None

    def keep(self, snapshot: Snapshot) -> None:
        """Replace an older snapshot by a durable one."""
        if self.snapshot is None or snapshot.index > self.snapshot.index:
            self.snapshot = snapshot

    def forget_retired(self) -> None:
        """Drop the snapshot of a retired replica: its log starts after it."""
        if self.snapshot is not None and self.snapshot.index < self.log.durable_base[0]:
            self.snapshot = None

    def recover(self) -> Snapshot:
        """Return the state from which a start continues: snapshot, initial configuration, or nothing."""
        log = self.log
        self.forget_retired()
        snapshot = self.snapshot
        if snapshot is None:
            blank = log.first_index > 1
            return Snapshot(0, 0, Configuration() if blank else self.founding, 0)
        if not matches_term(log, snapshot.index, snapshot.term):
            log.restore(snapshot.index, snapshot.term)
        return snapshot

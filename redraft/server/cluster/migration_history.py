"""The slot migrations that this node has seen, running and ended: what CLUSTER MIGRATION STATUS shows.

The topology forgets a migration that has ended.  Its result stays here, until ENDED_MIGRATIONS_MAX newer ones
have ended.  All of this is in the node's memory only: after a restart it knows the running ones, and times
are those at which this node learned of something.
"""

from __future__ import annotations

import time
from enum import Enum

from msgspec import Struct

from redraft.base.limits import ENDED_MIGRATIONS_MAX
from redraft.node.node_api import NodeApi
from redraft.topology.records import MigrationRecord
from redraft.topology.slots import slots_in


class MigrationState(Enum):
    """A migration's state, in the words of Redis."""

    IN_PROGRESS = "in_progress"
    CANCELING = "canceling"
    """It may still complete: its target may have accepted the slots before it learned of the cancelling."""
    COMPLETED = "completed"
    CANCELED = "canceled"


class Migration(Struct):
    """One migration; `seen_ms` and `ended_ms` are Unix times in milliseconds, 0 while it has not ended."""

    record: MigrationRecord
    seen_ms: int
    ended_ms: int = 0
    completed: bool = False

    @property
    def state(self) -> MigrationState:
        """The state that clients are shown."""
        if self.ended_ms:
            return MigrationState.COMPLETED if self.completed else MigrationState.CANCELED
        return MigrationState.CANCELING if self.record.cancelled else MigrationState.IN_PROGRESS


class MigrationHistory:
    """The migrations that one node knows of."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._by_id: dict[int, Migration] = {}
        self.refresh()

    def newest_first(self) -> list[Migration]:
        """Return all known migrations."""
        return [self._by_id[number] for number in sorted(self._by_id, reverse=True)]

    def get(self, number: int) -> Migration | None:
        """Return the migration of an id."""
        return self._by_id.get(number)

    def add_started(self, record: MigrationRecord) -> None:
        """Add a migration that this node has started, and that its topology may not have yet."""
        self._by_id.setdefault(record.migration_id, Migration(record, _now_ms()))
        self.refresh()

    def refresh(self) -> None:
        """Update everything from the node; to be called whenever the topology has changed."""
        now, running = _now_ms(), {record.migration_id: record for record in self._node.migrations}
        for number, record in running.items():
            self._by_id.setdefault(number, Migration(record, now)).record = record
        for number, known in self._by_id.items():
            if not known.ended_ms and number not in running and number <= self._node.cluster.epoch:
                known.ended_ms = now
                known.completed = known.record.accepted or self._has_arrived(known.record)
        ended = [number for number, known in sorted(self._by_id.items()) if known.ended_ms]
        for number in ended[:-ENDED_MIGRATIONS_MAX]:
            del self._by_id[number]

    def _has_arrived(self, record: MigrationRecord) -> bool:
        """Return whether the target has the slots: the node may have missed that it accepted them."""
        return all(self._node.group_of_slot[slot] == record.target for slot in slots_in(record.slots))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000

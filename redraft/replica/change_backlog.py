"""A backlog of a replica's recent key changes, which a new leader resends to the change feed.

The feed itself is in `redraft.node.keys.change_feed`.
"""

from __future__ import annotations

from collections import deque

from redraft.base.changes import KeyChange
from redraft.base.limits import CHANGES_BYTES_MAX
from redraft.replica.apply import Applier
from redraft.replica.state.change_recorder import change_bytes, recorder_of


class ChangeBacklog:
    """A record of all key changes that a replica has applied after the log index `since`."""

    __slots__ = ("_bytes", "_kept", "recorder", "sent", "since", "term")

    def __init__(self, applier: Applier) -> None:
        self.recorder = recorder_of(applier.keyspace)
        self.recorder.has_listeners = True
        self.since = applier.applied_index
        self._kept: deque[tuple[float, int, KeyChange]] = deque()
        """The retained changes, oldest first, as (time in ms, size in bytes, change)."""
        self._bytes = self.term = 0
        self.sent: dict[int, int] = {}
        """Maps each node to the index through which this leader has sent it changes during `term`."""

    def records(self, applier: Applier) -> bool:
        """Return whether this backlog still follows the replica's state, which a snapshot can replace."""
        return applier.keyspace.changes is self.recorder

    def close(self) -> None:
        recorder = self.recorder
        recorder.has_listeners, recorder.recorded, recorder.missed, recorder.writes = False, [], None, None
        recorder.stop_if_unused()

    def collect(self, now_ms: float, kept_ms: float) -> tuple[int, list[KeyChange]]:
        """Add the newly recorded changes to the backlog, and trim it by age and size.

        Return the log index that precedes the new changes, and the new changes.
        """
        kept = self._kept
        previous = kept[-1][2].index if kept else self.since
        changes, self.recorder.recorded = self.recorder.recorded, []
        assert not changes or previous <= changes[0].index <= changes[-1].index, "changes are in log order"
        for change in changes:
            kept.append((now_ms, size := change_bytes(change), change))
            self._bytes += size
        while kept and (self._bytes > CHANGES_BYTES_MAX or now_ms - kept[0][0] > kept_ms):
            _, size, change = kept.popleft()
            self._bytes -= size
            self.since = change.index
        assert kept or not self._bytes
        return previous, changes

    def after(self, time_ms: float) -> tuple[int, list[KeyChange]]:
        """Return (index, changes) for the changes after `time_ms`.  No change after that index is missing."""
        found: list[KeyChange] = []
        for made_ms, _, change in reversed(self._kept):
            if made_ms <= time_ms or change.index <= self.since:
                return change.index, found[::-1]
            found.append(change)
        return self.since, found[::-1]

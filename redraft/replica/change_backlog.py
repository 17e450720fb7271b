"""The recent changes of a replica's keys, which a new leader repeats (`redraft.node.keys.change_feed`)."""

from __future__ import annotations

from collections import deque

from redraft.base.changes import KeyChange
from redraft.base.limits import CHANGES_BYTES_MAX
from redraft.replica.apply import Applier
from redraft.replica.state.change_recorder import change_bytes, recorder_of


class ChangeBacklog:
    """Records what a replica applies, and has all its changes after the index `since`."""

    __slots__ = ("_bytes", "_kept", "recorder", "sent", "since", "term")

    def __init__(self, applier: Applier) -> None:
        self.recorder = recorder_of(applier.keyspace)
        self.recorder.has_listeners = True
        self.since = applier.applied_index
        self._kept: deque[tuple[float, int, KeyChange]] = deque()
        """Each change, after its time and its size."""
        self._bytes = self.term = 0
        self.sent: dict[int, int] = {}
        """By node, the index through which it was told, while this node has led the group in `term`."""

    def records(self, applier: Applier) -> bool:
        """Whether it belongs to the present state, which a snapshot may have replaced."""
        return applier.keyspace.changes is self.recorder

    def close(self) -> None:
        """Stop recording."""
        recorder = self.recorder
        recorder.has_listeners, recorder.recorded, recorder.missed, recorder.writes = False, [], None, None
        recorder.stop_if_unused()

    def collect(self, now_ms: float, kept_ms: float) -> tuple[int, list[KeyChange]]:
        """Keep the new changes, and drop old ones.  Return the index before the new ones, and these."""
        kept = self._kept
        previous = kept[-1][2].index if kept else self.since
        changes, self.recorder.recorded = self.recorder.recorded, []
        for change in changes:
            kept.append((now_ms, size := change_bytes(change), change))
            self._bytes += size
        while kept and (self._bytes > CHANGES_BYTES_MAX or now_ms - kept[0][0] > kept_ms):
            _, size, change = kept.popleft()
            self._bytes -= size
            self.since = change.index
        return previous, changes

    def after(self, time_ms: float) -> tuple[int, list[KeyChange]]:
        """Return the changes that were made after a time, and the index after which they are all."""
        found: list[KeyChange] = []
        for made_ms, _, change in reversed(self._kept):
            if made_ms <= time_ms or change.index <= self.since:
                return change.index, found[::-1]
            found.append(change)
        return self.since, found[::-1]

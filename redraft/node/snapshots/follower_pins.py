"""What a leader keeps for followers that catch up by a snapshot: the log after that snapshot.

A hold begins when the snapshot does, and lasts while it is sent and installed, and while the follower
takes the entries that were written meanwhile.  Otherwise the follower would need the next snapshot as soon as
it has one.  A hold ends when another node leads, when the follower has been out of reach for `ABSENCE_MS`, or
when the logs get too large (`log_compactor`).  It outlasts an election that the same node wins: a stall of a
second must not undo minutes of work.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from redraft.node.runtime.measurements import LongOperation
from redraft.raft.progress import Progress, ProgressState

if TYPE_CHECKING:
    from redraft.node.peers.peer_links import Links
    from redraft.node.runtime.context import NodeContext
    from redraft.node.snapshots.snapshot_sender import SnapshotSender
    from redraft.replica.replica import Replica

ABSENCE_MS: Final = 60_000.0
"""How long a snapshot and the log after it are kept for a follower without a link."""


class _Hold(Struct):
    replica: Replica
    peer: int
    reached_ms: float
    index: int | None = None
    """The last entry in the follower's snapshot; None until that is begun."""

    @property
    def progress(self) -> Progress | None:
        return self.replica.raft.progress.get(self.peer) if self.replica.leads else None

    @property
    def pinned_index(self) -> int | None:
        progress = self.progress
        return self.index if progress is None or self.index is None else max(self.index, progress.match_index)


class FollowerPins:
    """One node's, by group and follower."""

    __slots__ = ("_context", "_holds", "_links", "_replicas", "_sender")

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], sender: SnapshotSender, links: Links
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._sender = sender
        sender.begun = self.snapshot_begun
        self._links = links
        self._holds: dict[tuple[int, int], _Hold] = {}

    def add(self, replica: Replica, peer: int) -> None:
        """A follower needs a snapshot; it may be getting one since an earlier term."""
        key = replica.group.group_id, peer
        if key not in self._holds or self._holds[key].replica is not replica:
            self._holds[key] = _Hold(replica, peer, self._context.now_ms())
        self._sender.begin(replica, peer)

    def snapshot_begun(self, group: int, peer: int, index: int | None) -> None:
        """Keep the log after a follower's snapshot; none while it waits for one."""
        self._holds[group, peer].index = index

    def tick(self, now_ms: float, tail_bytes: int) -> None:
        """End the holds of followers that are gone, or lack no more than the tail that every log keeps."""
        for (group, peer), hold in list(self._holds.items()):
            replica, progress = hold.replica, hold.progress
            if self._replicas.get(group) is not replica or (replica.leads and progress is None):
                self._end(hold)
            elif replica.raft.leader_id and not replica.leads:
                if peer in self._sender.progress(group):
                    self._started_over(hold, "another node leads the group")
                self._end(hold)
            elif progress is None or not (progress.reachable and peer in self._links.by_peer):
                if now_ms - hold.reached_ms > ABSENCE_MS:
                    self._give_up(hold, f"it has been unreachable for {ABSENCE_MS / 1000:.0f} s")
            elif _has_caught_up(hold, progress, tail_bytes):
                self._end(hold)
            else:
                hold.reached_ms = now_ms
                if progress.state is ProgressState.REPLICATE:  # after an election it may need no snapshot
                    self._sender.end(group, peer)

    def _end(self, hold: _Hold) -> None:
        del self._holds[hold.replica.group.group_id, hold.peer]
        self._sender.end(hold.replica.group.group_id, hold.peer)

    def give_up(self, group: int, index: int, why: str) -> None:
        """The log is cut through `index`: the followers that need some of that start over."""
        for hold in list(self._of(group)):
            if (pinned := hold.pinned_index) is not None and pinned < index:
                self._give_up(hold, why)

    def _give_up(self, hold: _Hold, why: str) -> None:
        del self._holds[hold.replica.group.group_id, hold.peer]
        self._sender.give_up(hold.replica, hold.peer)
        if hold.index is not None:
            self._started_over(hold, why)

    def _started_over(self, hold: _Hold, why: str) -> None:
        subject = f"group {hold.replica.group.group_id}, node {hold.peer}"
        self._context.measurements.started_over(LongOperation.SNAPSHOT, subject, why)

    def pinned_index(self, group: int) -> int | None:
        """Return the entry after which a group's log is still needed."""
        indexes = (hold.pinned_index for hold in self._of(group))
        return min((index for index in indexes if index is not None), default=None)

    def _of(self, group: int) -> Iterator[_Hold]:
        return (hold for (of, _peer), hold in self._holds.items() if of == group)


def _has_caught_up(hold: _Hold, progress: Progress, tail_bytes: int) -> bool:
    if progress.state is not ProgressState.REPLICATE:
        return False
    return hold.index is None or progress.match_index >= hold.replica.raft.log.tail_index(tail_bytes)

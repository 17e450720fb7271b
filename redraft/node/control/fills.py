"""Limits how many new replicas a node sends at a time as the leader of their groups.

Each responsive learner occupies one of a fixed number of *permits*.  A learner that makes no progress for
`STALLED_MS`, for example because its disk is full, loses its permit.  Its transfer continues, but then delays
only other replicas that are bound for the same node.

Receiving the same data again doesn't count as progress.  Neither does following the log after catching up,
when the learner is only waiting for another learner of its group.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct

from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.snapshots.snapshot_sender import SnapshotSender
from redraft.replica.replica import Replica

STALLED_MS: Final = 30_000.0


class _Fill(Struct):
    advanced_ms: float
    furthest: tuple[int, int] = (0, 0)
    """The learner's best progress so far: its matched log index, and the snapshot bytes received."""
    has_caught_up: bool = False


class Fills:
    __slots__ = ("_fills", "_heartbeat", "_sender", "_stalled_on", "_taken", "stalled")

    def __init__(self, heartbeat: Heartbeat, sender: SnapshotSender) -> None:
        self._heartbeat = heartbeat
        self._sender = sender
        self._fills: dict[tuple[int, int], _Fill] = {}
        """The progress of each new replica, keyed by (group, learner)."""
        self._taken = 0
        self._stalled_on: Counter[int] = Counter()
        self.stalled: dict[int, list[int]] = {}
        """Maps each group to its learners that are behind and have stopped making progress."""

    def review(
        self, led: Iterable[Replica], caught_up: Callable[[Replica, int], bool], now_ms: float
    ) -> None:
        """Update the progress of the given groups' learners, and recount the active and stalled transfers."""
        before, self._fills = self._fills, {}
        self._taken, self._stalled_on, self.stalled = 0, Counter(), {}
        for replica in led:
            group = replica.group.group_id
            for node in replica.raft.configuration.learners:
                fill = self._fills[group, node] = before.get((group, node)) or _Fill(now_ms)
                if not fill.has_caught_up and (reached := self._reached(replica, node)) > fill.furthest:
                    fill.furthest, fill.advanced_ms = reached, now_ms
                is_caught_up, answers = caught_up(replica, node), self._heartbeat.answers(node)
                fill.has_caught_up |= is_caught_up
                if now_ms - fill.advanced_ms < STALLED_MS:
                    self._taken += answers
                elif not is_caught_up:
                    self._stalled_on[node] += answers
                    self.stalled.setdefault(group, []).append(node)

    def _reached(self, replica: Replica, node: int) -> tuple[int, int]:
        progress = replica.raft.progress.get(node)
        arrived = self._sender.arrived_bytes(replica.group.group_id, node)
        return progress.match_index if progress is not None else 0, arrived

    def take_permit(self, replica: Replica, new: Sequence[int], permits: int) -> bool:
        """Return whether the limit of `permits` transfers lets a group add learners, and count them if so.

        A group that already has a responsive learner may always proceed.  A node can inherit more learners
        than its limit from other leaders, and groups that waited for each other would then deadlock.
        """
        answers = self._heartbeat.answers
        taken = self._taken + sum(self._stalled_on[node] for node in new)
        if taken >= permits and not any(map(answers, replica.raft.configuration.learners)):
            return False
        self._taken += sum(map(answers, new))
        return True

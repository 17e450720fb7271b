"""The new replicas that a node fills as the leader of their groups: a few at a time.

Each learner that answers takes one of the node's *turns*.  It loses that turn when it has got no further for
`STALLED_MS`, as with a full disk.  It is still sent what it lacks, but only holds up other replicas for its
own node.  Getting again what it had before is no progress.  Nor is following the log after it has caught up:
then it waits for another learner of its group.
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
    """The last entry that the learner has had, and the bytes of a snapshot after it."""
    has_caught_up: bool = False


class Fills:
    """One node's."""

    __slots__ = ("_fills", "_heartbeat", "_sender", "_stalled_on", "_taken", "stalled")

    def __init__(self, heartbeat: Heartbeat, sender: SnapshotSender) -> None:
        self._heartbeat = heartbeat
        self._sender = sender
        self._fills: dict[tuple[int, int], _Fill] = {}
        """By group and learner."""
        self._taken = 0
        self._stalled_on: Counter[int] = Counter()
        self.stalled: dict[int, list[int]] = {}
        """By group: the learners that have not caught up, and get no further."""

    def review(
        self, led: Iterable[Replica], caught_up: Callable[[Replica, int], bool], now_ms: float
    ) -> None:
        """Count the turns that the learners of these groups take."""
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
        arrived, _size = self._sender.progress(replica.group.group_id).get(node, (0, 0))
        return progress.match_index if progress is not None else 0, arrived

    def take_turn(self, replica: Replica, new: Sequence[int], turns: int) -> bool:
        """Return whether a group may add these learners now, and count them if so.

        A group with learners has its turn.  They may be more than the turns, taken over from other leaders:
        groups that waited for each other to replace theirs would wait for ever.
        """
        answers = self._heartbeat.answers
        taken = self._taken + sum(self._stalled_on[node] for node in new)
        if taken >= turns and not any(map(answers, replica.raft.configuration.learners)):
            return False
        self._taken += sum(map(answers, new))
        return True

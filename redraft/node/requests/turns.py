"""Turns, which let a leader order a workspace's writes with plain writes, so that they don't conflict.

While a task waits for its turn, its groups propose nothing new.  The task resumes once they have applied
their entries.  If it then sends its writes without waiting, and marks them with `Request.goes_first`, they
begin the next entry.  The plain writes that have gathered meanwhile follow in the same entry.

A turn holds nothing up while its keys are locked or reserved, because only further entries can free them.
Turns affect only speed and fairness: the groups still check what the task has read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from redraft.node.requests.pending_work import GroupQueues, PendingWork
from redraft.node.runtime.scheduler import Event, wait


class Turn(Event[None]):
    """A task's place in the `Turns` of several groups."""

    __slots__ = ("are_keys_free", "give_way", "groups", "is_gathered", "was_free")

    def __init__(
        self,
        groups: Sequence[Turns],
        are_keys_free: Callable[[], bool],
        is_gathered: Callable[[], bool],
    ) -> None:
        """`is_gathered` returns False for the short time in which more clients are about to join the task."""
        super().__init__()
        self.groups, self.are_keys_free, self.is_gathered = groups, are_keys_free, is_gathered
        self.was_free = True
        self.give_way: Callable[[], None] | None = None
        """Called when the keys turn out to be locked or reserved, to let their holder's requests pass."""

    def is_ready(self) -> bool:
        """Return whether the keys are free, and let all groups go on if that has just ended."""
        was_free, self.was_free = self.was_free, self.are_keys_free()
        if was_free and not self.was_free:
            if self.give_way is not None:
                self.give_way()
            for group in self.groups:
                group.retry()
        return self.was_free and not any(group.delays_writes for group in self.groups)

    @property
    def is_over(self) -> bool:
        """Whether the turn has not come, or has passed while the task waited for something else."""
        return not self.groups[0].is_taken

    def take(self, timeout_ms: float) -> None:
        """Wait for the turn, unless a group loses its leader or grants no turn for `timeout_ms`."""
        for group in self.groups:
            group.waiting.append(self)
            group.retry()
        try:
            place = inf
            while (ahead := sum([group.waiting.index(self) for group in self.groups])) < place:
                place = ahead
                if wait(self, timeout_ms):
                    break
        finally:
            for group in self.groups:
                group.waiting.remove(self)
                group.retry()


class Turns:
    """The tasks that wait for a turn in a group that this node leads, in arrival order."""

    __slots__ = ("_gateway", "_work", "is_taken", "waiting")

    def __init__(self, gateway: GroupQueues, work: PendingWork) -> None:
        self._gateway, self._work = gateway, work
        self.waiting: list[Turn] = []
        self.is_taken = False
        """Whether a task has just had its turn, so that the waiting writes must be proposed at once."""

    def retry(self) -> None:
        """Make the next flush look at the group's turns and writes again."""
        self._work.touch(self._gateway)

    def cancel(self) -> None:
        """Let the waiting tasks go on without their turns, because this node can no longer propose."""
        self.is_taken = False
        for turn in self.waiting.copy():
            turn.notify()

    def grant(self) -> bool:
        """Run the first task whose turn has come.  Return whether the group may propose entries."""
        turn = next(filter(Turn.is_ready, self.waiting.copy()), None)
        if turn is not None and all(group._is_drained for group in turn.groups):
            if turn.is_gathered():
                for group in turn.groups:
                    group.is_taken = True
                turn.notify()
            else:
                self._work.timers.start_soon(self.retry)
        return turn is None or self.is_taken

    @property
    def delays_writes(self) -> bool:
        """Whether the group's writes wait for cleanup, which must not hold up a turn's other groups."""
        return self._gateway.replica is not None and bool(self._gateway.replica.delays_writes)

    @property
    def _is_drained(self) -> bool:
        replica = self._gateway.replica
        if self.is_taken or replica is None or replica.proposed:
            return False
        return replica.applier.applied_index == replica.raft.commit_index

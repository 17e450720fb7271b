"""Barriers, which let a leader order a workspace's writes with plain writes, so that they don't conflict.

While a task waits at a barrier, its groups propose nothing new.  The barrier opens, and the task resumes,
once they have applied their entries.  If it then sends its writes without waiting, and marks them with
`Request.goes_first`, they begin the next entry.  The plain writes that have gathered meanwhile follow in the
same entry.

A barrier holds nothing up while its keys are locked or reserved, because only further entries can free them.
Barriers affect only speed and fairness: the groups still check what the task has read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from redraft.base.wiring import unwired
from redraft.node.requests.pending_work import GroupQueues, PendingWork
from redraft.node.runtime.scheduler import Event, wait
from redraft.node.runtime.timers import Action
from redraft.replica.request import count_connections

IsGathered = Callable[[int, Action], bool]
"""Returns False for the short time in which more clients are about to join a task.

It gets the number of local clients whose writes wait too, and an action to call when the answer may change.
"""


class Barrier(Event[None]):
    """A task's place in the `Barriers` of several groups."""

    __slots__ = ("are_keys_free", "give_way", "groups", "is_gathered", "was_free")

    def __init__(
        self, groups: Sequence[Barriers], are_keys_free: Callable[[], bool], is_gathered: IsGathered
    ) -> None:
        super().__init__()
        self.groups, self.are_keys_free, self.is_gathered = groups, are_keys_free, is_gathered
        self.was_free = True
        self.give_way: Callable[[], None] = unwired
        """Called when the keys turn out to be locked or reserved, to let their holder's requests pass."""

    def is_ready(self) -> bool:
        """Return whether the keys are free, and let all groups go on if that has just ended."""
        was_free, self.was_free = self.was_free, self.are_keys_free()
        if was_free and not self.was_free:
            self.give_way()
            for group in self.groups:
                group.retry()
        return self.was_free and not any(group.delays_writes for group in self.groups)

    @property
    def is_over(self) -> bool:
        """Whether the barrier has not opened, or has ended while the task waited for something else."""
        return not self.groups[0].is_open

    def wait_until_open(self, timeout_ms: float) -> None:
        """Wait until the barrier opens, unless a group loses its leader or opens none for `timeout_ms`."""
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


class Barriers:
    """The barriers at which tasks wait in a group that this node leads, in arrival order."""

    __slots__ = ("_gateway", "_work", "is_open", "waiting")

    def __init__(self, gateway: GroupQueues, work: PendingWork) -> None:
        self._gateway, self._work = gateway, work
        self.waiting: list[Barrier] = []
        self.is_open = False
        """Whether a barrier has just opened, so that the waiting writes must be proposed at once."""

    def retry(self) -> None:
        """Make the next flush look at the group's barriers and writes again."""
        self._work.touch(self._gateway)

    def cancel(self) -> None:
        """Let the waiting tasks go on at once, because this node can no longer propose."""
        self.is_open = False
        for barrier in self.waiting.copy():
            barrier.notify()

    def open_next(self) -> bool:
        """Open the first barrier that is ready.  Return whether the group may propose entries."""
        barrier = next(filter(Barrier.is_ready, self.waiting.copy()), None)
        if barrier is not None and all(group._is_drained for group in barrier.groups):
            writers = count_connections(self._gateway.proposals.pending)
            if barrier.is_gathered(writers, self.retry):
                for group in barrier.groups:
                    group.is_open = True
                barrier.notify()
        return barrier is None or self.is_open

    @property
    def delays_writes(self) -> bool:
        """Whether the group's writes wait for cleanup, which must not hold up a barrier's other groups."""
        return self._gateway.replica is not None and bool(self._gateway.replica.delays_writes)

    @property
    def _is_drained(self) -> bool:
        replica = self._gateway.replica
        if self.is_open or replica is None or replica.proposed:
            return False
        return replica.applier.applied_index == replica.raft.commit_index

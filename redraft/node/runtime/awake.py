"""Tracks which replicas are *awake*, so that periodic work can skip the idle, *resting* replicas.

The idea resembles CockroachDB's quiescent ranges and TiKV's hibernating regions.  A replica rests two to
three seconds after its last input, unless a component of the node still needs it.  Each component reports
when it will next need the replica, and the replica wakes at that time.  Totals such as memory use include the
last known values of the resting replicas.

    A resting   wakes when                                             Code in `redraft.node`
    ---------   ----------------------------------------------------   ------------------------
    replica     a request or a message arrives, or a link changes      flush_cycle, node
    replica     its group's record, the members or a setting changes   control, parts
    replica     its snapshot or checkpoint is due                      snapshots, hosting
    replica     its cache must shrink                                  memory.engine_caches
    follower    its leader steps down                                  raft_timers
    follower    its leader is silent for `election_timeout_ms`         raft_timers
    leader      it loses the support of a quorum                       peers.heartbeat
    leader      its node is sick or full, or its clock is wrong        control.leader_balance
    leader      a key may expire within EXPIRY_MARGIN_MS               raft_timers
    leader      the cluster time moves by more than AGREES_MS          raft_timers

Invariants:

- A resting replica never changes.  Code that changes a replica outside the flush cycle must call `wake`.
- A replica stays awake for two periods after its last input, so a job that runs every period sees it.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from sortedcontainers import SortedList

if TYPE_CHECKING:
    from redraft.replica.replica import Replica

PERIOD_MS: Final = 1000.0
QUIET_PERIODS: Final = 3
"""A replica may rest after this many periods, counting the period of its last input."""
ALWAYS: Final = -inf
NEVER: Final = inf

Due = Callable[["Replica"], float]
"""Returns the time at which a component next needs an idle replica.  ALWAYS keeps the replica awake."""


class Total:
    """A sum over all replicas that measures only awake replicas, and caches the values of resting ones."""

    __slots__ = ("_awake", "_by_group", "_measure", "resting")

    def __init__(self, awake: dict[int, Replica], measure: Callable[[Replica], int]) -> None:
        self._awake = awake
        self._measure = measure
        self._by_group: dict[int, int] = {}
        self.resting = 0
        """The cached contribution of the resting replicas to the sum."""

    def __call__(self) -> int:
        return self.resting + sum(map(self._measure, self._awake.values()))

    def keep(self, group: int, replica: Replica) -> None:
        """Cache the value of a replica that is about to rest."""
        if number := self._measure(replica):
            self._by_group[group] = number
            self.resting += number

    def forget(self, group: int) -> None:
        """Drop the cached value of a replica that has woken up."""
        self.resting -= self._by_group.pop(group, 0)


class Awake:
    """Partitions a node's replicas into active (`replicas`) and idle (`resting`) ones."""

    __slots__ = (
        "_alarm_ms", "_alarms", "_dues", "_period_ends_ms", "_totals", "on_remove", "replicas", "rested",
        "resting", "version",
    )  # fmt: skip

    def __init__(self) -> None:
        self.replicas: dict[int, Replica] = {}
        """The replicas that are awake, by group ID."""
        self.resting: dict[int, Replica] = {}
        self.version = 0
        """A counter that changes when a replica is added or removed, or its group's record changes."""
        self.rested = 0
        """The number of times that any replica has gone to rest."""
        self.on_remove: list[Callable[[int], object]] = []
        """Callbacks that receive the group ID of each removed replica."""
        self._dues: list[Due] = []
        self._totals: list[Total] = []
        self._alarms: SortedList[tuple[float, int]] = SortedList()
        self._alarm_ms: dict[int, float] = {}
        self._period_ends_ms = -inf

    # ---- for the parts of the node ----

    def ask(self, due: Due) -> None:
        """Register a function that is asked, before any replica rests, when the replica is next needed."""
        self._dues.append(due)

    def total(self, measure: Callable[[Replica], int]) -> Total:
        """Return a callable that sums `measure` over all replicas without visiting the resting ones."""
        total = Total(self.replicas, measure)
        self._totals.append(total)
        for group, replica in self.resting.items():
            total.keep(group, replica)
        return total

    def wake(self, replica: Replica) -> None:
        """Mark a replica as active, because it has input or is about to be changed."""
        replica.quiet_periods = 0
        group = replica.group.group_id
        if self.resting.get(group) is replica:
            self.replicas[group] = self.resting.pop(group)
            for total in self._totals:
                total.forget(group)
            if group in self._alarm_ms:
                self._alarms.remove((self._alarm_ms.pop(group), group))

    def wake_all(self) -> None:
        """Wake all replicas after a change, such as a new setting, that may affect their wake-up times."""
        for replica in list(self.resting.values()):
            self.wake(replica)

    # ---- replicas come and go ----

    def add(self, replica: Replica) -> None:
        """Register a new replica, which starts out awake."""
        self.replicas[replica.group.group_id] = replica
        self.version += 1

    def regrouped(self, replica: Replica) -> None:
        """Wake a replica whose group's record in the topology has changed."""
        self.wake(replica)
        self.version += 1

    def remove(self, replica: Replica) -> None:
        """Unregister a replica, and run the `on_remove` callbacks."""
        self.regrouped(replica)
        del self.replicas[replica.group.group_id]
        for removed in self.on_remove:
            removed(replica.group.group_id)

    # ---- time ----

    def tick(self, now_ms: float) -> None:
        """Wake the replicas whose wake-up time has come, and put idle replicas to rest."""
        while self._alarm_ms and self._alarms[0][0] <= now_ms:
            self.wake(self.resting[self._alarms[0][1]])
        if now_ms < self._period_ends_ms:
            return
        self._period_ends_ms = now_ms + PERIOD_MS
        for group, replica in list(self.replicas.items()):
            replica.quiet_periods += 1
            if replica.quiet_periods >= QUIET_PERIODS:
                self._rest_if_possible(group, replica, now_ms)

    def _rest_if_possible(self, group: int, replica: Replica, now_ms: float) -> None:
        alarm_ms = NEVER
        for due in self._dues:
            alarm_ms = min(alarm_ms, due(replica))
            if alarm_ms <= now_ms + PERIOD_MS:
                return
        self.resting[group] = self.replicas.pop(group)
        self.rested += 1
        for total in self._totals:
            total.keep(group, replica)
        if alarm_ms < NEVER:
            self._alarm_ms[group] = alarm_ms
            self._alarms.add((alarm_ms, group))

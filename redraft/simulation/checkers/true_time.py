"""Checks the nodes' steady time against true time after each turn, in runs in which most wall clocks agree.

While most clocks are right, the steady time is true time, and no group moves its expiry times.  If all clocks
jump, it still gains no more than a time to live may lose, and all groups move their expiry times by exactly
the steps that the topology records.

The guarantee has one exception: a node that has to go by the clocks can't tell that they are wrong.  If they
are behind, locks must last even then, until some node has a later time.  The stamps of the entries don't show
that node that they were early.  Nor is anything promised once removals have made the wrong clocks a majority.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from math import inf

from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX
from redraft.node.node import Node
from redraft.node.runtime.cluster_time import VAGUE_MS, ClusterTime, Reading
from redraft.node.transport.node_messages import TimeBasis
from redraft.replica.group_clock import GAIN, LAG_MS_MAX, NEAR_MS, SLEW, STEP_LASTS_MS, is_step
from redraft.replica.replica import Replica
from redraft.simulation.world.clock import EPOCH_MS
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker, ViolationError

EXACT_MS = 2
"""The error allowed if all clocks are right, which comes from rounding."""
RECORDED_MS = STEP_LASTS_MS + 5000
"""The time after the faults within which all groups must have followed a jump."""


class TrueTime:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.is_true = self.protects_locks = cluster.wrong_clocks is not None
        """Whether the steady time must follow true time, and whether a time to live must last."""
        self._passed_ms = 0.0
        self._guessers: list[ClusterTime] = []
        self._guess_error_ms = inf
        self._steps_ms = {0: 0}
        """The sum of the recorded steps, by the epoch of each topology that a node has had."""
        self.counts = Counter[str]()
        if self.is_true:
            cluster.on_turn.append(self._turned)

    def now_ms(self, process: Process) -> float:
        """Return the true Unix time, including what the process's current turn has taken."""
        return EPOCH_MS + (self._cluster.events.now_us + process.machine.clock.ahead_us) / MS

    @property
    def error_ms_max(self) -> float:
        """How far the steady time may be off: by a round trip, a freeze, drift, and the slew after jumps."""
        cluster = self._cluster
        if not (cluster.wrong_clocks or cluster.clock_jumps):
            return EXACT_MS + cluster.frozen_ms
        passed_ms = self._passed_ms
        slewed_ms = cluster.clock_jumps and GAIN * passed_ms + NEAR_MS * cluster.clock_jumps
        return VAGUE_MS + cluster.frozen_ms + cluster.drift * passed_ms + slewed_ms

    @property
    def lag_ms_max(self) -> float:
        """How far the steady time may be behind.  It slows down if the clocks jump back a little."""
        return self.error_ms_max + SLEW * self._passed_ms * bool(self._cluster.clock_jumps)

    @property
    def keeps_expiry_times(self) -> bool:
        """Whether only steps may move expiry times.  Clocks that drift apart for long can also do so."""
        return self.is_true and 2 * self._cluster.drift * self._passed_ms <= LAG_MS_MAX

    @property
    def keeps_clocks_together(self) -> bool:
        """Whether the groups' clocks must have been so near each other that each command has one time."""
        cluster = self._cluster
        apart_ms = cluster.frozen_ms + 2 * cluster.drift * self._passed_ms
        return self.is_true and not cluster.clock_jumps and apart_ms <= CLOCK_AHEAD_MS_MAX / 2

    @property
    def moved_ms_max(self) -> float:
        """How far they may move besides, because a step keeps a group from making up a freeze."""
        cluster = self._cluster
        return cluster.frozen_ms if cluster.clock_jumps or any(self._steps_ms.values()) else 0

    def _steps_in_force(self) -> set[int]:
        nodes = [each.node for each in self._cluster.processes]
        offsets = {each.applier.clock_offset_ms for node in nodes for each in _with_keys(node).values()}
        return offsets.union(node.context.cluster_time.steps_ms for node in nodes)

    def watch_steps(self) -> Callable[[], set[int]]:
        """Return a function that gives the sums of steps by which commands may have gone since this call."""
        in_force = self._steps_in_force()
        epoch = max(self._steps_ms)
        return lambda: in_force.union(steps_ms for at, steps_ms in self._steps_ms.items() if at >= epoch)

    def settle(self) -> None:
        """Check that a jump of the clocks comes to be recorded, and that all groups follow the record."""
        cluster = self._cluster

        def is_followed() -> bool:
            steps_ms = self._steps_ms[max(self._steps_ms)]
            if not self.keeps_expiry_times:
                return True
            gaps_ms = (cluster.jumped_ms + steps_ms - self._error_ms(each) for each in cluster.processes)
            return not all(map(is_step, gaps_ms)) and all(
                abs(each - steps_ms) <= self.moved_ms_max for each in self._steps_in_force()
            )

        if cluster.clock_jumps:
            Checker.CLUSTER_TIME.require(
                cluster.events.run(RECORDED_MS * MS, is_followed, every_us=20 * MS),
                f"the clocks have jumped by {cluster.jumped_ms}, but the steps are {self._steps_in_force()}",
            )

    def _error_ms(self, process: Process) -> float:
        context = process.node.context
        return context.now_ms() + context.cluster_time.steady_ms - self.now_ms(process)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Notice the nodes that go by the clocks, within the context."""
        original = ClusterTime.go_by_clocks

        def go_by_clocks(time: ClusterTime, readings: Sequence[Reading], logged_ms: float) -> None:
            original(time, readings, logged_ms)
            if time.basis is TimeBasis.GUESS or self._cluster.clock_jumps:
                self._guessers.append(time)

        with replaced(ClusterTime, go_by_clocks=go_by_clocks):
            yield

    def _turned(self, process: Process) -> None:
        node, cluster = process.node, self._cluster
        self._passed_ms = max(self._passed_ms, self.now_ms(process) - EPOCH_MS)
        topology, wrong = node.topology.current, cluster.wrong_clocks or ()
        members, self._steps_ms[topology.epoch] = topology.nodes, topology.clock_steps_ms
        if 2 * sum(each.node_id in wrong for each in members) > len({each.machine for each in members}):
            self.is_true = self.protects_locks = False
        if not node.context.cluster_time.basis:
            return
        error_ms = self._error_ms(process)
        if node.context.cluster_time in self._guessers:
            self._guessers.remove(node.context.cluster_time)
            if abs(error_ms) > NEAR_MS:
                self.is_true, self._guess_error_ms = False, min(self._guess_error_ms, error_ms)
                self.protects_locks &= error_ms < 0
                self.counts["wrong_guess_of_time"] = 1
        time = node.context.cluster_time
        # If a guess precedes a new cluster's first switch, its groups follow the gap to the later time.
        latest_ms = error_ms + max(0, time.followed_ms - time.steady_ms)
        self.protects_locks &= latest_ms <= self._guess_error_ms + NEAR_MS
        off_ms = max(abs(error_ms), abs(error_ms + time.gap_ms))
        Checker.CLUSTER_TIME.require(
            not self.is_true or (error_ms if cluster.clock_jumps else off_ms) <= self.error_ms_max,
            f"the time of node {process.number} is off by {off_ms:.0f} ms",
        )
        if self.keeps_expiry_times:
            for group, replica in node.replicas.items():
                offset_ms = replica.applier.clock_offset_ms
                if offset_ms and all(
                    abs(offset_ms - each) > self.moved_ms_max for each in self._steps_ms.values()
                ):
                    raise ViolationError(Checker.CLUSTER_TIME, f"group {group} has moved its expiry times")
            Checker.CLUSTER_TIME.require(
                not topology.clock_steps_ms or bool(cluster.clock_jumps or cluster.frozen_ms),
                "a step is recorded although most clocks are right",
            )


def _with_keys(node: Node) -> dict[int, Replica]:
    return {group: each for group, each in node.replicas.items() if each.applier.clock_ms and group}

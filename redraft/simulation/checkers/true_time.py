"""Checks after each turn that a minority of wrong clocks has not moved a node's cluster time from true time.

Nothing is promised once the wrong clocks are a majority, because other members have left.  A node that has
had to guess may have picked a wrong clock, but locks must last even then, unless that clock was ahead or a
node that has run since then restarts.  It can't tell the correction of a guess from time that has passed.
"""

from __future__ import annotations

from collections import Counter

from redraft.node.transport.node_messages import TimeBasis
from redraft.simulation.world.clock import DRIFT, EPOCH_MS
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker

DELAY_MS = 1000
"""The error allowed for the delay of the message from which a node has learned the time.

A node that has never been settled may also be behind by as long as that message has waited, in a partition
or during the node's longest stall.
"""


class TrueTime:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._applies = self.protects_locks = True
        self._turned_ms: dict[int, float] = {}
        self._stall_ms: dict[int, float] = {}
        """The longest time so far from each node's start or turn to the end of its next turn."""
        self._since_guess: set[int] = set()
        """The nodes that have run since a wrong guess."""
        self.counts = Counter[str]()
        if cluster.wrong_clocks is not None:
            cluster.on_turn.append(self._turned)
            cluster.on_start.append(self._started)

    def _started(self, process: Process) -> None:
        self._turned_ms[process.number] = self._cluster.events.now_us / MS
        self.protects_locks &= process.number not in self._since_guess

    def _turned(self, process: Process) -> None:
        node, wrong = process.node, self._cluster.wrong_clocks or ()
        time, members = node.context.cluster_time, node.topology.current.nodes
        passed_ms = (self._cluster.events.now_us + process.machine.clock.ahead_us) / MS
        error_ms = node.heartbeat.wall_ms() - EPOCH_MS - passed_ms
        number = process.number
        stall_ms = max(self._stall_ms.get(number, 0), passed_ms - self._turned_ms.get(number, 0))
        self._stall_ms[number], self._turned_ms[number] = stall_ms, passed_ms
        if self.counts["wrong_guess_of_time"]:
            self._since_guess.add(number)
        if not time.basis or abs(error_ms) <= DELAY_MS + DRIFT * passed_ms:
            return
        if 2 * sum(each.node_id in wrong for each in members) > len({each.machine for each in members}):
            self._applies = self.protects_locks = False
        if time.basis < TimeBasis.KNOWN:
            self._applies = False
            self.protects_locks &= error_ms < 0
            self.counts["wrong_guess_of_time"] = 1
        waited_ms = stall_ms + self._cluster.network.report_delay_us.get(number, 0) / MS
        was_told_late = time._trusts_peers and 0 < -error_ms <= waited_ms + DELAY_MS + DRIFT * passed_ms
        Checker.CLUSTER_TIME.require(
            was_told_late or not self._applies,
            f"the cluster time of node {number} is off by {error_ms:.0f} ms",
        )

"""Checks after every turn that the holders of read leases have all entries that a leader has committed.

A stale read needs a client at the right node, with the right key, in the right few milliseconds.  This check
finds the cause without one.
"""

from __future__ import annotations

from collections import Counter

from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker


class Leases:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._has_local_reads = False
        self._checked: dict[tuple[int, int], int] = {}
        """Maps (group, holder) to the last commit index that was counted."""
        self.counts = Counter[str]()
        cluster.on_turn.append(self._turned)

    def _turned(self, leader: Process) -> None:
        if not self._has_local_reads:
            self._has_local_reads = leader.node.context.config.read_mode == "local"
            return
        for group, led in leader.node.leaders.led.items():
            for holder in self._cluster.processes:
                replica = holder.node.replicas.get(group)
                if replica is not None and replica.raft.lease is not None:
                    self._check(leader, holder, group, led.raft.commit_index)

    def _check(self, leader: Process, holder: Process, group: int, index: int) -> None:
        raft, context = holder.node.replicas[group].raft, holder.node.context
        # A long turn of the leader takes effect only at its end.
        now_ms = context.now_ms() + leader.machine.clock.ahead_us / MS
        if now_ms >= raft.lease_end_ms(context.config.clock_drift_percent_max / 100):
            return
        Checker.LEASES.require(
            raft.last_index >= index,
            f"node {holder.number} holds a lease in group {group}, but lacks entry {index}, which node "
            f"{leader.number} has committed",
        )
        self.counts["commit under a lease"] += self._checked.get((group, holder.number)) != index
        self._checked[group, holder.number] = index

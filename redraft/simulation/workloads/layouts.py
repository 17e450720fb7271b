"""Has the controller adapt the slot layout during a run, and checks that the layout converges.

A run is short, so the controller works many times as fast as in production.  The real clients use all nodes,
so the nodes' load reports are faked: either all clients are at one node, or all are cluster clients.  Both
kinds saturate the nodes that they use, but only cluster clients are a reason to spread the slots.

Once the faults end, the layout must come to suit the latest reports and then remain stable.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import CONTROLLER_KINDS
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control import controller
from redraft.node.control.cluster_stats import TRAFFIC_MS
from redraft.simulation.checkers.progress import ClockWaits
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Topology
from redraft.topology.slots import slot_count

REPORT_MS: Final = 40
ADAPTED_MS: Final = 20_000
"""The time allowed for the layout to suit the clients once the faults end.

It is long because a failed leadership transfer is retried only after seconds.
"""
AGED_MS: Final = int(TRAFFIC_MS)
"""The time after which the controller ignores a load report."""
CALM_MS: Final = 500
"""The time for which the layout must remain unchanged once it has adapted."""
CLUSTER_CLIENTS: Final = 0
"""A pseudo node number which means that the load comes from cluster clients at all nodes."""
SETTINGS: Final[dict[str, Any]] = {
    "controller": True,
    "controller_layout": "adaptive",
    "controller_interval_ms": REPORT_MS,
    "controller_off": tuple(kind for kind in CONTROLLER_KINDS if kind not in {"spread", "gather", "follow"}),
}


@contextmanager
def quick_controller() -> Iterator[None]:
    """Speed up the controller: nodes report more often, and layout changes have shorter cooldowns."""

    def thresholds_of(config: Config) -> Thresholds:
        return replace(original(config), rest_ms=20.0, calm_ms=400.0)

    original = controller.thresholds_of
    with replaced(controller, REPORT_MS=REPORT_MS, thresholds_of=thresholds_of):
        yield


def is_adapted(topology: Topology, node: int) -> bool:
    """Return whether the layout suits clients at `node`, which may be CLUSTER_CLIENTS."""
    state, groups = topology.gathering, topology.groups
    if topology.migrations or state.spreading:
        return False
    home = topology.group(state.home)
    if home is None or node == CLUSTER_CLIENTS:
        return node == CLUSTER_CLIENTS and (len(topology.nodes) == 1 or (home is None and not state.leader))
    is_gathered = all(slot_count(each.slots) <= 1 for each in groups if each is not home)
    return is_gathered and (state.leader == node or home.voters == (node,))


class Layouts:
    """The source of fake load reports that tell the controller where the clients are."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self._cluster = cluster
        self._rng = rng
        self._node: int | None = None
        """The node that appears to have all clients, or CLUSTER_CLIENTS, or None for no load."""
        self._is_changing = False
        self._state = cluster.founding.gathering
        self._epoch = 0

    def start(self, *, mean_ms: int) -> None:
        """Start moving the apparent client load at random, every `mean_ms` on average."""
        self._is_changing = True
        self._cluster.on_tick.append(self._ticked)
        self._node = self._rng.choice(list(self._cluster.machines))
        self._schedule(mean_ms)

    def _schedule(self, mean_ms: int) -> None:
        def change() -> None:
            if self._is_changing:
                self._node = self._rng.choice([CLUSTER_CLIENTS, CLUSTER_CLIENTS, *self._cluster.machines])
                self._schedule(mean_ms)

        self._cluster.events.after(int(self._rng.uniform(0.5, 1.5) * mean_ms * MS), change)

    def _ticked(self, process: Process) -> None:
        node = process.node
        node.controller.take_traffic = partial(self._traffic, process.number)
        topology = node.topology.current
        if topology.epoch > self._epoch and (state := topology.gathering) != self._state:
            if state.home or state.leader:
                is_same = state.home == self._state.home
                self.counts["spread" if state.spreading else "follow" if is_same else "gather"] += 1
            self._epoch, self._state = topology.epoch, state

    def _traffic(self, number: int) -> Traffic:
        if self._node in {number, CLUSTER_CLIENTS}:
            self._cluster.machines[number].clock.worked_ms += 10 * REPORT_MS
        if self._node == CLUSTER_CLIENTS:
            return Traffic(100, cluster=100)
        return Traffic(100) if number == self._node else Traffic()

    def stop(self) -> None:
        """Stop moving the apparent client load."""
        self._is_changing = False

    def settle(self) -> None:
        """Check that the layout adapts to the final load and stays stable, and then remove the load."""
        node, cluster = self._node, self._cluster
        if node is None:
            return
        # A node that becomes the controller again uses the reports from its last turn until they age out.
        cluster.events.run(AGED_MS * MS)

        def is_done() -> bool:
            topology = cluster.topology()
            return topology is not None and (not self._can_adapt(topology) or is_adapted(topology, node))

        clock_waits, limit_us = ClockWaits(cluster), cluster.events.now_us + (ADAPTED_MS - AGED_MS) * MS
        while not is_done():
            Checker.LAYOUT.require(
                cluster.events.now_us < limit_us + clock_waits.total_ms() * MS,
                f"the layout is not that for clients at node {node or 'any'}",
            )
            cluster.events.run(20 * MS)
        before = cluster.topology()
        assert before is not None
        if self._can_adapt(before):
            cluster.events.run(CALM_MS * MS)
            after = cluster.topology()
            assert after is not None
            # A gathered layout still gives one slot to each new group, so that every node can have one.
            slotless = {each.group_id for each in after.groups if not each.slots}
            is_calm = after.gathering.changed_ms == before.gathering.changed_ms and all(
                slot_count(each.slots) == 1 and (each.target in slotless or not before.group(each.target))
                for each in after.migrations
            )
            Checker.LAYOUT.require(is_calm, "the layout changes although the clients do not")
            self.counts["layout_adapted"] += 1
        self._node = None

    def _can_adapt(self, topology: Topology) -> bool:
        """Return whether the cluster still qualifies for adaptive layouts after the operator's changes."""
        members = {each.node_id for each in topology.nodes}
        return (
            self._cluster.is_ready()
            and len(members) <= topology.replication_factor
            and self._node in {CLUSTER_CLIENTS, *members}
            and len(topology.groups) > 1
            and all(set(each.voters) == members and not each.dropping for each in topology.groups)
        )

"""Measures how a large cluster handles the loss of a zone, growth by a third and a rolling restart.

A second cluster has the default layout.  It grows from three nodes to the same size, and shrinks again.

The nodes run with production timeouts and the controller, on a reliable network.  Groups are nearly empty, so
the times reflect elections, planning and configuration changes rather than copying.  A few clients work
throughout, and all invariants are checked.  A run depends only on its seed and size.
"""

from __future__ import annotations

import gc
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from redraft.node.balancer.policy import make_plan
from redraft.node.control import controller
from redraft.simulation.checkers import progress
from redraft.simulation.faults.administration import Administration
from redraft.simulation.workloads import shares
from redraft.simulation.workloads.clients import Clients
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.log_capture import capture_logs
from redraft.simulation.world.machine import Process
from redraft.simulation.world.network import NetworkConditions
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.shared_topologies import shared_topologies
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.linearizability import violations
from redraft.topology.changes import edit_of
from redraft.topology.records import GROUP_ID, Gathering, Topology
from redraft.topology.state import Drain, Remove, SetGathering

ZONES: Final = 4
DEAD_NODE_MS: Final = 3000
"""The time after which the controller replaces a dead node.  The default would add five idle minutes."""
SETTINGS: Final = {"controller": True, "controller_dead_node_ms": DEAD_NODE_MS, "controller_layout": "fixed"}
TURN_US: Final = 5000
"""The duration of an event loop turn.  Long turns batch messages, which speeds up a run several times."""
DRIFT: Final = 100e-6
"""The largest drift of monotonic clocks, typical of real hardware.

With the 2% of other runs, leaders of idle groups would hardly ever quiesce.
"""
SAMPLE_MS: Final = 100
"""The interval at which the cluster's state is sampled."""
WAIT_MS: Final = 1_800_000
"""The timeout for each condition that the run waits for."""
STABLE_MS: Final = 2500
"""How long the topology must be stable for the cluster to count as settled: over two controller plans."""
DOWN_MS: Final = 500
"""The downtime of each node in a rolling restart."""
RESTART_SHARE: Final = 0.1
"""The fraction of all nodes that are restarted together, always within one zone."""
SHARED_MS: Final = 3 * STABLE_MS
"""How long the groups must stay as they are once the machines share the data.  Any rule would act sooner."""
CLIENT_GROUPS: Final = 8
"""The approximate number of groups in which the clients have keys."""


@dataclass
class Phase:
    """The measurements of one phase of the run.  Times are virtual, except for `plan_ms` and `cpu_s`."""

    name: str
    nodes: int = 0
    seconds: float = 0.0
    """The time until every replica and leader was in its final place."""
    leaderless_s: float = 0.0
    """The longest time in which some group had no leader."""
    moves: int = 0
    fewest_moves: int = 0
    """The fewest replica moves that could have produced the same replica counts on all nodes."""
    groups: int = 0
    """The number of groups with more than one slot at the end of the phase."""
    replicas: tuple[int, int] = (0, 0)
    """The smallest and largest number of replicas on a node at the end of the phase."""
    entries: int = 0
    """The number of log entries that changed the topology."""
    messages: tuple[float, float] = (0.0, 0.0)
    """The messages sent and received per node and second, as (mean, maximum) over the nodes."""
    plan_ms: float = 0.0
    """The CPU time of the controller's slowest plan."""
    cpu_s: float = 0.0


class LargeRun:
    """A single-use run of a large cluster, whose initial nodes are assigned to zones round-robin."""

    def __init__(self, seed: int, nodes: int, groups: int, settings: dict[str, Any] = SETTINGS) -> None:
        cluster = self.cluster = Cluster(seed, nodes=nodes, groups=groups, all_slots=True, settings=settings)
        cluster.network.conditions = NetworkConditions(slow_probability=0.0)
        cluster.commands_take_time, cluster.reads_all = False, True
        cluster.on_message.append(self._count_message)
        cluster.on_start.append(self._set_up)
        self._founders = nodes
        used = cluster.map.groups[:: max(1, groups // CLIENT_GROUPS)]
        self._clients = Clients(cluster, random.Random(f"{seed} clients"), used)
        cluster.on_death.append(self._clients.process_died)
        self._administration = Administration(cluster, random.Random(f"{seed} operator"))
        self._messages = Counter[int]()
        self._placements = {group.group_id: group.voters for group in cluster.map.groups}
        self._groups = cluster.founding.groups
        self._phase = Phase("")
        self._epoch = self._unrest_us = self._led_us = 0

    def execute(self, report: Callable[[Phase], None]) -> None:
        """Run all phases, calling `report` after each.  Raise ViolationError if a check fails."""
        collects = gc.isenabled()
        gc.disable()  # A collection would visit every node's objects, and only dead nodes leave garbage.
        try:
            with capture_logs(None), shared_topologies(), replaced(controller, make_plan=self._timed_plan):
                for name, act in self._phases().items():
                    with self._measured(name):
                        act()
                    report(self._phase)
                self._check()
        finally:
            self.cluster.close()
            if collects:
                gc.enable()

    # ---- the phases ----

    def _phases(self) -> dict[str, Callable[[], None]]:
        return {
            "start": self._start,
            "at rest": lambda: self._wait(STABLE_MS),
            "loss of a zone": lambda: self._lose(self._zone(0)),
            "growth by a third": lambda: self._grow(self._founders // 3),
            "rolling restart": self._restart_all,
        }

    def _set_up(self, process: Process) -> None:
        number = process.number
        zone = number % ZONES if number <= self._founders else 1 + number % (ZONES - 1)
        process.machine.settings["locality"], process.machine.turn_duration_us = f"zone={zone}", TURN_US
        process.machine.clock.drift(1 + process.machine.rng.uniform(-DRIFT, DRIFT))

    def _zone(self, zone: int) -> list[int]:
        machines = self.cluster.usable_machines
        return [each.number for each in machines if each.settings["locality"] == f"zone={zone}"]

    def _start(self) -> None:
        for number in list(self.cluster.machines):
            self.cluster.start(number)
        self._until(self.cluster.is_ready, "the start")
        self._clients.start(count=4, think_ms=200, pauses=False)
        self._come_to_rest()

    def _lose(self, lost: list[int]) -> None:
        """Lose some nodes, wait for the controller to replace their replicas, and then remove them."""
        for number in lost:
            self.cluster.lose_machine(number)
        self._until(lambda: all(map(set(lost).isdisjoint, self._placements.values())), "the repair")
        self._come_to_rest()
        for number in lost:
            self._administration.submit(Remove(number))
        self._until(lambda: all(map(self._topology().was_removed, lost)), "the removal")

    def _grow(self, added: int) -> None:
        """Add nodes all at once, in the surviving zones."""
        count = len(self.cluster.machines) + added
        for _ in range(added):
            self._administration.add_node()
        self._until(lambda: len(self.cluster.machines) == count and self.cluster.is_ready(), "new nodes")
        self._come_to_rest()

    def _restart_all(self) -> None:
        at_once = max(1, round(RESTART_SHARE * len(self.cluster.processes)))
        for zone in range(1, ZONES):
            numbers = self._zone(zone)
            for first in range(0, len(numbers), at_once):
                self._restart(numbers[first : first + at_once])
        self._come_to_rest()

    def _restart(self, numbers: list[int]) -> None:
        """Stop nodes as SIGTERM does, and start them again; wait until they are ready."""
        cluster, stopped = self.cluster, set[int]()

        def hand_over(process: Process) -> None:
            if process.node.hand_over() and process.node.drained:
                stopped.add(process.number)

        def have_stopped() -> bool:
            for process in (each for each in cluster.processes if each.number in numbers):
                if process.number in stopped:
                    cluster.kill(process.number, power=False)
                else:
                    process.run_in_turn(lambda process=process: hand_over(process))  # type: ignore[misc]
            return all(cluster.node(number) is None for number in numbers)

        self._until(have_stopped, f"nodes {numbers} to stop")
        self._wait(DOWN_MS)
        for number in numbers:
            cluster.start(number)
        self._until(cluster.is_ready, f"nodes {numbers} to be ready")
        self._unrest_us = cluster.events.now_us

    def _check(self) -> None:
        clients = self._clients
        clients.stop()
        clients.read_all()
        progress.converge(self.cluster, lambda: clients.unanswered, lambda: self._administration.done)
        found = violations(clients.history)
        Checker.LINEARIZABILITY.require(not found, "\n".join(map(str, found)))
        progress.check_replicas(self.cluster)
        zones = {each.number: each.settings["locality"] for each in self.cluster.usable_machines}
        for group, voters in self._placements.items():
            is_apart = len({zones[voter] for voter in voters}) == len(voters)
            Checker.LAYOUT.require(is_apart, f"group {group} has two replicas in one zone")

    # ---- waiting ----

    def _topology(self) -> Topology:
        topology = self.cluster.topology()
        assert topology is not None
        return topology

    def _wait(self, duration_ms: int) -> None:
        for _ in range(duration_ms // SAMPLE_MS):
            self.cluster.events.run(SAMPLE_MS * MS)
            self._look()

    def _until(self, holds: Callable[[], bool], what: str) -> None:
        end_us = self.cluster.events.now_us + WAIT_MS * MS
        while not holds():
            Checker.CONVERGENCE.require(self.cluster.events.now_us < end_us, f"waited in vain for {what}")
            self._wait(SAMPLE_MS)

    def _come_to_rest(self) -> None:
        events = self.cluster.events
        self._unrest_us = events.now_us
        self._until(lambda: events.now_us - self._unrest_us >= STABLE_MS * MS, "the cluster to come to rest")
        self._phase.seconds = self._unrest_us / MS / 1000

    # ---- measuring ----

    def _look(self) -> None:
        """Sample the cluster, recording replica moves, leaderless time and changes in progress."""
        topology, phase, now_us = self._topology(), self._phase, self.cluster.events.now_us
        if topology.epoch > self._epoch:
            self._epoch, self._unrest_us = topology.epoch, now_us
            groups, self._groups = self._groups, topology.groups
            for record in edit_of(groups, topology.groups, GROUP_ID).written:
                phase.moves += len(
                    set(record.voters).difference(self._placements.get(record.group_id, record.voters))
                )
                self._placements[record.group_id] = record.voters
            for group in self._placements.keys() - map(GROUP_ID, topology.groups):
                del self._placements[group]
        leaders = {
            group: process.number
            for process in self.cluster.processes
            for group, replica in process.node.leaders.led.items()
            if replica.can_propose or replica.raft.transferring_to
        }
        if len(leaders) > len(topology.groups):
            self._led_us = now_us
        phase.leaderless_s = max(phase.leaderless_s, (now_us - self._led_us) / MS / 1000)
        if topology.migrations or any(
            each.reconfiguring or each.dropping or leaders.get(each.group_id) != each.voters[0]
            for each in topology.groups
        ):
            self._unrest_us = now_us

    def _count_message(self, sender: int, receiver: int, _group: int, _message: Any) -> None:
        self._messages[sender] += 1
        self._messages[receiver] += 1

    def _timed_plan(self, *arguments: Any) -> Any:
        began_s = time.process_time()
        plan = make_plan(*arguments)
        self._phase.plan_ms = max(self._phase.plan_ms, 1000 * (time.process_time() - began_s))
        return plan

    def _replicas(self) -> Counter[int]:
        return Counter(voter for voters in self._placements.values() for voter in voters)

    @contextmanager
    def _measured(self, name: str) -> Iterator[None]:
        events = self.cluster.events
        began_s, began_cpu_s = events.now_us / MS / 1000, time.process_time()
        phase = self._phase = Phase(name, seconds=began_s)
        self._messages.clear()
        before, epoch = self._replicas(), self._epoch
        yield
        after, numbers = self._replicas(), [each.number for each in self.cluster.usable_machines]
        rates = [self._messages[number] / (events.now_us / MS / 1000 - began_s) for number in numbers]
        phase.nodes, phase.entries = len(numbers), self._epoch - epoch
        phase.seconds -= began_s
        phase.groups = shares.main_groups(self._topology())
        phase.fewest_moves = (after - before).total()
        phase.replicas = min(after[number] for number in numbers), max(after.values())
        phase.messages = sum(rates) / len(rates), max(rates)
        phase.cpu_s = time.process_time() - began_cpu_s


class GrowingRun(LargeRun):
    """A single-use run in which the controller chooses the groups, for machines in three zones."""

    def __init__(self, seed: int, nodes: int) -> None:
        super().__init__(seed, ZONES - 1, 1, SETTINGS | shares.SETTINGS)
        self._added = nodes - self._founders

    def execute(self, report: Callable[[Phase], None]) -> None:
        with shares.small_scale(report_ms=controller.REPORT_MS):
            super().execute(report)

    def _phases(self) -> dict[str, Callable[[], None]]:
        return {
            "start with data": self._fill,
            "growth from three nodes": lambda: self._grow(self._added),
            "loss of a node": lambda: self._lose([max(self.cluster.machines)]),
            "shrinking to three nodes": self._shrink,
        }

    def _fill(self) -> None:
        self._start()
        self._ballast = shares.Ballast(self.cluster)
        self._administration.submit(SetGathering(Gathering(home=1)))
        self._until(self._ballast.is_written, "the data")
        self._come_to_rest()

    def _shrink(self) -> None:
        going = [each.number for each in self.cluster.usable_machines if each.number > self._founders]
        self._administration.submit(Drain(going[0], draining=True, together=tuple(going[1:]), departing=True))
        self._until(lambda: all(map(self._topology().was_removed, going)), "the removal")
        self._come_to_rest()
        self._ballast.check()

    def _come_to_rest(self) -> None:
        """Wait until the controller does nothing more, and check the groups that it has left."""
        events = self.cluster.events
        self._unrest_us = events.now_us
        self._until(lambda: events.now_us - self._unrest_us >= SHARED_MS * MS, "the groups to stay the same")
        self._phase.seconds = self._unrest_us / MS / 1000
        nodes = {each.number for each in self.cluster.usable_machines}
        groups_max = len(nodes) if len(nodes) > self._founders else 1
        is_shared = shares.is_shared(self._topology(), nodes, groups_max, zones=ZONES - 1)
        Checker.LAYOUT.require(is_shared, f"{len(nodes)} nodes don't share the data in {groups_max} groups")

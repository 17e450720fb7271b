"""Random in-place group splits, and faults that are timed to hit each of their steps.

Groups are split, including those that were just split off, and merged again.  Some splits place the new group
on other nodes.  When a node reaches a step of a split, it may crash, alone or with all other nodes, or be
paused or partitioned.  A disk may also fill up, a group may be moved, or the split may be cancelled.
`counts` records the faults by step.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import partial

from redraft.accel.scan import key_slot
from redraft.replica.state.splits import is_over, outgoing_of
from redraft.simulation.faults.administration import GROUPS_MAX, VOTERS_MIN, Administration
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.faults.machine_faults import MachineFaults
from redraft.simulation.world.machine import Process
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.records import Birth, GroupRecord, Topology
from redraft.topology.slot_migrations import CancelMigration
from redraft.topology.slots import ranges_of, slots_in

CRASH_EFFECTS_MAX = 12
"""The most side effects (file operations, messages and replies) before a scheduled crash happens."""
LAST_STEP = "on_disk"


class Splits:
    def __init__(
        self,
        context: FaultContext,
        administration: Administration,
        machines: MachineFaults,
        rng: random.Random,
        keys: list[bytes],
        rarer: int = 1,
    ) -> None:
        """Prepare splits that separate the clients' `keys`.

        `rarer` divides the rate of splits and faults.
        """
        self.counts = Counter[str]()
        self._context = context
        self._administration = administration
        self._machines = machines
        self._rng = rng
        self._busy_slots = sorted({key_slot(key) for key in keys})
        self._steps: dict[tuple[int, int], str] = {}
        """Maps (node, child group) to the step of the split that was last observed."""
        self._mean_us = rng.choice((100_000, 300_000)) * rarer
        self._fault_probability = rng.choice((0.0, 0.1, 0.3)) / rarer

    def start(self) -> None:
        """Schedule the next random split or merge, which schedules another in turn."""
        self._context.cluster.events.after(int(self._rng.expovariate(1 / self._mean_us)), self._change_one)

    def _change_one(self) -> None:
        if not self._context.active:
            return
        topology, rng = self._context.cluster.topology(), self._rng
        if topology is not None and self._administration.has_all_machines:
            owners = [group for group in topology.groups if group.slots]
            if len(owners) > 2 and rng.random() < 0.3:
                self._administration.submit(MergeGroups(*[each.group_id for each in rng.sample(owners, 2)]))
            elif len(topology.groups) < GROUPS_MAX:
                self._split(topology, rng.choice((owners[-1], rng.choice(owners))))
        self.start()

    def _split(self, topology: Topology, parent: GroupRecord) -> None:
        rng, owned = self._rng, slots_in(parent.slots)
        busy = [slot for slot in self._busy_slots if slot in owned]
        slots = rng.sample(busy, rng.randint(0, len(busy)))
        staying = [node.node_id for node in topology.nodes if not node.leaving]
        voters = rng.sample(staying, min(len(staying), VOTERS_MIN)) if rng.random() < 0.3 else []
        self.counts["split_group"] += 1
        self._administration.submit(SplitGroup(parent.group_id, tuple(ranges_of(slots)), tuple(voters)))

    # ---- faults ----

    def turned(self, process: Process) -> None:
        """Inject faults into splits that have reached a new step in a process's turn."""
        if not self._context.active:
            return
        for record in process.node.topology.current.groups:
            key = (process.number, record.group_id)
            if record.birth is None or self._steps.get(key) == LAST_STEP:
                continue
            step = _step_of(process, record.group_id, record.birth)
            if self._steps.get(key) != step:
                self._steps[key] = step
                if self._rng.random() < self._fault_probability:
                    self._inject(process, record.birth, step)

    def _inject(self, process: Process, birth: Birth, step: str) -> None:
        kinds: dict[str, Callable[[], object]] = {
            "crash": partial(self._crash, process),
            "crash_all": self._crash_all,
            "isolate": partial(self._isolate, process),
            "pause": partial(process.run_in_turn, partial(self._pause, process)),
            "disk_full": self._machines.disk_full,
            "move": self._administration.move,
            "cancel": partial(self._administration.submit, CancelMigration(birth.migration)),
        }
        name = self._rng.choice(sorted(kinds))
        self.counts[f"split_{name}_{step}"] += 1
        kinds[name]()

    def _crash(self, process: Process) -> None:
        if process.alive and not process.effects_until_crash:
            self._context.cluster.fault_site = process.number
            process.loses_power = self._rng.random() < 0.5
            process.effects_until_crash = self._rng.randint(1, CRASH_EFFECTS_MAX)

    def _crash_all(self) -> None:
        for process in self._context.cluster.processes:
            self._crash(process)

    def _isolate(self, process: Process) -> None:
        others = [number for number in self._context.cluster.machines if number != process.number]
        pairs = [pair for other in others for pair in ((process.number, other), (other, process.number))]
        self._context.block_for(pairs, (100, 400, 1500))

    def _pause(self, process: Process) -> None:
        if self._context.active and process.alive and not process.paused:
            self._machines.pause_process(process)


def _step_of(process: Process, group: int, birth: Birth) -> str:
    """Return the name of the step that a split has reached on one node."""
    parent, child = process.node.replicas.get(birth.parent), process.node.replicas.get(group)
    if parent is not None and is_over(parent.applier.keyspace, birth.migration):
        return "ended" if child is None or child.borrows or child.raft.is_uninitialized else LAST_STEP
    if child is not None:
        return "following" if child.raft.leader_id else "divided"
    return (
        "begun" if parent is not None and outgoing_of(parent.applier.keyspace, birth.migration) else "known"
    )

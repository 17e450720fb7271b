"""Random slot migrations, splits and merges, which favor the slots that the clients use.

Migrations begin and are cancelled at random times, several at once, between any groups.  Groups are split,
including those that were just split off, and merged again.  Some splits place the new group on other nodes.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

from redraft.accel.scan import key_slot
from redraft.simulation.faults.administration import GROUPS_MAX, VOTERS_MIN, Administration
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.world.event_queue import MS
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.records import Topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.slots import ranges_of, slots_in

MIGRATIONS_MAX = 3
"""The most migrations at a time.  More would only wait, and run after the faults have ended."""
SECOND_THOUGHTS_MS = (0, 5, 20, 60)


class SlotMigrations:
    def __init__(
        self, context: FaultContext, administration: Administration, rng: random.Random, keys: list[bytes]
    ) -> None:
        self.counts = Counter[str]()
        self._context = context
        self._administration = administration
        self._rng = rng
        self._busy_slots = sorted({key_slot(key) for key in keys})

    def repeat(self, change: Callable[[Topology], None], mean_ms: int) -> None:
        """Make a change at random times, until the faults end."""

        def change_one() -> None:
            if self._context.active:
                if (topology := self._context.cluster.topology()) is not None:
                    change(topology)
                self.repeat(change, mean_ms)

        self._context.cluster.events.after(int(self._rng.expovariate(1 / mean_ms) * MS) + 1, change_one)

    def migrate(self, topology: Topology) -> None:
        """Begin or cancel a migration."""
        rng = self._rng
        if topology.migrations and rng.random() < 0.1:
            self.counts["cancel_move"] += 1
            self._administration.submit(CancelMigration(rng.choice(topology.migrations).migration_id))
            return
        source = rng.choice([group for group in topology.groups if group.slots])
        targets = [group.group_id for group in topology.groups if group is not source]
        if not targets or len(topology.migrations) >= MIGRATIONS_MAX:
            return
        owned = sorted(slots_in(source.slots))
        busy = [slot for slot in self._busy_slots if slot in owned]
        kind = rng.random()
        if busy and kind < 0.6:
            chosen = rng.sample(busy, rng.randint(1, len(busy)))
        elif kind < 0.7:
            chosen = owned
        else:
            first = rng.randrange(len(owned))
            chosen = owned[first : first + rng.randint(1, len(owned))]
        self.counts["move_slots"] += 1
        slots = tuple(ranges_of(chosen))
        self._administration.submit(BeginMigration(slots, source.group_id, rng.choice(targets)))

    def split(self, topology: Topology) -> None:
        """Split a group, or merge two.  A group that has no slots left may be dropped."""
        rng, owners = self._rng, [group for group in topology.groups if group.slots]
        if not self._administration.has_all_machines:
            return
        if rng.random() < 0.3:
            self._administration.drop()
        if len(owners) > 2 and rng.random() < 0.3:
            self._administration.submit(MergeGroups(*[each.group_id for each in rng.sample(owners, 2)]))
        elif len(topology.groups) < GROUPS_MAX:
            parent = rng.choice((owners[-1], rng.choice(owners)))
            busy = sorted(slots_in(parent.slots).intersection(self._busy_slots))
            slots = rng.sample(busy, rng.randint(0, len(busy)))
            staying = [node.node_id for node in topology.nodes if not node.leaving]
            voters = rng.sample(staying, min(len(staying), VOTERS_MIN)) if rng.random() < 0.3 else []
            self.counts["split_group"] += 1
            self._administration.submit(SplitGroup(parent.group_id, tuple(ranges_of(slots)), tuple(voters)))
            if rng.random() < 0.3:
                self._context.schedule(SECOND_THOUGHTS_MS, self._reconsider)

    def _reconsider(self) -> None:
        """Cancel the newest migration or split, or move a group, which may be its source."""
        if self._context.active and (topology := self._context.cluster.topology()) is not None:
            if topology.migrations and self._rng.random() < 0.5:
                self._administration.submit(CancelMigration(topology.migrations[-1].migration_id))
            else:
                self._administration.move()

"""Random slot migrations, and faults that are timed to hit each of their phases.

Migrations begin and are cancelled at random times, several at once, between any groups.  When a migration
enters a new phase, a fault may hit the leader of the source, target or topology group, or the network between
them.  A second fault may then hit the next leader.  `counts` records the faults by phase.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import partial

from redraft.accel.scan import key_slot
from redraft.node.control.migration_driver import Phase
from redraft.simulation.faults.administration import Administration
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.faults.machine_faults import MachineFaults
from redraft.simulation.world.machine import Process
from redraft.topology.records import GroupRecord, MigrationRecord
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.slots import ranges_of, slots_in
from redraft.topology.state import TOPOLOGY_GROUP

CRASH_EFFECTS_MAX = 6
"""The most side effects (file operations, messages and replies) before a scheduled crash happens."""


class SlotMigrations:
    def __init__(
        self,
        context: FaultContext,
        administration: Administration,
        machines: MachineFaults,
        rng: random.Random,
        keys: list[bytes],
        write: Callable[[int, int], None],
        rarer: int = 1,
    ) -> None:
        """Prepare migrations that favor the slots of `keys`, which the clients use.

        `write` has clients write those keys through one node and read them through another.  `rarer` divides
        the rate of migrations and of their faults.
        """
        self.counts = Counter[str]()
        self._context = context
        self._administration = administration
        self._machines = machines
        self._rng = rng
        self._write = write
        self._busy_slots = sorted({key_slot(key) for key in keys})
        self._phases: dict[tuple[int, int], str] = {}
        """Maps (node, migration id) to the phase that was last observed."""
        self._held: dict[int, tuple[int, list[tuple[int, int]]]] = {}
        """Maps each migration with delayed messages to its source's leader and the blocked links."""
        self._mean_us = rng.choice((30_000, 100_000, 400_000)) * rarer
        self._fault_probability = rng.choice((0.0, 0.2, 0.5)) / rarer

    # ---- migrations ----

    def start(self) -> None:
        """Schedule the next random start or cancellation of a migration, which schedules another in turn."""
        self._context.cluster.events.after(
            int(self._rng.expovariate(1 / self._mean_us)) + 1, self._change_one
        )

    def _change_one(self) -> None:
        if not self._context.active:
            return
        topology = self._context.cluster.topology()
        if topology is not None:
            if topology.migrations and self._rng.random() < 0.2:
                self._count("cancel_move")
                self._administration.submit(
                    CancelMigration(self._rng.choice(topology.migrations).migration_id)
                )
            else:
                self._begin(topology.groups)
        self.start()

    def _begin(self, groups: tuple[GroupRecord, ...]) -> None:
        rng = self._rng
        owners = [group for group in groups if group.slots]
        source = rng.choice(owners)
        target = rng.choice([group for group in groups if group is not source])
        owned = sorted(slots_in(source.slots))
        busy = [slot for slot in self._busy_slots if slot in owned]
        kind = rng.random()
        if busy and kind < 0.4:
            chosen = rng.sample(busy, rng.randint(1, len(busy)))
        elif kind < 0.6:
            chosen = owned
        else:
            first = rng.randrange(len(owned))
            chosen = owned[first : first + rng.randint(1, len(owned))]
        self._count("move_slots")
        slots = tuple(ranges_of(chosen))
        self._administration.submit(BeginMigration(slots, source.group_id, target.group_id))

    def _count(self, name: str) -> None:
        self.counts[name] += 1

    # ---- faults ----

    def turned(self, process: Process) -> None:
        """Inject faults into migrations that have reached a new phase in a process's turn."""
        migrations = process.node.migrations
        if not self._context.active or migrations.idle:
            return
        for status in migrations.status():
            key = (process.number, status["id"])
            if self._phases.get(key) != status["phase"]:
                self._phases[key] = status["phase"]
                if status["id"] in self._held:
                    self._continue_delay(process, status["id"], status["phase"])
                elif self._rng.random() < self._fault_probability:
                    self._inject(process, status["id"], status["phase"])

    def ticked(self, process: Process) -> None:
        """Transfer the leadership of a source group just before its leader sends FREEZE."""
        migrations, node = process.node.migrations, process.node
        if not self._context.active or migrations.idle:
            return
        for migration in node.topology.current.migrations:
            gateway = node.gateways.get(migration.source)
            if gateway is None or migration.migration_id in self._held:
                continue
            if (
                any(b"FREEZE" in each.data for each in gateway.writes.proposals.pending)
                and self._rng.random() < self._fault_probability
            ):
                self._transfer_before_freeze(process, migration)

    def _inject(self, process: Process, migration_id: int, phase: str) -> None:
        migration = process.node.topology.current.migration(migration_id)
        if migration is None:
            return
        kinds: list[Callable[[Process, MigrationRecord], object]] = [
            self._crash_source,
            self._crash_target,
            self._crash_both,
            self._crash_topology,
            self._partition,
            self._pause_source,
            self._transfer_source,
        ]
        if phase in (Phase.COPY.value, Phase.CATCH_UP.value, Phase.FROZEN.value):
            kinds.append(self._cancel)
        if phase == Phase.CATCH_UP.value:
            kinds += [self._delay_last_messages] * 4
        kind = self._rng.choice(kinds)
        self._count(f"{kind.__name__.strip('_')}_{phase.replace(' ', '_')}")
        kind(process, migration)
        if self._rng.random() < 0.3:
            follower = self._rng.choice((self._crash_source, self._crash_target, self._crash_both))
            self._context.schedule((50, 200, 400), partial(self._inject_again, follower, migration))

    def _inject_again(
        self, kind: Callable[[Process, MigrationRecord], object], migration: MigrationRecord
    ) -> None:
        """Inject a second fault after a new source leader has had time to resume the migration."""
        leader = self._leader(migration.source)
        if leader is not None and self._context.active:
            self._count("second_fault")
            kind(leader, migration)

    def _crash_source(self, process: Process, _migration: MigrationRecord) -> None:
        self._crash(process)

    def _crash_target(self, _process: Process, migration: MigrationRecord) -> None:
        self._crash(self._leader(migration.target))

    def _crash_both(self, process: Process, migration: MigrationRecord) -> None:
        self._crash(process)
        self._crash(self._leader(migration.target))

    def _crash_topology(self, _process: Process, _migration: MigrationRecord) -> None:
        self._crash(self._leader(TOPOLOGY_GROUP))

    def _partition(self, process: Process, migration: MigrationRecord) -> None:
        """Block one or both directions between the leaders of a migration's source and target."""
        target = self._leader(migration.target)
        if target is not None and target is not process:
            pairs = [(process.number, target.number), (target.number, process.number)]
            self._context.block_for(self._rng.sample(pairs, self._rng.randint(1, 2)), (100, 400, 900))

    def _pause_source(self, process: Process, _migration: MigrationRecord) -> None:
        process.run_in_turn(partial(self._pause, process))

    def _pause(self, process: Process) -> None:
        if self._context.active and process.alive and not process.paused:
            self._machines.pause_process(process)

    def _transfer_source(self, process: Process, migration: MigrationRecord, excluded: int = 0) -> int:
        """Transfer the source group to a random voter other than `excluded`.  Return that voter, or 0."""
        replica = process.node.replicas.get(migration.source)
        if replica is not None and replica.can_propose:
            apart = (process.number, excluded)
            others = [each for each in replica.raft.configuration.voters if each not in apart]
            if others:
                target = self._rng.choice(others)
                process.node.leader_balance.transfer(replica.group, target)
                return target
        return 0

    def _cancel(self, _process: Process, migration: MigrationRecord) -> None:
        self._administration.submit(CancelMigration(migration.migration_id))

    def _delay_last_messages(self, process: Process, migration: MigrationRecord) -> None:
        """Delay the source leader's messages to the target until a new leader has resumed the copy."""
        target = self._leader(migration.target)
        if target is not None and target is not process:
            pairs = [(process.number, target.number)]
            self._context.cluster.network.block(pairs)
            self._held[migration.migration_id] = (process.number, pairs)
            self._context.schedule((2000,), partial(self._release, migration.migration_id))

    def _transfer_before_freeze(self, process: Process, migration: MigrationRecord) -> None:
        """Transfer the leadership, so that FREEZE enters the next leader's log after new writes there."""
        target = self._transfer_source(process, migration)
        if target:
            self._count("transfer_before_freeze")
            self._write(target, process.number)

    def _continue_delay(self, process: Process, migration_id: int, phase: str) -> None:
        number, pairs = self._held[migration_id]
        if process.number == number:
            migration = process.node.topology.current.migration(migration_id)
            if phase == Phase.FROZEN.value and migration is not None:
                self._transfer_source(process, migration, excluded=pairs[0][1])
        elif phase in (Phase.COPY.value, Phase.CATCH_UP.value) or (
            phase == Phase.CLAIM.value and self._rng.random() < 0.2
        ):
            self._count(f"last_messages_arrive_in_{phase.replace(' ', '_')}")
            self._release(migration_id)

    def _release(self, migration_id: int) -> None:
        if migration_id in self._held:
            self._context.cluster.network.unblock(self._held.pop(migration_id)[1])

    def _crash(self, process: Process | None) -> None:
        if process is None or not process.alive or process.effects_until_crash:
            return
        self._context.cluster.fault_site = process.number
        process.loses_power = self._rng.random() < 0.5
        process.effects_until_crash = self._rng.randint(1, CRASH_EFFECTS_MAX)

    def _leader(self, group: int) -> Process | None:
        number = self._context.cluster.leader(group)
        return self._context.cluster.machines[number].process if number else None

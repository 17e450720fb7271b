"""Runs in which whole states keep moving: by snapshots, splits, migrations, backups and reloads.

A random run spends its events on clients, and ends after a few of these operations.  This one has few clients
and no front ends, so it gets through dozens.  It has only some of the sites in `faults.sites.snapshots`,
because an operation that always fails early never comes to its later steps.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from redraft.base.resp import CommandError
from redraft.node.node import Node
from redraft.node.runtime.scheduler import sleep
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import load_snapshot
from redraft.simulation.checkers.states import require_equal
from redraft.simulation.faults.aim import Aim
from redraft.simulation.faults.sites import snapshots
from redraft.simulation.faults.slot_migrations import SlotMigrations
from redraft.simulation.runs.run import Run, Shape
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import unobserved
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Decoder
from redraft.topology.slots import slots_in

STEPS = 14_000
START_MS = 2000
THRESHOLDS = ("backlogs", "import bytes", "imports", "retries", "snapshots", "splits", "steps", "transfers")
PAUSES_MS = (0, 20, 300)
"""The possible pauses of a backup between two reads."""
FILES_SHARE = 0.25
"""The share of runs that keep sending store files, with only the sites that let these arrive."""
FULL_DISKS_SHARE = 0.5
"""The share of runs that end with all disks full."""


class StorageRun(Run):
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        rng = self._rng = random.Random(seed)
        nodes = rng.choice((3, 3, 4))
        settings = {
            "replication_factor": 3,
            "request_timeout_ms": 600,
            "snapshot_bytes_per_s": rng.choice((64 << 10, 0)),
            "snapshot_log_bytes": rng.choice((1 << 10, 1 << 20)),
            "log_tail_bytes": rng.choice((0, 0, 2000)),
        }
        self._sends_files = rng.random() < FILES_SHARE
        if self._sends_files:
            sites = rng.sample(snapshots.LATE_IN_TRANSFERS, 3)
            settings["log_tail_bytes"] = 0
        else:
            sites = rng.sample(list(snapshots.SITES), 2) + rng.sample(list(snapshots.REMOTE_SITES), 7)
        groups, old_nodes = rng.choice((1, 2)), [nodes] * (rng.random() < 0.1)
        shape = Shape(
            nodes,
            groups,
            settings,
            old_nodes=old_nodes,
            disk_engines=1.0 if self._sends_files else rng.choice((0.0, 0.6, 1.0, 1.0)),
            scaled_down=[each for each in THRESHOLDS if rng.random() < 0.7],
            rare_outcomes=sites,
            fills_disks=random.Random(f"{seed} reserves").random() < FULL_DISKS_SHARE,
        )
        super().__init__(seed, shape, trace)

    def _provoke(self) -> None:
        rng, cluster, aimed, context = self._rng, self.cluster, self.aimed, self.faults.context
        cluster.events.run(START_MS * MS, cluster.is_ready, every_us=10 * MS)
        self.clients.start(count=3, think_ms=30)
        self.values.start(mean_ms=60)
        self.rare_outcomes.is_active = True
        self.faults.start(self.clients.send_long_command, only_busy=False)
        self.faults.mean_us *= 10
        aimed.of_nodes = rng.sample(aimed.of_nodes, rng.choice((0, 1, 2)))
        aimed.of_operations += rng.sample((aimed.operate, aimed.damage, aimed.cut_all_power), 2)
        self.points.observer = Aim(context, aimed, rng)
        keys = [key for each in self.clients.keys.values() for key in each.all_keys] + self.values.names
        changes = SlotMigrations(context, self.administration, rng, keys)
        self._counts.append(changes.counts)
        changes.repeat(changes.split, rng.choice((150, 400, 5000)))
        changes.repeat(changes.migrate, rng.choice((200, 2000)))
        snapshots_ms = 250 if self._sends_files else rng.choice((250, 400, 2000))
        changes.repeat(lambda _topology: aimed.need_snapshots(), snapshots_ms)
        changes.repeat(lambda _topology: self.administration.move(), rng.choice((300, 5000)))
        changes.repeat(lambda _topology: self.administration.drop(), 300)
        changes.repeat(lambda _topology: self._spawn(self._back_up), rng.choice((150, 1000)))
        changes.repeat(lambda _topology: self._spawn(lambda node: node.api.reload_all()), 1500)
        if rng.random() < 0.5:
            changes.repeat(lambda _topology: self.faults.machines.damage_parent(), 20)
        end = cluster.events.processed + STEPS
        while cluster.events.processed < end:
            cluster.events.step()

    def _spawn(self, task: Callable[[Node], object]) -> None:
        for process in self._rng.sample(self.cluster.processes, min(1, len(self.cluster.processes))):
            process.run_in_turn(partial(process.node.context.scheduler.spawn, task, process.node))

    def _back_up(self, node: Node) -> None:
        """Read a group's snapshot and the log after it, and compare the result with the committed log."""
        rng, pins, group = self._rng, node.snapshots.backups, self._rng.choice(node.topology.current.groups)
        place, data, index = (rng.randbytes(4), group.group_id), b"", None
        with suppress(CommandError):
            pins.open_stream(*place, 0)
            while self.faults.context.active:
                sleep(rng.choice(PAUSES_MS))
                if index is None:
                    if not pins.has_new_stream(*place):  # Newer backups may have displaced this one.
                        break
                    index = pins.stream_index(*place)
                elif (part := pins.read_snapshot(*place, index, len(data))) != b"":
                    data += part or b""
                else:
                    entries = pins.read_log(*place, index, index + 100)
                    with unobserved():
                        state = Applier(
                            Keyspace(HashEngine(), slots_in(group.initial_slots), (0, 0, 0)), None
                        )
                        load_snapshot(state, Decoder().feed(data))
                        state.replay(entries)
                        if (
                            expected := self.states._reference(group.group_id, state.applied_index)
                        ) is not None:
                            require_equal(state, expected, f"a backup of group {group.group_id} differs")
                    self.faults.counts["backup_of_group"] += 1
                    break
        pins.release(place[0])

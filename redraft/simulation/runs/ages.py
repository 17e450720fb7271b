"""Gives a cluster a past before its run begins.  A run is too short to make one and then use it.

Each function takes a cluster whose basic clients are at work.  It checks nothing, and gives up after a while.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from redraft.commands.semantics import NEWEST
from redraft.simulation.faults.machine_faults import JUMPS_MS
from redraft.simulation.runs.run import Run
from redraft.simulation.world.event_queue import MS
from redraft.topology.group_changes import MergeGroups, SplitGroup

STEP_MS = 2000
"""The longest wait for each step."""
WRITING_MS = 150

Age = Callable[[Run, random.Random], None]


def _wait(run: Run, until: Callable[[], object]) -> None:
    run.cluster.events.run(STEP_MS * MS, until, every_us=10 * MS)


def after_clock_step(run: Run, rng: random.Random) -> None:
    """All clocks have jumped, and the topology has recorded that."""
    cluster = run.cluster
    _wait(run, run.faults.machines.can_record_jump)
    run.faults.machines.jump_all_clocks(rng.choice([each for each in JUMPS_MS if not -5000 <= each <= 0]))
    _wait(run, lambda: all(each.node.context.cluster_time.steps_ms for each in cluster.processes))


def after_merge(run: Run, rng: random.Random) -> None:
    """A founding group was split, and its rest was merged into another group."""
    cluster, administration = run.cluster, run.administration

    def has_ended() -> bool:
        return administration.done and not any(each.node.api.migrations for each in cluster.processes)

    _wait(run, cluster.is_ready)
    administration.submit(SplitGroup(1))
    _wait(run, has_ended)
    administration.submit(MergeGroups(1, rng.randint(2, len(cluster.map.groups) + 1)))
    _wait(run, has_ended)
    administration.drop()


def after_discard(run: Run, rng: random.Random) -> None:
    """A node returns after the logs were compacted, and has little room for its snapshots."""
    cluster, machines = run.cluster, run.faults.machines
    _wait(run, cluster.is_ready)
    number = rng.choice(cluster.map.groups[0].voters)
    cluster.events.run(WRITING_MS * MS)
    machines.kept_down.add(number)
    cluster.kill(number, power=False)
    cluster.events.run(STEP_MS // 3 * MS)
    for process in cluster.processes:
        process.run_in_turn(process.node.snapshots.saves.begin)
    cluster.events.run(WRITING_MS * MS)
    cluster.on_message.append(machines.cramp_receiver)
    machines.kept_down.clear()
    machines.start(number)
    cluster.events.run(3 * WRITING_MS * MS, lambda: cluster.machines[number].metadata.has_discarded(1))


def after_upgrade(run: Run, _rng: random.Random) -> None:
    """The previous release has founded the cluster, and has written its first entries."""
    cluster = run.cluster
    _wait(run, cluster.is_ready)
    cluster.events.run(WRITING_MS * MS)
    for number, machine in cluster.machines.items():
        machine.semantics = NEWEST
        cluster.kill(number, power=False)
        run.faults.machines.start(number)
    _wait(run, cluster.is_upgraded)

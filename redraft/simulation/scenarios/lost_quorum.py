"""Scenarios of `redraft recover`, in which copies of node 3's disk become clusters of their own.

Such a cluster must settle with one owner for each slot.  It must have every write that the survivor had,
except in the slots that recovery reports as lost.  The original cluster ends with the usual checks.
"""

from __future__ import annotations

import random
from contextlib import closing
from copy import copy
from types import SimpleNamespace
from typing import Any

import msgspec

from redraft.accel.scan import key_slot
from redraft.base.errors import DirectoryError
from redraft.node.hosting.engine_conversion import find_checkpoints
from redraft.node.hosting.quorum_recovery import Survivor, check_topology, examine, lost_slots, recover
from redraft.raft.messages import AppendEntries
from redraft.simulation.checkers import progress
from redraft.simulation.runs.run import SETTINGS, Shape
from redraft.simulation.scenarios.migrations import begin_migration
from redraft.simulation.scenarios.splits import SHORT_LOGS, begin_split
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import read_at_leader, send, tags_of_group
from redraft.simulation.world import offline
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.disk_tree import ENGINES
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Machine
from redraft.simulation.world.node_files import LOG, LOG_END, LOG_OPTIONS
from redraft.simulation.world.patching import unwrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.wal import WriteAheadLog
from redraft.topology.records import Topology
from redraft.topology.slots import slots_in

SURVIVOR = 3
RECOVERIES = 3
MIGRATED_MS = 600


class _Identity(msgspec.Struct):
    incarnation: int
    dropped: set[int]
    cluster_id: str = ""
    is_older_copy: bool = False
    incidents: tuple[()] = ()


class _NoInvariants:
    """Stands in for the checks of Raft, whose rules a recovery breaks on purpose."""

    def __init__(self) -> None:
        self.committed: dict[int, list[int]] = {}
        self.first_process: dict[int, int] = {}

    def __getattr__(self, _name: str) -> Any:
        return lambda *_arguments, **_named: None


@scenario(Shape(groups=2, disk_engines=0.5, settings=SHORT_LOGS))
def quorum_is_lost(stage: Stage) -> None:
    """The quorum is lost during a migration or a split, while the survivor lags in some of the groups."""
    rng, keys = stage.rng_of("recovery"), _write_keys(stage)
    stage.clients.start(count=2, think_ms=10)
    rng.choice((begin_migration, begin_split))(stage)
    for _ in range(RECOVERIES):
        stage.wait(rng.randrange(rng.choice((5, 40))))
        stage.hold(Match(AppendEntries, receiver=SURVIVOR, group=rng.randrange(4)))
        stage.wait(rng.randrange(rng.choice((10, 100))))
        _recover_copy(stage, keys, rng)
    stage.release()


@scenario(Shape(groups=2, disk_engines=0.5, settings=SHORT_LOGS))
def survivor_misses_a_migration(stage: Stage) -> None:
    """The quorum is lost after a migration of which one of the survivor's replicas has seen nothing."""
    rng, keys = stage.rng_of("recovery"), _write_keys(stage)
    stage.hold(Match(AppendEntries, receiver=SURVIVOR, group=rng.randrange(3)))
    begin_migration(stage)
    stage.wait(MIGRATED_MS)
    _recover_copy(stage, keys, rng)
    stage.release()


def _write_keys(stage: Stage) -> list[bytes]:
    """Write keys in both groups, and return them once they are on the survivor's disk."""
    keys = [b"kept" + tag for group in (1, 2) for tag in tags_of_group(stage.cluster, group)]
    replies: list[bytes] = []
    for key in keys:
        send(stage.process(SURVIVOR), [b"INCR", key], replies.append, write=True)
    stage.until(lambda: replies.count(b":1\r\n") == len(keys), "the writes")
    stage.until(lambda: _has_synced(stage, keys), "the survivor's log")
    return keys


def _has_synced(stage: Stage, keys: list[bytes]) -> bool:
    owners, (durable, flushed, _address) = (
        stage.cluster.map.group_of_slot,
        stage.process(SURVIVOR).log.progress(),
    )
    return durable == flushed and all(
        stage.replica(SURVIVOR, owners[slot]).applier.keyspace.engine.slot_size(slot)
        for slot in map(key_slot, keys)
    )


def _recover_copy(stage: Stage, keys: list[bytes], rng: random.Random) -> None:
    original = stage.cluster.machines[SURVIVOR]
    trace = stage.cluster.trace
    with unwrapped(), closing(Cluster(rng.getrandbits(64), nodes=3, groups=2, settings=SETTINGS)) as cluster:
        unchecked: Any = _NoInvariants()
        cluster.invariants, cluster.trace, cluster.events.now_us = (
            unchecked,
            trace,
            stage.cluster.events.now_us,
        )
        machine = cluster.machines[SURVIVOR]
        cluster.machines = {SURVIVOR: machine}
        machine.files, machine.metadata = original.files.copy(rng, power=True), copy(original.metadata)
        machine.has_disk_engine, machine.incarnation = original.has_disk_engine, original.incarnation + 1
        machine.metadata.wall_offset_ms = None
        if (lost := _recover(machine, cluster.founding)) is None:
            return
        cluster.trace_event(SURVIVOR, f"is recovered from a copy of its disk, without {len(lost)} slots")
        cluster.start(SURVIVOR)
        cluster.events.run(100 * MS)
        progress.converge(cluster, lambda: 0, lambda: True)
        progress.check_replicas(cluster)
        Checker.SLOTS.require(
            _owned(cluster.processes[0].node.topology.current) == _owned(cluster.founding),
            "after a recovery, not every slot has exactly one owner",
        )
        for key in keys:
            reply = read_at_leader(cluster, [b"GET", key])
            Checker.RECOVERY.require(
                key_slot(key) in lost or reply == b"$1\r\n1\r\n", f"after a recovery, {key!r} is {reply!r}"
            )


def _owned(topology: Topology) -> list[int]:
    return sorted(slot for group in topology.groups for slot in slots_in(group.slots))


def _recover(machine: Machine, founding: Topology) -> set[int] | None:
    """Do what `redraft recover --lose-groups` does.  Return the lost slots, or None if it refuses."""
    metadata, topology = machine.metadata, machine.metadata.topology or founding
    directory: Any = SimpleNamespace(
        path=LOG.parent,
        engine_path=ENGINES,
        dropped=metadata.dropped,
        discarded=metadata.discarded,
        identity=_Identity(machine.incarnation, metadata.dropped),
        semantics=metadata.semantics,
        save_semantics=metadata.save_semantics,
        save=lambda identity: setattr(metadata, "dropped", identity.dropped),
    )
    initial: Any = SimpleNamespace(node_id=machine.number, cluster_id="", topology=founding)
    log = WriteAheadLog.open(LOG, LOG_OPTIONS, machine.files, mark=LOG_END)
    with offline.opened(machine) as snapshots:
        plan = examine(directory, initial, topology, log, snapshots, find_checkpoints(ENGINES))
    survivors = [Survivor(directory, plan, log)]
    try:
        check_topology(survivors, topology)
    except DirectoryError:
        return None
    missing = [each for each in topology.groups if each.group_id in plan.missing_groups]
    lost = lost_slots(survivors).union(*(slots_in(each.slots) for each in missing))
    recover(survivors)
    machine.files.crash(power=True)
    return lost

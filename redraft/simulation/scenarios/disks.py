"""Scenarios of the log and of snapshots.  Node 1 leads at first."""

from __future__ import annotations

import errno
import os
from functools import partial

from redraft.raft.messages import AppendEntries
from redraft.simulation.faults.damage import damage
from redraft.simulation.faults.machine_faults import state_files
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.long_operations import LongOperations
from redraft.simulation.world.cold_reads import empty_caches
from redraft.simulation.world.disk import FailingCalls
from redraft.simulation.world.file_store import FileStore
from redraft.simulation.world.offline import change_engine
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.topology.state import TOPOLOGY_GROUP, Place


def _write_and_snapshot(stage: Stage, number: int) -> None:
    stage.send_large(1, 3)
    stage.write(2)
    stage.write(1)
    stage.wait(50)
    stage.snapshot(number)
    stage.wait(150)


@scenario(Shape())
def restart_from_snapshot(stage: Stage) -> None:
    """A follower takes a snapshot of many chunks, receives another write, and restarts from the snapshot."""
    stage.cluster.machines[3].chunk_keys = 1
    stage.restart(3)
    _write_and_snapshot(stage, 3)
    stage.until(lambda: stage.process(3).node.context.measurements.snapshots_written, "the snapshot")
    stage.write(1)
    stage.restart(3)


@scenario(Shape())
def power_cut_after_snapshot(stage: Stage) -> None:
    """Both followers lose power after taking a snapshot, and no further writes follow."""
    _write_and_snapshot(stage, 3)
    stage.snapshot(2)
    stage.wait(150)
    for number in (2, 3):
        stage.restart(number, power=True)


@scenario(Shape())
def snapshot_is_not_saved(stage: Stage) -> None:
    """A follower fails to rename its snapshot into place, and then restarts."""
    files = stage.cluster.machines[3].files
    files.failing = FailingCalls(frozenset({"rename"}), errno.ENOSPC, 1.0)
    _write_and_snapshot(stage, 3)
    stage.write(1)
    files.failing = None
    stage.restart(3)


@scenario(Shape())
def no_files_at_start(stage: Stage) -> None:
    """A node runs out of file descriptors while loading its snapshot."""
    _write_and_snapshot(stage, 3)
    stage.cluster.machines[3].load_fails = True
    stage.restart(3)


@scenario(Shape(disk_engines=0.5, settings={"log_tail_bytes": 0}))
def damaged_replica_meets_stale_peer(stage: Stage) -> None:
    """A node's snapshot or store is damaged, and it restarts with only a peer that has missed writes."""
    machine, rng = stage.cluster.machines[3], stage.rng_of("damage")
    _write_and_snapshot(stage, 3)
    stage.until(lambda: stage.process(3).node.snapshots.idle, "the snapshot")
    older = machine.files.copy(rng)
    if rng.random() < 0.5:
        _write_and_snapshot(stage, 3)
    stage.until(lambda: stage.replica(3).raft.log.first_index > 1, "the compaction")
    stage.hold(Match(AppendEntries, sender=1, receiver=2))
    stage.write(1)
    for number in (1, 3):
        stage.cluster.kill(stage.process(number).number, power=False)
    stage.release(lose=True)
    machine.corrupted = True
    stage.cluster.trace_event(3, damage(machine.files, older, rng.choice(state_files(machine)), rng))
    for _ in range(2):
        stage.restart(3, power=True)
        stage.wait(600)
    stage.read(2)
    stage.read(3)


@scenario(Shape(settings={"log_tail_bytes": 0}))
def no_room_for_another_engine(stage: Stage) -> None:
    """A node restarts with a disk engine, and its disk fills up while it loads its snapshot."""
    _write_and_snapshot(stage, 3)
    stage.until(lambda: stage.replica(3).raft.log.first_index > 1, "the compaction")
    stage.write(3)
    stage.wait(50)
    stage.cluster.kill(3, power=False)
    change_engine(stage.cluster.machines[3])

    def fail(_store: FileStore) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with replaced(FileStore, finish_bulk_load=fail):
        stage.restart(3)


@scenario(Shape())
def failed_sync(stage: Stage) -> None:
    """A node exits after a failed sync, restarts with unsynced data in the page cache, and loses power."""
    machine = stage.cluster.machines[3]
    for _ in range(2):
        machine.files.sync_fails_in = 1
        stage.send_large(1)
        stage.until(lambda: machine.process is None, "the node to stop")
        stage.restart(3)
        stage.write(3)
        stage.wait(30)
        stage.restart(3, power=True)
        stage.write(3)


@scenario(Shape())
def topology_is_not_saved(stage: Stage) -> None:
    """The topology changes while a node can't save it."""
    stage.cluster.machines[3].files.failing = FailingCalls(frozenset({"save_metadata"}), errno.ENOSPC, 1.0)
    stage.administration.submit(Place(1, (2, 1, 3)))
    stage.wait(300)


@scenario(Shape())
def snapshot_is_ahead_of_saved_topology(stage: Stage) -> None:
    """A node restarts with a topology that only its snapshot has, and no later entry follows."""
    files = stage.cluster.machines[3].files
    files.failing = FailingCalls(frozenset({"save_metadata"}), errno.ENOSPC, 1.0)
    stage.administration.submit(Place(1, (2, 1, 3)))
    stage.wait(300)
    stage.snapshot(3, TOPOLOGY_GROUP)
    stage.wait(100)
    files.failing = None
    stage.restart(3)


@scenario(Shape(disk_engines=1.0))
def fetch_overtaken_by_checkpoint(stage: Stage) -> None:
    """Keys are rewritten and checkpointed while a prefetch of their old values is still in flight."""
    process = stage.process(1)

    def write_to_store() -> None:
        stage.write(1)
        index, engine = stage.replica(1).applier.applied_index, stage.replica(1).applier.keyspace.engine
        assert isinstance(engine, DiskEngine)
        process.run_in_turn(partial(process.node.snapshots.checkpoints.request, 1))
        stage.until(lambda: engine.durable_index >= index, "a checkpoint")
        process.run_in_turn(partial(empty_caches, process.node))

    write_to_store()
    reports = process.cold_reads.held = []
    try:
        stage.read(1)
        stage.wait(60)
        process.cold_reads.held = None
        write_to_store()
    finally:
        process.cold_reads.held = None
        for report in reports:
            process.run_in_turn(report)
    stage.read(1)


@scenario(Shape(nodes=4, disk_engines=1.0, long_operations=True), is_swept=False)
def slow_snapshot_under_writes(stage: Stage) -> None:
    """A replica moves, and its snapshot takes longer than the leader normally retains its log."""
    operations = LongOperations(stage.cluster, stage.administration, stage.rng_of("long"), ["move_replica"])
    Checker.LONG_OPERATIONS.require(stage.wait(9000, lambda: operations.done), "the replica never catches up")


@scenario(Shape(groups=2, disk_engines=0.3, fills_disks=True), is_swept=False)
def all_disks_fill_up(stage: Stage) -> None:
    """Nodes with a reserve serve a write, and the run's end then fills all their disks."""
    stage.write(1)

"""Scenarios of in-place splits.  Node 1 leads the parent, group 1, which keeps only one empty slot."""

from __future__ import annotations

from redraft.accel.scan import key_slot
from redraft.raft.messages import AppendEntries
from redraft.replica.state.splits import is_over
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.migrations import await_migrations
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.scenarios.transactions import lists_of, step
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slots import ranges_of, slots_in

NODES = (1, 2, 3)
CHILD = 2
"""The id of the group that the first split creates in a single-group cluster."""
SHORT_LOGS = {"snapshot_log_bytes": 1024, "log_tail_bytes": 0}


def begin_split(stage: Stage) -> None:
    """Start splitting group 1, so that the slots of the clients' keys move to a new group."""
    busy = {key_slot(tag) for tag in tags_of_group(stage.cluster, 1)}
    owned = slots_in(stage.cluster.map.groups[0].slots)
    kept = min(owned - busy, default=max(owned))
    stage.administration.submit(SplitGroup(1, tuple(ranges_of(owned - {kept}))))


def _has_ended(stage: Stage, number: int) -> bool:
    """Return whether a node has applied the split's END entry."""
    record = stage.process(number).node.topology.records.get(CHILD)
    birth = record.birth if record is not None else None
    return birth is not None and is_over(stage.replica(number).applier.keyspace, birth.migration)


def _cut_power(stage: Stage) -> None:
    for number in NODES:
        stage.cluster.kill(number, power=True)
    for number in NODES:
        stage.restart(number)


@scenario(Shape())
def split_under_writes(stage: Stage) -> None:
    """A group is split while clients keep writing to it."""
    stage.clients.start(count=8, think_ms=2, pauses=False)
    stage.wait(20)
    begin_split(stage)
    await_migrations(stage)


@scenario(Shape())
def power_cut_after_split(stage: Stage) -> None:
    """All nodes lose power before a split's new group is on disk, and must derive its state again."""
    stage.write(1)
    begin_split(stage)
    stage.until(lambda: all(_has_ended(stage, number) for number in NODES), "END")
    stage.write(1)
    _cut_power(stage)


@scenario(Shape())
def parent_is_saved_after_split(stage: Stage) -> None:
    """Nodes save snapshots right after a split, and lose power as soon as the parent's is durable."""
    stage.write(1)
    begin_split(stage)
    await_migrations(stage)
    stage.until(lambda: all(_has_ended(stage, number) for number in NODES), "END")
    index = stage.replica(1).applier.applied_index
    for number in NODES:
        stage.process(number).run_in_turn(stage.process(number).node.snapshots.saves.begin)

    def is_saved(process: Process) -> bool:
        return process.node.snapshots.durable_index(process.node.replicas[1]) >= index

    while stage.cluster.processes:
        stage.until(lambda: any(map(is_saved, stage.cluster.processes)), "a snapshot")
        stage.cluster.kill(next(filter(is_saved, stage.cluster.processes)).number, power=True)
    for number in NODES:
        stage.restart(number)


@scenario(Shape())
def node_returns_after_split(stage: Stage) -> None:
    """A node receives a split's BEGIN and END before the new topology, and must still need no snapshot."""
    stage.cluster.kill(3, power=False)
    begin_split(stage)
    await_migrations(stage)
    stage.hold(Match(AppendEntries, receiver=3, group=0))
    stage.restart(3)
    stage.wait(100)
    stage.release()
    node = stage.process(3).node
    stage.until(lambda: CHILD in node.replicas and node.replicas[CHILD].is_voter, "the new group")
    Checker.REPLICAS.require(not node.hosted.installed_count, "a node that could divide has got a snapshot")


@scenario(Shape())
def split_is_replayed(stage: Stage) -> None:
    """Nodes replay a split's BEGIN after a restart, when the new group already has a snapshot and writes."""
    begin_split(stage)
    await_migrations(stage)
    stage.until(lambda: not any(stage.replica(each, CHILD).borrows for each in NODES), "snapshots")
    stage.write(1)
    _cut_power(stage)


@scenario(Shape(settings=SHORT_LOGS))
def voter_has_missed_split(stage: Stage) -> None:
    """A node misses a split and catches up by snapshot, but the new group's election needs its vote."""
    stage.write(1)
    stage.cluster.kill(3, power=False)
    begin_split(stage)
    await_migrations(stage)
    stage.until(lambda: not any(stage.replica(each, CHILD).borrows for each in (1, 2)), "snapshots")
    for number in (1, 2):
        stage.snapshot(number)
    stage.until(lambda: all(stage.replica(each).raft.log.first_index > 3 for each in (1, 2)), "short logs")
    stage.cluster.kill(1, power=False)
    stage.restart(3)
    has_leader = stage.wait(5000, lambda: stage.leads(2, CHILD))
    Checker.AVAILABILITY.require(has_leader, "the new group has a majority, and no leader")


@scenario(Shape())
def new_group_is_cut_off(stage: Stage) -> None:
    """During a split, the parent can commit entries but the new group's leader can't replicate."""
    stage.hold(Match(AppendEntries, group=CHILD))
    begin_split(stage)
    stage.await_held()
    stage.wait(150)
    stage.release()


@scenario(Shape(groups=2, front_ends=True))
def split_before_commit(stage: Stage) -> None:
    """A split is requested between a transaction's vote and its COMMIT."""
    stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
    stage.stall_at(step(b"PREPARE"))
    begin_split(stage)
    stage.wait(200)
    stage.reconnect()
    await_migrations(stage)


@scenario(Shape(front_ends=True))
def clocks_are_behind_at_split(stage: Stage) -> None:
    """Wall clocks step back before an expiring key is split off.  The key's TTL must not grow."""
    key = tags_of_group(stage.cluster, 1)[0]
    for machine in stage.cluster.machines.values():
        machine.clock.offset_ms -= 700
    before = stage.call(1, [b"SET", key, b"", b"PX", b"60000"], [b"PTTL", key])[-1]
    begin_split(stage)
    await_migrations(stage)
    (after,) = stage.call(1, [b"PTTL", key])
    Checker.REPLIES.require(int(after[1:]) <= int(before[1:]), f"PTTL has grown from {before!r} to {after!r}")

"""Scenarios of nodes that answer but stall (`redraft.node.peers.sickness`).  Node 1 leads at first."""

from __future__ import annotations

from functools import partial
from typing import Final

from redraft.node.peers.sickness import RECOVERY_MS
from redraft.raft.messages import TimeoutNow
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cold_reads import empty_caches
from redraft.simulation.world.violations import Checker

NOTICED_MS: Final = 4000
"""The time after a node has stalled from which no request may fail."""
INCREMENT: Final = b"return redis.call('INCR', KEYS[1])"


def _key(stage: Stage) -> bytes:
    return b"sick" + tags_of_group(stage.cluster, 1)[0]


def _check_that_others_took_over(stage: Stage) -> None:
    stage.wait(NOTICED_MS)
    Checker.AVAILABILITY.require(not stage.process(1).node.leaders.led, "the sick node still leads")
    for node in stage.cluster.machines:
        [count] = stage.call(2, [b"EVAL", INCREMENT, b"1", _key(stage)])
        [read] = stage.call(node, [b"GET", _key(stage)])
        Checker.AVAILABILITY.require(
            count.startswith(b":") and read.endswith(b"\n" + count[1:]),
            f"a script gets {count!r}, and a read at node {node} gets {read!r}",
        )


def _sick_nodes(stage: Stage) -> set[int]:
    return {node for each in stage.cluster.processes for node in each.node.reachability.sick}


@scenario(Shape(front_ends=True, disk_engines=0.5), is_swept=False)
def writes_hang_at_leader(stage: Stage) -> None:
    """The leader steps aside, and gets its group back only after its disk has worked for a while."""
    stage.cluster.machines[1].disk_hangs = True
    stage.send_large(2, 3)
    _check_that_others_took_over(stage)
    stage.cluster.machines[1].disk_hangs = False
    is_back = partial(stage.leads, 1)
    Checker.AVAILABILITY.require(not stage.wait(int(RECOVERY_MS) // 2, is_back), "it leads again too soon")
    Checker.AVAILABILITY.require(stage.wait(int(RECOVERY_MS), is_back), "it never leads again")


@scenario(Shape(front_ends=True, disk_engines=1.0), is_swept=False)
def reads_hang_at_leader(stage: Stage) -> None:
    """The leader's log works, but it can't read a key from its store."""
    process = stage.process(1)
    stage.call(1, [b"SET", _key(stage), b"1"])
    process.run_in_turn(partial(process.node.snapshots.checkpoints.request, 1))
    stage.wait(300)
    process.run_in_turn(partial(empty_caches, process.node))
    reports = process.cold_reads.held = []
    process.server.call([[b"GET", _key(stage)]], lambda _replies: None)
    stage.until(lambda: reports, "a read from the store")
    _check_that_others_took_over(stage)
    process.cold_reads.held = None
    for report in reports:
        process.run_in_turn(report)


@scenario(Shape(), is_swept=False)
def all_disks_hang(stage: Stage) -> None:
    """No node counts as sick, and no leader moves, even though the disks recover one after another."""
    transfers = stage.record(Match(TimeoutNow))
    for machine in stage.cluster.machines.values():
        machine.disk_hangs = True
    stage.send_large(2)
    for number, wait_ms in ((3, NOTICED_MS), (2, 500), (1, 1000), (1, int(RECOVERY_MS) + 1000)):
        has_flapped = stage.wait(wait_ms, lambda: transfers or _sick_nodes(stage))
        Checker.AVAILABILITY.require(not has_flapped, "a node steps aside although all are slow")
        stage.cluster.machines[number].disk_hangs = False

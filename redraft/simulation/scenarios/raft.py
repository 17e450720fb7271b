"""Scenarios of elections, replication and membership.  Node 1 leads at first."""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands import semantics
from redraft.raft.messages import AppendEntries, AppendReply, RequestVote
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.topology.state import Place

ONE_ENTRY_AT_A_TIME = {"append_bytes_max": 4096, "inflight_appends_max": 1}


@scenario(Shape())
def power_cuts(stage: Stage) -> None:
    """Each node in turn loses power right after a write."""
    for number in (2, 3, 1):
        stage.write(1)
        stage.restart(number, power=True)


@scenario(Shape())
def slow_disk_at_leader(stage: Stage) -> None:
    """One follower is partitioned, so commits have to wait for the leader's slow disk."""
    stage.isolate(3)
    stage.cluster.machines[1].sync_latency_us = (50_000, 100_000)
    stage.write(1)
    stage.write(1)


@scenario(Shape())
def outdated_candidate(stage: Stage) -> None:
    """The leader dies, and only a node that lacks committed entries asks for votes."""
    stage.hold(Match(AppendEntries, receiver=3))
    stage.hold(Match(RequestVote, sender=2))
    stage.write(1)
    stage.cluster.kill(1, power=False)
    stage.wait(1000)


@scenario(Shape(settings=ONE_ENTRY_AT_A_TIME))
def entries_of_older_term(stage: Stage) -> None:
    """A leader is elected again, and replicates the entries of its last term one by one."""
    stage.hold(Match(AppendEntries, group=1))
    stage.hold(Match(RequestVote, group=1))
    stage.send_large(1, 3)
    stage.wait(30)
    stage.restart(1)
    stage.release(lose=True)
    for other in (2, 3):
        stage.hold(Match(RequestVote, sender=other, group=1))
    stage.leader([1])


@scenario(Shape(settings={"log_tail_bytes": 0}))
def follower_is_behind_the_log(stage: Stage) -> None:
    """A follower returns after the other nodes have compacted their logs."""
    stage.cluster.kill(3, power=False)
    stage.send_large(1, 3)
    stage.write(1)
    for number in (1, 2):
        stage.snapshot(number)
    stage.wait(200)


@scenario(Shape())
def late_append(stage: Stage) -> None:
    """A follower receives a duplicate of an old AppendEntries after acknowledging newer entries."""
    appends = stage.record(Match(AppendEntries, receiver=2, group=1, word=b"SET"))
    stage.isolate(3)
    stage.hold(Match(AppendReply, group=1))
    for _ in range(3):
        stage.send_large(1)
        stage.wait(15)
    stage.network.deliver_late(stage.network.links[1, 2], appends[0])
    stage.wait(10)
    stage.release()
    stage.wait(10)


@scenario(Shape())
def diverging_logs(stage: Stage) -> None:
    """A partitioned leader rejoins two terms later, with a longer log than the current leader's."""
    stage.isolate(1)
    for _ in range(5):
        stage.send_large(1)
        stage.wait(15)
    second = stage.leader([2, 3])
    stage.transfer(5 - second)
    stage.hold(Match(AppendEntries, sender=second, receiver=1, group=1))
    stage.reconnect()
    stage.wait(100)


def _move_without_old_voters(stage: Stage, is_in_phase: Callable[[], object]) -> None:
    for old in (2, 3):
        stage.hold(Match(AppendEntries, receiver=old, group=1, where=lambda _message: is_in_phase()))
    stage.administration.submit(Place(1, (1, 4, 5)))
    stage.until(is_in_phase, "a phase of the move")
    stage.send_large(1)
    new = [stage.process(number).node.replicas for number in (4, 5)]
    stage.until(lambda: all(1 in each and each[1].applier.applied_index for each in new), "the snapshots")
    stage.wait(30)
    stage.release()


@scenario(Shape(nodes=5))
def only_learners_answer(stage: Stage) -> None:
    """Two of three voters are being replaced, and get no entries while their replacements are learners."""
    raft = stage.replica(1).raft
    _move_without_old_voters(
        stage, lambda: raft.configuration.learners and raft.commit_index >= raft.configuration_index
    )


@scenario(Shape(nodes=5))
def only_new_voters_answer(stage: Stage) -> None:
    """Two of three voters are being replaced, and get no entries during the joint configuration."""
    raft = stage.replica(1).raft
    _move_without_old_voters(stage, lambda: raft.configuration.is_joint)


@scenario(Shape(nodes=4))
def replica_returns(stage: Stage) -> None:
    """A node is removed from a group, and later rejoins it with an empty replica."""
    node = stage.process(3).node
    stage.write(1)
    stage.administration.submit(Place(1, (1, 2, 4)))
    stage.until(lambda: 1 not in node.replicas, "the replica to be dropped")
    stage.write(1)
    stage.administration.submit(Place(1, (1, 2, 3)))
    stage.until(lambda: 1 in node.replicas, "the new replica")
    stage.write(1)


@scenario(Shape(old_nodes=(1, 2, 3), settings={"upgrade_delay_ms": 0}))
def one_old_node(stage: Stage) -> None:
    """All nodes are upgraded but one."""
    for number in (2, 1):
        stage.cluster.machines[number].semantics = semantics.NEWEST
        stage.restart(number)
        stage.write(number)
    stage.transfer(1, 0)
    stage.wait(100)
    stage.write(1)

"""Scenarios of read leases at followers.  Node 1 leads at first, and node 3 gets a lease."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.base.limits import TICK_MS
from redraft.raft import election
from redraft.raft.messages import (
    AppendEntries,
    AppendReply,
    LeaseGrant,
    LeaseRequest,
    Ping,
    ReleaseLease,
    RequestVote,
)
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker

HOLDER = 3
LOCAL = {"read_mode": "local"}
THREE_NODES = Shape(settings=LOCAL)
FIVE_NODES = Shape(nodes=5, settings=LOCAL | {"replication_factor": 5})
WITH_FRONT_ENDS = Shape(front_ends=True, settings=LOCAL)
TO_HOLDER = Match(AppendEntries, receiver=HOLDER, group=1)
COMMITS_TO_HOLDER = Match(AppendEntries, receiver=HOLDER, group=1, where=lambda message: not message.entries)
UNDELAYED_MS = 50
"""A write that waits for no lease takes less than this."""


def _get_lease(stage: Stage) -> None:
    """Give the holder readers, and wait until it has just received a grant."""
    raft = stage.replica(HOLDER).raft
    before = raft.lease
    stage.clients.probe(HOLDER)
    stage.until(lambda: raft.lease not in (None, before), "a lease")


def _write_within(stage: Stage, limit_ms: float) -> None:
    began_us = stage.cluster.events.now_us
    stage.write(1)
    taken_ms = (stage.cluster.events.now_us - began_us) / MS
    Checker.AVAILABILITY.require(taken_ms <= limit_ms, f"a holder has delayed a write by {taken_ms:.0f} ms")


def _write_after_lease(stage: Stage) -> None:
    """Write within the length of a lease, whose end the leader notices at its next tick."""
    _write_within(stage, stage.cluster.config.election_timeout_ms + TICK_MS)


def _in_turn(stage: Stage, number: int, action: Callable[[], object]) -> None:
    """Give a node's Raft core an input."""
    process, replica = stage.process(number), stage.replica(number)

    def act() -> None:
        action()
        process.node.work.stepped(replica)

    process.run_in_turn(act)


# ---- the lease ----


@scenario(THREE_NODES)
def holder_is_cut_off(stage: Stage) -> None:
    """A client reads from a holder that has missed a write."""
    _get_lease(stage)
    stage.isolate(HOLDER)
    _write_after_lease(stage)
    stage.read(HOLDER)


@scenario(Shape(settings=LOCAL | {"clock_drift_percent_max": 30, "election_timeout_ms": 400}))
def holder_has_slow_clock(stage: Stage) -> None:
    """A holder's clock is as slow as the settings allow."""
    for number, machine in stage.cluster.machines.items():
        machine.clock.drift(0.75 if number == HOLDER else 1.0)
    _get_lease(stage)
    stage.isolate(HOLDER)
    stage.write(1)
    stage.read(HOLDER)


@scenario(THREE_NODES)
def late_grant(stage: Stage) -> None:
    """A grant arrives when most of it has run out."""
    stage.hold(Match(LeaseGrant))
    stage.clients.probe(HOLDER)
    stage.await_held()
    stage.hold(Match(LeaseRequest))
    stage.hold(TO_HOLDER)
    stage.wait(100)
    stage.release_only(LeaseGrant)
    stage.write(1)
    stage.read(HOLDER)
    stage.release(lose=True)


@scenario(THREE_NODES)
def grant_crosses_release(stage: Stage) -> None:
    """A grant arrives after the follower has told the leader not to wait for it."""
    stage.hold(Match(LeaseGrant))
    stage.clients.probe(HOLDER)
    stage.await_held()
    stage.hold(Match(LeaseRequest))
    stage.hold(TO_HOLDER)
    releases = stage.record(Match(ReleaseLease))
    _in_turn(stage, HOLDER, stage.replica(HOLDER).raft.release_lease)
    stage.until(lambda: releases, "the release")
    stage.release_only(LeaseGrant)
    stage.write(1)
    stage.read(HOLDER)
    stage.release(lose=True)


@scenario(THREE_NODES)
def grant_overtakes_entries(stage: Stage) -> None:
    """A follower gets a lease while it lacks an entry that was committed after its request."""
    stage.hold(Match(AppendReply, sender=HOLDER, group=1))
    stage.write(1)
    stage.wait(50)
    stage.clients.probe(HOLDER)
    stage.until(lambda: stage.replica(1).raft.offers, "an offer")
    stage.hold(TO_HOLDER)
    stage.write(1)
    stage.release_only(AppendReply)
    stage.until(lambda: stage.replica(HOLDER).raft.lease, "a lease")
    stage.wait(70)
    stage.read(HOLDER)
    stage.release()


# ---- other leaders ----


@scenario(FIVE_NODES)
def holder_is_cut_off_with_leader(stage: Stage) -> None:
    """A majority elects a leader while the holder still follows the old one."""
    _get_lease(stage)
    stage.network.block(
        [pair for cut in (1, HOLDER) for pair in stage.around(cut) if set(pair) != {1, HOLDER}]
    )
    stage.write(stage.leader([2, 4, 5]))
    stage.read(HOLDER)


@scenario(Shape(nodes=5, settings=LOCAL | {"replication_factor": 5, "election_timeout_ms": 600}))
def deposed_leader_is_asked_to_vote(stage: Stage) -> None:
    """A leader steps down during a grant.  With two nodes that promise it nothing, it is a majority."""
    for number in (4, 5):
        stage.hold(Match((Ping, AppendEntries), sender=1, receiver=number))
        stage.hold(Match(RequestVote, sender=number, where=lambda message: message.pre_vote))
    stage.wait(700)
    # Node 2's core looks at the heartbeats only now and then, so its promise can rest on them alone.
    voter, clock = stage.replica(2).raft, stage.process(2).node.context.now_ms
    stage.until(lambda: clock() - voter.heard_ms > voter.options.election_timeout_ms, "a stale timer")
    _get_lease(stage)
    stage.isolate(HOLDER)
    old, candidate = stage.replica(1).raft, stage.replica(4).raft
    _in_turn(stage, 1, lambda: old.become_follower(old.term, 0, stage.process(1).node.context.now_ms()))
    stage.wait(5)
    now_ms = stage.process(4).node.context.now_ms()
    _in_turn(stage, 4, partial(election.start_election, candidate, now_ms, transfer=False))
    if stage.wait(100, lambda: stage.leads(4)):
        stage.write(4)
    stage.read(HOLDER)
    stage.release(lose=True)


@scenario(THREE_NODES)
def transfer_during_lease(stage: Stage) -> None:
    """The leadership is transferred while a holder is cut off."""
    _get_lease(stage)
    stage.isolate(HOLDER)
    stage.transfer(2)
    stage.write(2)
    stage.read(HOLDER)


# ---- delayed writes ----


@scenario(THREE_NODES)
def holder_gets_no_entries(stage: Stage) -> None:
    """A holder keeps asking for leases, but entries twice fail to reach it.  It delays one write."""
    _get_lease(stage)
    stage.hold(TO_HOLDER)
    _write_after_lease(stage)
    stage.release()
    stage.read(HOLDER)
    stage.wait(200)
    stage.hold(TO_HOLDER)
    _write_within(stage, UNDELAYED_MS)
    stage.release()


# ---- the reads ----


@scenario(THREE_NODES)
def holder_is_unaware_of_commit(stage: Stage) -> None:
    """A client reads from a holder that has an acknowledged write in its log, but hasn't applied it."""
    _get_lease(stage)
    stage.hold(COMMITS_TO_HOLDER)
    stage.write(1)
    stage.read(HOLDER)
    stage.release()


@scenario(WITH_FRONT_ENDS)
def script_at_unaware_holder(stage: Stage) -> None:
    """A script reads an undeclared key at a holder that hasn't applied the last write to it."""
    tag = tags_of_group(stage.cluster, 1)[0]
    script = [b"EVAL", b"return redis.call('get', ARGV[1])", b"1", b"declared" + tag, b"other" + tag]
    stage.call(HOLDER, script)
    _get_lease(stage)
    stage.hold(COMMITS_TO_HOLDER)
    stage.call(1, [b"SET", b"other" + tag, b"1"])
    stage.cluster.events.after(20 * MS, stage.release)
    replies = stage.call(HOLDER, script)
    Checker.LINEARIZABILITY.require(replies == [b"$1\r\n1\r\n"], f"a script has read {replies}")


@scenario(WITH_FRONT_ENDS)
def key_expires_during_lease(stage: Stage) -> None:
    """A key expires between a grant and a read, and the holder doesn't hear of its removal."""
    key = b"brief" + tags_of_group(stage.cluster, 1)[0]
    stage.call(1, [b"SET", key, b"1", b"PX", b"150"])
    stage.wait(80)
    _get_lease(stage)
    stage.hold(Match((LeaseGrant, AppendEntries), receiver=HOLDER, group=1))
    stage.wait(75)
    stage.cluster.events.after(20 * MS, stage.release)
    replies = stage.call(HOLDER, [b"GET", key])
    Checker.REPLIES.require(replies == [b"$-1\r\n"], f"an expired key was read as {replies}")

"""Scenarios with blocked clients and with groups that lose their quorum.  Node N leads group N."""

from __future__ import annotations

from dataclasses import replace

from redraft.commands.reply import OK, ZERO
from redraft.node.transport.node_messages import BatchReply, ForwardBatch
from redraft.simulation.checkers.queue_history import SERVED_MS
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.scenarios.transactions import TWO_GROUPS, await_unlocked, step
from redraft.simulation.workloads.queues import QUEUES_PER_GROUP, REGISTERED_MS
from redraft.simulation.workloads.tails import FOLLOWERS
from redraft.simulation.workloads.transactions import LISTS_PER_GROUP
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.server import Session
from redraft.simulation.world.violations import Checker

ONE_GROUP = Shape(front_ends=True)
FIVE_NODES = Shape(nodes=5, groups=3, front_ends=True, all_slots=True, settings=TWO_GROUPS.settings)
"""A cluster in which only group 3 loses its quorum when nodes 4 and 5 stop."""
UNHINDERED_MS = 200
"""The time within which a healthy group must answer while another group is known to have no quorum."""


def _block_worker(stage: Stage, number: int) -> Session:
    session = stage.queues.pop(stage.process(number), stage.queues.names[:1], 0)
    stage.wait(REGISTERED_MS)
    return session


def _push(stage: Stage, number: int) -> None:
    stage.queues.push(stage.process(number), stage.queues.names[:1])


@scenario(ONE_GROUP)
def worker_outlives_leader(stage: Stage) -> None:
    """A client is blocked on a queue while the group's leader restarts."""
    _block_worker(stage, 3)
    stage.restart(1)
    _push(stage, stage.leader([1, 2, 3]))


@scenario(ONE_GROUP)
def woken_worker_leaves(stage: Stage) -> None:
    """The first of two blocked clients disconnects while its wake-up message is in flight."""
    first = _block_worker(stage, 3)
    _block_worker(stage, 2)
    stage.network.block([(1, 3)])
    _push(stage, 1)
    stage.wait(20)
    first.close()
    stage.wait(20)


@scenario(ONE_GROUP)
def woken_worker_is_cut_off(stage: Stage) -> None:
    """A woken client's pop times out during a 2 s partition that breaks no link and changes no leader."""
    _block_worker(stage, 3)
    _push(stage, 1)
    stage.await_sent(Match(ForwardBatch, sender=3, group=1))
    stage.isolate(3)
    stage.wait(2000)


@scenario(TWO_GROUPS)
def awaited_entries_are_removed(stage: Stage) -> None:
    """Pipelines add an entry for a blocked reader, and then remove it in every way."""
    stage.queues.tails.play(FOLLOWERS, lambda: stage.is_struck)


@scenario(ONE_GROUP)
def pipeline_has_to_wait(stage: Stage) -> None:
    """Two pipelines with a pop between writes compete for one element."""
    _push(stage, 1)
    for _ in range(2):
        stage.queues.pop(stage.process(2), stage.queues.names[:1], 0, is_pipelined=True)
    stage.wait(REGISTERED_MS)
    _push(stage, 3)
    stage.wait(20)


@scenario(replace(ONE_GROUP, nodes=4, settings={"replication_factor": 3}))
def worker_joins_during_probe(stage: Stage) -> None:
    """A queue is filled and another worker times out, while a probe's answer is on its way."""
    queues, node = stage.queues, stage.process(4)
    _block_worker(stage, 2)
    stage.network.block([(1, 4)])
    queues.pop(node, queues.names[:1], 0)
    stage.wait(40)
    for _ in range(3):
        _push(stage, 1)
    stage.wait(20)
    queues.pop(node, queues.names[:1], 10)
    stage.wait(40)
    stage.reconnect()
    stage.wait(40)


@scenario(TWO_GROUPS)
def queues_take_turns_during_probe(stage: Stage) -> None:
    """One queue is filled and another emptied, between the answers of their groups to a probe."""
    queues, names = stage.queues, stage.queues.names[::QUEUES_PER_GROUP]
    stage.network.block([(2, 3), (3, 2)])
    queues.push(stage.process(2), names[1:])
    stage.wait(20)
    queues.pop(stage.process(3), names, 10)
    stage.wait(40)
    _push(stage, 1)
    stage.wait(10)
    queues.take(stage.process(2), names[1], 1)
    stage.wait(20)
    stage.reconnect()
    stage.wait(40)


@scenario(TWO_GROUPS)
def pop_before_commit_of_push(stage: Stage) -> None:
    """A pop times out after a transaction's push was acknowledged, but before it is executed."""
    queues = stage.queues
    queues.push(stage.process(3), queues.names[::QUEUES_PER_GROUP])
    stage.until(lambda: not queues.unanswered, "the reply to the push")
    stage.isolate(3)
    stage.wait(1)
    queues.pop(stage.process(1), queues.names[:1], 10)
    await_unlocked(stage, 1)


@scenario(TWO_GROUPS)
def pop_from_locked_queue(stage: Stage) -> None:
    """A transaction keeps a non-empty queue locked for longer than the timeout of a blocking pop."""
    queues = stage.queues
    _push(stage, 1)
    stage.wait(20)
    queues.lock(stage.process(3), queues.names[::QUEUES_PER_GROUP])
    stage.stall_at(step(b"PREPARE"))
    stage.wait(20)
    queues.pop(stage.process(1), queues.names[:1], 50)
    await_unlocked(stage, 1)


@scenario(TWO_GROUPS)
def destination_is_locked(stage: Stage) -> None:
    """An element arrives for a BLMOVE whose destination is locked by a transaction that changes nothing."""
    queues = stage.queues
    destination = b"taken" + queues.names[0]
    queues.pop(stage.process(1), queues.names[:1], 0, destination=destination)
    stage.wait(REGISTERED_MS)
    queues.lock(stage.process(3), [destination, queues.names[-1]])
    stage.stall_at(step(b"PREPARE"))
    stage.wait(20)
    _push(stage, 1)
    stage.wait(20)
    stage.reconnect()


def _lose_quorum_of_group_3(stage: Stage) -> None:
    for number in (4, 5):
        stage.pause(number)


@scenario(replace(FIVE_NODES, all_slots=False))
def neighbour_stays_locked(stage: Stage) -> None:
    """A transaction that is stuck on a group without a quorum locks a key with a queue's hash tag."""
    queues = stage.queues
    _block_worker(stage, 2)
    _lose_quorum_of_group_3(stage)
    queues.lock(stage.process(1), [b"neighbour" + queues.names[0], queues.names[-1]])
    stage.wait(50)
    queues.calm_since_us = stage.cluster.events.now_us
    _push(stage, 1)
    stage.wait(SERVED_MS + 100, lambda: queues.counts["pop_from_queue"])


def _count_keys_as_quorum_goes(stage: Stage, last: Match) -> None:
    """Stop group 3's quorum when a DBSIZE transaction sends `last`, and check the other groups.

    Only keys that a transaction is writing may be unavailable.
    """
    names, server = stage.transactions.names, stage.process(1).server
    server.call([[b"MULTI"], [b"DBSIZE"], [b"EXEC"]], lambda _replies: None)
    stage.await_sent(last)
    _lose_quorum_of_group_3(stage)
    for commands in (
        [[b"MULTI"], *([b"LLEN", name] for name in names), [b"EXEC"]],
        [[b"MSET", b"written" + names[0], b"", b"written" + names[-1], b""]],
        [[b"REDRAFT", b"BACKUP-INSTANT"]],
    ):
        server.call(commands, lambda _replies: None)
    stage.wait(2 * stage.cluster.config.election_timeout_ms)
    for name in names[:-LISTS_PER_GROUP]:
        began_us = stage.cluster.events.now_us
        replies = stage.call(2, [b"LLEN", name], [b"SET", b"other" + name, b""])
        took_ms = (stage.cluster.events.now_us - began_us) // MS
        Checker.UNLOCKING.require(
            replies == [ZERO, OK] and took_ms <= UNHINDERED_MS,
            f"a group with a quorum has answered {replies} for {name!r}, after {took_ms} ms",
        )


@scenario(FIVE_NODES)
def quorum_is_lost_before_lock(stage: Stage) -> None:
    """A read-only transaction has locked all keys of two groups when the third loses its quorum."""
    _count_keys_as_quorum_goes(stage, Match(ForwardBatch, sender=1, group=3, word=b"LOCK"))


@scenario(FIVE_NODES)
def quorum_is_lost_after_lock(stage: Stage) -> None:
    """A read-only transaction has locked all keys of all groups when one group loses its quorum."""
    _count_keys_as_quorum_goes(stage, Match(BatchReply, sender=3, group=3))

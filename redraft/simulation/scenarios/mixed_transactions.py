"""Scenarios of mixed transactions.  Node 1 coordinates them, and node N leads group N."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import product

from redraft.base.apply_format import CLAIM_MS, STUCK_VOTE_MS
from redraft.commands.reply import OK, ONE
from redraft.node.runtime.questions import Answer
from redraft.node.transport.node_messages import ForwardBatch
from redraft.replica.proposals import TIMEOUT
from redraft.simulation.scenarios.blocking import FIVE_NODES
from redraft.simulation.scenarios.migrations import begin_migration
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.scenarios.transactions import RECOVERED_MS, lists_of
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Tally
from redraft.transactions.commit.mixed_commit import MixedCommit
from redraft.transactions.coordinator import Coordinator

SPREAD = replace(FIVE_NODES, all_slots=False, delegates=False)
ANSWERED_MS = 600
"""The time within which a coordinator gives up on a late group.  It is well below the request timeout."""


def _mset(stage: Stage, number: int, keys: Sequence[bytes]) -> list[bytes]:
    """Send an MSET outside the checked history, and return a list that will receive its reply."""
    reply: list[bytes] = []
    words = [b"MSET", *(word for key in keys for word in (key, b""))]
    stage.process(number).server.call([words], lambda replies: reply.extend(replies or ()))
    return reply


def _vote_without_group_3(stage: Stage) -> list[bytes]:
    """Send a chain of writes that begins in group 3, and an independent one, whose keys are returned."""
    of, free = stage.transactions, [b"free" + name for name in lists_of(stage)[:2]]
    with stage.in_one_turn(1):
        for one, other in ((4, 0), (0, 2), (2, 1)):
            names = [of.names[one], of.names[other]]
            of.write_some(stage.process(1), names, names)
        _mset(stage, 1, free)
    for number in (4, 5):
        stage.pause(number)
    stage.until(lambda: all(stage.replica(3, group).transactions.locked for group in (1, 2)), "the votes")
    return free


def _require_written(stage: Stage, keys: list[bytes]) -> None:
    replies = stage.call(2, *([b"EXISTS", key] for key in keys))
    Checker.UNLOCKING.require(replies == [ONE] * len(keys), f"groups with a quorum have answered {replies}")


@scenario(replace(SPREAD, settings={**SPREAD.settings, "leader_wait_ms": 1000, "request_timeout_ms": 1500}))
def quorum_is_lost_during_vote(stage: Stage) -> None:
    """A group loses its quorum during a vote, and regains it only after the coordinator has given up."""
    _vote_without_group_3(stage)
    reply = _mset(stage, 1, keys := [b"later" + name for name in lists_of(stage)[:2]])
    stage.wait(ANSWERED_MS, lambda: reply)
    Checker.UNLOCKING.require(reply == [OK], f"a later write that needs no lost group has got {reply}")
    _require_written(stage, keys)
    stage.until(lambda: not stage.transactions.unanswered, "the end of the other writes")


@scenario(SPREAD)
def quorum_and_coordinator_are_lost(stage: Stage) -> None:
    """The coordinator dies too, so that recovery must end the transaction once the group is back."""
    _vote_without_group_3(stage)
    stage.cluster.kill(1, power=False)
    stage.wait(RECOVERED_MS)


@scenario(replace(SPREAD, old_nodes=(5,)), is_swept=False)
def old_node_sends_partial_tally(stage: Stage) -> None:
    """COMMIT comes while a vote is unknown, as from release 0.9, and again when that vote is known."""
    keys = _vote_without_group_3(stage)
    coordinator, tally = stage.process(1).node.context.transactions, Tally(unknown=[3])
    assert isinstance(coordinator, Coordinator)
    for name, group in product(sorted(coordinator.steps.active), (1, 2)):
        step = [b"COMMIT", name.encode(), *tally.encode()]
        stage.process(1).run_in_turn(partial(coordinator.steps.send, group, step))
    _require_written(stage, keys)


@scenario(SPREAD, is_swept=False)
def migration_awaits_lost_group(stage: Stage) -> None:
    """A group is lost before a script's vote or COMMIT, and slots that the script has locked are to move."""
    keys, step = (
        [b"stuck" + name for name in lists_of(stage)],
        stage.rng_of("step").choice((b"PREPARE", b"COMMIT")),
    )
    script = b"redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"
    stage.hold(Match(ForwardBatch, sender=1, group=3, word=step))
    stage.process(1).server.call([[b"EVAL", script, b"2", keys[0], keys[2]]], lambda _replies: None)
    stage.await_held()
    for number in (4, 5):
        stage.pause(number)
    stage.release(lose=True)
    begin_migration(stage)
    stage.wait(STUCK_VOTE_MS + 2 * CLAIM_MS)
    reply = _mset(stage, 2, [b"free" + key for key in keys[:2]])
    stage.until(lambda: reply, "the reply to MSET")
    Checker.UNLOCKING.require(reply == [OK], f"a write on healthy groups and free keys has got {reply}")


@scenario(SPREAD)
def reply_to_vote_is_lost(stage: Stage) -> None:
    """A group votes yes, but the coordinator gets a timeout instead of that reply."""

    def lose(take: Callable[..., None], commit: MixedCommit, group: int, answer: Answer) -> None:
        take(commit, group, lost.pop(group, answer))

    lost = {3: Answer(TIMEOUT)}
    with wrapped(MixedCommit, _take=lose):
        stage.transactions.write_some(stage.process(1), lists_of(stage), lists_of(stage))
        stage.until(lambda: not stage.transactions.unanswered, "the reply")


@scenario(SPREAD)
def group_refuses_its_writes(stage: Stage) -> None:
    """A group refuses PREPARE because all its keys are locked, and the other groups commit without it."""
    first, second, third = (b"refused" + name for name in lists_of(stage))
    _mset(stage, 2, [b"other" + second, third])
    stage.stall_at(Match(ForwardBatch, sender=2, group=3, word=b"COMMIT"))
    with stage.in_one_turn(1):
        replies = [_mset(stage, 1, [first, third]), _mset(stage, 1, [b"other" + first, second])]
    stage.until(lambda: replies[1], "the write without group 3")
    stage.reconnect()
    stage.until(lambda: replies[0], "the refused write")


@scenario(SPREAD)
def watchers_share_a_batch(stage: Stage) -> None:
    """Two clients watch and write the same lists, and their transactions reach the node together."""
    of, names = stage.transactions, lists_of(stage)
    of.think_ms = (60,)
    for _ in range(2):
        of.write_if_unchanged(stage.process(1), names, names)
    stage.wait(50)
    with stage.in_one_turn(1):
        stage.wait(50)
    stage.wait(50)

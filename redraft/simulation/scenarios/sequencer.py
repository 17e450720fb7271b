"""Scenarios in which node 1 is the sequencer.  Node N leads group N, whose voters are N, N + 1 and N + 2."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from redraft.accel.scan import key_slot
from redraft.commands.reply import bulk, integer
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch
from redraft.simulation.scenarios.migrations import await_migrations
from redraft.simulation.scenarios.mixed_transactions import ANSWERED_MS, SPREAD
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.violations import Checker
from redraft.topology.slot_migrations import BeginMigration
from redraft.transactions.commit.steps import FORGET_MS

SEQUENCED = replace(
    SPREAD, delegates=True, settings={**SPREAD.settings, "leader_wait_ms": 4000, "request_timeout_ms": 5000}
)


class _Pipeline:
    """A contended pipeline that increments and reads two new keys in each of some groups."""

    def __init__(self, stage: Stage, origin: int, groups: Sequence[int]) -> None:
        self._stage, self._origin = stage, origin
        tags = [tag for group in groups for tag in tags_of_group(stage.cluster, group)]
        self._amounts = {b"sequenced%d%b" % (origin, tag): 10 * origin + at for at, tag in enumerate(tags)}
        self.replies: list[bytes] = []
        for key in self._amounts:
            stage.call(origin, [b"DEL", key])  # The origin needs sessions.

    def send(self) -> None:
        server, amounts = self._stage.process(self._origin).server, self._amounts
        server.front.coordinator.contended.note_spanning()
        commands = [[b"INCRBY", key, b"%d" % amount] for key, amount in amounts.items()]
        commands += [[b"GET", key] for key in amounts]
        server.call(commands, lambda replies: self.replies.extend(replies or ()))

    def require_once(self, *, has_replies: bool = True) -> None:
        stage, amounts = self._stage, self._amounts
        stage.until(lambda: self.replies, "the replies to a sequenced pipeline")
        values = [bulk(b"%d" % each) for each in amounts.values()]
        is_right = self.replies == [*map(integer, amounts.values()), *values]
        is_right |= not has_replies and all(each.startswith(b"-TIMEOUT") for each in self.replies)
        found = stage.call(self._origin, *([b"GET", key] for key in amounts))
        Checker.REPLIES.require(
            is_right and found == values, f"adding {amounts} has replied {self.replies} and left {found}"
        )


def _pipelines(stage: Stage, groups_by_origin: dict[int, Sequence[int]]) -> list[_Pipeline]:
    for group in (1, 2, 3):
        stage.transfer(group, group)
    stage.wait(100)
    return [_Pipeline(stage, *each) for each in groups_by_origin.items()]


def _send_together(stage: Stage, held: int, groups_by_origin: dict[int, Sequence[int]]) -> list[_Pipeline]:
    """Send pipelines that share a round at the sequencer, and intercept its PREPARE for one group."""
    pipelines = _pipelines(stage, groups_by_origin)
    prepare = Match(ForwardBatch, sender=1, group=held, word=b"PREPARE")
    stage.hold(prepare)
    # The pipelines queue behind a round of the sequencer's own.
    stage.process(1).server.front.coordinator.contended.note_spanning()
    keys = [b"absent" + tags_of_group(stage.cluster, group)[0] for group in (1, held)]
    stage.process(1).server.call([[b"DEL", *keys]], lambda _replies: None)
    stage.await_held()
    for each in pipelines:
        each.send()
    stage.wait(3)
    stage.release()
    stage.hold(prepare)
    stage.await_held()
    return pipelines


def _recall_after_commit(stage: Stage, origins: Sequence[int], delay_ms: int = 0) -> None:
    """Deliver what is held, lose the sequencer's answers, and break its links after a delay."""
    stage.release()
    for origin in origins:
        stage.hold(Match(BatchReply, sender=1, receiver=origin))
    stage.await_held()
    stage.wait(delay_ms)
    stage.release(lose=True)
    for origin in origins:
        stage.link(1, origin)


# ---- recalls before the decision ----


@scenario(SEQUENCED)
def sequencer_loses_its_group(stage: Stage) -> None:
    """The sequencer dies during a vote of other groups, and its own group loses its quorum."""
    (pipeline,) = _send_together(stage, 3, {5: (2, 3)})
    stage.cluster.kill(1, power=False)
    stage.release(lose=True)
    stage.wait(50)
    stage.pause(2)
    pipeline.require_once()


@scenario(SEQUENCED)
def sequencer_dies_during_vote(stage: Stage) -> None:
    """The leader of the session group stays, so only the sequencer's death makes the origin recall."""
    (pipeline,) = _send_together(stage, 3, {5: (2, 3)})
    stage.cluster.kill(1, power=False)
    stage.release(lose=True)
    pipeline.require_once()


@scenario(SEQUENCED)
def sequencer_awaits_a_group(stage: Stage) -> None:
    """A group votes late, and one of the round's writes is recalled meanwhile."""
    pipelines = _send_together(stage, 3, {4: (1, 3), 5: (1, 2)})
    stage.wait(100)
    stage.link(1, 4)
    stage.wait(100)
    stage.release()
    for each in pipelines:
        each.require_once()


@scenario(SEQUENCED)
def recall_overtakes_mixed_vote(stage: Stage) -> None:
    """An origin recalls one of the sequencer's writes just before its session group votes."""
    pipelines = _send_together(stage, 2, {5: (2, 3), 4: (1, 2)})
    stage.link(2, 5)
    stage.wait(50)
    stage.release()
    for each in pipelines:
        each.require_once()


@scenario(SEQUENCED)
def sequencer_hangs_with_its_group(stage: Stage) -> None:
    """The sequencer's links stay up, and no new leader tells the origin, which lacks its group."""
    (pipeline,) = _send_together(stage, 3, {5: (2, 3)})
    for number in (1, 2):
        stage.pause(number)
    Checker.UNLOCKING.require(
        stage.wait(ANSWERED_MS, lambda: not stage.process(5).node.has_leader(1)), "a silent leader is awaited"
    )
    stage.release(lose=True)
    pipeline.require_once()


# ---- recalls after the commit ----


@scenario(SEQUENCED)
def answers_of_sequencer_are_lost(stage: Stage) -> None:
    """Two origins recall the writes of one round, and read their replies from the groups."""
    pipelines = _send_together(stage, 3, {4: (1, 2, 3), 5: (1, 3)})
    _recall_after_commit(stage, (4, 5))
    for each in pipelines:
        each.require_once()


@scenario(SEQUENCED)
def replies_are_forgotten(stage: Stage) -> None:
    """An origin recalls its write only after the groups have forgotten the round."""
    (pipeline,) = _send_together(stage, 3, {5: (1, 3)})
    _recall_after_commit(stage, [5], 4 * int(FORGET_MS))
    pipeline.require_once(has_replies=False)


@scenario(SEQUENCED)
def sequencer_has_another_slot_map(stage: Stage) -> None:
    """A slot moves while a write is on its way, so the groups keep other replies than its origin expects."""
    (pipeline,) = _pipelines(stage, {5: (1, 2, 3)})
    stage.hold(Match(Delegate))
    pipeline.send()
    stage.await_held()
    slot = key_slot(tags_of_group(stage.cluster, 3)[0])
    stage.administration.submit(BeginMigration(((slot, slot),), 3, 2))
    await_migrations(stage)
    stage.wait(int(FORGET_MS))
    _recall_after_commit(stage, [5])
    pipeline.require_once(has_replies=False)

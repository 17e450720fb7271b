"""Scenarios in which node 1 is the sequencer.  Node N leads group N, whose voters are N, N + 1 and N + 2."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from redraft.commands.reply import ONE, array, bulk
from redraft.node.transport.node_messages import ForwardBatch
from redraft.simulation.scenarios.mixed_transactions import ANSWERED_MS, SPREAD
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.violations import Checker

SEQUENCED = replace(
    SPREAD, delegates=True, settings={**SPREAD.settings, "leader_wait_ms": 4000, "request_timeout_ms": 5000}
)


class _Increment:
    """A transaction that increments a new, contended key in each of some groups."""

    def __init__(self, stage: Stage, origin: int, groups: Sequence[int]) -> None:
        self._stage, self._origin, stem = stage, origin, b"sequenced%d" % sum(groups)
        self._keys = [stem + tags_of_group(stage.cluster, group)[0] for group in groups]
        self.replies: list[bytes] = []
        stage.call(origin, *([b"DEL", key] for key in self._keys))  # The origin needs sessions.

    def send(self) -> None:
        server = self._stage.process(self._origin).server
        server.front.coordinator.contended.note_spanning()
        commands = [[b"MULTI"], *([b"INCR", key] for key in self._keys), [b"EXEC"]]
        server.call(commands, lambda replies: self.replies.extend(replies or ()))

    def require_once(self) -> None:
        self._stage.until(lambda: self.replies, "the reply to a sequenced transaction")
        found = self.replies[-1:] + self._stage.call(self._origin, *([b"GET", key] for key in self._keys))
        Checker.REPLIES.require(
            found == [array([ONE, ONE]), bulk(b"1"), bulk(b"1")], f"one increment has led to {found}"
        )


def _send_together(stage: Stage, origin: int, held: int, *groups: Sequence[int]) -> list[_Increment]:
    """Send transactions that share a batch at the sequencer, and intercept its PREPARE for one group."""
    for group in (1, 2, 3):
        stage.transfer(group, group)
    stage.wait(100)
    increments = [_Increment(stage, origin, each) for each in groups]
    stage.hold(Match(ForwardBatch, sender=1, group=held, word=b"PREPARE"))
    with stage.in_one_turn(origin):
        for each in increments:
            each.send()
    stage.await_held()
    return increments


@scenario(SEQUENCED)
def sequencer_loses_its_group(stage: Stage) -> None:
    """The sequencer dies during a vote of other groups, and its own group loses its quorum."""
    (increment,) = _send_together(stage, 5, 3, (2, 3))
    stage.cluster.kill(1, power=False)
    stage.release(lose=True)
    stage.wait(50)
    stage.pause(2)
    increment.require_once()


@scenario(SEQUENCED)
def sequencer_dies_during_vote(stage: Stage) -> None:
    """The leader of the session group stays, so only the sequencer's death makes the origin recall."""
    (increment,) = _send_together(stage, 5, 3, (2, 3))
    stage.cluster.kill(1, power=False)
    stage.release(lose=True)
    increment.require_once()


@scenario(SEQUENCED)
def sequencer_awaits_a_group(stage: Stage) -> None:
    """A group votes late.  Meanwhile a job without it is answered, and one that needs it is recalled."""
    waiting, spared = _send_together(stage, 4, 3, (1, 3), (1, 2))
    Checker.UNLOCKING.require(stage.wait(ANSWERED_MS, lambda: spared.replies), "a job waits for another")
    stage.link(1, 4)
    stage.wait(100)
    stage.release()
    for each in (waiting, spared):
        each.require_once()


@scenario(SEQUENCED)
def recall_overtakes_mixed_vote(stage: Stage) -> None:
    """An origin recalls one of the sequencer's writes just before its session group votes."""
    increments = _send_together(stage, 5, 2, (2, 3), (1, 2))
    stage.link(2, 5)
    stage.until(lambda: stage.process(5).server.front.coordinator.jobs.returned_jobs, "the recall")
    stage.release()
    for each in increments:
        each.require_once()


@scenario(SEQUENCED)
def sequencer_hangs_with_its_group(stage: Stage) -> None:
    """The sequencer's links stay up, and no new leader tells the origin, which lacks its group."""
    (increment,) = _send_together(stage, 5, 3, (2, 3))
    for number in (1, 2):
        stage.pause(number)
    Checker.UNLOCKING.require(
        stage.wait(ANSWERED_MS, lambda: not stage.process(5).node.has_leader(1)), "a silent leader is awaited"
    )
    stage.release(lose=True)
    increment.require_once()

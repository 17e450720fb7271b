"""Scenarios of change streams.  The stream is in group 1 at first."""

from __future__ import annotations

from redraft.node.transport.node_messages import ForwardBatch
from redraft.simulation.checkers.change_history import LEDGER, ChangeHistory
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.migrations import await_migrations, begin_migration
from redraft.simulation.scenarios.splits import begin_split
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.scenarios.transactions import step
from redraft.simulation.workloads.change_clients import Steps, add_rule, catch_up
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.violations import Checker

TWO_GROUPS = Shape(groups=2, changes=True)


def _run(stage: Stage, client: Steps[object]) -> None:
    stage.changes.spawn(client)
    stage.until(lambda: stage.changes.is_idle, "a client of the stream")


def _record(stage: Stage) -> ChangeHistory:
    history = stage.changes.new_history(tags_of_group(stage.cluster, 1)[0])
    _run(stage, add_rule(history))
    _run(stage, catch_up(history))
    return history


def _append(stage: Stage, history: ChangeHistory, *groups: int) -> None:
    """Write through node 3 to a ledger in the first slots of each group."""
    number = next(history.ledgers.numbers)
    keys = [LEDGER + tags_of_group(stage.cluster, group)[1] for group in groups]
    replies = stage.call(3, [b"MULTI"], *([b"APPEND", key, b"%d " % number] for key in keys), [b"EXEC"])
    Checker.SCENARIO.require(bool(replies) and replies[-1].startswith(b"*"), f"a write got {replies}")
    history.ledgers.acknowledged += [(key, number) for key in keys]


@scenario(TWO_GROUPS)
def waiting_changes_migrate(stage: Stage) -> None:
    """A stream and a key move while changes wait, so that two groups deliver these."""
    history = _record(stage)
    _run(stage, stage.changes.block(history.rule))
    _append(stage, history, 1)
    stage.hold(Match(ForwardBatch, sender=1, word=b"OUTBOX"))
    begin_migration(stage)
    await_migrations(stage)
    _append(stage, history, 1)
    stage.changes.spawn(stage.changes.unblock(history.rule))
    stage.wait(1000, lambda: 2 not in stage.changes.pending_groups())
    stage.release()


@scenario(TWO_GROUPS)
def stream_is_split_off(stage: Stage) -> None:
    """A stream gets a new group, while another group has yet to learn that its changes have arrived."""
    history = _record(stage)
    stage.hold(Match(ForwardBatch, sender=2, group=1))
    _append(stage, history, 2)
    stage.wait(50)
    stage.hold(Match(sender=1, receiver=2, group=1))
    stage.release_only(ForwardBatch)
    begin_split(stage)
    stage.until(lambda: stage.cluster.leader(3), "the new group")
    stage.restart(2, power=True)


@scenario(TWO_GROUPS)
def power_cut_while_changes_wait(stage: Stage) -> None:
    """All nodes restart from snapshots that have undelivered changes."""
    history = _record(stage)
    _run(stage, stage.changes.block(history.rule))
    _append(stage, history, 1, 2)
    for number in stage.cluster.machines:
        stage.snapshot(number, 2)
    stage.wait(150)
    for number in stage.cluster.machines:
        stage.restart(number, power=True)


@scenario(Shape(groups=2, changes=True, outbox_bytes=1000))
def outbox_overflows(stage: Stage) -> None:
    """More changes wait for a stream than an outbox holds."""
    history = _record(stage)
    _run(stage, stage.changes.block(history.rule))
    for _ in range(6):
        _append(stage, history, 2)


@scenario(TWO_GROUPS)
def sync_before_late_commit(stage: Stage) -> None:
    """A reader calls SYNC after a transaction was acknowledged, but before one group has executed it."""
    history = _record(stage)
    stage.hold(step(b"COMMIT"))
    _append(stage, history, 1, 2)
    _run(stage, catch_up(history))
    stage.release()

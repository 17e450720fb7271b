"""Recovery finishes a transaction in all its groups before it lets any of them forget it."""

from __future__ import annotations

from dataclasses import replace

from redraft.simulation.scenarios.stage import Stage
from redraft.simulation.scenarios.transactions import late_commit, lists_of
from redraft.storage.keyspace.group_votes import Phase


def test_commit_is_remembered_while_another_group_refuses_it():
    def script(stage):
        senders = set()

        def refuse_commit(point):
            if point.step and point.step.group == 2 and "COMMIT" in point.name:
                senders.add(point.process.number)
                stage.aimed.refuse_step(point)

        stage.points.observer = refuse_commit
        stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
        stage.until(lambda: senders, "COMMIT")
        stage.wait(20)
        stage.restart(3)
        stage.until(lambda: 1 in senders, "recovery at the group that has committed")
        stage.wait(1200)
        votes = [stage.replica(group, group).transactions.votes.values() for group in (1, 2)]
        assert [[vote.phase for vote in each] for each in votes] == [[Phase.COMMITTED], [Phase.PREPARED]]
        stage.points.observer = None

    Stage(1, replace(late_commit, script=script)).execute()

"""Scenarios with hash fields that expire."""

from __future__ import annotations

from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario

MANY_FIELDS = 150
"""A number of fields that is too large for the commands that find them expired to remove them all."""


@scenario(Shape(), is_swept=False)
def fields_expire_during_failover(stage: Stage) -> None:
    """Hash fields expire while the leader dies and a node whose clock is behind takes over."""
    stage.fields.start(mean_ms=3)
    stage.wait(400)
    for number in (2, 3):
        stage.cluster.machines[number].clock.offset_ms -= 700
    stage.cluster.kill(1, power=False)
    stage.leader((2, 3))
    stage.wait(300)


@scenario(Shape())
def many_fields_expire_at_once(stage: Stage) -> None:
    """Many fields expire together, and a client tries HPERSIST on expired fields that are still stored."""
    fields, large = stage.fields, stage.fields.hashes[1]
    for life_ms in (60_000, *[100] * MANY_FIELDS):
        fields.write(stage.process(1), large, life_ms)
    stage.until(lambda: not fields.unanswered, "the writes")
    while not any(life.is_gone for life in large.lives.values()):
        fields.read(stage.process(1), large)
        stage.until(lambda: not fields.unanswered, "a read")
        stage.wait(0 if any(life.is_gone for life in large.lives.values()) else 2)
    for _ in range(MANY_FIELDS):
        fields.extend(stage.process(1), large, None)

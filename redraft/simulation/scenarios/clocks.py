"""Scenarios in which one of three wall clocks is wrong while another node is down."""

from __future__ import annotations

from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario

ONE_WRONG = Shape(wrong_clocks={3: 0.0})
"""The clock of node 3 is right until the scenario changes it."""


def _lose_a_node_and_a_clock(stage: Stage) -> None:
    stage.cluster.kill(1, power=True)
    stage.cluster.machines[3].clock.offset_ms = -4000


@scenario(ONE_WRONG, is_swept=False)
def slow_clock_reboots_while_a_node_is_down(stage: Stage) -> None:
    """The machine with the wrong clock forgets the time, and has to lead with only one peer to ask."""
    stage.locks.start(mean_ms=20)
    _lose_a_node_and_a_clock(stage)
    stage.leader((2, 3))
    stage.restart(3, power=True)
    stage.transfer(3)
    stage.wait(500)
    stage.restart(1)
    stage.transfer(1)
    stage.wait(300)


@scenario(ONE_WRONG, is_swept=False)
def third_clock_corrects_a_guess(stage: Stage) -> None:
    """All machines reboot, and two go by the slow clock.  The third brings the right time, and leads."""
    _lose_a_node_and_a_clock(stage)
    for number in (2, 3):
        stage.cluster.kill(number, power=True)
    stage.wait(5000)
    for number in (2, 3):
        stage.restart(number)
    stage.leader((2, 3))
    stage.locks.start(mean_ms=20)
    stage.wait(700)
    stage.restart(1)
    stage.transfer(1)
    stage.wait(500)

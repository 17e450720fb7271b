"""Scenarios of nodes that share no group (`redraft.simulation.checkers.contacts`).  Node 1 leads at first."""

from __future__ import annotations

from redraft.simulation.checkers.contacts import CLEARED_MS, NOTICED_MS
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario

NODES = 16
"""A cluster size at which the round-robin pings of quiet peers are too rare to notice a failure in time."""


@scenario(Shape(nodes=NODES, only_busy=True), is_swept=False)
def quiet_peer_stops(stage: Stage) -> None:
    """A node without data groups is paused.  Only the topology group's leader pings it frequently."""
    stage.wait(CLEARED_MS)
    stage.pause(NODES)
    stage.wait(NOTICED_MS + 200)
    stage.process(NODES).resume()
    stage.wait(CLEARED_MS + 100)

"""Scenarios with machines that run several processes, while clients write."""

from __future__ import annotations

from collections import Counter

from redraft.node.control import controller
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Gathering
from redraft.topology.slots import slot_count
from redraft.topology.state import Remove, SetGathering

CONTROLLED = {"controller": True, "controller_interval_ms": 100}
"""These scenarios have exact clocks, because each migration may wait 15 seconds for one that is off."""


def _add_processes(stage: Stage, *beside: int) -> None:
    count = len(stage.cluster.machines) + len(beside)
    for number in beside:
        stage.administration.add_node(number)
    stage.until(lambda: len(stage.cluster.machines) == count, "the processes to join")


def _gather_and_spread(stage: Stage, nodes: int) -> None:
    """Wait until each process is the primary of a slot, and then have the controller spread all slots."""

    def are_primaries() -> bool:
        topology = stage.cluster.topology()
        assert topology is not None
        return (
            len({group.voters[0] for group in topology.groups}) == len(topology.nodes) == nodes
            and all(slot_count(group.slots) == 1 for group in topology.groups[1:])
            and not topology.migrations
        )

    stage.administration.submit(SetGathering(Gathering(home=1)))
    Checker.LAYOUT.require(stage.wait(30_000, are_primaries), f"{nodes} processes don't all have a slot")
    stage.administration.submit(SetGathering(Gathering(home=1, spreading=True)))
    _expect_equal_shares(stage, nodes)


def _expect_equal_shares(stage: Stage, nodes: int) -> None:
    """Require that the cluster settles with `nodes` nodes that lead about equal numbers of slots."""

    def are_equal() -> bool:
        topology, led = stage.cluster.topology(), Counter[int]()
        assert topology is not None
        for group in topology.groups:
            led[group.voters[0]] += slot_count(group.slots)
        return (
            len(led) == len(topology.nodes) == nodes
            and max(led.values()) <= 1.2 * min(led.values())
            and not topology.migrations
            and all(
                not group.reconfiguring and stage.leads(group.voters[0], group.group_id)
                for group in topology.groups
            )
        )

    Checker.LAYOUT.require(stage.wait(30_000, are_equal), f"{nodes} processes don't lead equal shares")


@scenario(Shape(nodes=1, groups=3, all_slots=True, settings=CONTROLLED, wrong_clocks={}), is_swept=False)
def one_machine(stage: Stage) -> None:
    """A single machine grows from one process to four, loses power, and shrinks to the last two processes."""
    stage.clients.start(count=2, think_ms=100, pauses=False)
    with replaced(controller, REPORT_MS=100.0):
        _add_processes(stage, 1, 1, 1)
        _gather_and_spread(stage, 4)
        stage.cluster.kill(1, power=True)
        for number in (1, 2, 3, 4):
            stage.restart(number)
        _expect_equal_shares(stage, 4)
        stage.administration.submit(Remove(1, together=(2,)))
        _expect_equal_shares(stage, 2)


@scenario(Shape(groups=3, all_slots=True, settings=CONTROLLED, wrong_clocks={}), is_swept=False)
def three_machines(stage: Stage) -> None:
    """Three machines each get a second process.  All groups must stay available while one machine is down."""
    stage.clients.start(count=2, think_ms=100, pauses=False)
    with replaced(controller, REPORT_MS=100.0):
        _add_processes(stage, 1, 2, 3)
        _gather_and_spread(stage, 6)
        stage.cluster.kill(1, power=True)
        for group in range(7):
            stage.leader(stage.cluster.machines, group)
        for number in stage.cluster.sharing_power(1):
            stage.restart(number)
        _expect_equal_shares(stage, 6)

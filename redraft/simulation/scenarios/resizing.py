"""Scenarios in which a cluster gains and loses nodes, and many replicas move while clients write."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from redraft.node.control import controller
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario
from redraft.simulation.workloads import shares
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Gathering
from redraft.topology.state import TOPOLOGY_GROUP, Drain, Remove, SetGathering

GROUPS = 5
CONTROLLED = {"controller": True, "controller_interval_ms": 100, "controller_dead_node_ms": 1000}


class Moves:
    """An observer that counts replica moves, and checks each leader's limit on concurrent moves."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._filling: dict[int, set[tuple[int, int]]] = {}
        """Maps each leader to the (group, learner) pairs that it is bringing up to date."""
        self._made: dict[tuple[int, int], int] = {}
        """Maps each pair to the leader that has begun its move.  A later leader can't help inheriting it."""
        self._at_once = 0
        stage.cluster.on_tick.append(self._ticked)

    def _ticked(self, process: Process) -> None:
        filling = self._filling[process.number] = {
            (group, learner)
            for group, replica in process.node.replicas.items()
            if group != TOPOLOGY_GROUP and replica.leads
            for learner in replica.raft.configuration.learners
        }
        own = [each for each in filling if self._made.setdefault(each, process.number) == process.number]
        Checker.LAYOUT.require(
            len(own) <= self._stage.cluster.config.controller_sends_per_node,
            f"node {process.number} fills {len(own)} replicas at once",
        )
        self._at_once = max(self._at_once, len(set().union(*self._filling.values())))

    def expect(self, change: Callable[[], object], nodes: set[int], moves: int) -> None:
        """Apply `change`, and require that the replicas end up balanced across `nodes`.

        At most `moves` + 1 replicas may move, and several must move concurrently.
        """
        stage, self._made, self._at_once = self._stage, {}, 0
        change()

        def is_even() -> bool:
            topology = stage.cluster.topology()
            assert topology is not None
            counts = Counter(voter for group in topology.groups for voter in group.voters)
            is_settled = not any(group.reconfiguring for group in topology.groups)
            return is_settled and counts.keys() == nodes and max(counts.values()) - min(counts.values()) <= 1

        Checker.LAYOUT.require(stage.wait(30_000, is_even), f"replicas are not even on nodes {nodes}")
        Checker.LAYOUT.require(len(self._made) <= moves + 1, f"{len(self._made)} moves instead of {moves}")
        Checker.LAYOUT.require(self._at_once >= 2, f"only {self._at_once} replicas have moved at once")


@scenario(Shape(groups=GROUPS, settings=CONTROLLED), is_swept=False)
def grow_repair_and_drain(stage: Stage) -> None:
    """A cluster grows from three nodes to five, permanently loses a node, and drains another."""
    moves, administration = Moves(stage), stage.administration
    stage.clients.start(count=2, think_ms=100, pauses=False)

    def join_two() -> None:
        administration.add_node()
        administration.add_node()

    with replaced(controller, REPORT_MS=100.0):
        moves.expect(join_two, {1, 2, 3, 4, 5}, 6)
        moves.expect(lambda: stage.cluster.lose_machine(5), {1, 2, 3, 4}, 3)
        administration.submit(Remove(5))
        moves.expect(lambda: administration.submit(Drain(2, draining=True)), {1, 3, 4}, 4)


@scenario(Shape(groups=1, all_slots=True, settings=CONTROLLED | shares.SETTINGS), is_swept=False)
def groups_follow_machines(stage: Stage) -> None:
    """One group is split for six nodes, and merged when three are left.  A node restarts in each step."""
    cluster, administration, rng = stage.cluster, stage.administration, stage.rng_of("restarts")

    def await_shares(nodes: set[int], groups_max: int) -> None:
        def is_reached() -> bool:
            topology = cluster.topology()
            return topology is not None and shares.is_shared(topology, nodes, groups_max)

        stage.wait(rng.randrange(1500))
        stage.restart(rng.choice(sorted(nodes)), power=rng.random() < 0.5)
        is_shared = cluster.events.run(60_000 * MS, is_reached, every_us=50 * MS)
        Checker.LAYOUT.require(is_shared, f"nodes {nodes} don't share the data in {groups_max} groups")

    administration.submit(SetGathering(Gathering(home=1)))
    ballast = shares.Ballast(cluster)
    with shares.small_scale(report_ms=100.0):
        stage.until(ballast.is_written, "the data")
        stage.clients.start(count=2, think_ms=100, pauses=False)
        for _ in range(3):
            administration.add_node()
        stage.until(lambda: len(cluster.processes) == 6, "three more nodes")
        await_shares({1, 2, 3, 4, 5, 6}, 2)
        administration.submit(Drain(4, draining=True, together=(5, 6), departing=True))
        await_shares({1, 2, 3}, 1)
        stage.until(lambda: len(stage.process(1).node.topology.current.nodes) == 3, "the removal")
    stage.wait(1000)
    ballast.check()


@scenario(Shape(nodes=4, groups=12), is_swept=False)
def removal_moves_many_replicas(stage: Stage) -> None:
    """Removing a node changes many groups' placements at once, with no controller to pace the moves."""
    stage.clients.start(count=2, think_ms=100, pauses=False)
    Moves(stage).expect(lambda: stage.administration.submit(Remove(4)), {1, 2, 3}, 9)

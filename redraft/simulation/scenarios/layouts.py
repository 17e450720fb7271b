"""Scenarios in which the controller, on node 1, adapts the layout to the nodes' load reports."""

from __future__ import annotations

from redraft.raft.messages import AppendEntries
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.layouts import CALM_MS, CLUSTER_CLIENTS, REPORT_MS, is_adapted
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker


class Readers:
    """Clients that saturate nodes with reads: at one node's client port, or at the primary ports of all."""

    def __init__(self, stage: Stage) -> None:
        self.node: int | None = None
        self._stage = stage
        self._reads = [[b"GET", tags_of_group(stage.cluster, group)[0]] for group in (1, 2, 3)]
        self._send()

    def _send(self) -> None:
        cluster = self._stage.cluster
        cluster.events.after(REPORT_MS // 2 * MS, self._send)
        for process in cluster.processes:
            if self.node in {process.number, CLUSTER_CLIENTS} and process.node.ready:
                cluster.machines[process.number].clock.worked_ms += REPORT_MS
                session = process.server.session(port="primary" if self.node == CLUSTER_CLIENTS else "client")
                session.send(self._reads, lambda _replies, session=session: session.close())  # type: ignore[misc]

    def await_layout(self) -> None:
        """Wait until all nodes know the layout that suits these clients, and check that it stays."""
        stage, node = self._stage, self.node
        assert node is not None

        def is_known() -> bool:
            known = [process.node.topology.current for process in stage.cluster.processes]
            has_slots = all(group.slots for topology in known for group in topology.groups)
            Checker.LAYOUT.require(has_slots, "a group has no slots: cluster clients miss a master")
            return all(is_adapted(topology, node) for topology in known)

        Checker.LAYOUT.require(stage.wait(10_000, is_known), f"the layout does not suit node {node or 'any'}")
        stage.until(lambda: stage.leads(node or 1, 1), "the leader to follow")
        Checker.LAYOUT.require(not stage.wait(CALM_MS, lambda: not is_known()), "the layout swings")
        Checker.LAYOUT.require(stage.wait(10_000, self._see_all_masters), "cluster clients miss a master")

    def _see_all_masters(self) -> bool:
        return all(
            process.server.front.leaders.last_leader_id(group) == group
            for process in self._stage.cluster.processes
            for group in (1, 2, 3)
        )


@scenario(Shape(groups=3, front_ends=True, adaptive=True), is_swept=False)
def gathering_and_spreading(stage: Stage) -> None:
    """The controller's node dies while slots are being gathered, and their leader while they are spread."""
    stage.clients.start(count=4, think_ms=20, pauses=False)
    readers = Readers(stage)
    readers.node = 2
    stage.await_sent(Match(AppendEntries, word=b"IMPORT"))
    stage.restart(1, power=True)
    readers.await_layout()
    readers.node = 3
    readers.await_layout()
    readers.node = CLUSTER_CLIENTS
    stage.await_sent(Match(AppendEntries, word=b"ACCEPT"))
    stage.restart(3, power=True)
    readers.await_layout()
    readers.node = None
    slots = [group.slots for group in stage.process(1).node.topology.current.groups]
    Checker.LAYOUT.require(slots == [group.slots for group in stage.cluster.map.groups], "other ranges")

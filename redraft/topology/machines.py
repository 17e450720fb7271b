"""Identifies the nodes that are processes of one machine (`redraft server --processes`).

A machine is known by the hex id that its process 0 had when the others joined.  So a node that has named no
machine is a machine of its own, and becomes process 0 of a larger one without a change of its record.  A
node's machine is set when it is admitted, and never changes.
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.topology.records import NodeRecord, Topology


def by_machine(nodes: Iterable[NodeRecord]) -> dict[str, list[NodeRecord]]:
    """Group nodes by machine id, and sort each machine's nodes by process number."""
    found: dict[str, list[NodeRecord]] = {}
    for node in nodes:
        found.setdefault(node.machine, []).append(node)
    for processes in found.values():
        processes.sort(key=lambda node: (node.process, node.node_id))
    return found


def machine_of(topology: Topology, node_id: int) -> str:
    """Return the id of a member's machine, "" if there is no such member."""
    node = topology.node(node_id)
    return "" if node is None else node.machine


def processes_of(topology: Topology, node_id: int) -> list[NodeRecord]:
    """Return all members on a node's machine in process order, or [] if the node is not a member."""
    machine = machine_of(topology, node_id)
    return by_machine(node for node in topology.nodes if node.machine == machine).get(machine, [])

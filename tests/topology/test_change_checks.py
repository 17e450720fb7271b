"""Changes that need dead nodes are refused before they are proposed."""

from __future__ import annotations

from redraft.topology.change_checks import objection
from redraft.topology.records import Topology
from redraft.topology.state import Place, Refused, Remove, apply
from tests.support.topologies import join, new_topology


def reason(topology: Topology, command: Place | Remove, dead: set[int]) -> str:
    refusal = objection(topology, command, lambda node: node not in dead)
    return refusal.reason if refusal is not None else ""


def test_removal_of_a_dead_node_is_accepted() -> None:
    """The other two of three nodes are a majority."""
    assert not reason(new_topology(), Remove(3), {3})


def test_removal_that_leaves_no_majority_is_refused() -> None:
    """With node 2 dead, two voters without node 3 could commit nothing."""
    said = reason(new_topology(groups=1), Remove(3), {2})
    assert "remaining 2 voters of group 1 only 1 would be alive (node 2 does not answer)" in said
    assert "present 3 voters of group 1 only 1 would be alive" in reason(new_topology(), Remove(3), {2, 3})


def test_move_to_a_dead_node_is_refused() -> None:
    """It would never finish."""
    topology, _answer = apply(new_topology(), join(11), 9)
    assert "Node 4 does not answer" in reason(topology, Place(1, (1, 2, 4)), {4})
    assert not reason(topology, Place(1, (1, 2, 4)), set())


def test_refusals_of_the_topology_come_first() -> None:
    """An unknown node is reported before anything is proposed."""
    assert "There is no node 9" in reason(new_topology(), Remove(9), {1, 2, 3})
    assert objection(new_topology(), Remove(9), lambda _node: True) == Refused(
        "There is no node 9: the members are 1, 2, 3."
    )

"""When a new node may take the place of the member that had its address."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from redraft.node.startup.replacement import make_room
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor
from redraft.topology.records import Topology
from redraft.topology.state import Join, Place, Refused, Remove, apply
from tests.support.topologies import new_topology


def after(topology: Topology, command: Join | Place | Remove) -> Topology:
    changed, answer = apply(topology, command, topology.epoch + 1, release_0_3=True)
    assert not isinstance(answer, Refused)
    return changed


def step(topology: Topology, node_id: int, alive: Collection[int], machine: str = "") -> Remove | str | None:
    """What a member does for a new node at the address of a member."""
    old = topology.node(node_id)
    assert old is not None
    new = NodeDescriptor(
        "f" * 40, 1, old.host, old.client_port, 1, 2, 3, BootstrapStage.NEW, "", "", "", machine=machine
    )
    result = make_room(topology, new, alive)
    return result.reason if isinstance(result, Refused) else result


def test_member_is_removed_once() -> None:
    assert step(new_topology(), 3, {1, 2}) == Remove(3, avoid=(3,))
    assert "is being removed" in str(step(after(new_topology(), Remove(3)), 3, {1, 2}))


@pytest.mark.parametrize(("alive", "reason"), [({1, 2, 3}, "is still connected"), ({1}, "no majority")])
def test_member_stays_while_it_runs_or_is_needed(alive: set[int], reason: str) -> None:
    assert reason in str(step(new_topology(), 3, alive))


def test_member_with_the_only_replica_of_a_group_stays() -> None:
    assert "1 voter of group 1" in str(step(after(new_topology(), Place(1, (3,))), 3, {1, 2}))


def test_emptied_machine_replaces_all_its_processes_and_an_emptied_process_only_itself() -> None:
    first = new_topology().nodes[2]
    topology = after(new_topology(), Join("e" * 40, first.host, 9000, 1, 2, 3, first.machine, 1))
    assert step(topology, 3, {1, 2}) == Remove(3, avoid=(3, 4), together=(4,))
    assert step(topology, 4, {1, 2, 3}, first.machine) == Remove(4, avoid=(4,))
    assert "Node 4 is still connected" in str(step(topology, 3, {1, 2, 4}))

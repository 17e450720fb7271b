"""A process's part of `maxmemory` and `maxclients`."""

from __future__ import annotations

import pytest

from redraft.base.configuration.config import Config
from redraft.node.runtime.clock import SystemClock
from redraft.node.runtime.context import NodeContext
from redraft.topology.records import FORMAT, GroupRecord, NodeRecord, Topology


@pytest.mark.parametrize(
    ("processes", "members", "voters", "hosted", "expected"),
    [
        pytest.param(0, 1, (1, 9, 9, 9), {1}, (1200, 120), id="a single node"),
        pytest.param(4, 1, (1, 1, 9, 9), {1, 2}, (1200, 120), id="the others have not joined"),
        pytest.param(4, 4, (1, 2, 3, 4), {1, 2, 3, 4}, (1200, 30), id="its keys have not moved yet"),
        pytest.param(4, 4, (1, 1, 2, 9), {1, 2}, (800, 30), id="two thirds of the machine's slots"),
        pytest.param(4, 4, (2, 2, 3, 4), set(), (300, 30), id="no slots"),
        pytest.param(2, 4, (1, 2, 3, 4), {1}, (600, 60), id="surplus processes"),
    ],
)
def test_a_process_has_its_part_of_the_machines_limits(
    processes: int, members: int, voters: tuple[int, ...], hosted: set[int], expected: tuple[int, int]
) -> None:
    """Four equal groups have one voter each; node 1 is asked, and node 9 is on another machine."""
    nodes = [
        NodeRecord(k + 1, f"{k}", "a", 1 + k, stored_machine="0", stored_process=k) for k in range(members)
    ]
    groups = tuple(
        GroupRecord(at + 1, ((at * 4096, at * 4096 + 4095),), (voter,)) for at, voter in enumerate(voters)
    )
    topology = Topology(FORMAT, 1, 10, 1, (*nodes, NodeRecord(9, "9", "b", 1)), groups)
    context = NodeContext(Config(processes=processes, maxmemory=1200, maxclients=120), 1, 1, SystemClock())
    context.share.attach(lambda: topology, hosted)
    assert (context.share.maxmemory, context.share.maxclients) == expected

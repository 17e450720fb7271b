"""A node of a large cluster does for a change what the change needs, however many groups there are."""

from __future__ import annotations

import sys
from collections.abc import Callable

from redraft.node.requests.group_gateway import GroupGateway, UnusedGateway
from redraft.node.transport.node_messages import NO_GROUP
from redraft.raft.messages import LeaderClaims
from redraft.server.ports.known_leaders import KnownLeaders
from redraft.topology.group_changes import CreateGroup, DropGroup, ForgetGroup
from redraft.topology.slot_migrations import BeginMigration, MigrationAccepted
from redraft.topology.state import Place
from tests.support.node.big_node import follow, node_of
from tests.support.node.cluster_in_memory import Cluster, Link


def lines_of(run: Callable[[], object]) -> int:
    """Return how many lines of Python something executes."""
    count = 0

    def trace(*_event: object) -> Callable[..., object]:
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)  # type: ignore[arg-type]
    try:
        run()
    finally:
        sys.settrace(before)
    return count


def test_changes_walk_no_list_of_all_groups() -> None:
    """Each takes fewer lines than there are groups: placements, slots, groups, leaders and links."""
    groups = 4000
    node = node_of(200, groups)
    leaders = KnownLeaders(node.api)
    follow(node, Place(99, (7, 8, 9)))
    slot = node.topology.cluster.group(100).slots[0][0]

    def elect() -> None:
        node.on_link_up(50, Link(50))  # type: ignore[arg-type]
        node.on_frame(50, NO_GROUP, LeaderClaims(1, False, ((2050, 1),)))

    steps: list[Callable[[], object]] = [
        lambda: follow(node, Place(100, (7, 8, 9))),
        lambda: follow(node, BeginMigration(((slot, slot),), 100, 3000)),
        lambda: follow(node, MigrationAccepted(node.topology.current.migrations[0].migration_id)),
        lambda: follow(node, CreateGroup((7, 8, 9))),
        lambda: follow(node, DropGroup(groups + 1)),
        lambda: follow(node, ForgetGroup(groups + 1)),
        elect,
        lambda: node.on_link_down(50),
    ]
    for number, step in enumerate(steps):
        assert lines_of(step) + lines_of(leaders.refresh) < groups, f"step {number}"
    assert leaders.group_of_slot[slot] == 3000
    assert leaders.all_groups == tuple(range(1, groups + 1))
    assert leaders.last_leader_id(2050) == 50, "it is remembered when its link is gone"
    node.close()


def test_gateway_of_a_group_elsewhere_gets_its_paths_with_the_first_request() -> None:
    cluster = Cluster(groups=1)
    cluster.elect()
    cluster.change(1, CreateGroup((2, 3)))
    assert cluster.run(20_000, until=lambda: cluster.nodes[1].api.has_leader(2))
    gateway = cluster.nodes[1].gateways[2]
    assert type(gateway) is UnusedGateway
    assert cluster.call(1, [b"DBSIZE"], write=False, group=2) == [b":0\r\n"]
    assert type(cluster.nodes[1].gateways[2]) is GroupGateway


def test_known_leaders_follow_elections_and_moves_like_new_ones() -> None:
    cluster = Cluster(groups=3)
    followed = {number: KnownLeaders(node.api) for number, node in cluster.nodes.items()}
    cluster.elect()
    for command in (Place(1, (3, 2)), CreateGroup((1,)), Place(2, (1,)), Place(1, (1, 3)), DropGroup(4)):
        cluster.change(1, command)
        cluster.run(3000)
        for number, known in followed.items():
            known.refresh()
            new = KnownLeaders(cluster.nodes[number].api)
            assert (known.groups, known.led, known.followed) == (new.groups, new.led, new.followed)
    assert 2 in followed[1].led
    assert 2 not in followed[2].led + followed[2].followed

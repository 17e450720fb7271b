"""A node is removed or drained only into nodes that have room for its replicas."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site() -> Iterator[ServedCluster]:
    """Four nodes have memory for two of the three groups each."""
    with ServedCluster(4, controller=True) as site:
        for key in "abc":
            assert site.client().call("SETRANGE", key, 999_999, "x") == 1_000_000
        limit_memory(site, "2800kb")
        yield site


def hosted_by(site: ServedCluster, node: int) -> int:
    return sum(node in group.voters for group in site.cluster.nodes[1].topology.current.groups)


def limit_memory(site: ServedCluster, size: str) -> None:
    for number in site.fronts:
        site.client(number).call("CONFIG", "SET", "maxmemory", size)
    site.run(1100)


@pytest.mark.parametrize("is_forced", [False, True])
def test_every_node_refuses_a_removal_without_room(site: ServedCluster, is_forced: bool) -> None:
    for number in site.fronts:
        assert "too little memory" in str(site.client(number).call("REDRAFT", "REMOVE-NODE", 4))
    assert hosted_by(site, 4) == 2
    if not is_forced:
        limit_memory(site, "5mb")
    assert site.client().call("REDRAFT", "REMOVE-NODE", 4, *["FORCE"] * is_forced) > 0


@pytest.mark.slow
def test_a_drain_waits_for_room(site: ServedCluster) -> None:
    site.client().call("REDRAFT", "DRAIN-NODE", 4)
    site.run(10_000)
    assert hosted_by(site, 4) == 2
    limit_memory(site, "5mb")
    site.run(10_000)
    assert hosted_by(site, 4) < 2


@pytest.mark.slow
@pytest.mark.parametrize("is_dead", [False, True])
def test_a_replica_that_fits_only_in_parts_is_split_among_the_other_nodes(is_dead: bool) -> None:
    """Nodes 4 and 5 each have memory for two thirds of the one group.  The command may be repeated."""
    settings = {"controller_layout": "adaptive", "controller_groups_max": 9, "controller_off": ("replicas",)}
    with ServedCluster(5, groups=1, controller=True, **settings) as site:
        client = site.client()
        for key in range(100):
            assert client.call("SETRANGE", key, 29_999, "x") == 30_000
        for number in (4, 5):
            site.client(number).call("CONFIG", "SET", "maxmemory", "2200kb")
        if is_dead:
            site.cluster.crash(3)
        site.run(4000)
        for _ in range(2):
            assert client.call("REDRAFT", "REMOVE-NODE", 3) > 0
        assert site.cluster.nodes[1].topology.current.node(3).is_departing
        assert site.cluster.run(60_000, until=lambda: site.cluster.nodes[1].topology.current.was_removed(3))
        assert min(hosted_by(site, 4), hosted_by(site, 5)) > 0
        assert all(len(group.voters) == 3 for group in site.cluster.nodes[1].topology.current.groups)
        assert client.call("DBSIZE") == 100

"""A new cluster and a single node have their leaders without waiting for an election timeout."""

from __future__ import annotations

import pytest

from tests.support.node.cluster_in_memory import Cluster

LONG_TIMEOUT = {"election_timeout_ms": 10_000}
SOON_MS = 200


@pytest.mark.parametrize("size", [1, 2, 3, 5, 7])
def test_new_cluster_is_led_by_the_preferred_leaders_at_once(size: int) -> None:
    """Each group needs one election, and no leadership has to be handed over afterwards."""
    cluster = Cluster(size, groups=4, settings=LONG_TIMEOUT)
    assert cluster.run(SOON_MS, until=lambda: all(map(cluster.leader, range(5))))
    for group in cluster.map.groups:
        assert cluster.leader(group.group_id) == group.voters[0]
        assert cluster.nodes[group.voters[0]].replicas[group.group_id].raft.term == 1


def test_single_node_takes_writes_at_once_after_a_crash() -> None:
    """Nobody else can have led its groups meanwhile."""
    cluster = Cluster(1, settings=LONG_TIMEOUT)
    assert cluster.call(1, [b"INCR", b"n"], write=True, within_ms=SOON_MS) == [b":1\r\n"]
    cluster.crash(1)
    cluster.start(1)
    assert cluster.call(1, [b"INCR", b"n"], write=True, within_ms=SOON_MS) == [b":2\r\n"]

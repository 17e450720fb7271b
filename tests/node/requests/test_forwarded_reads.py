"""The reads that a node forwards to the leaders of several groups wait for each other like other batches."""

from __future__ import annotations

from unittest.mock import patch

from redraft.node.requests.batch_delay import ANSWER_MS_MAX, CLIENTS_MIN
from redraft.node.runtime.health import BACKLOG_ENTRIES_MAX
from redraft.node.transport.node_messages import ForwardRead
from redraft.raft.messages import LAGGING
from redraft.replica.replica import Replica
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest, elected_cluster


def spread_cluster() -> Cluster:
    """Node n leads group n, and has no replica of the next three groups."""
    cluster = Cluster(size=6, groups=6, settings={"thrifty_delay_ms": 0})
    cluster.elect()
    assert cluster.run(20_000, until=lambda: all(cluster.leader(each) == each for each in cluster.nodes))
    cluster.run(200)
    assert cluster.nodes[1].replicas.keys().isdisjoint({2, 3, 4})
    return cluster


def read(cluster: Cluster, node: int, group: int, clients: int, proto: int = 2) -> list[RecordedRequest]:
    """Let each client come in a turn of its own."""
    requests = []
    for _ in range(clients):
        requests.append(cluster.ask(node, [b"DBSIZE"], write=False, group=group, proto=proto))
        cluster.nodes[node].flush()
    return requests


def read_together(cluster: Cluster, node: int, group: int, clients: int) -> list[RecordedRequest]:
    requests = [cluster.ask(node, [b"DBSIZE"], write=False, group=group) for _ in range(clients)]
    cluster.nodes[node].flush()
    return requests


def are_answered(cluster: Cluster, requests: list[RecordedRequest]) -> bool:
    cluster.settle()
    return all(request.replies == [b":0\r\n"] for request in requests)


def forwarded(cluster: Cluster, leader: int) -> list[tuple[int, int]]:
    """Return the commands and the protocol of each message on its way from node 1."""
    queue = cluster.links[1, leader].queue
    return [(each.mark >> 1, 2 + each.mark % 2) for _group, each in queue if isinstance(each, ForwardRead)]


def test_clients_that_come_one_by_one_share_a_message_for_each_group_and_protocol() -> None:
    cluster = spread_cluster()
    assert are_answered(cluster, read_together(cluster, 1, 2, 12))
    requests = read(cluster, 1, 2, 5) + read(cluster, 1, 3, 4) + read(cluster, 1, 3, 3, proto=3)
    cluster.nodes[1].flush()
    assert (forwarded(cluster, 2), forwarded(cluster, 3)) == ([(5, 2)], [(4, 2), (3, 3)])
    assert are_answered(cluster, requests)


def test_a_leader_that_hangs_delays_reads_for_others_briefly() -> None:
    cluster = spread_cluster()
    cluster.paused.add(2)
    read_together(cluster, 1, 2, CLIENTS_MIN)
    held = read(cluster, 1, 4, 1)
    assert not are_answered(cluster, held)
    cluster.now += ANSWER_MS_MAX + 1
    assert are_answered(cluster, held)


def test_two_nodes_that_forward_to_each_other_do_not_wait_for_each_other() -> None:
    """Time stands still."""
    cluster = spread_cluster()
    assert are_answered(
        cluster, read_together(cluster, 1, 4, CLIENTS_MIN) + read_together(cluster, 4, 1, CLIENTS_MIN)
    )


def test_a_leader_that_needs_no_round_does_not_wait_for_its_own_clients() -> None:
    cluster = Cluster(size=2, settings={"replication_factor": 1})
    cluster.elect()
    assert are_answered(cluster, read_together(cluster, 1, 1, 12))
    assert are_answered(cluster, read_together(cluster, 2, 1, 1))


def test_voter_with_a_backlog_forwards_reads_and_says_that_it_lags() -> None:
    cluster = elected_cluster()
    cluster.run(2000)
    follower = next(each for each in cluster.nodes if each != cluster.leader(1))
    node = cluster.nodes[follower]
    with patch.object(Replica, "is_stalled", property(lambda replica: replica is node.replicas[1])):
        for _ in range(BACKLOG_ENTRIES_MAX + 2):
            cluster.call(cluster.leader(1), [b"INCR", b"n"], write=True)
        cluster.run(200)
        assert node.health.flags & LAGGING
        assert cluster.call(follower, [b"EXISTS", b"n"], write=False) == [b":1\r\n"]


def test_voter_that_is_slow_to_apply_a_few_entries_forwards_reads_until_it_has() -> None:
    """During a bulk load, a few large entries can take seconds."""
    cluster = elected_cluster()
    cluster.run(2000)
    follower = next(each for each in cluster.nodes if each != cluster.leader(1))
    node = cluster.nodes[follower]
    own, heartbeat_ms = node.replicas[1], node.context.config.heartbeat_ms

    def read_ms() -> float:
        began_ms = node.context.now_ms()
        assert cluster.call(follower, [b"EXISTS", b"n"], write=False) == [b":1\r\n"]
        return node.context.now_ms() - began_ms

    with patch.object(Replica, "is_stalled", property(lambda replica: replica is own)):
        cluster.call(cluster.leader(1), [b"INCR", b"n"], write=True)
        assert read_ms() < 2 * heartbeat_ms
        assert read_ms() < heartbeat_ms / 2
    cluster.call(follower, [b"INCR", b"n"], write=True)
    cluster.run(200)
    reads = own.applier.reads
    read_ms()
    assert own.applier.reads == reads + 1

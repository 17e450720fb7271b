"""A leader's next entry waits for the nodes that it has just answered, if that pays, and never long."""

from __future__ import annotations

import pytest

from redraft.node.requests.batch_delay import ANSWER_MS_MAX, CLIENTS_MIN, COMMIT_MS_MIN, EXPECTED_MS
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest

COMMIT_MS = 3.0


class Nodes:
    """A leader and a peer, each with a client that sends pipelines."""

    def __init__(self) -> None:
        self.cluster = cluster = Cluster(settings={"thrifty_delay_ms": 0})
        cluster.elect()
        cluster.run(200)
        self.leader = cluster.leader()
        self.peer = min(cluster.nodes.keys() - {self.leader})
        self.raft = cluster.nodes[self.leader].replicas[1].raft

    def send(self, node: int, commands: int = CLIENTS_MIN, value: bytes = b"1") -> RecordedRequest:
        return self.cluster.ask(node, *[[b"SET", b"a", value]] * commands, write=True)

    def commit(self, node: int, commit_ms: float = COMMIT_MS, commands: int = CLIENTS_MIN) -> None:
        """Have a pipeline answered, with disks that take so long."""
        request = self.send(node, commands)
        for is_stuck, duration_ms in ((True, commit_ms), (False, 0.5)):
            for disk in self.cluster.disks.values():
                disk.stuck = is_stuck
            self.cluster.settle()
            self.cluster.now += duration_ms
        assert request.replies is not None

    def is_answered(self, request: RecordedRequest, after_ms: float = 0.0) -> bool:
        self.cluster.now += after_ms
        self.cluster.settle()
        return request.replies is not None


@pytest.mark.parametrize("leader_is_late", [False, True])
def test_batches_of_returning_nodes_share_an_entry(leader_is_late: bool) -> None:
    nodes = Nodes()
    early, late = (nodes.peer, nodes.leader) if leader_is_late else (nodes.leader, nodes.peer)
    nodes.commit(late)
    index = nodes.raft.last_index
    first = nodes.send(early)
    assert not nodes.is_answered(first)
    assert nodes.is_answered(nodes.send(late))
    assert nodes.is_answered(first)
    assert nodes.raft.last_index == index + 1


@pytest.mark.parametrize("commit_ms", [COMMIT_MS, 5 * ANSWER_MS_MAX])
def test_entry_waits_as_long_as_a_commit_takes_within_a_limit(commit_ms: float) -> None:
    nodes = Nodes()
    nodes.commit(nodes.peer, commit_ms)
    request, half_ms = nodes.send(nodes.leader), min(commit_ms, ANSWER_MS_MAX) / 2
    assert not nodes.is_answered(request)
    assert not nodes.is_answered(request, after_ms=half_ms)
    assert nodes.is_answered(request, after_ms=half_ms)


def test_entries_seldom_wait_for_a_node_that_is_always_late() -> None:
    nodes, waits = Nodes(), 0
    for _ in range(32):
        nodes.commit(nodes.peer)
        request = nodes.send(nodes.leader, 1)
        waits += not nodes.is_answered(request)
        assert nodes.is_answered(request, after_ms=COMMIT_MS)
    assert 2 <= waits <= 6


@pytest.mark.parametrize("reason", ["quick commit", "few commands", "long ago", "large entry", "same node"])
def test_entry_does_not_wait_where_little_is_saved(reason: str) -> None:
    nodes = Nodes()
    commit_ms = COMMIT_MS_MIN / 2 if reason == "quick commit" else COMMIT_MS
    nodes.commit(nodes.peer, commit_ms, CLIENTS_MIN - (reason == "few commands"))
    value = bytes(nodes.cluster.config.entry_bytes_max // 2 if reason == "large entry" else 1)
    request = nodes.send(nodes.peer if reason == "same node" else nodes.leader, 1, value)
    assert nodes.is_answered(request, after_ms=EXPECTED_MS if reason == "long ago" else 0.0)

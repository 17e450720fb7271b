"""The flush cycle wakes a node only for what somebody waits for."""

from __future__ import annotations

import pytest

from redraft.base.limits import TICK_MS
from redraft.raft.messages import AppendReply
from tests.support.node.cluster_in_memory import Cluster


def elected(size: int = 3) -> Cluster:
    cluster = Cluster(size=size, groups=1)
    cluster.elect()
    cluster.run(500)
    return cluster


def propose(cluster: Cluster):
    """Let the leader write an entry, which nobody has synced yet."""
    request = cluster.ask(cluster.leader(), [b"SET", b"a", b"1"], write=True)
    cluster.nodes[cluster.leader()].flush()
    return request


@pytest.mark.parametrize(("size", "is_muted"), [(1, False), (3, True)])
def test_leader_hears_of_its_sync_only_if_that_alone_commits(size: int, is_muted: bool) -> None:
    cluster = elected(size)
    request = propose(cluster)
    assert cluster.disks[cluster.leader()].is_muted == is_muted
    cluster.settle()
    assert request.replies == [b"+OK\r\n"]


def test_sync_that_comes_after_the_only_answer_commits_without_a_tick() -> None:
    cluster = elected()
    leader = cluster.leader()
    cluster.crash(min(cluster.nodes.keys() - {leader}))
    cluster.disks[leader].stuck = True
    request = propose(cluster)
    cluster.settle()
    assert request.replies is None
    cluster.disks[leader].stuck = False
    cluster.settle()
    assert request.replies == [b"+OK\r\n"]


def test_leader_without_answers_notices_its_sync_at_the_next_tick() -> None:
    cluster = elected()
    leader = cluster.leader()
    cluster.paused |= cluster.nodes.keys() - {leader}
    propose(cluster)
    cluster.run(TICK_MS)
    replica = cluster.nodes[leader].replicas[1]
    assert replica.synced_index == replica.raft.last_index


def test_answer_to_a_mere_commit_index_waits_for_other_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = elected()
    leader = cluster.leader()
    follower = min(cluster.nodes.keys() - {leader})
    deferred, links = [], cluster.nodes[follower].links

    def defer(peer: int, group: int, message: object) -> None:
        deferred.append(type(message))
        links.send(peer, group, message)

    monkeypatch.setattr(links, "defer", defer)
    propose(cluster)
    cluster.settle()
    assert AppendReply not in deferred
    cluster.run(2 * TICK_MS)
    assert deferred.count(AppendReply) == 1
    cluster.disconnect(leader, follower)
    cluster.connect(leader, follower)
    cluster.settle()
    assert deferred.count(AppendReply) == 1, "a leader sends nothing more until its probe is answered"

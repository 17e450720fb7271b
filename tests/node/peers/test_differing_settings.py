"""Nodes whose timeouts and read modes differ, as they do during a rolling change of settings."""

from dataclasses import replace

from redraft.base.timing import UNKNOWN_TIMING
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.startup.data_directory import DataDirectory
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster

SLOW = {"election_timeout_ms": 6000, "heartbeat_ms": 2000}


def restart(cluster, number, **settings):
    cluster.crash(number)
    usual, cluster.config = cluster.config, cluster.config.changed(**settings)
    cluster.start(number)
    cluster.config = usual


def has_lease(cluster):
    leader = cluster.nodes[cluster.leader()]
    return leader.heartbeat.lease_holds(leader.replicas[1])


def test_slow_leader_sends_heartbeats_as_often_as_its_followers_need_them():
    cluster = Cluster()
    cluster.elect()
    preferred = cluster.map.groups[0].voters[0]
    restart(cluster, preferred, **SLOW)
    assert cluster.run(30_000, until=lambda: cluster.leader() == preferred)
    term = cluster.nodes[preferred].replicas[1].raft.term
    cluster.run(5000)
    assert {node.replicas[1].raft.term for node in cluster.nodes.values()} == {term}
    for other in set(cluster.nodes) - {preferred}:
        cluster.crash(other)
    assert cluster.nodes[preferred].heartbeat.interval_ms == SLOW["heartbeat_ms"]


@checks(raft_rules.LEASE_RESTS_ON_STATED_PROMISES)
def test_lease_needs_a_quorum_of_promises():
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    leader = cluster.leader()
    for remaining, follower in zip((True, False), set(cluster.nodes) - {leader}, strict=True):
        restart(cluster, follower, read_mode="index")
        cluster.run(1000)
        assert (cluster.leader(), has_lease(cluster)) == (leader, remaining)
    assert cluster.config.lease_ms(UNKNOWN_TIMING) == 0


@checks(raft_rules.VOTE_DELAYED_AFTER_RESTART)
def test_shorter_promise_is_saved_only_after_the_longer_has_run_out():
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    restart(cluster, 2, **SLOW)
    assert cluster.memories[2].promise_ms == 6000
    restart(cluster, 2)
    cluster.run(5900)
    assert cluster.memories[2].promise_ms == 6000
    cluster.run(1000)
    assert cluster.memories[2].promise_ms == cluster.config.election_timeout_ms


@checks(raft_rules.VOTE_DELAYED_AFTER_RESTART)
def test_replica_without_a_log_keeps_the_promise_too(monkeypatch):
    monkeypatch.setattr(ReplicaLoader, "has_never_followed", lambda *_: True)
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    restart(cluster, 2)
    blank = cluster.nodes[2].hosted._loader.make_blank(replace(cluster.map.groups[0], group_id=9))
    assert blank.raft.may_vote_from_ms >= cluster.now + cluster.config.election_timeout_ms


def test_promise_outlasts_the_process(tmp_path):
    for saved_ms in (0, 700):
        directory = DataDirectory.open(tmp_path)
        assert directory.promise_ms == saved_ms
        directory.save_promise(700)
        directory.close()

"""A replica with a backlog of committed entries: how it applies them, and what clients are told meanwhile."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest

from redraft.commands.errors import LEADER_LOADING
from redraft.node.requests.prefetcher import JOBS_MAX
from redraft.node.requests.replica_prefetch import AHEAD_JOBS_MAX, SLICE_ENTRIES
from redraft.replica.replica import Replica
from redraft.server.monitoring.checks import Checks
from redraft.simulation.core.memory_log import MemoryLog
from tests.support.node.cluster_in_memory import RecordedRequest
from tests.support.node.slow_stores import Site, SlowStore, fill
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site() -> Iterator[Site]:
    """One node on slow stores."""
    with Site() as made:
        yield made


def log_backlog(site: Site, commands: Sequence[str]) -> list[RecordedRequest]:
    """Commit each command in an entry of its own, none of which is applied or prefetched yet."""
    replica, gateway = site.node.replicas[1], site.node.gateways[1]
    prefetch, gateway.prefetch = gateway.prefetch, None
    replica.disk.stall_bytes, stall_bytes = -1, replica.disk.stall_bytes
    writes = [RecordedRequest(1, [command.encode().split()], write=True) for command in commands]
    for write in writes:
        gateway.submit(write)
        gateway.writes.propose(replica)
    site.cluster.settle()
    assert replica.raft.commit_index - replica.applier.applied_index == len(commands)
    replica.disk.stall_bytes, gateway.prefetch = stall_bytes, prefetch
    site.node.work.wake(gateway)
    return writes


def test_small_entries_are_fetched_together_and_ahead(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The threads get many keys per job and several runs at once, and the log is not read again and again."""
    cluster, keys = site.cluster, fill(site.client(), 4 * SLICE_ENTRIES)
    site.checkpoint()
    writes = log_backlog(site, [f"INCR {key}" for key in keys])
    read, read_slice = [], MemoryLog.slice
    monkeypatch.setattr(MemoryLog, "slice", lambda *args: read.extend(found := read_slice(*args)) or found)
    cluster.stalled, rounds, jobs = True, 0, []
    cluster.settle()
    while cluster.jobs:
        rounds += 1
        jobs.append(len(cluster.jobs))
        cluster.read()
        while cluster.results:
            cluster.results.pop()(None)
        cluster.settle()
    assert [write.replies for write in writes] == [[b":%d\r\n" % (at + 1)] for at in range(len(keys))]
    assert rounds <= len(keys) // SLICE_ENTRIES
    assert JOBS_MAX < max(jobs) < AHEAD_JOBS_MAX + JOBS_MAX
    assert sum(jobs) < len(keys) / 8
    assert len(read) <= 3 * len(keys)
    assert (SlowStore.waits, site.node.prefetcher.fetched, site.node.prefetcher.bytes) == (0, len(keys), 0)


def test_entries_that_depend_on_each_other_never_wait_for_the_disk(site: Site) -> None:
    """The members that SPOP reads follow from its entry's seed, and from the entries before it."""
    client, members = site.client(), [f"{number:0100}" for number in range(2000)]
    assert client.call("SADD", "{b}set", *members) == len(members)
    keys = fill(client, 20)
    site.checkpoint()
    writes = log_backlog(site, [command for key in keys for command in (f"INCR {key}", "SPOP {b}set")])
    site.cluster.settle()
    assert len({write.replies[0] for write in writes}) == len(writes)
    assert SlowStore.waits == 0


def test_entries_near_a_suspect_are_loaded_singly(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A crash while a run is loaded names its first entry, so the next start must find the real one."""
    keys, replica = fill(site.client(), 20), site.node.replicas[1]
    site.checkpoint()
    replica.applier.guard.indexes = [replica.applier.applied_index]
    lengths, preload = set(), Replica.preload_entries
    monkeypatch.setattr(Replica, "preload_entries", lambda *args: lengths.add(len(args[1])) or preload(*args))
    writes = log_backlog(site, [f"INCR {key}" for key in keys])
    site.cluster.settle()
    assert all(write.replies for write in writes)
    assert lengths == {1}


def restart_without_applying(site: ServedCluster, numbers: Sequence[int]) -> list[Replica]:
    """Restart nodes, and return their replicas of group 1, which apply nothing while their writes stall."""
    for number in numbers:
        site.crash(number)
    for number in numbers:
        site.start(number)
    replicas = [site.cluster.nodes[number].replicas[1] for number in numbers]
    for replica in replicas:
        replica.applier.keyspace.engine.write_stalled = True
    site.run(4000)
    return replicas


def readiness(site: ServedCluster, number: int) -> tuple[bool, str, bool, bool]:
    """Return what CLUSTER INFO, INFO, REDRAFT STATUS and /readyz say on a node."""
    client, node = site.client(number), site.cluster.nodes[number]
    checks = Checks(node)
    checks.note_applied_log()
    is_ok = "cluster_state:ok" in client.call("CLUSTER", "INFO")
    return is_ok, client.info("loading"), node.ready, "applying" not in checks.why_cluster_is_not_ready()


@pytest.mark.slow
def test_cluster_is_loading_until_its_leaders_have_applied_their_logs() -> None:
    """Every node says so, and so do the errors of requests that were not executed."""
    with ServedCluster(leader_wait_ms=300) as site:
        assert site.client().call("SET", "b", "1") == "OK"
        replicas = restart_without_applying(site, [1, 2, 3])
        leader = site.cluster.leader(1)
        for number in site.cluster.nodes:
            assert readiness(site, number) == (False, str(int(number == leader)), False, False)
            for words in (["GET", "b"], ["DBSIZE"], ["FLUSHALL"]):
                assert str(site.client(number).call(*words)) == LEADER_LOADING.decode(), words
        assert str(site.client(leader).call("SET", "b", "2")) == LEADER_LOADING.decode()
        assert site.client(leader).call("SET", "a", "2") == "OK"
        for number, replica in enumerate(replicas, 1):
            replica.applier.keyspace.engine.write_stalled = False
            site.cluster.nodes[number].work.stepped(replica)
        site.run(1000)
        for number in site.cluster.nodes:
            assert readiness(site, number) == (True, "0", True, True)
            assert site.client(number).call("GET", "b") == "1"


@pytest.mark.slow
def test_silent_node_no_longer_counts_as_loading(monkeypatch: pytest.MonkeyPatch) -> None:
    """A stopped process keeps its links, and with them its last flags."""
    with ServedCluster() as site:
        assert site.client().call("SET", "b", "1") == "OK"
        restart_without_applying(site, [1, 2, 3])
        leader = site.cluster.leader(1)
        heartbeat = site.cluster.nodes[leader % 3 + 1].heartbeat
        assert heartbeat.loading_nodes() == {leader}
        monkeypatch.setattr(type(heartbeat), "is_silent", lambda _heartbeat, peer: peer == leader)
        assert not heartbeat.loading_nodes()


def test_follower_that_applies_its_log_again_forwards_reads() -> None:
    """However few its entries are.  The cluster isn't loading, since the leader serves."""
    with ServedCluster(leader_wait_ms=300) as site:
        assert site.client().call("SET", "b", "1") == "OK"
        follower = site.cluster.leader(1) % 3 + 1
        restart_without_applying(site, [follower])
        client = site.client(follower)
        assert [client.call("GET", "b"), client.call("INCR", "b"), client.info("loading")] == ["1", 2, "0"]
        assert "cluster_state:ok" in client.call("CLUSTER", "INFO")

"""These failures of etcd are numbered by their issues in etcd-io/etcd.

Each test also runs with mutations that break the rule which prevents the failure (`variants`).
"""

from __future__ import annotations

import pytest

from redraft.node.transport.node_messages import ReadIndexReply
from redraft.raft.messages import Ping, Pong
from tests.rules.known_failures.variants import Variant, also_mutated, expecting
from tests.support.campaign import stride
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.scenarios import (
    bulk_reply,
    deliver,
    in_flight,
    replies_of,
    run_until_converged,
    stable_cluster,
    state,
)


@also_mutated(
    snapshot_index_off_by_one="inconsistent after a crash|neither in the log",
    entries_reapplied_after_restart="inconsistent after a crash|clock",
)
@pytest.mark.slow
def test_etcd_inconsistent_apply_after_crash(variant: Variant) -> None:
    """etcd #13766 (v3.5): After a crash, a member had skipped an entry or applied one twice.

    The applied index was stored separately from the data that it described, and the crash came between the
    two writes. In redraft a snapshot is the only state on disk. It has the index, the keys and the sessions
    as of one log entry, while later entries are applied.
    """
    cluster, leader, second, crashed = stable_cluster(snapshot_log_bytes=8 * 1024, log_tail_bytes=0)
    with expecting(variant):
        for turns in range(0, 100, 5 * stride(3)):
            while cluster.nodes[crashed].snapshots.idle:
                for number in (leader, second, crashed):
                    commands = [[b"INCR", b"n"], [b"APPEND", b"log:%d" % number, b"." * 20]]
                    cluster.ask(number, *commands * 5, write=True)
                cluster.run(40)
            for number in (leader, second, leader, crashed, second):
                cluster.ask(number, [b"INCR", b"n"], write=True)
            passed = iter(range(turns))
            cluster.catch(2000, lambda passed=passed: next(passed, None) is None)
            cluster.crash(crashed)
            cluster.start(crashed)
            run_until_converged(cluster)
            assert state(cluster, crashed) == state(cluster, leader), "inconsistent after a crash"


def paused_leader() -> tuple[Cluster, int, int, int]:
    """Return (cluster, old, new, third): a leader that was paused during a follower's read.

    The replies to its pings have not arrived yet. Meanwhile another node leads and has just acknowledged a
    write. The third node voted for that one; it has the write, but does not know yet that it is committed.
    """
    cluster, old, new, third = stable_cluster()
    cluster.call(old, [b"SET", b"a", b"old"], write=True)
    cluster.run(500)
    first = cluster.ask(third, [b"GET", b"a"], write=False)
    cluster.nodes[third].flush()
    cluster.nodes[old].heartbeat.open_round()
    cluster.nodes[old].flush()
    assert in_flight(cluster, old, third, Ping)
    cluster.paused.add(old)
    cluster.nodes[third].replicas[1].raft.deadline_ms += 60_000  # so that another node leads
    assert cluster.run(5000, until=lambda: cluster.leader() == new)
    assert replies_of(cluster, first) == [bulk_reply(b"old")]
    write = cluster.ask(new, [b"SET", b"a", b"new"], write=True)
    assert cluster.catch(1000, lambda: write.replies is not None)
    replica = cluster.nodes[third].replicas[1]
    assert replica.applier.applied_index < cluster.nodes[new].replicas[1].applier.applied_index
    return cluster, old, new, third


@also_mutated(read_index_id_reused="a stale read")
def test_etcd_stale_read_index_after_a_pause(variant: Variant) -> None:
    """etcd #20418: A paused leader mistook old replies for new ones and served a stale read.

    Its retry had the same id as the request from before the pause. In redraft each request starts a round
    with a new number, and replies to older rounds do not confirm it.
    """
    with expecting(variant):
        cluster, old, new, third = paused_leader()
        read = cluster.ask(old, [b"GET", b"a"], write=False)
        for voter in (third, new):
            deliver(cluster, voter, old, Pong)
            cluster.nodes[old].flush()
        assert read.replies is None, "a stale read"
        cluster.paused.clear()
        assert replies_of(cluster, read) == [bulk_reply(b"new")]


@also_mutated(follower_reuses_read_index_id="a stale read")
def test_etcd_stale_read_index_by_a_delayed_reply_to_a_reused_id(variant: Variant) -> None:
    """etcd #20418: A delayed reply to a request whose ID was reused caused a stale read.

    The reply to the first try arrives after the follower has retried for later reads.
    In redraft each request has a new id, so the reply of the old leader is ignored.
    """
    with expecting(variant):
        cluster, old, _new, third = paused_leader()
        read = cluster.ask(third, [b"GET", b"a"], write=False)
        cluster.nodes[third].flush()
        deliver(cluster, third, old, Pong)
        cluster.nodes[old].flush()
        deliver(cluster, old, third, ReadIndexReply)
        cluster.nodes[third].flush()
        assert read.replies is None, "a stale read"
        cluster.paused.clear()
        assert replies_of(cluster, read) == [bulk_reply(b"new")]

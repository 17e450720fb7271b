"""These failures of TiKV come from the issues of tikv/tikv and from tikv/rfcs.

Each test also runs with mutations that break the rule which prevents the failure (`variants`).
"""

from __future__ import annotations

import pytest

from redraft.raft.messages import TimeoutNow
from tests.rules.known_failures.variants import Variant, also_mutated, expecting
from tests.support.node.scenarios import (
    bulk_reply,
    deliver,
    in_flight,
    replies_of,
    stable_cluster,
    without_applying,
)


@also_mutated(lease_kept_during_transfer="a stale read")
def test_tikv_lease_read_during_a_transfer(variant: Variant) -> None:
    """TiKV #1593: A leader served reads under its lease during a leadership transfer.

    The target of a leadership transfer campaigns at once, whatever the voters promised to the old leader.  So
    a lease that rests on these promises is not valid any more, even if the old leader gives up the transfer.
    In redraft the old leader loses its lease for the rest of the term before it tells the target to campaign.
    """
    cluster, old, target, third = stable_cluster(read_mode="lease")
    cluster.call(old, [b"SET", b"a", b"old"], write=True)
    group = cluster.map.groups[0]
    with expecting(variant):
        cluster.paused.add(target)
        cluster.nodes[old].leader_balance.transfer(group, target)
        cluster.nodes[old].flush()
        assert in_flight(cluster, old, target, TimeoutNow)
        cluster.run(cluster.config.election_timeout_ms - 40)
        cluster.silence(old, third)  # its replies up to now are the basis of the lease
        cluster.paused.clear()
        for _ in range(2):  # The network was slow, not the node, which ignores a TimeoutNow after a pause.
            cluster.now += 1
            cluster.nodes[target].tick()
        deliver(cluster, old, target)
        cluster.silence(old, target)
        assert cluster.run(200, until=lambda: cluster.leader() == target)
        cluster.call(target, [b"SET", b"a", b"new"], write=True, within_ms=100)
        read = cluster.ask(old, [b"GET", b"a"], write=False)
        assert cluster.run(200, until=lambda: cluster.nodes[old].replicas[1].can_propose), (
            "the old leader gives up the transfer"
        )
        cluster.run(100)
        assert read.replies is None, "a stale read"
        for other in (target, third):
            cluster.disconnect(old, other)
            cluster.connect(old, other)
        assert replies_of(cluster, read) == [bulk_reply(b"new")]


@pytest.mark.parametrize("read_mode", ["index", "lease"])
@also_mutated(read_before_apply="a stale read")
def test_tikv_follower_ahead_of_leader_reads(variant: Variant, read_mode: str) -> None:
    """TiKV RFCs: A client read from a follower that was ahead, and then saw an older state at the leader.

    A follower may apply entries before its leader does, so a leader must not reply from whatever state it has
    (tikv/rfcs, consistent replica read). In redraft every read waits until its read index is applied, on the
    leader and with a lease too.
    """
    cluster, leader, follower, _third = stable_cluster(read_mode=read_mode)
    cluster.call(leader, [b"SET", b"a", b"old"], write=True)
    cluster.run(200)
    with expecting(variant):
        with without_applying(cluster, leader):
            assert cluster.call(follower, [b"SET", b"a", b"new"], write=True) == [b"+OK\r\n"]
            assert cluster.call(follower, [b"GET", b"a"], write=False) == bulk_reply(b"new")
            read = cluster.ask(leader, [b"GET", b"a"], write=False)
            cluster.run(200)
            assert read.replies is None, "a stale read"
        assert replies_of(cluster, read) == [bulk_reply(b"new")]

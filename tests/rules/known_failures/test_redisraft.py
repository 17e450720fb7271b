"""Jepsen reported these issues of RedisLabs/redisraft in jepsen.io/analyses/redis-raft-1b3fbf6.

Each test also runs with mutations that break the rule which prevents the failure (`variants`).
"""

from __future__ import annotations

import pytest

from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.configuration import Configuration
from redraft.raft.core import Role
from redraft.raft.entry import EntryKind
from redraft.raft.messages import AppendEntries
from tests.rules import checks, raft_rules, request_rules, storage_rules
from tests.rules.known_failures.variants import Variant, also_mutated, expecting
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.scenarios import (
    bulk_reply,
    deliver,
    others,
    replies_of,
    run_until_converged,
    stable_cluster,
    state,
    without_applying,
)
from tests.support.raft.group import TIMEOUT_MS, Envelope, Group

SMALL_LOG = {"snapshot_log_bytes": 16 * 1024, "log_tail_bytes": 0}


@checks(request_rules.BATCHES_DEDUPLICATED)
@also_mutated(request_batches_not_deduplicated="executed twice")
def test_redisraft_proxy_that_executes_twice(variant: Variant) -> None:
    """RedisRaft #13: With proxying, a single RPUSH was executed repeatedly.

    In redraft a node forwards numbered request batches. The group's state remembers the replies, so a batch
    that is sent again, to any leader, gets the same reply and is not executed again.
    """
    cluster, leader, proxy, third = stable_cluster()
    with expecting(variant):
        increment = cluster.ask(proxy, [b"INCR", b"n"], write=True)
        cluster.nodes[proxy].flush()
        deliver(cluster, proxy, leader, ForwardBatch)
        cluster.nodes[leader].flush()
        deliver(cluster, leader, third, AppendEntries)  # the next leader already has it
        cluster.crash(leader)
        assert replies_of(cluster, increment) == [[b":1\r\n"]]
        cluster.run(2000)
        logged = sum(b"INCR" in entry.data for entry in cluster.disks[proxy].group(1).entries)
        assert logged == 2, "sent to two leaders, and into the log by both"
        assert cluster.call(proxy, [b"GET", b"n"], write=False) == bulk_reply(b"1"), "executed twice"


@also_mutated(
    followers_do_not_apply="all data is lost",
    vote_for_outdated_log="all data is lost|committed entry|was elected",
)
def test_redisraft_all_data_lost_at_failover(variant: Variant) -> None:
    """RedisRaft #14: Every failover lost all keys, because a new leader started with an empty state.

    In redraft every replica applies every committed entry. Only a node with all of them can be elected (Raft
    §5.4.1), and it serves requests after it has applied them.
    """
    with expecting(variant):
        cluster = Cluster()
        cluster.elect()
        cluster.run(2000)
        for round_ in range(3):
            leader = cluster.leader()
            late, third = others(cluster, leader)
            cluster.partition(leader, late)
            cluster.partition(third, late)
            for key in range(5):
                cluster.call(leader, [b"SET", b"%d:%d" % (round_, key), b"v"], write=True)
            cluster.cut.clear()
            cluster.crash(leader)
            raft = cluster.nodes[third].replicas[1].raft
            raft.deadline_ms += 2000  # The node without the keys campaigns first.
            term = raft.term
            cluster.connect(third, late)
            found = cluster.call(late, [b"DBSIZE"], write=False)
            assert found == [b":%d\r\n" % (5 * (round_ + 1))], "all data is lost"
            assert (raft.leader_id, raft.term) == (third, term + 1), "the node without the keys was elected"
            cluster.start(leader)
            run_until_converged(cluster)


@also_mutated(membership_change_in_one_step="both sides of the partition")
def test_redisraft_updates_lost_in_a_membership_change_under_partition(variant: Variant) -> None:
    """RedisRaft #17: A partitioned leader was told to remove a node, and updates were lost.

    In redraft voters change by joint consensus (Raft §6). A leader that has no majority of the old voters
    commits neither the change nor any entry after it, and its uncommitted change is removed from the log
    later.
    """
    minority = {1, 2}

    def same_side(envelope: Envelope) -> bool:
        sender, to, _message = envelope
        return (sender in minority) == (to in minority)

    with expecting(variant):
        group = Group.of(5)
        partitioned = group.elect(1)
        group.advance(100.0)
        agreed = partitioned.commit_index
        partitioned.change((1, 2, 3))
        group.deliver(same_side)
        partitioned.propose(EntryKind.BATCHES, b"by the partitioned leader")
        group.deliver(same_side)
        group.now += 3 * TIMEOUT_MS
        group[4].tick(group.now)
        group.deliver(same_side)
        assert group[4].role is Role.LEADER
        update = group[4].propose(EntryKind.BATCHES, b"update")
        group.deliver(same_side)
        assert group[4].commit_index == update
        assert partitioned.commit_index == agreed, "both sides of the partition commit"
        group.advance(TIMEOUT_MS)
        for raft in group.rafts.values():
            assert raft.configuration == Configuration((1, 2, 3, 4, 5))
            assert raft.commit_index == update
            assert raft.log.slice(update, update + 1, 1)[0].data == b"update"


@also_mutated(read_before_apply="an empty read", read_index_before_noop="an empty read")
def test_redisraft_empty_reads_after_restart(variant: Variant) -> None:
    """RedisRaft #18: Restarted nodes returned empty replies to reads before they had read their log.

    In redraft a read waits until an entry of the leader's term is committed (Raft §8), and until the node
    that serves it has applied as much.
    """
    cluster, *_ = stable_cluster()
    cluster.call(1, [b"SET", b"a", b"value"], write=True)
    with expecting(variant):
        for number in cluster.disks:
            cluster.crash(number)
        for number in cluster.disks:
            cluster.start(number)
        reads = {number: cluster.ask(number, [b"GET", b"a"], write=False) for number in cluster.disks}
        assert cluster.catch(5000, lambda: cluster.leader() != 0)
        leader = cluster.leader()
        slow, other = others(cluster, leader)
        with without_applying(cluster, slow):
            for disk in cluster.disks.values():  # so that no entry of the new term is committed yet
                disk.stuck = True
            cluster.run(200)
            for disk in cluster.disks.values():
                disk.stuck = False
            assert replies_of(cluster, reads[leader], reads[other]) == [bulk_reply(b"value")] * 2, (
                "an empty read"
            )
            cluster.run(200)
            # The node can't answer from its own state, so it has forwarded the read.
            assert reads[slow].replies == bulk_reply(b"value"), "an empty read"


@checks(raft_rules.NO_READ_BEFORE_OWN_COMMIT)
@also_mutated(read_index_before_noop="a stale read")
def test_redisraft_stale_reads_without_a_no_op(variant: Variant) -> None:
    """RedisRaft #19: A new leader served reads without the last entries that its predecessor had committed.

    In redraft a leader first commits an entry of its own term.  Then it knows all committed entries (Raft
    §8), and serves reads.
    """
    cluster, leader, *followers = stable_cluster()
    cluster.call(leader, [b"SET", b"a", b"old"], write=True)
    cluster.run(200)
    with expecting(variant):
        write = cluster.ask(leader, [b"SET", b"a", b"new"], write=True)
        assert cluster.catch(1000, lambda: write.replies is not None)
        committed = cluster.nodes[leader].replicas[1].raft.commit_index
        cluster.crash(leader)
        for number in followers:
            assert cluster.nodes[number].replicas[1].raft.commit_index < committed, (
                "no other node knows that it is committed"
            )
        reads = [cluster.ask(number, [b"GET", b"a"], write=False) for number in followers]
        assert cluster.catch(5000, lambda: cluster.leader() != 0)
        for disk in cluster.disks.values():
            disk.stuck = True
        cluster.run(200)
        for disk in cluster.disks.values():
            disk.stuck = False
        for replies in replies_of(cluster, *reads):
            assert replies == bulk_reply(b"new"), "a stale read"


@also_mutated(unknown_outcome_reported_as_refused="wrongly reported as not executed")
def test_redisraft_error_reply_although_committed(variant: Variant) -> None:
    """RedisRaft #23: Clients got -NOLEADER for writes that the next leader then committed.

    In redraft an error says "not executed" only if no log and no link has seen the request. Otherwise the
    reply is -TIMEOUT: the outcome is unknown.
    """
    cluster, leader, second, third = stable_cluster(request_timeout_ms=1500, leader_wait_ms=1000)
    with expecting(variant):
        write = cluster.ask(leader, [b"INCR", b"n"], write=True)
        cluster.nodes[leader].flush()
        deliver(cluster, leader, second)
        cluster.partition(leader, second)
        cluster.partition(leader, third)
        assert cluster.call(third, [b"GET", b"n"], write=False) == bulk_reply(b"1")
        assert write.replies is None
        ((reply,),) = replies_of(cluster, write)
        assert reply.startswith(b"-TIMEOUT"), "wrongly reported as not executed"
        cluster.heal()
        cluster.run(2000)
        assert cluster.call(leader, [b"GET", b"n"], write=False) == bulk_reply(b"1")


@checks(request_rules.REPLIES_REACH_OWN_CONNECTION)
@also_mutated(
    replies_swapped_between_clients="another client", replies_to_old_incarnation_accepted="another client"
)
def test_redisraft_proxied_replies_crossing_clients(variant: Variant) -> None:
    """RedisRaft #26: After partitions and crashes, a proxy gave clients the replies to other requests.

    In redraft a reply names its request batch (incarnation, sequence), and the batch gives the replies to its
    requests in order. So neither repeated batches nor replies to a previous process are mixed up.
    """
    cluster, leader, proxy, third = stable_cluster()
    with expecting(variant):
        cluster.paused.add(third)  # now nothing is committed without the proxy
        cluster.ask(proxy, [b"INCRBY", b"old", b"1000"], write=True)
        cluster.nodes[proxy].flush()
        deliver(cluster, proxy, leader, ForwardBatch)
        cluster.nodes[leader].flush()
        cluster.crash(proxy)
        cluster.start(proxy)
        later = cluster.ask(proxy, [b"INCRBY", b"new", b"2000"], write=True)
        assert replies_of(cluster, later) == [[b":2000\r\n"]], "another client's reply"
        assert cluster.call(proxy, [b"GET", b"old"], write=False) == bulk_reply(b"1000")
        cluster.paused.clear()

        asked = []
        for number in range(1, 31):
            asked.append(cluster.ask(proxy, [b"INCRBY", b"own:%d" % number, b"%d" % number], write=True))
            if number % 5 == 0:
                cluster.nodes[proxy].flush()
            if number == 10:
                deliver(cluster, proxy, leader)
                cluster.nodes[leader].flush()
            if number == 20:
                cluster.disconnect(proxy, leader)
                cluster.connect(proxy, leader)
        for number, replies in enumerate(replies_of(cluster, *asked), 1):
            assert replies == [b":%d\r\n" % number], "another client's reply"


@checks(storage_rules.SNAPSHOT_BEFORE_COMPACTION)
@also_mutated(log_compacted_before_snapshot_is_durable="starts after the last entry|missing")
@pytest.mark.campaign
def test_redisraft_gap_between_snapshot_and_log_at_restart(variant: Variant) -> None:
    """RedisRaft #43: After a restart, the log of a node started after the end of its snapshot.

    In redraft the log is compacted only after the snapshot is durable, its name included. So snapshot and log
    are complete together, whenever the power fails. (tests/node/snapshots/test_snapshot_scheduler.py
    covers damaged disks.)
    """
    cluster = Cluster(size=1, settings=SMALL_LOG)
    cluster.elect()
    written = 0
    with expecting(variant):
        for turns in range(24):
            node = cluster.nodes[1]
            while node.snapshots.idle:
                cluster.call(1, [b"SET", b"%d" % written, b"v" * 1000], write=True)
                written += 1
            passed = iter(range(turns))
            cluster.catch(2000, lambda passed=passed: next(passed, None) is None)
            cluster.crash(1)
            cluster.start(1)
            cluster.elect()
            assert cluster.call(1, [b"DBSIZE"], write=False) == [b":%d\r\n" % written]


@pytest.mark.slow
@also_mutated(
    snapshot_without_sessions="executed twice",
    append_without_consistency_check="executed twice|histories differ|committed entry",
)
def test_redisraft_duplicate_application_from_dueling_histories(variant: Variant) -> None:
    """RedisRaft #52: After crashes and partitions, lists had duplicates and differed between nodes.

    In redraft the next leader removes entries that were not committed (Raft §5.3), a request batch that was
    in both histories is executed once, and snapshots have the sessions, which are needed for that.
    """
    cluster, first, second, third = stable_cluster(**SMALL_LOG, entry_bytes_max=4096)
    with expecting(variant):
        before = cluster.nodes[first].replicas[1].raft.last_index
        dueling = []
        for letter in (b"a", b"b", b"c"):  # an entry each
            dueling.append(cluster.ask(first, [b"APPEND", b"list", letter * 2000], write=True))
            cluster.nodes[first].flush()
        assert cluster.nodes[first].replicas[1].raft.last_index == before + 3
        cluster.partition(first, second)
        cluster.partition(first, third)
        cluster.call(second, [b"APPEND", b"list", b"d" * 2000], write=True)
        leader, heir = (second, third) if cluster.leader() == second else (third, second)
        cluster.cut.discard(frozenset((first, heir)))
        cluster.connect(first, heir)
        cluster.nodes[leader].leader_balance.transfer(
            cluster.map.groups[0], heir
        )  # who takes the logs for equal at first
        cluster.run(500)
        cluster.heal()
        lengths = [[b":%d\r\n" % length] for length in (4000, 6000, 8000)]
        assert replies_of(cluster, *dueling) == lengths, "histories differ"

        leader = cluster.leader()
        proxy = first if first != leader else second
        lost = cluster.ask(proxy, [b"APPEND", b"list", b"e"], write=True)
        cluster.nodes[proxy].flush()
        deliver(cluster, proxy, leader)
        for other in others(cluster, proxy):
            cluster.partition(proxy, other)
        for key in range(40):
            cluster.call(leader, [b"SET", b"%d" % key, b"v" * 1000], write=True)
        cluster.run(1000)
        for number in others(cluster, proxy):
            assert cluster.disks[number].group(1).first_index > 10, "the entry is in a snapshot only"
            cluster.crash(number)
        for number in set(cluster.disks) - {proxy}:
            cluster.start(number)
        cluster.heal()
        assert replies_of(cluster, lost) == [[b":8001\r\n"]], "executed twice"
        run_until_converged(cluster)
        letters = [letter * 2000 for letter in (b"d", b"a", b"b", b"c")]
        assert cluster.call(proxy, [b"GET", b"list"], write=False) == bulk_reply(b"".join(letters) + b"e")
        assert state(cluster, 1) == state(cluster, 2) == state(cluster, 3), "histories differ"

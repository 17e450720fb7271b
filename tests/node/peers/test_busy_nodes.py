"""A node that is busy with one long operation keeps what it leads; a silent one does not."""

from __future__ import annotations

from functools import partial

import pytest

from redraft.accel.scan import key_slot
from redraft.commands.strings.uploads import encode_uploaded
from redraft.node.peers.sickness import RECOVERY_MS
from redraft.node.transport.node_messages import NO_GROUP
from redraft.raft.messages import AppendEntries, Busy, RequestVote, Support, TimeoutNow, WithdrawSupport
from redraft.replica.apply import BatchResult
from redraft.replica.replica import Replica
from redraft.storage.engine.hash_engine import HashEngine
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster, follower

BUSY_FOR_MS = 10_000
INTERVAL_MS = 100


def settled_cluster() -> Cluster:
    """A cluster whose groups are led where they should be."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(10_000)
    return cluster


def terms(cluster: Cluster) -> dict[int, int]:
    """The newest term of each group."""
    return {
        group: max(node.replicas[group].raft.term for node in cluster.nodes.values())
        for group in cluster.nodes[1].replicas
    }


def keep_busy(cluster: Cluster, *numbers: int) -> None:
    """Let these nodes do nothing for a while, but for what their keepalive threads send."""
    cluster.paused.update(numbers)
    for _ in range(BUSY_FOR_MS // INTERVAL_MS):
        for number in numbers:
            message = Busy(cluster.nodes[number].liveness.claims_version)
            for peer, node in cluster.nodes.items():
                if peer not in cluster.paused:
                    node.on_frame(number, NO_GROUP, message)
        cluster.run(INTERVAL_MS)
    cluster.paused.difference_update(numbers)


@checks(raft_rules.BUSY_LEADER_KEEPS_GROUPS)
@checks(raft_rules.UNRELATED_TIMEOUTS_KEEP_RUNNING)
def test_busy_leader_keeps_its_groups() -> None:
    """Requests that wait for it are answered when it is done, however long that takes."""
    cluster = settled_cluster()
    leader = cluster.leader()
    before = terms(cluster)
    other = next(number for number in cluster.nodes if number != leader)
    asked = cluster.ask(other, [b"SET", b"a", b"1"], write=True)
    assert cluster.config.request_timeout_ms < BUSY_FOR_MS
    keep_busy(cluster, leader)
    assert cluster.run(2000, until=lambda: asked.replies is not None)
    assert asked.replies == [b"+OK\r\n"]
    cluster.run(3000)
    assert terms(cluster) == before


@checks(raft_rules.UNRELATED_TIMEOUTS_KEEP_RUNNING)
@pytest.mark.parametrize("is_patient", [False, True])
def test_busy_node_delays_no_timeout_of_requests_that_do_not_need_it(is_patient: bool) -> None:
    """The group has lost its quorum.  Who waits for a lock or a migration may need any node."""
    cluster = Cluster(size=4)
    cluster.elect()
    cluster.run(2000)
    node, voters = cluster.nodes[1], cluster.nodes[1].gateways[1].group.voters
    assert voters == (1, 2, 3)
    cluster.paused.update((2, 3, 4))
    asked = cluster.ask(1, [b"SET", b"a", b"1"], write=True)
    for _ in range(BUSY_FOR_MS // INTERVAL_MS):
        if is_patient:
            node.api.request_clock_ms()
        node.on_frame(4, NO_GROUP, Busy(cluster.nodes[4].liveness.claims_version))
        cluster.run(INTERVAL_MS)
    assert (asked.replies is None) == is_patient


def test_claims_that_change_within_a_turn_are_written_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keepalives have their version from then on, and a long read may come before the turn ends."""
    cluster = settled_cluster()
    node, other = cluster.nodes[cluster.leader()], follower(cluster)
    written: list[int] = []
    monkeypatch.setattr(node.links.by_peer[other], "flush", lambda: written.append(other))
    node.on_frame(other, NO_GROUP, Support([]))
    assert not written
    node.liveness.lead(99, 1)
    node.on_frame(other, NO_GROUP, Support([]))
    assert written


@checks(raft_rules.KEEPALIVE_COVERS_CLAIMED_GROUPS)
def test_new_leader_that_is_busy_at_once_keeps_its_groups() -> None:
    """It may continue with the entry that kept its predecessor busy, before it has ticked."""
    cluster = settled_cluster()
    told: dict[int, int] = {}
    for number, node in cluster.nodes.items():
        node.heartbeat.on_claims = partial(told.__setitem__, number)
    before = cluster.leader()
    cluster.paused.add(before)
    assert cluster.run(2000, until=lambda: cluster.leader() not in (0, before))
    leader = cluster.nodes[cluster.leader()]
    assert told[leader.context.node_id] == leader.liveness.claims_version


def test_leader_waits_for_busy_followers() -> None:
    """Both followers apply one long entry, and answer no heartbeat meanwhile."""
    cluster = settled_cluster()
    leader = cluster.leader()
    before = terms(cluster)
    keep_busy(cluster, *(number for number in cluster.nodes if number != leader))
    cluster.run(3000)
    assert terms(cluster) == before


@pytest.mark.slow
@checks(raft_rules.BUSY_VOTER_COUNTS_FOR_NEW_LEADER)
@pytest.mark.parametrize("has_withdrawn", [False, True])
def test_new_leader_waits_for_busy_followers_that_have_not_confirmed_it(
    has_withdrawn: bool,
) -> None:
    """But not for those that have turned away from it."""
    cluster = settled_cluster()
    old = cluster.leader()
    new, third = (number for number in cluster.nodes if number != old)
    node = cluster.nodes[new]
    cluster.nodes[old].leader_balance.transfer(node.replicas[1].group, new)
    assert cluster.catch(1000, lambda: node.leaders.leads(1))
    assert not any(node.liveness.peer(peer).supporters.get(1) for peer in (old, third))
    if has_withdrawn:
        claim = ((1, node.replicas[1].raft.term),)
        for peer in (old, third):
            node.on_frame(peer, NO_GROUP, Support(claim))
            node.on_frame(peer, NO_GROUP, WithdrawSupport(claim))
    keep_busy(cluster, old, third)
    assert node.leaders.leads(1) != has_withdrawn


@checks(raft_rules.BUSY_LEADER_KEEPS_GROUPS)
def test_request_that_arrives_at_the_end_of_a_pause_times_out_as_usual() -> None:
    """The node takes it before the tick that notices the pause."""
    cluster = settled_cluster()
    number = follower(cluster)
    keep_busy(cluster, number)
    for other in cluster.nodes.keys() - {number}:
        cluster.crash(other)
    read = cluster.ask(number, [b"GET", b"a"], write=False)
    wait_ms = cluster.nodes[number].context.config.leader_wait_ms
    assert wait_ms < BUSY_FOR_MS / 2
    assert cluster.run(wait_ms + 1000, until=lambda: read.replies is not None)
    assert read.replies[0].startswith(b"-CLUSTERDOWN")


def test_silent_leader_is_replaced() -> None:
    """It hangs or was stopped: nobody says that it is alive."""
    cluster = settled_cluster()
    leader = cluster.leader()
    cluster.paused.add(leader)
    assert cluster.run(2000, until=lambda: cluster.leader() not in (0, leader))


@checks(raft_rules.BUSY_LEADER_KEEPS_GROUPS)
def test_leader_that_pauses_again_and_again_without_contact_steps_down() -> None:
    """The end of a pause counts as contact once; otherwise it would believe for ever that it leads."""
    cluster = settled_cluster()
    leader = cluster.leader()
    for number in cluster.nodes:
        if number != leader:
            cluster.silence(leader, number)
    for _ in range(10):
        cluster.now += 200  # no tick meanwhile
        cluster.run(20)
    assert not cluster.nodes[leader].leaders.leads(1)


@checks(raft_rules.PEERS_HEARD_AFTER_PAUSE)
def test_leader_that_pauses_again_before_its_turn_ends_keeps_its_groups() -> None:
    """A slow lease read runs before the turn's messages are sent."""
    cluster = settled_cluster()
    leader = cluster.leader()
    node = cluster.nodes[leader]
    keep_busy(cluster, leader)
    node.tick()
    keep_busy(cluster, leader)
    for peer in set(cluster.nodes) - {leader}:
        unread = cluster.links[peer, leader].queue
        while unread:
            node.on_frame(peer, *unread.popleft())
    node.tick()
    assert node.leaders.leads(1)


@checks(raft_rules.PEERS_HEARD_AFTER_PAUSE)
def test_withdrawn_support_does_not_let_another_pause_count_as_contact() -> None:
    cluster = settled_cluster()
    leader = cluster.leader()
    node, others = cluster.nodes[leader], set(cluster.nodes) - {leader}
    withdrawal = WithdrawSupport(((1, node.replicas[1].raft.term),))
    for number in others:
        cluster.silence(leader, number)
    cluster.now += 200
    cluster.run(20)
    assert node.leaders.leads(1)
    cluster.now += 3000
    for number in others:
        node.on_frame(number, NO_GROUP, withdrawal)
    cluster.run(20)
    assert not node.leaders.leads(1)


@checks(raft_rules.PEERS_HEARD_AFTER_PAUSE)
def test_leader_grants_no_vote_that_waited_for_the_end_of_its_pause() -> None:
    """It reads the request before it has heard from its quorum again."""
    cluster = settled_cluster()
    leader = cluster.leader()
    raft, other = cluster.nodes[leader].replicas[1].raft, follower(cluster)
    cluster.now += 3000
    raft.step(other, RequestVote(raft.term + 1, True, raft.last_index, raft.term, False), cluster.now)
    output = raft.take_output()
    assert output is not None
    assert [type(message) for _peer, message in output.messages] == [AppendEntries]


@checks(raft_rules.PEERS_HEARD_AFTER_PAUSE)
@pytest.mark.parametrize("ticks_first", [False, True])
def test_transfer_that_waited_for_a_busy_node_is_void(ticks_first: bool) -> None:
    """The leader gave it up long ago; an election would only take the group away from it."""
    cluster = settled_cluster()
    leader = cluster.leader()
    before = terms(cluster)
    other = next(number for number in cluster.nodes if number != leader)
    cluster.now += 1000
    if ticks_first:
        cluster.nodes[other].tick()
    cluster.nodes[other].on_frame(leader, 1, TimeoutNow(before[1]))
    cluster.run(1000)
    assert terms(cluster) == before


@pytest.mark.slow
@checks(raft_rules.TRANSFER_ONLY_TO_READY_NODE)
def test_restarted_node_leads_once_it_has_applied(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its log is whole again long before its state: as a leader it would let all clients wait."""
    stalled: set[HashEngine] = set()
    monkeypatch.setattr(HashEngine, "write_stalled", property(stalled.__contains__))
    cluster = settled_cluster()
    first = cluster.leader()
    cluster.crash(first)
    cluster.run(10_000)  # the winner of the election may hand over to the next preferred leader
    cluster.call(cluster.leader(), [b"SET", b"a", b"1"], write=True)
    term = cluster.nodes[cluster.leader()].replicas[1].raft.term
    engine = cluster.start(first).replicas[1].applier.keyspace.engine
    assert isinstance(engine, HashEngine)
    stalled.add(engine)
    cluster.run(20_000)
    assert cluster.nodes[cluster.leader()].replicas[1].raft.term == term
    stopping = cluster.leader()
    assert cluster.run(1000, until=cluster.nodes[stopping].hand_over)
    assert cluster.leader() not in (stopping, first)
    stalled.clear()
    assert cluster.run(RECOVERY_MS + 10_000, until=lambda: cluster.leader() == first)


@checks(raft_rules.TRANSFER_ONLY_TO_READY_NODE)
@pytest.mark.campaign
def test_node_that_loses_its_group_again_and_again_is_offered_it_less_often() -> None:
    """Each change of leader stops the clients; who fails at once will not do better five seconds later."""
    cluster = settled_cluster()
    first = cluster.leader()
    changes, end = 0, cluster.now + 300_000
    while cluster.run(end - cluster.now, until=lambda: cluster.leader() == first):
        changes += 1
        cluster.paused.add(first)
        cluster.run(3000)
        cluster.paused.discard(first)
    assert 4 <= changes <= 20


@pytest.mark.parametrize(
    "slow",
    [
        [b"SUNIONSTORE", b"b" * 1100, b"c"],
        encode_uploaded(key_slot(b"b" * 1100), [], [b"APPEND", b"b" * 1100, b"its value was uploaded"]),
        [b"SUNIONSTORE", b"b" * 5000, b"c"],
    ],
    ids=["SUNIONSTORE", "UPLOADED", "long words"],
)
def test_slow_entry_is_announced_behind_a_fast_one(
    monkeypatch: pytest.MonkeyPatch, slow: list[bytes]
) -> None:
    """Both are applied in one slice: the followers must not wait for the leader to finish it."""
    cluster = Cluster(settings={"entry_bytes_max": 4096})
    cluster.elect()
    cluster.run(3000)
    leader = cluster.leader()
    cluster.paused.update(number for number in cluster.nodes if number != leader)
    cluster.ask(leader, [b"SET", b"a", b"1"], write=True)
    cluster.run(5)
    asked = cluster.ask(leader, slow, write=True)
    cluster.run(5)
    replica = cluster.nodes[leader].replicas[1]
    assert replica.raft.last_index - replica.raft.commit_index == 2
    told: list[int] = []
    apply = Replica.apply

    def observed(of: Replica, bytes_max: int) -> list[BatchResult]:
        if of is replica:
            told.extend(progress.sent_commit for progress in of.raft.progress.values())
        return apply(of, bytes_max)

    monkeypatch.setattr(Replica, "apply", observed)
    cluster.paused = {leader}
    cluster.settle()
    for (sender, receiver), link in cluster.links.items():  # both acknowledgements arrive in one turn
        while receiver == leader and link.queue:
            cluster.nodes[leader].on_frame(sender, *link.queue.popleft())
    cluster.paused.clear()
    assert cluster.run(2000, until=lambda: asked.replies is not None)
    assert told[:2] == [replica.applier.applied_index] * 2


def test_follower_that_ends_a_pause_grants_no_vote_before_it_has_read_its_pings() -> None:
    cluster = Cluster()
    cluster.elect()
    cluster.run(500)
    voter, candidate = (number for number in cluster.nodes if number != cluster.leader())
    raft = cluster.nodes[voter].replicas[1].raft
    term = raft.term
    cluster.now += 1000
    cluster.nodes[voter].on_frame(candidate, 1, RequestVote(term + 1, False, raft.last_index, term, False))
    assert raft.term == term

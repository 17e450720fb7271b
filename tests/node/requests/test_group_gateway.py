"""A gateway through changes of leader, restarts and lost answers: no stale reads, no stuck requests."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Sequence

import pytest

from redraft.commands.context import Context
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.flush_cycle import NextFlush
from redraft.node.requests.batch_delay import RETURN_MS_MAX
from redraft.node.transport.node_messages import ForwardBatch, ForwardRead, Published, ReadIndexReply
from redraft.raft.messages import Pong
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.state import execute
from tests.rules import checks, cluster_rules, raft_rules, request_rules, storage_rules
from tests.support.node.cluster_in_memory import Cluster


def others(cluster: Cluster, number: int, group: int = 1) -> list[int]:
    """The other voters of a group."""
    return [voter for voter in cluster.map.groups[group - 1].voters if voter != number]


def deliver(cluster: Cluster, sender: int, receiver: int) -> None:
    """Deliver all messages under way in one direction."""
    queue = cluster.links[sender, receiver].queue
    while queue:
        cluster.nodes[receiver].on_frame(sender, *queue.popleft())


@checks(raft_rules.READ_NEEDS_FRESH_ROUND)
def test_gateway_ignores_answers_to_reads_of_an_earlier_process() -> None:
    """A node without a replica restarts with a read under way: its first read gets its own answer."""
    cluster = Cluster(size=4)
    cluster.elect()
    for key in (b"a", b"b"):
        cluster.call(4, [b"SET", key, key], write=True)
    leader = cluster.leader()
    cluster.ask(4, [b"GET", b"a"], write=False)
    cluster.nodes[4].flush()
    deliver(cluster, 4, leader)
    cluster.paused.update(others(cluster, leader))  # so that no round is confirmed
    cluster.nodes[leader].flush()
    cluster.crash(4)
    cluster.start(4)
    assert cluster.run(60, until=lambda: cluster.nodes[4].leaders.leader_of(1) == leader)
    read = cluster.ask(4, [b"GET", b"b"], write=False)
    cluster.run(60)
    cluster.paused.clear()
    assert cluster.run(5000, until=lambda: read.replies is not None)
    assert read.replies == [b"$1\r\nb\r\n"]


@checks(raft_rules.READ_NEEDS_FRESH_ROUND)
def test_gateway_confirms_no_read_by_an_older_round() -> None:
    """Each batch of reads has a round of its own: an answer to an older one proves nothing (thesis §6.4)."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    node = cluster.nodes[leader]
    cluster.call(leader, [b"GET", b"a"], write=False)
    session = node.liveness.peer(others(cluster, leader)[0])
    read = cluster.ask(leader, [b"GET", b"a"], write=False)
    node.flush()
    for other in others(cluster, leader):
        node.on_frame(other, 0, Pong(session.acked_round, session.sent_version, 0, 0))
    node.flush()
    assert read.replies is None
    assert cluster.run(100, until=lambda: read.replies is not None)


def test_gateway_asks_again_after_a_refused_read_index() -> None:
    """Reads that a peer forwarded to a former leader are treated like the node's own."""
    cluster = Cluster(size=4)
    cluster.elect()
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    read = cluster.ask(4, [b"GET", b"a"], write=False)
    cluster.nodes[4].flush()
    group, message = cluster.links[4, leader].queue.pop()
    assert isinstance(message, ForwardRead)
    node = cluster.nodes[follower]
    node.on_frame(4, group, message)
    node.flush()
    asking = cluster.links[follower, leader].queue.pop()[1]
    node.on_frame(leader, group, ReadIndexReply(asking.request_id, False, 0, 0))
    assert cluster.run(200, until=lambda: read.replies is not None)
    assert read.replies == [b"$-1\r\n"]


def test_gateway_accepts_a_late_read_index() -> None:
    """A follower far away does not ask again so soon that every answer comes for an older request."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(200)
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    node = cluster.nodes[follower]
    read = cluster.ask(follower, [b"GET", b"a"], write=False)
    node.flush()
    asking = cluster.links[follower, leader].queue.pop()[1]
    for _ in range(20):  # 400 ms
        cluster.now += 20
        node.tick()
        node.flush()
    node.on_frame(leader, 1, ReadIndexReply(asking.request_id, True, 1, 0))
    node.flush()
    assert read.replies == [b"$-1\r\n"]


@checks(request_rules.BATCHES_IMMUTABLE)
def test_gateway_sends_a_batch_again_with_the_same_bytes() -> None:
    """What came after it was first sent goes in another batch: the group may have applied the first one."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    writes = [cluster.ask(follower, [b"INCR", b"n"], write=True)]
    cluster.nodes[follower].flush()
    first = forwarded(cluster, follower, leader)
    writes.append(cluster.ask(follower, [b"INCR", b"n"], write=True))
    cluster.disconnect(follower, leader)
    cluster.connect(follower, leader)
    cluster.settle(until=lambda: bool(forwarded(cluster, follower, leader)))
    assert forwarded(cluster, follower, leader)[0] == first[0]
    assert cluster.run(5000, until=lambda: all(write.replies for write in writes))
    assert [write.replies for write in writes] == [[b":1\r\n"], [b":2\r\n"]]


def forwarded(cluster: Cluster, sender: int, receiver: int) -> list[bytes]:
    """Return the request batches that are under way in one direction."""
    queue = cluster.links[sender, receiver].queue
    return [message.batch for _group, message in queue if isinstance(message, ForwardBatch)]


def test_gateway_proposes_forwarded_batches_after_a_failed_transfer() -> None:
    """Batches that waited when a transfer began are proposed once it is given up."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    node = cluster.nodes[leader]
    target, other = others(cluster, leader)
    write = cluster.ask(other, [b"INCR", b"n"], write=True)
    cluster.nodes[other].flush()
    deliver(cluster, other, leader)
    cluster.paused.add(target)
    node.leader_balance.transfer(cluster.map.groups[0], target)
    assert cluster.run(2000, until=lambda: write.replies is not None)
    assert write.replies == [b":1\r\n"]


@checks(raft_rules.TRANSFER_ENDS_LEASE)
def test_lease_ends_when_a_transfer_begins() -> None:
    """The target's election ignores the promises behind a lease, so the term has no lease any more."""
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    leader = cluster.leader()
    node, group = cluster.nodes[leader], cluster.map.groups[0]
    cluster.run(200)
    assert node.heartbeat.lease_holds(node.replicas[1])
    target = others(cluster, leader)[0]
    cluster.paused.add(target)
    node.leader_balance.transfer(group, target)
    assert cluster.run(1000, until=lambda: node.replicas[1].can_propose)
    assert not node.heartbeat.lease_holds(node.replicas[1])
    cluster.paused.clear()


def test_gateway_expires_keys_after_its_expiry_entry_was_lost() -> None:
    """When the node leads again it does not wait for an EXPIRE entry that was cut from the log."""
    cluster = Cluster(settings={"entry_bytes_max": 4096})
    leader = cluster.map.groups[0].voters[0]  # who will lead again
    assert cluster.run(20_000, until=lambda: cluster.leader() == leader)
    cluster.call(1, [b"SET", b"a", b"1", b"PX", b"100"], write=True)
    for other in others(cluster, leader):
        cluster.partition(leader, other)
    for number in range(10):
        cluster.ask(leader, [b"SET", b"big", b"%d" % number + b"x" * 4096], write=True)
        cluster.nodes[leader].flush()
    cluster.run(8000)
    cluster.heal()
    assert cluster.run(20_000, until=lambda: cluster.leader() == leader)
    cluster.call(leader, [b"SET", b"b", b"1", b"PX", b"50"], write=True)
    cluster.run(200)
    assert cluster.call(leader, [b"GET", b"b"], write=False) == [b"$-1\r\n"]


def test_gateway_survives_a_read_that_timed_out_before_apply() -> None:
    """A follower gets its read index but no entries: the read fails in time, later ones work."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    follower, other = others(cluster, leader)
    node = cluster.nodes[follower]
    read = cluster.ask(follower, [b"GET", b"a"], write=False)
    node.flush()
    asking = cluster.links[follower, leader].queue.pop()[1]
    ahead = node.replicas[1].applier.applied_index + 1
    node.on_frame(leader, 1, ReadIndexReply(asking.request_id, True, ahead, 0))
    cluster.partition(follower, leader)
    cluster.partition(follower, other)
    cluster.run(5000)
    assert read.replies is not None
    assert read.replies[0].startswith(b"-CLUSTERDOWN")
    cluster.call(leader, [b"SET", b"a", b"1"], write=True)
    cluster.heal()
    cluster.run(3000)
    assert cluster.call(follower, [b"GET", b"a"], write=False) == [b"$1\r\n1\r\n"]


@checks(storage_rules.BUG_FAILS_ONLY_ITS_COMMAND)
def test_bug_in_a_command_is_logged_and_the_node_continues(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A handler raises an exception: -ERR on every replica, a line in the log, no crash, no leak."""

    def broken(_ctx: Context, _args: list[bytes]) -> bytes:
        raise ZeroDivisionError

    number = COMMAND_IDS[b"pfmerge"]  # has no version in C
    command = dataclasses.replace(execute._PLAIN[number], handler=broken)
    monkeypatch.setitem(execute._PLAIN, number, command)
    cluster = Cluster()
    cluster.elect()
    with caplog.at_level(logging.ERROR, "redraft.replica"):
        replies = cluster.call(1, [b"PFMERGE", b"a"], [b"SET", b"b", b"2"], write=True)
        cluster.run(200)
    assert replies[0].startswith(b"-ERR")
    assert replies[1] == b"+OK\r\n"
    told = [record for record in caplog.records if record.name == "redraft.replica"]
    assert len(told) == 3, "each replica tells of it once"
    assert all(not node.replicas[1].applier._context.bugs for node in cluster.nodes.values())


def test_large_replies_of_an_idle_node_are_acknowledged() -> None:
    """Every replica keeps replies until the origin's next batch: large ones only for a short time."""
    cluster = Cluster()
    cluster.elect()
    large = b"x" * 100_000
    for number in cluster.nodes:
        cluster.call(number, [b"SET", b"a", large], [b"GET", b"a"], write=True)
    cluster.run(300)
    for node in cluster.nodes.values():
        sessions = node.replicas[1].applier.sessions._by_origin.values()
        assert len(sessions) == 3
        assert all(not any(session.replies.values()) for session in sessions)
        assert node.requests.drained


def test_forwarded_replies_fit_into_a_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replies that do not fit become errors; each command has its reply, and no node stops."""
    monkeypatch.setattr("redraft.node.requests.peer_replies.FORWARDED_REPLY_BYTES_MAX", 2500)
    cluster = Cluster(size=5)
    cluster.elect()
    stranger = next(number for number, node in cluster.nodes.items() if 1 not in node.replicas)
    cluster.call(stranger, [b"SET", b"a", b"x" * 1000], write=True)
    replies = cluster.call(stranger, *[[b"GET", b"a"]] * 3, write=False)
    assert [reply[:4] for reply in replies] == [b"$100", b"$100", b"-ERR"]


@checks(raft_rules.NO_VOTE_DURING_LEASE)
def test_lease_outlives_the_link_on_which_it_was_promised() -> None:
    """A follower that loses the link to its leader keeps the promise in its last answer."""
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    cluster.run(3000)
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    node = cluster.nodes[follower]
    raft = node.replicas[1].raft
    assert cluster.run(5000, until=lambda: cluster.now - raft.heard_ms > 500), "pings alone keep it quiet"
    cluster.partition(leader, follower)
    cluster.run(200)
    assert cluster.nodes[leader].heartbeat.lease_holds(cluster.nodes[leader].replicas[1])
    assert raft.is_sticky(node.context.now_ms())


@checks(request_rules.NOT_EXECUTED_IS_CERTAIN)
def test_batch_that_another_leader_may_get_is_not_reported_as_refused() -> None:
    """A node with a full disk begins to lead while the former leader may still get its batch: no -MISCONF."""
    cluster = Cluster()
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.run(2000)
    write = cluster.ask(2, [b"INCR", b"n"], write=True)
    cluster.nodes[2].flush()
    cluster.paused.add(1)
    cluster.disks[2].full = True
    cluster.nodes[3].replicas[1].raft.deadline_ms += 60_000
    assert cluster.run(5000, until=lambda: cluster.leader() == 2)
    assert cluster.run(5000, until=lambda: cluster.leader() == 3)
    assert cluster.run(5000, until=lambda: write.replies is not None)

    slow = cluster.links[2, 1].queue
    held = list(slow)
    slow.clear()
    cluster.paused = {2}
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    slow.extend(held)
    cluster.run(200)
    assert cluster.call(1, [b"GET", b"n"], write=False) == [b"$1\r\n1\r\n"]
    assert write.replies == [b":1\r\n"]


@checks(raft_rules.LEASE_CLOCK_COUNTS_SUSPENSION)
def test_lease_is_checked_when_the_read_comes() -> None:
    """A suspended process continues with a read in its socket: as of its last tick the lease would hold."""
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.call(1, [b"SET", b"a", b"old"], write=True)
    cluster.run(200)
    node = cluster.nodes[1]
    assert node.heartbeat.lease_holds(node.replicas[1])
    cluster.paused.add(1)
    assert cluster.run(5000, until=lambda: cluster.leader() not in (0, 1))
    assert cluster.call(cluster.leader(), [b"SET", b"a", b"new"], write=True) == [b"+OK\r\n"]
    read = cluster.ask(1, [b"GET", b"a"], write=False)
    node.flush()
    assert read.replies is None
    cluster.paused.clear()
    assert cluster.run(5000, until=lambda: read.replies is not None)
    assert read.replies == [b"$3\r\nnew\r\n"]


@checks(raft_rules.VOTE_DELAYED_AFTER_RESTART)
def test_lease_outlives_a_restart_of_the_follower_that_promised_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has forgotten what it promised, so it votes for nobody until the promise is over."""
    cluster = Cluster(settings={"read_mode": "lease"})
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.run(2000)
    monkeypatch.setattr(LeaderBalance, "transfer", lambda *_: None)  # The leader must stay.
    cluster.silence(1, 3)
    cluster.run(3 * cluster.config.election_timeout_ms)
    assert cluster.nodes[1].heartbeat.lease_holds(cluster.nodes[1].replicas[1]), (
        "node 2 keeps node 3 from being elected"
    )
    cluster.silence(1, 2)
    for pair in ((1, 2), (2, 1)):
        del cluster.links[pair]  # nobody tells the leader that the link is gone
    cluster.cut.add(frozenset((1, 2)))
    cluster.crash(2)
    cluster.start(2)
    cluster.nodes[3].replicas[1].raft.deadline_ms = cluster.now  # it campaigns at once

    def other_leads() -> bool:
        return cluster.nodes[2].leaders.leads(1) or cluster.nodes[3].leaders.leads(1)

    assert not cluster.run(
        2 * cluster.config.election_timeout_ms,
        until=lambda: other_leads() and cluster.nodes[1].heartbeat.lease_holds(cluster.nodes[1].replicas[1]),
    )
    assert cluster.run(5000, until=other_leads)


class Attentive:
    """A front end that keeps what groups refused."""

    waiting = over_memory = False

    def __init__(self) -> None:
        self.taken: list[tuple[Request, list[bytes]]] = []

    def refused(self, request: Request, replies: list[bytes]) -> None:
        self.taken.append((request, replies))

    def map_changed(self) -> None:
        """Do nothing: it has no map."""

    def published(self, message: Published) -> None:
        """Do nothing: it has no subscribers."""


def test_node_is_not_drained_while_the_front_end_has_refused_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """While refused commands wait for their slots, requests are unanswered although no gateway has any."""
    cluster = Cluster()
    cluster.elect()
    side = cluster.nodes[1].api.clients = Attentive()
    assert cluster.nodes[1].requests.drained
    monkeypatch.setattr(side, "waiting", True)
    assert not cluster.nodes[1].requests.drained


def refuse_from(monkeypatch: pytest.MonkeyPatch, key: bytes) -> None:
    """Let every replica refuse commands with that key, and all later ones in the same batch."""
    carry_out = execute.execute_batch

    def guarded(ctx: Context, data: bytes, marks: Sequence[tuple[int, int]]) -> list[bytes]:
        replies = carry_out(ctx, data, marks)
        served = data.partition(key)[0].count(b"*") - 1 if key in data else len(replies)
        return replies[:served] + [REFUSED] * (len(replies) - served)

    monkeypatch.setattr("redraft.replica.apply.execute_batch", guarded)


@checks(cluster_rules.REDIRECT_ONLY_AFTER_REJECTION)
@pytest.mark.parametrize("write", [True, False])
def test_refused_requests_go_back_to_the_front_end(monkeypatch: pytest.MonkeyPatch, write: bool) -> None:
    """On the leader, a follower and a node without a replica; other reads are answered."""
    refuse_from(monkeypatch, b"moved")
    cluster = Cluster(size=4)
    cluster.elect()
    for number, node in cluster.nodes.items():
        side = node.api.clients = Attentive()
        answered = cluster.call(number, [b"GET", b"a"], write=write)
        refused = cluster.ask(number, [b"GET", b"a"], [b"GET", b"moved"], [b"GET", b"a"], write=write)
        assert cluster.run(2000, until=lambda side=side: bool(side.taken)), number
        assert answered == [b"$-1\r\n"]
        assert side.taken == [(refused, [b"$-1\r\n", REFUSED, REFUSED])]
        assert refused.replies is None
        assert node.requests.drained


def test_refused_read_that_waited_for_an_expiry_goes_back_to_the_front_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is executed alone, by another function."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    cluster.call(leader, [b"SET", b"moved", b"1", b"PX", b"1"], write=True)
    side = cluster.nodes[leader].api.clients = Attentive()
    cluster.now += 50
    read = cluster.ask(leader, [b"GET", b"moved"], write=False)
    refuse_from(monkeypatch, b"moved")
    assert cluster.run(2000, until=lambda: bool(side.taken))
    assert side.taken == [(read, [REFUSED])]


@checks(cluster_rules.REDIRECT_OR_TRYAGAIN)
def test_refused_command_stays_refused_when_replies_are_too_large(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was not executed, so it goes to another group, however large the replies before it are."""
    monkeypatch.setattr("redraft.node.requests.peer_replies.FORWARDED_REPLY_BYTES_MAX", 2500)
    refuse_from(monkeypatch, b"moved")
    cluster = Cluster(size=5)
    cluster.elect()
    stranger = next(number for number, node in cluster.nodes.items() if 1 not in node.replicas)
    side = cluster.nodes[stranger].api.clients = Attentive()
    cluster.call(stranger, [b"SET", b"a", b"x" * 1000], write=True)
    cluster.ask(stranger, *[[b"GET", b"a"]] * 3, [b"GET", b"moved"], write=False)
    assert cluster.run(2000, until=lambda: bool(side.taken))
    assert [reply[:4] for reply in side.taken[0][1]] == [b"$100", b"$100", b"-ERR", REFUSED[:4]]


def test_refused_request_without_a_front_end_was_not_executed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody is there to send it to another group."""
    refuse_from(monkeypatch, b"moved")
    cluster = Cluster()
    cluster.elect()
    assert cluster.call(1, [b"GET", b"a"], [b"GET", b"moved"], write=True) == [b"$-1\r\n", TRYAGAIN]


def test_gateway_sends_a_delayed_batch_without_another_input() -> None:
    """A batch that has waited in vain for more clients leaves at once, not with the next tick."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    for _ in range(10):
        cluster.ask(leader, [b"INCR", b"a"], write=True)
    cluster.settle()
    late = cluster.ask(leader, [b"INCR", b"a"], write=True)
    assert cluster.nodes[leader].flush() is NextFlush.SOON
    cluster.now += RETURN_MS_MAX
    cluster.settle()
    assert late.replies == [b":11\r\n"]


@checks(raft_rules.FOLLOWER_READ_NEEDS_QUORUM)
@pytest.mark.parametrize(("voters", "is_answered"), [(3, True), (5, False)])
def test_gateway_counts_a_followers_request_towards_its_quorum(voters: int, is_answered: bool) -> None:
    """The read index needs no round if, and only if, leader and follower are a majority."""
    cluster = Cluster(size=voters, settings={"replication_factor": voters})
    cluster.elect()
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    cluster.call(leader, [b"SET", b"a", b"1"], write=True)
    read = cluster.ask(follower, [b"GET", b"a"], write=False)
    for sender, receiver in ((follower, leader), (leader, follower)):
        cluster.nodes[sender].flush()
        deliver(cluster, sender, receiver)
    cluster.nodes[follower].flush()
    assert (read.replies is not None) == is_answered
    cluster.settle()
    assert read.replies == [b"$1\r\n1\r\n"]

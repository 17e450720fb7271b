"""The node's logic in a cluster in memory: writes, reads, fail-over, exactly once, expiry."""

from __future__ import annotations

import pytest

from redraft.node.peers.peer_links import Links
from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.messages import AppendEntries, AppendReply
from tests.rules import checks, raft_rules, request_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest

SEEDS = seeds(1, 5)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_node_answers_writes_and_reads_on_every_node(size: int) -> None:
    """Any node takes any command: the leader, a follower, one without a replica (5 nodes, 3 replicas)."""
    cluster = Cluster(size=size)
    cluster.elect()
    for number in cluster.nodes:
        key = b"key%d" % number
        assert cluster.call(number, [b"SET", key, b"v"], write=True) == [b"+OK\r\n"]
        for reader in cluster.nodes:
            assert cluster.call(reader, [b"GET", key], write=False) == [b"$1\r\nv\r\n"]


def test_write_that_follows_a_read_at_a_lone_voter_waits_for_no_tick() -> None:
    """There a read is answered while its group is pumped, and a script then sends its writes."""
    cluster = Cluster(size=1)
    cluster.elect()
    write = RecordedRequest(1, [[b"SET", b"a", b"1"]], write=True)

    class Read(RecordedRequest):
        def complete(self, replies: list[bytes]) -> None:
            cluster.nodes[1].requests.submit(write)

    cluster.nodes[1].requests.submit(Read(1, [[b"GET", b"a"]], write=False))
    cluster.settle()
    assert write.replies == [b"+OK\r\n"]


@checks(request_rules.READ_STAYS_BETWEEN_WRITES)
def test_node_read_between_writes_keeps_its_place() -> None:
    """In one pipeline a GET sees the SET before it and not the one after it."""
    cluster = Cluster()
    cluster.elect()
    replies = cluster.call(1, [b"SET", b"a", b"1"], [b"GET", b"a"], [b"SET", b"a", b"2"], write=True)
    assert replies == [b"+OK\r\n", b"$1\r\n1\r\n", b"+OK\r\n"]


@pytest.mark.parametrize("seed", SEEDS)
def test_node_executes_once_through_a_crash_of_the_leader(seed: int) -> None:
    """INCRs on every node while leaders die: none is lost, none is applied twice."""
    print("seed", seed)
    cluster = Cluster(size=3, seed=seed)
    cluster.elect()
    asked: list[RecordedRequest] = []
    for _round in range(12):
        leader = cluster.leader()
        asked += [
            cluster.ask(number, [b"INCR", b"n"], write=True) for number in cluster.nodes if number != leader
        ]
        if _round % 4 == 1:
            cluster.nodes[cluster.rng.choice(sorted(cluster.nodes))].flush()
        if _round % 4 == 2:
            cluster.crash(leader)
            cluster.run(3000, until=lambda: cluster.leader() != 0)
            cluster.start(leader)
        cluster.run(100)
    crashed = sum(1 for request in asked if request.replies is None)
    cluster.run(10_000, until=lambda: sum(1 for r in asked if r.replies is None) == crashed == 0)
    answered = [request.replies for request in asked if request.replies]
    values = sorted(int(reply[0][1:]) for reply in answered if reply[0].startswith(b":"))
    assert len(values) == len(set(values)), "two INCRs got one value"
    total = cluster.call(1, [b"GET", b"n"], write=False)[0]
    unknown = len(asked) - len(values)
    assert len(values) <= int(total.split(b"\r\n")[1]) <= len(values) + unknown


@pytest.mark.parametrize("seed", SEEDS)
def test_client_of_another_node_sees_no_error_when_the_leader_dies(seed: int) -> None:
    """A forwarded write waits for the next leader and is answered, not refused."""
    print("seed", seed)
    cluster = Cluster(seed=seed)
    cluster.elect()
    leader = cluster.leader()
    other = next(number for number in cluster.nodes if number != leader)
    request = cluster.ask(other, [b"INCR", b"n"], write=True)
    cluster.nodes[other].flush()
    cluster.crash(leader)
    assert cluster.run(4000, until=lambda: request.replies is not None)
    assert request.replies == [b":1\r\n"]


@checks(request_rules.BATCHES_DEDUPLICATED)
def test_node_sends_a_batch_again_when_its_reply_was_lost() -> None:
    """The link breaks after the leader applied and before the reply came: the retry gets the first answer."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    other = next(number for number in cluster.nodes if number != leader)
    cluster.call(other, [b"INCR", b"n"], write=True)
    request = cluster.ask(other, [b"INCR", b"n"], write=True)
    cluster.nodes[other].flush()
    link = cluster.links[other, leader]
    while link.queue:
        cluster.nodes[leader].on_frame(other, *link.queue.popleft())
    cluster.partition(leader, other)
    cluster.run(60)
    cluster.heal()
    assert cluster.run(3000, until=lambda: request.replies is not None)
    assert request.replies == [b":2\r\n"]
    assert cluster.call(leader, [b"GET", b"n"], write=False) == [b"$1\r\n2\r\n"]


@pytest.mark.parametrize("seed", SEEDS)
def test_node_paused_leader_serves_no_stale_read(seed: int) -> None:
    """A leader that was suspended answers reads only after it has caught up."""
    print("seed", seed)
    cluster = Cluster(seed=seed)
    cluster.elect()
    leader = cluster.leader()
    assert cluster.call(leader, [b"SET", b"a", b"old"], write=True) == [b"+OK\r\n"]
    cluster.paused.add(leader)
    other = next(number for number in cluster.nodes if number != leader)
    assert cluster.run(5000, until=lambda: cluster.leader() not in (0, leader))
    assert cluster.call(other, [b"SET", b"a", b"new"], write=True) == [b"+OK\r\n"]
    read = cluster.ask(leader, [b"GET", b"a"], write=False)
    cluster.paused.discard(leader)
    assert cluster.run(5000, until=lambda: read.replies is not None)
    assert read.replies == [b"$3\r\nnew\r\n"]


@checks(request_rules.NOT_EXECUTED_IS_CERTAIN)
def test_node_minority_says_not_executed_or_unknown() -> None:
    """Cut off from the others: a read and an unsent write are refused as safe to retry."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    for other in cluster.nodes:
        if other != leader:
            cluster.partition(leader, other)
    write = cluster.ask(leader, [b"SET", b"a", b"1"], write=True)
    cluster.run(3000)
    late = cluster.ask(leader, [b"SET", b"a", b"2"], write=True)
    read = cluster.ask(leader, [b"GET", b"a"], write=False)
    cluster.run(8000)
    assert write.replies is not None
    assert write.replies[0].startswith(b"-TIMEOUT")
    assert late.replies is not None
    assert late.replies[0].startswith(b"-CLUSTERDOWN")
    assert read.replies is not None
    assert read.replies[0].startswith(b"-CLUSTERDOWN")


@checks(raft_rules.KEYS_EXPIRE_THROUGH_LOG)
@pytest.mark.parametrize("reader", [1, 2, 3])
def test_node_expired_key_is_gone_for_good_on_every_node(reader: int) -> None:
    """A read past the deadline waits for the entry that removes the key, at leaders and followers."""
    cluster = Cluster()
    cluster.elect()
    cluster.call(1, [b"SET", b"a", b"1", b"PX", b"300"], write=True)
    assert cluster.call(reader, [b"GET", b"a"], write=False) == [b"$1\r\n1\r\n"]
    cluster.run(290)
    assert cluster.call(reader, [b"GET", b"a"], write=False) in ([b"$-1\r\n"], [b"$1\r\n1\r\n"])
    cluster.run(60)
    assert cluster.call(reader, [b"GET", b"a"], write=False) == [b"$-1\r\n"]
    cluster.run(1000)
    assert all(node.replicas[1].applier.keyspace.key_count == 0 for node in cluster.nodes.values())


def test_node_spreads_leaders_over_living_nodes() -> None:
    """Each of three nodes leads one of three groups, also after one was down."""
    cluster = Cluster(groups=3)
    cluster.elect()

    def led() -> list[int]:
        return sorted(cluster.leader(group) for group in (1, 2, 3))

    assert cluster.run(15_000, until=lambda: led() == [1, 2, 3])
    cluster.crash(2)
    cluster.run(5000)
    assert set(led()) == {1, 3}
    cluster.start(2)
    assert cluster.run(15_000, until=lambda: led() == [1, 2, 3])


@pytest.mark.slow
@pytest.mark.parametrize("idle_ms", [0, 200, 600, 1500])
def test_transfer_to_a_silent_voter_is_given_up(idle_ms: int) -> None:
    """Its log was whole when its network broke, and in an idle group it stays so.

    The leader may try to hand over to it once: each try stops the group for an election time-out.
    """
    cluster = Cluster(groups=3, settings={"election_timeout_ms": 500})
    cluster.elect()
    assert cluster.run(15_000, until=lambda: cluster.leader(3) == 3)
    cluster.nodes[3].leader_balance.transfer(cluster.map.groups[2], 2)
    assert cluster.run(200, until=lambda: cluster.leader(3) == 2)
    cluster.run(30)
    for other in (1, 2):
        cluster.silence(3, other)
    cluster.run(idle_ms)
    for number in range(1, 21):
        assert cluster.call(2, [b"INCR", b"n"], write=True, group=3, within_ms=600) == [b":%d\r\n" % number]
        cluster.run(100)


def test_transfer_to_a_lost_voter_is_given_up() -> None:
    """The link to the target of a transfer breaks: the leader takes proposals again at once."""
    cluster = Cluster(groups=3)
    cluster.elect()
    assert cluster.run(15_000, until=lambda: cluster.leader(1) == 1)
    cluster.silence(1, 2)
    cluster.nodes[1].leader_balance.transfer(cluster.map.groups[0], 2)
    cluster.disconnect(1, 2)
    assert cluster.call(1, [b"INCR", b"n"], write=True, within_ms=50) == [b":1\r\n"]


def test_graceful_stop_hands_over_in_milliseconds() -> None:
    """Another node leads before this one stops; no client waits for an election time-out."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(2000)
    leader = cluster.leader()
    before = cluster.now
    assert cluster.run(400, until=lambda: cluster.nodes[leader].hand_over())
    assert cluster.now - before <= 100
    assert cluster.leader() != leader


@pytest.mark.parametrize("offset", [0, 1])
def test_graceful_stop_passes_over_a_voter_that_stops_too(offset: int) -> None:
    """That voter may serve its clients for seconds yet, during which the two would trade the group."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(2000)
    leader = cluster.leader()
    followers = [each for each in cluster.nodes if each != leader]
    cluster.nodes[followers.pop(offset)].hand_over(keeps_serving=True)
    cluster.run(100)
    assert cluster.run(400, until=lambda: cluster.nodes[leader].hand_over())
    cluster.run(100)
    assert [cluster.leader()] == followers


@checks(request_rules.LEADER_DECIDES_MEMORY_LIMIT)
def test_node_over_its_memory_limit_refuses_growth_on_every_replica() -> None:
    """-OOM is part of the entry: no replica applies what another one refused; deletions work."""
    cluster = Cluster(settings={"maxmemory": 20_000})
    cluster.elect()
    cluster.call(1, [b"SET", b"big", b"x" * 30_000], write=True)
    cluster.run(300)
    refused = cluster.call(2, [b"SET", b"a", b"1"], [b"DEL", b"big"], write=True)
    assert refused[0].startswith(b"-OOM")
    assert refused[1] == b":1\r\n"
    cluster.run(300)
    assert cluster.call(3, [b"SET", b"a", b"1"], write=True) == [b"+OK\r\n"]


def test_node_with_a_full_disk_refuses_writes_and_serves_reads() -> None:
    """-MISCONF for writes that were never logged; reads work."""
    cluster = Cluster(size=1)
    cluster.elect()
    cluster.call(1, [b"SET", b"a", b"1"], write=True)
    cluster.disks[1].full = True
    assert cluster.call(1, [b"SET", b"a", b"2"], write=True)[0].startswith(b"-MISCONF")
    assert cluster.call(1, [b"GET", b"a"], write=False) == [b"$1\r\n1\r\n"]


def test_node_with_a_full_disk_forwards_its_reads() -> None:
    """It takes no more entries, so its own state would never reach the read index."""
    cluster = Cluster(settings={"inflight_appends_max": 2})
    cluster.elect()
    leader = cluster.leader()
    full = next(number for number in cluster.nodes if number != leader)
    cluster.disks[full].full = cluster.disks[full].stuck = True
    for number in range(20):
        cluster.ask(leader, [b"SET", b"a", b"%d" % number], write=True)
        cluster.run(40)
    assert cluster.nodes[full].replicas[1].applier.applied_index < 20
    assert cluster.call(full, [b"GET", b"a"], write=False, within_ms=200) == [b"$2\r\n19\r\n"]


@checks(request_rules.LOG_SPACE_CHECKED_FIRST)
@pytest.mark.parametrize("asked_at", ["leader", "follower"])
def test_node_with_a_full_disk_lets_another_lead_before_it_refuses(asked_at: str) -> None:
    """Clients see a short wait, and -MISCONF only when no voter has room."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    other = next(number for number in cluster.nodes if number != leader)
    asked = leader if asked_at == "leader" else other
    for number in (leader, *cluster.nodes):
        cluster.disks[number].full = True
        cluster.run(200)
        expected = b"+OK" if number == leader else b"-MISCONF"
        if number == leader or all(disk.full for disk in cluster.disks.values()):
            reply = cluster.call(asked, [b"SET", b"a", b"1"], write=True, within_ms=6000)[0]
            assert reply.startswith(expected)
    assert cluster.leader() != leader


@pytest.mark.parametrize("asked", [1, 2])
def test_disk_counts_as_full_while_a_rejected_write_would_not_fit(asked: int) -> None:
    """Otherwise no alert fires, and the nodes pass the group around at each such write."""
    cluster = Cluster()
    cluster.elect()
    for disk in cluster.disks.values():
        disk.room = 1000
    large = [b"SET", b"a", b"x" * 2000]
    first = cluster.call(asked, large, write=True, within_ms=6000)[0]
    assert first.startswith((b"-MISCONF", b"-TIMEOUT")), "it is sent to each leader in turn"
    cluster.run(3000)
    assert all(node.health.is_full for node in cluster.nodes.values())
    leader = cluster.leader()
    assert cluster.call(asked, [b"SET", b"a", b"1"], write=True) == [b"+OK\r\n"]
    assert cluster.call(asked, large, write=True)[0].startswith(b"-MISCONF")
    assert cluster.leader() == leader
    for disk in cluster.disks.values():
        disk.room = 10_000
    assert cluster.run(3000, until=lambda: not any(node.health.is_full for node in cluster.nodes.values()))
    assert cluster.call(asked, large, write=True) == [b"+OK\r\n"]


@checks(raft_rules.SKEWED_LEADER_STEPS_DOWN)
def test_node_with_a_wrong_clock_gives_leadership_away() -> None:
    """Its entries would have a time that the other nodes do not have: another voter leads instead."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(4000)
    assert cluster.leader() == 1, "the preferred leader leads"
    cluster.clocks[1].offset_ms = 60_000
    assert cluster.run(10_000, until=lambda: cluster.leader() not in (0, 1))
    cluster.clocks[1].offset_ms = 0
    assert cluster.run(15_000, until=lambda: cluster.leader() == 1)


@checks(request_rules.LOG_SPACE_CHECKED_FIRST)
@pytest.mark.parametrize("asked", [1, 2])
def test_node_checks_for_disk_space_before_it_sends_a_batch(asked: int) -> None:
    """A write refused with -MISCONF is in no log, and does not appear later."""
    cluster = Cluster()
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    for disk in cluster.disks.values():
        disk.full = True
    cluster.run(500)
    assert cluster.call(asked, [b"SET", b"a", b"1"], write=True)[0].startswith(b"-MISCONF")
    for disk in cluster.disks.values():
        assert not any(b"SET" in entry.data for entry in disk.group(1).entries)
        disk.full = False
    cluster.run(3000)
    assert cluster.call(3, [b"GET", b"a"], write=False) == [b"$-1\r\n"]


@checks(request_rules.SESSIONS_END_THROUGH_LOG)
@pytest.mark.campaign
def test_session_of_a_silent_member_is_kept() -> None:
    """Its first batch, which opens a session, arrives again minutes later: it is not executed again."""
    cluster = Cluster()
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.ask(2, [b"INCR", b"n"], write=True)
    cluster.nodes[2].flush()
    ((group, part),) = [each for each in cluster.links[2, 1].queue if isinstance(each[1], ForwardBatch)]
    assert cluster.run(2000, until=lambda: not cluster.nodes[2].gateways[1].writes.proposals.inflight)
    cluster.crash(2)
    cluster.run(600_000)
    cluster.nodes[1].on_frame(2, group, part)
    cluster.run(200)
    assert cluster.call(3, [b"GET", b"n"], write=False) == [b"$1\r\n1\r\n"]


@checks(request_rules.LEADER_DECIDES_MEMORY_LIMIT)
def test_node_over_its_memory_limit_applies_what_its_leader_allowed() -> None:
    """Each node has its own limit and notices at its own time; the entry says what the leader decided."""
    cluster = Cluster()
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == 1)
    cluster.nodes[3].api.reconfigure(cluster.config.changed(maxmemory="1"))
    cluster.nodes[3].health.measure()
    assert cluster.nodes[3].health.over_memory
    write = cluster.ask(1, [b"SET", b"a", b"1"], write=True)
    cluster.nodes[1].flush()  # before the leader has heard of it
    cluster.run(100)
    assert write.replies == [b"+OK\r\n"]
    refused = cluster.call(1, [b"SET", b"b", b"1"], write=True)
    assert refused[0].startswith(b"-OOM"), "by now the leader knows, and refuses for all"
    cluster.run(500)
    found = {node.replicas[1].applier.keyspace.key_count for node in cluster.nodes.values()}
    assert found == {1}


@pytest.mark.slow
@checks(raft_rules.KEYS_EXPIRE_THROUGH_LOG)
@pytest.mark.parametrize("reader", [1, 2, 3])
def test_read_finds_a_key_expired_only_when_its_removal_is_applied(reader: int) -> None:
    """No read may find a key that an earlier one has found expired: the clock alone does not decide."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(2000)
    keyspace = cluster.nodes[reader].replicas[1].applier.keyspace
    for number in range(20):
        key, lives_ms = b"%d" % number, b"%d" % (40 + 13 * number)
        cluster.call(1, [b"SET", key, b"1", b"PX", lives_ms], write=True)
        while cluster.call(reader, [b"GET", key], write=False) != [b"$-1\r\n"]:
            assert keyspace.key_count == 1
        assert keyspace.key_count == 0


def test_nothing_is_acknowledged_before_the_repairs_of_the_start_are_durable(monkeypatch) -> None:
    cluster = Cluster()
    cluster.elect()
    cluster.run(200)
    raft, follower = cluster.nodes[cluster.leader()].replicas[1].raft, cluster.leader() % 3 + 1
    cluster.crash(follower)
    cluster.disks[follower].stuck = True
    cluster.start(follower)
    node, sent = cluster.nodes[follower], []
    monkeypatch.setattr(Links, "send", lambda _links, _peer, _group, message: sent.append(type(message)))
    node.on_frame(raft.node_id, 1, AppendEntries(raft.term, raft.last_index, raft.term, 0, ()))
    node.flush()
    assert AppendReply not in sent
    cluster.disks[follower].stuck = False
    cluster.disks[follower].sync()
    node.on_durable()
    assert AppendReply in sent

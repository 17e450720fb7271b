"""Nodes that share no group seldom ask each other, and still know what they need of each other."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from redraft.commands import semantics
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.raft.liveness import ROUNDS_KEPT
from redraft.raft.messages import DISK_FULL, Ping
from redraft.topology.state import TOPOLOGY_GROUP
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster, Link

SIZE = 14
LAST = SIZE
"""A node with no replica but that of the topology, of which it is a learner."""
OTHER = SIZE - 4
"""Another one."""
HEARTBEAT_MS = 100


@pytest.fixture
def cluster() -> Cluster:
    made = Cluster(size=SIZE)
    made.elect()
    assert made.run(5000, until=lambda: all(n.api.semantics == semantics.NEWEST for n in made.nodes.values()))
    assert made.run(5000, until=lambda: made.leader() == made.leader(TOPOLOGY_GROUP) == 1)
    made.run(2 * HEARTBEAT_MS)
    return made


@pytest.fixture
def pings(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Counter[tuple[int, int]]:
    """Counts the Pings from now on, by sender and receiver."""
    counts: Counter[tuple[int, int]] = Counter()
    send = Link.send

    def counted(link: Link, group: int, message: Any) -> None:
        if type(message) is Ping:
            counts[next(pair for pair, each in cluster.links.items() if each is link)] += 1
        send(link, group, message)

    monkeypatch.setattr(Link, "send", counted)
    return counts


def sent_by(pings: Counter[tuple[int, int]], node: int) -> dict[int, int]:
    return {receiver: count for (sender, receiver), count in pings.items() if sender == node}


def answering(cluster: Cluster, node: int) -> set[int]:
    return {peer for peer in cluster.nodes if cluster.nodes[node].heartbeat.contact(peer).answers}


def test_only_leaders_ask_with_every_heartbeat_and_others_ask_one_peer_in_turn(cluster, pings):
    beats = SIZE - 1
    cluster.run(beats * HEARTBEAT_MS)
    assert sent_by(pings, LAST) == dict.fromkeys(range(1, LAST), 1)
    for group in (TOPOLOGY_GROUP, 1):
        leader = cluster.leader(group)
        assert {pings[leader, peer] for peer in cluster.nodes[leader].replicas[group].raft.progress} == {
            beats
        }
    assert all(answering(cluster, node) == set(cluster.nodes) for node in cluster.nodes)


def test_new_link_wakes_no_other(cluster, pings):
    cluster.connect(OTHER, LAST)
    cluster.settle()
    assert pings == {(OTHER, LAST): 1, (LAST, OTHER): 1}


def test_peer_whose_first_answer_is_too_late_to_be_timed_is_asked_again(cluster):
    """Reads open thousands of rounds in a second."""
    cluster.run(SIZE * HEARTBEAT_MS)
    for peer in (OTHER, OTHER - 3):  # it can't be the turn of both
        cluster.connect(peer, LAST)
    for _ in range(ROUNDS_KEPT):
        cluster.nodes[LAST].heartbeat.open_read_round(())
    cluster.settle()
    cluster.run(HEARTBEAT_MS)
    assert answering(cluster, LAST) == set(cluster.nodes)


def test_new_leader_asks_its_replicas_at_once(cluster):
    old = cluster.nodes[cluster.leader()]
    new, third = old.replicas[1].raft.progress
    cluster.run(5 * HEARTBEAT_MS)
    old.leader_balance.transfer(old.replicas[1].group, new)
    cluster.settle()
    assert cluster.leader() == new
    assert cluster.nodes[new].liveness.peer(third).contact_ms == cluster.now


@pytest.mark.slow
@checks(raft_rules.SILENT_ONLY_IF_PINGED)
def test_all_nodes_notice_a_stopped_one_and_count_its_silence_from_then(cluster):
    others = set(cluster.nodes) - {LAST}
    cluster.run(SIZE * HEARTBEAT_MS)
    cluster.paused.add(LAST)
    cluster.run(8 * HEARTBEAT_MS)
    for node in others:
        assert answering(cluster, node) == others
        assert cluster.nodes[node].heartbeat.contact(LAST).silent_ms <= 10 * HEARTBEAT_MS
    cluster.run(SILENT_MS_MAX)
    assert all(cluster.nodes[node].api.questions.is_silent(LAST) for node in others)
    cluster.paused.clear()
    cluster.settle()
    assert all(LAST in answering(cluster, node) for node in others)


@checks(raft_rules.SILENT_ONLY_IF_PINGED)
def test_node_that_only_the_topologys_leader_misses_answers_for_the_others(cluster):
    leader = cluster.leader(TOPOLOGY_GROUP)
    cluster.silence(leader, LAST)
    assert not cluster.run(10 * HEARTBEAT_MS, until=lambda: LAST not in answering(cluster, OTHER))
    assert LAST not in answering(cluster, leader)


def test_node_that_is_cut_off_notices_that_nobody_answers(cluster):
    for peer in range(1, LAST):
        cluster.silence(peer, LAST)
    cluster.run(5 * HEARTBEAT_MS)
    assert cluster.leader(TOPOLOGY_GROUP) not in answering(cluster, LAST), "its heartbeat is late"
    assert cluster.run(9 * HEARTBEAT_MS, until=lambda: answering(cluster, LAST) == {LAST})


def test_leader_is_watched_while_a_request_waits_for_it(cluster, pings):
    leader = cluster.leader()
    cluster.silence(leader, LAST)
    cluster.ask(LAST, [b"GET", b"k"], write=False)
    cluster.run(4 * HEARTBEAT_MS)
    assert pings[LAST, leader] == 4
    assert leader not in answering(cluster, LAST)


def test_broken_link_to_a_quiet_peer_is_no_long_silence(cluster):
    cluster.run(SIZE * HEARTBEAT_MS)
    cluster.crash(LAST)
    contacts = [node.heartbeat.contact(LAST) for node in cluster.nodes.values()]
    assert all(not each.answers and each.silent_ms <= HEARTBEAT_MS for each in contacts)


def test_changed_flags_reach_all_peers_with_the_next_heartbeat(cluster):
    node = cluster.nodes[LAST]

    def known() -> set[int]:
        return {cluster.nodes[peer].liveness.peer(LAST).flags & DISK_FULL for peer in range(1, LAST)}

    for flag in (DISK_FULL, 0):
        node.context.checkpoints_fail = bool(flag)
        cluster.run(HEARTBEAT_MS)
        assert known() == {flag}
    node.context.checkpoints_fail = True
    node.heartbeat.open_round()
    cluster.settle()
    assert known() == {DISK_FULL}
    node.context.checkpoints_fail = False
    cluster.run(HEARTBEAT_MS)
    assert known() == {0}, "also one that came and went between two heartbeats"


def test_median_outvotes_a_clock_that_has_stepped_before_all_have_had_their_turn(cluster):
    cluster.clocks[LAST].offset_ms = 60_000
    cluster.run(3 * HEARTBEAT_MS)
    assert {node.context.wall_ms() for node in cluster.nodes.values()} == {cluster.clocks[1].wall_ms()}

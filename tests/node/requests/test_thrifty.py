"""Thrifty messaging: who gets entries and read rounds at once, and that nobody waits beyond the delay."""

from __future__ import annotations

import math
from collections import deque
from typing import Any

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.flush_cycle import NOW
from redraft.node.requests.batch_delay import READ_CLIENTS_MAX
from redraft.node.requests.thrifty import RACE_EVERY_MS
from redraft.node.snapshots.log_compactor import LogCompactor
from redraft.raft.messages import Ping
from tests.support.node import cluster_in_memory
from tests.support.node.cluster_in_memory import Cluster, Link, RecordedRequest

DELAY_MS = 5
READS_AND_WRITES = pytest.mark.parametrize("write", [False, True], ids=["read", "write"])


class BufferedLink(Link):
    """Messages leave with `flush`, as on a real link."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.unflushed: deque[tuple[int, Any]] = deque()

    def send(self, group: int, message: Any) -> None:
        self.unflushed.append((group, message))

    def flush(self) -> None:
        self.queue += self.unflushed
        self.unflushed.clear()


@pytest.fixture(autouse=True)
def _buffered_links(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_in_memory, "Link", BufferedLink)


def ask(cluster: Cluster, write: bool) -> RecordedRequest:
    """Submit a request at the leader, and do all that takes no time."""
    request = cluster.ask(cluster.leader(), [b"INCR" if write else b"GET", b"a"], write=write)
    cluster.settle()
    return request


def spare(cluster: Cluster) -> list[int]:
    """Return the followers that have not answered the last entry, or the last round."""
    node = cluster.nodes[cluster.leader()]
    raft = node.replicas[1].raft
    answered = {
        peer: (progress.match_index, node.liveness.peer(peer).acked_round)
        for peer, progress in raft.progress.items()
    }
    return [peer for peer, last in answered.items() if last < max(answered.values())]


def after_one_request(write: bool, delay_ms: int = DELAY_MS, phase_ms: int = -50) -> Cluster:
    """Return a cluster `phase_ms` from the next race."""
    cluster = Cluster(settings={"thrifty_delay_ms": delay_ms})
    cluster.elect()
    cluster.run(100)
    cluster.now += (phase_ms - cluster.now) % RACE_EVERY_MS
    assert ask(cluster, write).replies is not None
    assert not spare(cluster), "a leader that was idle sends to all"
    return cluster


@READS_AND_WRITES
def test_thrifty_leader_serves_with_one_follower(write: bool) -> None:
    """The other one gets no rounds, and the entries after the next tick."""
    cluster = after_one_request(write)
    node = cluster.nodes[cluster.leader()]
    assert all(ask(cluster, write).replies for _ in range(3))
    (late,) = spare(cluster)
    leading, following = node.replicas[1].raft, cluster.nodes[late].replicas[1].raft
    assert node.work.timers.due_ms == math.inf, "the quorum has answered"
    cluster.now += DELAY_MS
    cluster.settle()
    assert leading.last_index - following.last_index == (3 if write else 0)
    cluster.run(TICK_MS)
    assert following.last_index == leading.last_index


@pytest.mark.parametrize("position", [0, 1])
def test_rare_read_between_writes_does_not_wake_the_spare_replica(position: int) -> None:
    """The round goes to the follower that gets the entries, whichever that is."""
    cluster = after_one_request(write=False)
    node = cluster.nodes[cluster.leader()]
    followers = list(node.replicas[1].raft.progress)
    chosen, late = followers[position], followers[1 - position]
    node.gateways[1].writes.thrifty.preferred = chosen
    cluster.now += TICK_MS
    assert all(ask(cluster, write=True).replies for _ in range(3))
    assert ask(cluster, write=False).replies == [b"$1\r\n3\r\n"]
    assert node.liveness.peer(late).acked_round < node.liveness.peer(chosen).acked_round


def test_announcing_a_slow_entry_causes_no_empty_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = after_one_request(write=True)
    node = cluster.nodes[cluster.leader()]
    flush, results = node.flush, []

    def recorded_flush() -> object:
        results.append(flush())
        return results[-1]

    monkeypatch.setattr(node, "flush", recorded_flush)
    request = cluster.ask(cluster.leader(), [b"DEL", b"a"], write=True)
    cluster.settle()
    assert request.replies == [b":1\r\n"]
    assert NOW not in results


def test_read_at_a_spare_replica_does_not_wait_for_a_tick() -> None:
    cluster = after_one_request(write=True)
    assert all(ask(cluster, write=True).replies for _ in range(3))
    (late,) = spare(cluster)
    read = cluster.ask(late, [b"GET", b"a"], write=False)
    cluster.settle()
    assert read.replies == [b"$1\r\n4\r\n"]


def test_log_is_kept_for_a_spare_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or it would need a snapshot."""
    cluster = after_one_request(write=True)
    assert all(ask(cluster, write=True).replies for _ in range(3))
    node = cluster.nodes[cluster.leader()]
    raft = node.replicas[1].raft
    monkeypatch.setattr(LogCompactor, "tail_bytes", 0)
    monkeypatch.setattr(LogCompactor, "durable_index", lambda *_: raft.last_index)
    node.snapshots._compactor.compact(node.replicas[1])
    assert raft.log.first_index == raft.last_index - 2
    cluster.run(TICK_MS)
    assert not spare(cluster)
    node.snapshots._compactor.compact_delayed()
    assert raft.log.first_index == raft.last_index + 1


@READS_AND_WRITES
def test_thrifty_leader_replaces_a_follower_that_stalls(write: bool) -> None:
    """One request waits for the delay, the later ones do not."""
    cluster = after_one_request(write)
    ask(cluster, write)
    (chosen,) = set(cluster.nodes) - {cluster.leader(), *spare(cluster)}
    cluster.paused.add(chosen)
    request = ask(cluster, write)
    assert request.replies is None
    cluster.now += DELAY_MS
    cluster.settle()
    assert request.replies is not None
    assert all(ask(cluster, write).replies for _ in range(3))
    assert spare(cluster) == [chosen]


def test_thrifty_leader_needs_both_followers_while_its_disk_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    """One request waits for the delay, the later ones do not."""
    cluster = after_one_request(write=True)
    monkeypatch.setattr(cluster.nodes[cluster.leader()], "on_durable", lambda: None)
    request = ask(cluster, write=True)
    cluster.now += DELAY_MS
    cluster.settle()
    assert request.replies is not None
    assert all(ask(cluster, write=True).replies for _ in range(3))


@READS_AND_WRITES
@pytest.mark.parametrize(("delay_ms", "phase_ms"), [(0, -50), (DELAY_MS, -1)], ids=["off", "race"])
def test_thrifty_leader_sends_to_all(write: bool, delay_ms: int, phase_ms: int) -> None:
    """If the setting says so, and from time to time to find the fastest follower."""
    cluster = after_one_request(write, delay_ms, phase_ms)
    cluster.now += 1
    assert ask(cluster, write).replies is not None
    assert not spare(cluster)


def test_thrifty_leader_is_not_idle_although_its_clients_are_at_another_node() -> None:
    """An idle node ticks less often, and its spare replicas would wait longer."""
    cluster = after_one_request(write=True)
    leader = cluster.nodes[cluster.leader()]
    follower = min(set(cluster.nodes) - {cluster.leader()})
    for _ in range(3):
        cluster.now += 1
        request = cluster.ask(follower, [b"INCR", b"a"], write=True)
        cluster.settle()
        assert request.replies is not None
    leader.tick()
    assert not leader.idle
    cluster.run(5 * TICK_MS)
    assert leader.idle


def test_the_next_round_leaves_before_the_last_reads_are_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    """So a follower answers it while the leader answers its clients."""
    cluster = after_one_request(write=False)
    leader = cluster.leader()
    first = cluster.ask(leader, [b"GET", b"a"], write=False)
    cluster.nodes[leader].flush()
    for _ in range(READ_CLIENTS_MAX):
        cluster.ask(leader, [b"GET", b"a"], write=False)
    sent = []

    def complete(request: RecordedRequest, _replies: list[bytes]) -> None:
        if request is first:
            links = (link for (sender, _), link in cluster.links.items() if sender == leader)
            sent.extend(type(message) for link in links for _, message in link.queue)

    monkeypatch.setattr(RecordedRequest, "complete", complete)
    cluster.settle()
    assert sent == [Ping]

"""A process without a replica reads at the replica of its own machine, as long as that one answers."""

from __future__ import annotations

from functools import partial

import pytest

from redraft.commands.reply import REFUSED
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.requests.batch_delay import RETURN_MS_MAX
from redraft.node.requests.read_path import BYPASS_MS
from redraft.node.transport.node_messages import ForwardRead, ForwardStatus, ReadReply
from redraft.topology.state import Join
from tests.support.node import cluster_in_memory
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest, member_of

LEADER, SIBLING, FRONT = 1, 2, 4
VALUE = [b"$1\r\n1\r\n"]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return three voters and a second process on the machine of a follower."""
    cluster = Cluster()
    cluster.elect()
    monkeypatch.setattr(
        cluster_in_memory, "Join", partial(Join, machine=member_of(SIBLING).hex_id, process=1)
    )
    assert cluster.join(LEADER) == FRONT
    cluster.elect()
    assert cluster.run(20_000, until=lambda: cluster.leader() == LEADER)
    cluster.call(FRONT, [b"SET", b"a", b"1"], write=True)
    return cluster


def read_at(cluster: Cluster, expected: int) -> RecordedRequest:
    """Submit a read, and check where it is sent."""
    cluster.now += RETURN_MS_MAX
    request = cluster.ask(FRONT, [b"GET", b"a"], write=False)
    cluster.nodes[FRONT].flush()
    assert any(isinstance(each, ForwardRead) for _group, each in cluster.links[FRONT, expected].queue)
    return request


def test_a_read_at_the_sibling_sees_the_last_write(cluster: Cluster) -> None:
    request = read_at(cluster, SIBLING)
    cluster.settle()
    assert request.replies == VALUE


@pytest.mark.parametrize("fault", ["crash", "hang", "cut off"])
def test_reads_go_to_the_leader_when_the_sibling_fails(cluster: Cluster, fault: str) -> None:
    request = read_at(cluster, SIBLING)
    if fault == "crash":
        cluster.crash(SIBLING)
    elif fault == "hang":
        cluster.paused.add(SIBLING)
    else:
        cluster.partition(SIBLING, LEADER)
    within_ms = 50 if fault == "crash" else cluster.config.election_timeout_ms
    assert cluster.run(within_ms, until=lambda: request.replies == VALUE)
    read_at(cluster, LEADER)


@pytest.mark.parametrize("fault", ["hang", "cut off"])
def test_a_long_read_stays_at_the_sibling_only_while_that_works(
    cluster: Cluster, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = read_at(cluster, SIBLING)
    monkeypatch.setattr(RecordedRequest, "works_until_ms", cluster.now + 60_000)
    held = cluster.links[FRONT, SIBLING].queue.pop()
    assert not cluster.run(6000, until=lambda: bool(request.replies))
    if fault == "hang":
        cluster.paused.add(SIBLING)
    else:
        monkeypatch.setattr(LeaderBalance, "transfer", lambda *_: None)  # The leader must stay.
        cluster.partition(SIBLING, LEADER)
        cluster.links[FRONT, SIBLING].queue.append(held)
    assert cluster.run(500 if fault == "hang" else 5000, until=lambda: bool(request.replies))
    read_at(cluster, LEADER)


def test_a_refusal_sends_reads_to_the_leader_for_a_while(cluster: Cluster) -> None:
    read_at(cluster, SIBLING)
    group, message = cluster.links[FRONT, SIBLING].queue.pop()
    refusal = ReadReply(message.request_id, ForwardStatus.DONE, [REFUSED])
    cluster.nodes[FRONT].on_frame(SIBLING, group, refusal)
    read_at(cluster, LEADER)
    cluster.run(BYPASS_MS)
    read_at(cluster, SIBLING)


def test_reads_of_other_nodes_are_passed_on_to_the_leader(cluster: Cluster) -> None:
    cluster.nodes[FRONT].on_frame(SIBLING, 1, ForwardRead(1, 1, 2, b"*1\r\n$6\r\nDBSIZE\r\n"))
    read_at(cluster, LEADER)

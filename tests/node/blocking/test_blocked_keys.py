"""Blocked requests on every node of a cluster, while leaders change and links break."""

from __future__ import annotations

import pytest

from redraft.commands import semantics
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import BlockingCommand
from redraft.node.blocking.blocked_keys import SILENT_MS_MAX, BlockedRequest
from redraft.node.blocking.reservations import RESTATE_MS
from redraft.node.transport.keyspace_messages import Reserved, Waiting
from redraft.node.transport.node_messages import CancelWait, Wait, Wake
from redraft.replica.wait_queue import WOKEN_MS_MAX
from tests.rules import checks, request_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Cluster, Link

BLPOP = BlockingCommand([b"BLPOP", b"q", b"0"])


class Waiter:
    """A client that is blocked on the list `q`, and counts how often it was woken."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.node = cluster.nodes[number]
        self.woken = 0
        self.request: BlockedRequest = self.node.blocked_keys.wait(
            1, BLPOP, self.node.context.now_ms(), self._wake
        )

    def _wake(self, _place: BlockedRequest) -> None:
        self.woken += 1

    def wait_again(self) -> None:
        self.node.blocked_keys.wait_again(self.request)

    def cancel(self) -> None:
        self.node.blocked_keys.cancel(self.request)


def push(cluster: Cluster, number: int = 0) -> None:
    """Push an element through a node, and let all nodes apply it."""
    cluster.call(number or min(cluster.nodes), [b"RPUSH", b"q", b"x"], write=True)
    cluster.run(100)


@pytest.mark.parametrize("size", [1, 3, 5])
def test_blocked_request_is_woken_on_every_node(size: int) -> None:
    """On the leader, on followers, and on nodes without a replica: one for each element, in their order."""
    cluster = Cluster(size=size)
    cluster.elect()
    waiters = []
    for number in cluster.nodes:
        waiters.append(Waiter(cluster, number))
        cluster.run(100)
    assert [waiter.woken for waiter in waiters] == [0] * size
    for count in range(1, size + 1):
        push(cluster)
        assert [waiter.woken for waiter in waiters] == [1] * count + [0] * (size - count)


@checks(request_rules.NEW_LEADER_LEARNS_WAITERS)
def test_element_that_came_before_the_request_waited_wakes_it_at_once() -> None:
    """The element is there when the request enters the wait queue: no other change is needed."""
    cluster = Cluster()
    cluster.elect()
    for node in cluster.nodes.values():  # so that the list is there, and has been looked at since the push
        node.blocked_keys.wait(
            1, BlockingCommand([b"BLPOP", b"other", b"0"]), node.context.now_ms(), lambda _place: None
        )
    cluster.run(100)
    push(cluster)
    waiters = [Waiter(cluster, number) for number in cluster.nodes]
    cluster.run(100)
    assert sum(waiter.woken for waiter in waiters) == 1


@checks(request_rules.NEW_LEADER_LEARNS_WAITERS)
@pytest.mark.parametrize("seed", seeds(2, 5))
def test_next_leader_learns_of_blocked_requests(seed: int) -> None:
    """The leader dies; elements pushed after that wake the requests of other nodes, the oldest first."""
    print("seed", seed)
    cluster = Cluster(seed=seed)
    cluster.elect()
    leader = cluster.leader()
    first, second = [Waiter(cluster, number) for number in cluster.nodes if number != leader]
    cluster.run(100)
    cluster.crash(leader)
    assert cluster.run(10_000, until=lambda: cluster.leader() not in (0, leader))
    cluster.run(100)
    push(cluster, cluster.leader())
    assert first.woken + second.woken == 1
    push(cluster, cluster.leader())
    assert (first.woken, second.woken) == (1, 1)


def test_request_woken_at_a_node_that_dies_makes_room_for_the_next() -> None:
    """The element is still there, and the next request is woken."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    other, third = [number for number in cluster.nodes if number != leader]
    dies = Waiter(cluster, other)
    cluster.run(100)
    stays = Waiter(cluster, third)
    push(cluster, leader)
    assert (dies.woken, stays.woken) == (1, 0)
    cluster.crash(other)
    cluster.run(100)
    assert stays.woken == 1


def test_request_that_found_nothing_waits_again() -> None:
    """It was too slow for its reservation: the next element wakes it again; after `cancel` nothing does."""
    cluster = Cluster()
    cluster.elect()
    waiters = [Waiter(cluster, number) for number in cluster.nodes]
    for _ in range(2):
        push(cluster)
        (woken,) = [waiter for waiter in waiters if waiter.woken]
        cluster.run(int(RESERVED_MS_MAX))
        cluster.call(1, [b"LPOP", b"q"], write=True)
        woken.wait_again()
        cluster.run(100)
        assert woken.woken == 1
        woken.woken = 0
    for waiter in waiters:
        waiter.cancel()
    cluster.run(100)
    push(cluster)
    assert not any(waiter.woken for waiter in waiters)
    assert not any(node.blocked_keys.wait_queues for node in cluster.nodes.values())


def test_blocked_request_survives_a_broken_link() -> None:
    """The leader forgets the requests of that node, and gets them again."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    other = next(number for number in cluster.nodes if number != leader)
    waiter = Waiter(cluster, other)
    cluster.run(100)
    cluster.disconnect(leader, other)
    cluster.connect(leader, other)
    cluster.run(2000)
    push(cluster)
    assert waiter.woken == 1


@checks(request_rules.ONE_WAKE_UP_PER_ELEMENT)
def test_request_cancelled_during_a_failed_transfer_makes_room_for_the_next() -> None:
    """The leader keeps its wait queue; the next element wakes a request that still waits."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    node, replica = cluster.nodes[leader], cluster.nodes[leader].replicas[1]
    heir, other = [number for number in cluster.nodes if number != leader]
    first, second = Waiter(cluster, leader), Waiter(cluster, leader)
    cluster.run(100)
    cluster.silence(leader, heir)
    cluster.silence(other, heir)
    node.leader_balance.transfer(replica.group, heir)
    cluster.run(20)
    assert replica.leads
    assert not replica.can_propose
    first.cancel()
    assert cluster.run(3000, until=lambda: replica.leads and replica.can_propose)
    push(cluster, leader)
    assert second.woken == 1


def test_stopping_node_wakes_no_requests() -> None:
    """Requests of other nodes get the elements, although its own have waited longer."""
    cluster = Cluster()
    cluster.elect()
    leader = cluster.leader()
    stops, goes_on = [number for number in cluster.nodes if number != leader]
    first = Waiter(cluster, stops)
    cluster.run(100)
    second = Waiter(cluster, goes_on)
    cluster.run(100)
    cluster.nodes[stops].hand_over()
    push(cluster, leader)
    assert (first.woken, second.woken) == (0, 1)


HEALS_MS = int(WOKEN_MS_MAX + RESTATE_MS) + 100


def with_follower() -> tuple[Cluster, int, int]:
    """A cluster that uses the newest version, its leader and a follower."""
    cluster = Cluster()
    cluster.elect()
    cluster.run(5000)  # the preferred leader takes over
    assert all(node.context.semantics == semantics.NEWEST for node in cluster.nodes.values())
    leader = cluster.leader()
    return cluster, leader, next(number for number in cluster.nodes if number != leader)


def lose(patch: pytest.MonkeyPatch, *kinds: type) -> None:
    """Let all links drop these messages, and stay up."""
    send = Link.send
    patch.setattr(Link, "send", lambda link, group, each: type(each) in kinds or send(link, group, each))


@pytest.mark.slow
@checks(request_rules.LOST_WAKE_UP_HEALS)
@pytest.mark.parametrize("lost", [(Wait,), (Wake, Reserved)], ids=["Wait", "Wake"])
@pytest.mark.parametrize("again", [False, True], ids=["first", "again"])
def test_request_is_woken_although_a_message_was_lost(monkeypatch, lost: tuple[type], again: bool) -> None:
    cluster, leader, follower = with_follower()
    if again:
        waiter = Waiter(cluster, follower)
        push(cluster, leader)
    with monkeypatch.context() as patch:
        lose(patch, *lost)
        if again:
            waiter.wait_again()
        else:
            waiter = Waiter(cluster, follower)
        push(cluster, leader)
    assert waiter.woken == again
    cluster.run(HEALS_MS)
    assert waiter.woken == again + 1


@pytest.mark.slow
@checks(request_rules.LOST_WAKE_UP_HEALS)
@pytest.mark.parametrize("was_woken", [False, True])
@pytest.mark.parametrize("restates", [False, True], ids=["Waiting is lost too", "with Waiting"])
def test_lost_cancel_keeps_no_element_from_the_next_request(monkeypatch, was_woken, restates) -> None:
    cluster, leader, follower = with_follower()
    gone = Waiter(cluster, follower)
    cluster.run(100)
    stays = Waiter(cluster, follower)
    if was_woken:
        push(cluster, leader)
    lose(monkeypatch, CancelWait, *([] if restates else [Waiting]))
    gone.cancel()
    if not was_woken:
        push(cluster, leader)
    assert not stays.woken
    cluster.run(HEALS_MS)
    assert stays.woken == 1


def test_leader_forgets_idle_requests_whose_cancel_was_lost(monkeypatch) -> None:
    """With the node's next list, or when there is none as it has no requests left."""
    cluster, leader, follower = with_follower()
    first, second = Waiter(cluster, follower), Waiter(cluster, follower)
    queues = cluster.nodes[leader].blocked_keys.wait_queues
    lose(monkeypatch, CancelWait)
    first.cancel()
    cluster.run(int(SILENT_MS_MAX) + HEALS_MS)
    assert (len(queues[1]), second.woken) == (1, 0)
    second.cancel()
    cluster.run(int(SILENT_MS_MAX) + HEALS_MS)
    assert not queues


def test_wait_queue_is_dropped_with_its_leaders_replica() -> None:
    cluster = Cluster()
    cluster.elect()
    node = Waiter(cluster, cluster.leader()).node
    cluster.run(100)
    assert node.blocked_keys.wait_queues
    node.hosted.stop_deleted(1)
    node.blocked_keys.sweep()
    assert not node.blocked_keys.wait_queues

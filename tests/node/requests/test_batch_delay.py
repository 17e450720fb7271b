"""A node's small batches wait for each other and for clients that were just answered, and never long."""

from __future__ import annotations

import pytest

from redraft.node.flush_cycle import NextFlush
from redraft.node.requests.batch_delay import (
    ANSWER_MS_MAX,
    CLIENTS_MIN,
    READ_CLIENTS_MAX,
    RETURN_MS_MAX,
    WRITE_CLIENTS_MAX,
)
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest

pytestmark = pytest.mark.parametrize("write", [False, True], ids=["read", "write"])


class Clients:
    """Clients of the node that leads group `own`, in a cluster in which another node leads group `other`."""

    def __init__(self, write: bool) -> None:
        self.cluster = cluster = Cluster(groups=3, settings={"thrifty_delay_ms": 0})
        cluster.elect()
        assert cluster.run(20_000, until=lambda: len({cluster.leader(group) for group in (1, 2, 3)}) == 3)
        cluster.run(200)
        self.write = write
        self.own, self.other = 1, 2
        self.node = cluster.nodes[cluster.leader(self.own)]

    def send(self, group: int, clients: int) -> list[RecordedRequest]:
        command = [b"INCR" if self.write else b"GET", b"a"]
        number = self.node.context.node_id
        return [self.cluster.ask(number, command, write=self.write, group=group) for _ in range(clients)]

    def are_answered(self, requests: list[RecordedRequest], after_ms: float = 0.0) -> bool:
        self.cluster.now += after_ms
        self.cluster.settle()
        return all(request.replies is not None for request in requests)

    def stall_other_group(self, clients: int) -> list[RecordedRequest]:
        self.cluster.paused.add(self.cluster.leader(self.other))
        requests = self.send(self.other, clients)
        assert not self.are_answered(requests)
        return requests


def test_batch_waits_for_clients_just_answered(write: bool) -> None:
    """Also if they come back for another group."""
    clients = Clients(write)
    assert clients.are_answered(clients.send(clients.other, 10))
    early = clients.send(clients.own, 9)
    assert not clients.are_answered(early)
    assert clients.are_answered(early + clients.send(clients.other, 1))


def test_batch_waits_briefly_for_clients_that_do_not_come(write: bool) -> None:
    """Once it has gone, nobody waits for them again."""
    clients = Clients(write)
    assert clients.are_answered(clients.send(clients.own, 100))
    alone = clients.send(clients.own, 1)
    assert not clients.are_answered(alone)
    assert clients.are_answered(alone, after_ms=RETURN_MS_MAX)
    assert clients.are_answered(clients.send(clients.own, 1))


def test_batch_waits_longer_while_clients_keep_coming(write: bool) -> None:
    """But not for all of them."""
    clients = Clients(write)
    assert clients.are_answered(clients.send(clients.own, 100))
    for due in (NextFlush.SOON, NextFlush.SOON, NextFlush.SOON, NextFlush.SOON, NextFlush.ON_INPUT):
        clients.send(clients.own, 1)
        assert clients.node.flush() is due
        clients.cluster.now += RETURN_MS_MAX / 4


def test_batch_waits_for_the_answers_of_other_groups(write: bool) -> None:
    """Then both go together."""
    clients = Clients(write)
    stalled = clients.stall_other_group(CLIENTS_MIN)
    held = clients.send(clients.own, 1)
    assert not clients.are_answered(held, after_ms=ANSWER_MS_MAX / 2)
    clients.cluster.paused.clear()
    assert clients.are_answered(stalled)
    assert clients.are_answered(held + clients.send(clients.other, CLIENTS_MIN))


def test_batch_waits_for_a_slow_group_once(write: bool) -> None:
    """The node's timer ends the wait."""
    clients = Clients(write)
    stalled = clients.stall_other_group(CLIENTS_MIN)
    held = clients.send(clients.own, 1)
    assert not clients.are_answered(held)
    assert clients.node.work.timers.due_ms == clients.cluster.now + ANSWER_MS_MAX
    assert clients.are_answered(held, after_ms=ANSWER_MS_MAX + 1)
    clients.cluster.paused.clear()
    assert clients.are_answered(stalled)
    clients.cluster.now += RETURN_MS_MAX
    clients.stall_other_group(2 * CLIENTS_MIN)
    assert clients.are_answered(clients.send(clients.own, 1))


@pytest.mark.parametrize("is_large", [False, True])
def test_batch_does_not_wait_where_little_is_saved(write: bool, is_large: bool) -> None:
    """Not for a few clients, and not if it is large."""
    clients = Clients(write)
    clients.stall_other_group(CLIENTS_MIN if is_large else CLIENTS_MIN - 1)
    large = WRITE_CLIENTS_MAX if write else READ_CLIENTS_MAX
    assert clients.are_answered(clients.send(clients.own, large if is_large else 1))

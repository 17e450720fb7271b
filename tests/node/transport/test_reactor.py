"""The reactor: order of callbacks and hooks, and other Trio tasks beside it."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from select import EPOLLET, EPOLLIN, EPOLLOUT

import pytest
import trio
import trio.testing

from redraft.node.transport.reactor import Reactor
from tests.rules import checks, raft_rules


@pytest.fixture
def reactor() -> Iterator[Reactor]:
    reactor = Reactor()
    yield reactor
    reactor.close()


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    left, right = socket.socketpair()
    left.setblocking(False)
    right.setblocking(False)
    with left, right:
        yield left, right


def test_reactor_runs_callbacks_then_flushes_once(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket]
) -> None:
    """A cycle calls the callback of each ready descriptor, then each hook once."""
    left, right = pair
    calls: list[str] = []
    reactor.register(left.fileno(), lambda mask: calls.append("left"), EPOLLIN)
    reactor.register(right.fileno(), lambda mask: calls.append("right"), EPOLLIN)
    reactor.add_flush(lambda: calls.append("first hook"))
    reactor.add_flush(lambda: calls.append("second hook"))
    left.send(b"x")
    right.send(b"x")
    assert reactor.cycle()
    assert sorted(calls[:2]) == ["left", "right"]
    assert calls[2:] == ["first hook", "second hook"]


def test_reactor_edge_triggered_reports_once(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket]
) -> None:
    """With EPOLLET unread data is reported again only with new data, or after `modify`."""
    left, right = pair
    masks: list[int] = []
    reactor.register(left.fileno(), masks.append, EPOLLIN | EPOLLET)
    right.send(b"x")
    assert reactor.cycle()
    assert not reactor.cycle()
    reactor.modify(left.fileno(), EPOLLIN | EPOLLOUT | EPOLLET)
    assert reactor.cycle()
    assert masks == [EPOLLIN, EPOLLIN | EPOLLOUT]


def test_reactor_without_events_does_not_flush(reactor: Reactor) -> None:
    """Without a ready descriptor or `wake`, no cycle is counted and no hook runs."""
    calls: list[str] = []
    reactor.add_flush(lambda: calls.append("hook"))
    assert not reactor.cycle()
    assert calls == []
    assert reactor.cycles == 0


def test_reactor_wake_causes_one_cycle(reactor: Reactor) -> None:
    """Several calls of `wake` cause one cycle.  A hook can cause another one."""
    calls: list[str] = []

    def hook() -> None:
        calls.append("hook")
        if len(calls) == 1:
            reactor.wake()

    reactor.add_flush(hook)
    reactor.wake()
    reactor.wake()
    assert reactor.cycle()
    assert reactor.cycle()
    assert not reactor.cycle()
    assert calls == ["hook", "hook"]


def test_reactor_call_soon_runs_once_before_the_hooks(reactor: Reactor) -> None:
    """A call runs once, before the hooks.  If it queues itself again, it runs in the next cycle."""
    calls: list[str] = []

    def again() -> None:
        calls.append("soon")
        if len(calls) == 1:
            reactor.call_soon(again)

    reactor.add_flush(lambda: calls.append("hook"))
    reactor.call_soon(again)
    while reactor.cycle():
        pass
    assert calls == ["soon", "hook", "soon", "hook"]


def test_reactor_does_not_call_unregistered_callbacks(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket]
) -> None:
    """Also if another callback of the same cycle unregistered the descriptor."""
    calls: list[int] = []

    def ends_the_other(own: socket.socket, other: socket.socket) -> None:
        calls.append(own.fileno())
        reactor.unregister(other.fileno())

    left, right = pair
    reactor.register(left.fileno(), lambda mask: ends_the_other(left, right), EPOLLIN)
    reactor.register(right.fileno(), lambda mask: ends_the_other(right, left), EPOLLIN)
    left.send(b"x")
    right.send(b"x")
    assert reactor.cycle()
    assert len(calls) == 1


def test_reactor_drops_old_events_of_a_reused_descriptor(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket]
) -> None:
    """Events of the old file are not delivered to a new one with the same descriptor number."""
    left, right = pair
    old: list[str] = []
    new: list[str] = []

    def replaces(own: socket.socket, other: socket.socket) -> None:
        old.append("called")
        reactor.unregister(other.fileno())
        reactor.register(other.fileno(), lambda mask: new.append("called"), EPOLLIN)

    reactor.register(left.fileno(), lambda mask: replaces(left, right), EPOLLIN | EPOLLET)
    reactor.register(right.fileno(), lambda mask: replaces(right, left), EPOLLIN | EPOLLET)
    left.send(b"x")
    right.send(b"x")
    reactor.cycle()
    assert (old, new) == (["called"], [])
    reactor.cycle()
    assert new == ["called"]


async def test_reactor_wakes_up_from_trio(reactor: Reactor) -> None:
    """Both `wake` and a ready descriptor end its sleep."""
    flushed = trio.Event()
    reactor.add_flush(flushed.set)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        await trio.testing.wait_all_tasks_blocked()
        assert reactor.cycles == 0
        reactor.wake()
        await flushed.wait()
        assert reactor.cycles == 1
        nursery.cancel_scope.cancel()


async def test_reactor_idle_runs_no_cycles(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket]
) -> None:
    """After its work it sleeps again: all tasks are blocked and no cycle runs."""
    left, right = pair
    reactor.register(left.fileno(), lambda mask: None, EPOLLIN | EPOLLET)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        for sent in range(1, 4):
            right.send(b"x")
            await trio.testing.wait_all_tasks_blocked()
            with trio.fail_after(5):
                while reactor.cycles < sent:
                    await trio.lowlevel.checkpoint()
            await trio.testing.wait_all_tasks_blocked()
            assert reactor.cycles == sent
        nursery.cancel_scope.cancel()


async def test_reactor_yields_to_other_tasks_when_busy(reactor: Reactor) -> None:
    """Other Trio tasks run even if the reactor always has work."""
    reactor.add_flush(reactor.wake)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        reactor.wake()
        with trio.fail_after(5):
            for _ in range(5):
                await trio.lowlevel.checkpoint()
        assert reactor.cycles > 5
        nursery.cancel_scope.cancel()


@checks(raft_rules.PEERS_HEARD_AFTER_PAUSE)
async def test_reactor_reads_again_before_a_tick_after_a_long_callback(
    reactor: Reactor, pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A tick judges peers by what they have sent, and that may still wait."""
    left, right = pair
    calls: list[str] = []
    now_s = 1000.0
    ticked = trio.Event()

    def on_left(_mask: int) -> None:
        nonlocal now_s
        left.recv(1)
        calls.append("long callback")
        now_s += 10.0
        left.send(b"x")  # arrives meanwhile

    def on_right(_mask: int) -> None:
        right.recv(1)
        calls.append("read")

    def tick() -> None:
        nonlocal now_s
        calls.append("tick")
        now_s += 1.0  # so that the reactor lets this task run
        ticked.set()

    monkeypatch.setattr("redraft.node.transport.reactor.monotonic", lambda: now_s)
    reactor.register(left.fileno(), on_left, EPOLLIN)
    reactor.register(right.fileno(), on_right, EPOLLIN)
    right.send(b"x")
    reactor.start_ticker(0.0, tick)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        await ticked.wait()
        nursery.cancel_scope.cancel()
    assert calls[:3] == ["long callback", "read", "tick"]


async def test_reactor_ticks_without_events(reactor: Reactor) -> None:
    """The ticker runs inside a cycle, before the hooks, with or without events."""
    calls: list[str] = []
    ticked = trio.Event()

    def tick() -> None:
        calls.append("tick")
        if len(calls) >= 6:
            ticked.set()

    reactor.start_ticker(0.001, tick)
    reactor.add_flush(lambda: calls.append("hook"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        with trio.fail_after(5):
            await ticked.wait()
        nursery.cancel_scope.cancel()
    assert calls[:6] == ["tick", "hook"] * 3


async def test_reactor_runs_prioritized_tasks_soon(reactor: Reactor, monkeypatch: pytest.MonkeyPatch) -> None:
    """Inside `prioritize_tasks` the reactor does not block long in epoll."""
    monkeypatch.setattr("redraft.node.transport.reactor.YIELD_MS", 60_000.0)
    reactor.start_ticker(60.0, lambda: None)
    async with trio.open_nursery() as nursery:
        with reactor.prioritize_tasks(), trio.fail_after(5):
            nursery.start_soon(reactor.run)
            for _ in range(3):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()


async def test_reactor_ends_on_an_exception_in_a_callback(reactor: Reactor) -> None:
    """An exception in a callback is a bug and propagates."""

    def broken() -> None:
        raise AssertionError("a bug")

    reactor.add_flush(broken)
    reactor.wake()
    with pytest.raises(AssertionError, match="a bug"):
        await reactor.run()


@pytest.mark.parametrize("delay_s", [0.001, 0.03], ids=["in epoll", "in Trio"])
async def test_reactor_wakes_within_a_delay(reactor: Reactor, delay_s: float) -> None:
    """A hook gets another cycle without an event or a tick."""
    woken = trio.Event()
    reactor.add_flush(lambda: reactor.wake_within(delay_s) if reactor.cycles == 1 else woken.set())
    reactor.wake()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reactor.run)
        with trio.fail_after(5):
            await woken.wait()
        nursery.cancel_scope.cancel()
    assert reactor.cycles == 2


@pytest.mark.parametrize("filtered", [False, True])
def test_reactor_runs_filters_only_for_events_that_may_be_theirs(reactor: Reactor, filtered: bool) -> None:
    calls: list[str] = []

    def handle(events: list[tuple[int, int]]) -> list[tuple[int, int]]:
        calls.append("filter")
        return events

    reactor.add_filter(handle)
    fd = os.eventfd(1)
    reactor.register(fd, lambda _mask: calls.append("callback"), EPOLLIN, filtered=filtered)
    reactor.cycle()
    os.close(fd)
    assert calls == ["filter"] * filtered + ["callback"]

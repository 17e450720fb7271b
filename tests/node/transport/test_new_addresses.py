"""Nodes whose names lead to old IP addresses, and dials that cross.  Each node has its own view of DNS."""

import random
import socket
import threading
from contextlib import ExitStack, asynccontextmanager
from contextvars import ContextVar

import pytest
import trio
import trio.testing

from redraft.node.transport import handshake_io, peers, resolver
from redraft.node.transport.node_messages import ExpireRequest
from redraft.node.transport.resolver import Resolver
from tests.support.certificates import Authority
from tests.support.node.peers import SECRET, Process, secure, until

VIEWER = ContextVar("viewer")


class Network:
    """Node n is called pod<n>.  `views[viewer, n]` is the node which that name leads to, or None for an
    address that drops packets; by default it is n.
    """

    def __init__(self, nursery, monkeypatch):
        self.nursery, self.nodes, self.views, self.dials = nursery, {}, {}, []
        self.started = []
        self._open = trio.open_tcp_stream
        monkeypatch.setattr(trio, "open_tcp_stream", self._connect)
        monkeypatch.setattr(handshake_io, "DIAL_TIMEOUT_MS", 600_000)  # nothing may depend on these
        monkeypatch.setattr(handshake_io, "HANDSHAKE_TIMEOUT_MS", 600_000)
        monkeypatch.setattr(peers, "KEEPALIVE_AGAIN_S", 0.001)

    async def _connect(self, host, _port):
        pair = VIEWER.get(), int(host.removeprefix("pod"))
        self.dials.append(pair)
        target = self.views.get(pair, pair[1])
        if target is None:
            await trio.sleep_forever()
        return await self._open("127.0.0.1", self.nodes[target].port)

    async def start(self, number, incarnation=1):
        node = self.nodes[number] = Process(number, incarnation, SECRET, "127.0.0.1")
        await self.nursery.start(node.run)
        self.started.append(node)
        node.host = node.membership.host = f"pod{number}"
        return node

    def link(self, *nodes):
        async def keep_linked(node):
            VIEWER.set(node.number)
            await node.keep_linked(*(each for each in self.nodes.values() if each is not node))

        for node in nodes:
            self.nursery.start_soon(keep_linked, node)


@asynccontextmanager
async def network(monkeypatch, size=2):
    with monkeypatch.context() as patches:
        async with trio.open_nursery() as nursery:
            net = Network(nursery, patches)
            nodes = [await net.start(number) for number in range(1, size + 1)]
            with ExitStack() as stack:  # or each turn of a task waits for the reactors' polls
                for node in nodes:
                    stack.enter_context(node.reactor.prioritize_tasks())
                yield net, *nodes
            for node in net.started:
                node.link_scope.cancel()
            await until(lambda: not any(node.peers._keepalive for node in net.started))
            for node in net.started:
                node.scope.cancel()


async def talk(one, other):
    """Wait for a link with its keepalive connection, and use it in both directions."""
    pairs = (one, other), (other, one)
    await until(lambda: all(node.peers.has_keepalive(peer.number) for node, peer in pairs))
    for node, peer in pairs:
        peer.messages.clear()
        node.peers.links[peer.number].send(1, ExpireRequest(7))
        node.reactor.wake()
    await until(lambda: all((node.number, 1, ExpireRequest(7)) in peer.messages for node, peer in pairs))


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("stale", [(1, 2), (2, 1)])
async def test_one_side_that_can_dial_is_enough(monkeypatch, tmp_path, stale, tls):
    async with network(monkeypatch) as (net, one, two):
        if tls:
            settings = Authority(tmp_path).settings(tls_cluster="yes")
            secure(one, **settings)
            secure(two, **settings)
        net.views[stale] = None
        net.link(one, two)
        await talk(one, two)
        assert (one.events, two.events, one.peers.links[2].tls) == ([("up", 2)], [("up", 1)], tls)


async def test_a_new_start_replaces_a_link_that_was_never_closed(monkeypatch):
    async with network(monkeypatch) as (net, one, old):
        net.link(one, old)
        await talk(one, old)
        net.views[1, 2] = None
        old.peers.links[1]._on_close = lambda *_: None  # it notices nothing
        new = await net.start(2, incarnation=2)
        net.link(new)
        await until(lambda: one.peers.links[2].incarnation == 2)
        await talk(one, new)
        assert one.events == [("up", 2), ("down", 2), ("up", 2)]


async def test_a_name_that_leads_to_another_member_does_not_disturb_its_link(monkeypatch):
    async with network(monkeypatch, 3) as (net, one, two, three):
        net.views |= {(1, 2): 3, (2, 1): None}
        net.link(one, two, three)
        await talk(one, three)
        dials = net.dials.count((1, 2))
        await until(lambda: net.dials.count((1, 2)) >= dials + 3)
        assert (one.events, three.events.count(("up", 1))) == ([("up", 3)], 1)


async def test_nodes_that_have_swapped_addresses_are_linked_by_the_old_names(monkeypatch):
    async with network(monkeypatch, 3) as (net, *nodes):
        net.views |= {(viewer, name): name % 3 + 1 for viewer in (1, 2, 3) for name in (1, 2, 3)}
        net.views |= {(1, 2): 3, (1, 3): 2}
        net.link(*nodes)
        await talk(nodes[0], nodes[1])
        await talk(nodes[0], nodes[2])


@pytest.mark.slow
async def test_dials_that_cross_leave_one_link_that_never_goes_down(monkeypatch):
    """Each step of both handshakes is put off by a number of turns that is drawn from the seed."""
    receive, winners = handshake_io._receive_exactly, set()
    for seed in range(30):
        rng = random.Random(seed)

        async def receive_later(connection, size, rng=rng):
            for _ in range(rng.choice((0, 0, 1, 3, 10, 40))):
                await trio.lowlevel.checkpoint()
            return await receive(connection, size)

        monkeypatch.setattr(handshake_io, "_receive_exactly", receive_later)
        async with network(monkeypatch) as (net, one, two):
            net.link(one, two)
            await talk(one, two)
            await until(lambda: not (one.peers._contacts._handshakes or two.peers._contacts._handshakes))
            await talk(one, two)
            assert (one.events, two.events) == ([("up", 2)], [("up", 1)]), f"seed {seed}"
            winners.add(bool(one.peers._dialled))
    assert winners == {False, True}


async def test_a_peer_that_takes_no_offer_dials_instead(monkeypatch):
    """As releases before 0.3 do."""
    async with network(monkeypatch) as (net, one, two):
        one.peers._wants_offer = lambda *_: False
        net.link(two)
        await until(lambda: bool(one.membership.seen_peers))
        net.link(one)
        await talk(one, two)
        assert (two.events, one.peers._dialled) == ([("up", 1)], {2})


async def test_a_slow_name_server_gets_one_question_at_a_time_and_its_late_answer_is_used(monkeypatch):
    monkeypatch.setattr(resolver, "PATIENCE_S", 0.001)
    asked, answers = [], threading.Semaphore(0)

    def look_up(*arguments):
        asked.append(arguments)
        answers.acquire()
        return [len(asked)]

    names = Resolver(look_up)
    try:
        for _ in range(5):
            with trio.move_on_after(0.003):
                await names.getaddrinfo(b"pod1", 1)
        await until(lambda: len(asked) == 1)
        assert not trio.to_thread.current_default_thread_limiter().borrowed_tokens
        answers.release()
        assert await names.getaddrinfo(b"pod1", 1) == [1]
    finally:
        answers.release(10)


async def test_the_last_answer_outlasts_a_failing_name_server_but_not_the_name(monkeypatch):
    monkeypatch.setattr(resolver, "PATIENCE_S", 600)
    script = [["old"], ["new"], socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_AGAIN]

    def look_up(*_arguments):
        if isinstance(step := script.pop(0), int):
            raise socket.gaierror(step, "no answer")
        return step

    trio.socket.set_custom_hostname_resolver(Resolver(look_up))
    assert [await trio.socket.getaddrinfo("pod1", 1) for _ in range(3)] == [["old"], ["new"], ["new"]]
    for _ in range(2):
        with pytest.raises(socket.gaierror):
            await trio.socket.getaddrinfo("pod1", 1)

"""Peers over loopback sockets: introductions, links, refusals, and connections that are no peers."""

from __future__ import annotations

import logging
import socket
from collections import defaultdict
from contextlib import closing, suppress

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from redraft.base.address import Address
from redraft.base.errors import AddressError, PeerRefusedError, RemovedError
from redraft.node.transport import contacts, handshake_io, peers
from redraft.node.transport.handshake import (
    LENGTH,
    Admitted,
    LocalRefusalError,
    NodeDescriptor,
    Purpose,
    Refusal,
    RefusalKind,
)
from redraft.node.transport.handshake_io import PeerTls, dial, is_offer_taken
from redraft.node.transport.node_messages import ExpireRequest, ForwardBatch
from redraft.node.transport.peers import Peers
from redraft.topology.cluster_map import Member
from tests.rules import checks, cluster_rules
from tests.support.node.peers import SECRET, Process, process, until


def has_ipv6() -> bool:
    """Whether this machine has the address ::1."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="needs IPv6")


async def test_peers_link_once_a_full_disk_has_space() -> None:
    """A peer that can't be recorded is refused, by the node that dials and by the one that accepts."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        two.membership.disk_full = True
        await one.peers.introduce(two.address)
        with pytest.raises(OSError, match="No space"):
            await two.peers.introduce(one.address)
        nursery.start_soon(two.keep_linked, one)
        nursery.start_soon(one.keep_linked, two)
        two.membership.disk_full = False
        await until(lambda: one.events == [("up", 2)] and two.events == [("up", 1)])
        nursery.cancel_scope.cancel()


async def test_peer_whose_name_cannot_be_resolved_now_is_dialled_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Names are resolved in threads: when none can be started, dialling fails like any other time."""

    async def refuse(*_arguments: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(trio, "open_tcp_stream", refuse)
    async with process(1) as one:
        with pytest.raises(OSError, match="can't start new thread"):
            await one.peers.introduce(Address("node-2.example", 6379))


async def test_peers_exchange_descriptors() -> None:
    """An introduction exchanges descriptors, sets the event, and leaves no link."""
    async with process(1) as one, process(2) as two:
        changed = two.peers.stage_changed()
        await one.peers.introduce(two.address)
        assert [peer.client_port for peer in one.membership.seen_peers] == [2]
        with trio.fail_after(20):
            await changed.wait()
        assert [peer.client_port for peer in two.membership.seen_peers] == [1]
        assert not two.peers.stage_changed().is_set()
        assert not one.peers.links


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("::1", marks=needs_ipv6)])
async def test_peers_link_and_exchange_messages(host: str) -> None:
    """Two nodes get one link, which transfers messages both ways, at addresses of either family."""
    async with process(1, host=host) as one, process(2, host=host) as two, trio.open_nursery() as nursery:
        nursery.start_soon(two.keep_linked, one)
        nursery.start_soon(one.keep_linked, two)
        await until(lambda: one.events == [("up", 2)] and two.events == [("up", 1)])
        one.peers.links[2].send(7, ExpireRequest(1))
        two.peers.links[1].send(8, ExpireRequest(2))
        one.reactor.wake()
        two.reactor.wake()
        await until(lambda: bool(one.messages and two.messages))
        assert two.messages == [(1, 7, ExpireRequest(1))]
        assert one.messages == [(2, 8, ExpireRequest(2))]
        nursery.cancel_scope.cancel()


async def test_peers_open_a_keepalive_connection_once_both_can(monkeypatch: pytest.MonkeyPatch) -> None:
    """The peer may have been busy, or without open files, when the link was new."""
    monkeypatch.setattr(peers, "KEEPALIVE_AGAIN_S", 0.001)
    refused: list[Purpose] = []

    def refuse_at_first(_peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        if purpose != Purpose.KEEPALIVE or len(refused) == 2:
            return None
        refused.append(purpose)
        return Refusal(RefusalKind.NOT_READY, "not yet")

    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        monkeypatch.setattr(two.membership, "check_peer", refuse_at_first)
        nursery.start_soon(two.keep_linked, one)
        nursery.start_soon(one.keep_linked, two)
        await until(lambda: one.peers.has_keepalive(2) and two.peers.has_keepalive(1))
        assert len(refused) == 2
        acceptor, dialer = (two, one) if one.peers._dialled else (one, two)
        assert acceptor.peers._keepalive is not None
        acceptor.peers._keepalive.remove(dialer.number)
        await until(lambda: acceptor.peers.has_keepalive(dialer.number))
        assert one.events == [("up", 2)], "one that broke is opened again beside the same link"
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("own", [1, 300])
def test_peers_of_a_large_cluster_are_dialled_one_after_the_other(own: int) -> None:
    """At a start, and again and again while they are down; by the node that dials and the one that asks."""
    size, times = 300, defaultdict[int, list[float]](list)

    async def unreachable(member: Member, _host: str, _purpose: Purpose) -> None:
        times[member.node_id].append(trio.current_time())

    async def run() -> None:
        node = Process(own, 1, SECRET, "127.0.0.1")
        node.peers._dial_member = unreachable
        others = [Member(n, f"{n:040x}", "127.0.0.1", n, 1, 1, 1) for n in range(1, size + 1) if n != own]
        with closing(node.reactor), trio.move_on_after(16):
            await node.keep_linked(*others)

    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    firsts = sorted(each[0] for each in times.values())
    assert len(firsts) == size - 1
    assert firsts.count(0) == 51
    assert firsts[-1] == pytest.approx(2.48)
    assert all(1.5 <= each[-1] - each[-2] <= 3.001 for each in times.values())


async def test_peers_limit_the_queues_of_all_links_together() -> None:
    """Only links with a backlog are looked at."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        nursery.start_soon(two.keep_linked, one)
        nursery.start_soon(one.keep_linked, two)
        await until(lambda: bool(one.peers.links))
        link = one.peers.links[2]
        one.peers._queue_bytes_max = 1 << 20
        for count, closes in ((2, False), (2, True)):
            for _ in range(count):
                link.send(1, ForwardBatch(bytes(600_000)))
            one.peers.tick(0)
            assert link.closed == closes
        one.peers.tick(0)
        assert not one.peers._backlogged
        nursery.cancel_scope.cancel()


async def test_peers_link_again_after_a_restart() -> None:
    """A restarted peer gets a new link, after the old one was reported as down."""
    async with process(1) as one, trio.open_nursery() as nursery:
        async with process(2) as two:
            port = two.port
            nursery.start_soon(one.keep_linked, two)
            nursery.start_soon(two.keep_linked, one)
            await until(lambda: bool(one.peers.links and two.peers.links))
            link_id = one.peers.links[2].link_id
            two.link_scope.cancel()
        await until(lambda: one.events == [("up", 2), ("down", 2)])
        two = Process(2, 2, SECRET, "127.0.0.1")
        two.port = port
        await nursery.start(two.run)
        nursery.start_soon(two.keep_linked, one)
        await until(lambda: one.events == [("up", 2), ("down", 2), ("up", 2)])
        assert one.peers.links[2].incarnation == 2
        assert one.peers.links[2].link_id != link_id
        two.scope.cancel()
        nursery.cancel_scope.cancel()


async def test_peers_replace_an_old_link_by_a_newer_one() -> None:
    """A second link from the same node replaces the first: down is reported before up."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        nursery.start_soon(two.keep_linked, one)
        nursery.start_soon(one.keep_linked, two)
        await until(lambda: bool(one.peers.links and two.peers.links))
        first = two.peers.links[1]
        _result, connection = await one.peers._dial("127.0.0.1:2", "127.0.0.1", two.port, Purpose.LINK)
        await until(lambda: two.peers.links.get(1) not in {None, first})
        assert first.closed
        assert two.events[:3] == [("up", 1), ("down", 1), ("up", 1)]
        connection.close()
        await until(lambda: one.events[-1] == ("up", 2) and len(one.events) == 3 and 1 in two.peers.links)
        nursery.cancel_scope.cancel()


async def test_peers_link_with_new_members_and_close_links_to_removed_ones() -> None:
    """A new member is dialed at once.  The link to a removed one is closed."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        nursery.start_soon(one.keep_linked)
        nursery.start_soon(two.keep_linked, one)
        await until(lambda: [peer.client_port for peer in one.membership.seen_peers] == [2])
        assert not one.peers.links
        one.know(two)
        await until(lambda: one.events == [("up", 2)] and two.events == [("up", 1)])
        one.know()
        await until(lambda: one.events == [("up", 2), ("down", 2)])
        nursery.cancel_scope.cancel()


async def test_peers_repeat_their_introduction_until_dialed() -> None:
    """A node is found even if it was unknown, or its peer down, at its first introduction."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        nursery.start_soon(two.keep_linked, one)
        await until(lambda: len(one.membership.seen_peers) > 2)
        nursery.start_soon(one.keep_linked, two)
        await until(lambda: bool(one.peers.links and two.peers.links))
        nursery.cancel_scope.cancel()


async def test_peers_link_with_the_node_that_took_a_members_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that was down still knows the removed member there, until the new one has answered."""
    async with process(1) as one, process(3) as new, trio.open_nursery() as nursery:
        removed = Member(2, f"{2:040x}", "127.0.0.1", 3, 1, 1, new.port)

        def peer_seen(_peer: NodeDescriptor, _ip: str) -> bool:
            one.membership.known = [one.member, removed, new.member]
            return True

        monkeypatch.setattr(one.membership, "peer_seen", peer_seen)
        nursery.start_soon(new.keep_linked, one)
        nursery.start_soon(one.keep_linked, removed)
        await until(lambda: 3 in one.peers.links and 1 in new.peers.links)
        assert set(one.peers._link_tasks) == {new.member.hex_id}
        nursery.cancel_scope.cancel()


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
@pytest.mark.parametrize("restored", [1, 2])
async def test_peers_stop_a_node_that_runs_on_an_older_copy(restored: int) -> None:
    """It also records that, so that it does not start on that directory again."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        old, other = (one, two) if restored == 1 else (two, one)
        hex_id = old.membership.descriptor().hex_id
        other.membership.refused[hex_id] = Refusal(RefusalKind.OLDER_COPY, "Yours is an older copy.")
        nursery.start_soon(other.keep_linked)
        with pytest.RaisesGroup(pytest.RaisesExc(PeerRefusedError, match=r"an older copy\.")):
            await old.keep_linked(other)
        assert old.membership.is_older_copy
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("removed", [1, 2])
async def test_peers_tell_a_node_that_it_was_removed(removed: int) -> None:
    """Whether it dials or introduces itself, a removed node stops with the reason."""
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        gone, other = (one, two) if removed == 1 else (two, one)
        hex_id = gone.membership.descriptor().hex_id
        other.membership.refused[hex_id] = Refusal(RefusalKind.REMOVED, "You were removed.")
        nursery.start_soon(other.keep_linked)
        with pytest.RaisesGroup(pytest.RaisesExc(RemovedError, match=r"You were removed\.")):
            await gone.keep_linked(other)
        nursery.cancel_scope.cancel()


@checks(cluster_rules.PEERS_AUTHENTICATE)
@pytest.mark.parametrize("kind", peers.FINAL_REFUSALS)
async def test_peers_keep_dialing_after_a_refusal_without_proof(kind: RefusalKind) -> None:
    """Another process has the port of a stopped member."""
    dials = []

    async def refuse(stream: trio.SocketStream) -> None:
        dials.append(await stream.receive_some(LENGTH.size))
        await stream.send_all(LocalRefusalError(Refusal(kind, "Go away.")).frame)
        async for _ in stream:
            pass

    async with process(1) as one, trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, refuse, listeners)
        port = listeners[0].socket.getsockname()[1]
        nursery.start_soon(one.keep_linked, Member(2, f"{2:040x}", "127.0.0.1", 2, 1, 1, port))
        await until(lambda: len(dials) >= 2)
        assert not one.membership.is_older_copy
        nursery.cancel_scope.cancel()


async def test_peers_forward_requests_to_join() -> None:
    """The reply is the cluster's decision.  Before the node can ask, it refuses with "not ready"."""
    async with process(1) as one, process(9) as new:
        with pytest.raises(PeerRefusedError, match="is still starting") as refused:
            await new.peers.join("127.0.0.1", one.port)
        assert getattr(refused.value, "kind", "") == RefusalKind.NOT_READY
        asked: list[int] = []

        async def admit(peer: NodeDescriptor, _knows: object) -> Admitted | Refusal:
            asked.append(peer.client_port)
            return (
                Admitted(4, b"x" * 100_000)
                if len(asked) == 1
                else Refusal(RefusalKind.CLUSTER, "It is full.")
            )

        one.peers.admit = admit
        peer, admitted = await new.peers.join("127.0.0.1", one.port)
        assert (peer.client_port, admitted) == (1, Admitted(4, b"x" * 100_000))
        with pytest.raises(PeerRefusedError, match=r"It is full\."):
            await new.peers.join("127.0.0.1", one.port)
        assert asked == [9, 9]
        assert not one.membership.seen_peers, "a node that asks to join is no peer yet"


@checks(cluster_rules.PEERS_AUTHENTICATE)
async def test_peers_drop_a_connection_that_was_meant_for_another_node() -> None:
    """Whoever has relayed it can send WELCOME in place of the dialer."""
    async with process(1) as one, process(2) as two:
        own = one.peers._contacts.config
        relayed = own._replace(descriptor=lambda: replace(own.descriptor(), dialed="127.0.0.1:3"))
        _, connection = await dial("127.0.0.1", two.port, relayed, Purpose.INTRODUCE, PeerTls())
        assert not await is_offer_taken(connection)
        assert not two.membership.seen_peers


async def test_peers_refuse_links_while_starting() -> None:
    """A node that cannot accept links yet refuses with "not ready"."""
    async with process(1) as one, process(2) as two:
        with pytest.raises(PeerRefusedError, match="is still starting") as refused:
            await one.peers._dial("127.0.0.1:2", "127.0.0.1", two.port, Purpose.LINK)
        assert getattr(refused.value, "kind", "") == RefusalKind.NOT_READY


@pytest.mark.parametrize("refuser", [0, 1])
async def test_peers_refusals_are_logged_once(refuser: int, caplog: pytest.LogCaptureFixture) -> None:
    """Both sides log a refusal once, however often it is repeated."""
    caplog.set_level(logging.WARNING)
    async with process(1) as one, process(2) as two:
        pair = (one, two)
        other = pair[1 - refuser].membership.descriptor().hex_id
        pair[refuser].membership.refused[other] = Refusal(RefusalKind.WIPED, "You were wiped.")
        for _ in range(3):
            with pytest.raises(PeerRefusedError, match=r"You were wiped\."):
                await one.peers.introduce(two.address)
        await until(lambda: caplog.text.count("You were wiped.") >= 2)
    assert caplog.text.count("You were wiped.") == 2


async def test_peers_name_another_protocol_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    async with process(1) as one, await trio.open_tcp_stream("127.0.0.1", one.port) as stream:
        await stream.send_all(b"PROXY UNKNOWN\r\n")
        await until(lambda: bool(caplog.text))
    assert "sent a PROXY protocol header to the peer port" in caplog.text


async def test_peers_refuse_a_different_secret() -> None:
    """Different secrets, and a secret on one side only, give the same reason."""
    async with process(1) as one, process(2, secret=b"") as two, process(3, secret=b"x" * 16) as three:
        for other in (two, three):
            with pytest.raises(PeerRefusedError, match="give every node the same cluster_secret_file"):
                await one.peers.introduce(other.address)
            with pytest.raises(PeerRefusedError, match="give every node the same cluster_secret_file"):
                await other.peers.introduce(one.address)


@checks(cluster_rules.PEERS_AUTHENTICATE)
async def test_peers_without_a_secret_accept_loopback_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a secret, other addresses are refused by dialer and acceptor."""
    async with process(1, secret=b"") as one, process(2, secret=b"") as two:
        await one.peers.introduce(two.address)
        monkeypatch.setattr(handshake_io, "is_loopback", lambda stream: False)
        with pytest.raises(PeerRefusedError, match="Without a cluster secret, nodes connect to loopback"):
            await one.peers.introduce(two.address)
        stream = await trio.open_tcp_stream("127.0.0.1", two.port)
        async with stream:
            sent = await stream.receive_some()
        assert b"loopback addresses only" in sent


@pytest.mark.parametrize(("right", "sender"), [("suggestion", 3), ("suggestion", 1), ("name", 3)])
async def test_peers_dial_both_a_name_and_a_suggested_ip(monkeypatch, right: str, sender: int) -> None:
    """Only node 1 can dial node 2, and one of the two ways leads nowhere, however often it is suggested."""
    connect, names = handshake_io._connect, {"two.test": "127.0.0.9"}
    monkeypatch.setattr(handshake_io, "_connect", lambda host, port: connect(names.get(host, host), port))
    async with (
        process(1) as one,
        process(2, host="127.0.0.2") as two,
        process(3) as three,
        trio.open_nursery() as nursery,
    ):
        two.host = two.membership.host = "two.test"
        nursery.start_soon(one.keep_linked, two, three)
        nursery.start_soon(three.keep_linked, one, two)
        await until(lambda: 3 in one.peers.links)
        one.port = 1
        nursery.start_soon(two.keep_linked, one, three)
        await until(lambda: 2 in three.peers.links)
        assert (three.peers.links[2].ip, 2 in one.peers.links) == ("127.0.0.2", False)

        def is_linked() -> bool:
            one.peers.suggest_ips(sender, {2: "127.0.0.2" if right == "suggestion" else "127.0.0.9"})
            return 2 in one.peers.links

        if right == "name":
            names["two.test"] = "127.0.0.2"
        await until(is_linked)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("last_ip", "hosts"), [("::1", ["::1", "two.test"] * 2), ("a..b", ["two.test"] * 4)])
async def test_peers_dial_a_members_last_ip_and_its_name_in_turns(monkeypatch, last_ip, hosts) -> None:
    dialled = []

    async def refuse(host: str, _port: int) -> None:
        dialled.append(host)
        raise ConnectionRefusedError

    monkeypatch.setattr(handshake_io, "_connect", refuse)
    async with process(1) as one, trio.open_nursery() as nursery:
        one.membership.ip = last_ip
        nursery.start_soon(one.keep_linked, Member(2, f"{2:040x}", "two.test", 2, 1, 1, 1))
        await until(lambda: len(dialled) == 4)
        assert dialled == hosts
        nursery.cancel_scope.cancel()


async def test_peers_detect_another_node_at_an_address() -> None:
    """If another node answers at an address, the connection is refused."""
    async with process(1) as one, process(2) as two:
        with pytest.raises(PeerRefusedError, match=r"127\.0\.0\.1:2 answers there"):
            await one.peers.introduce(Address("127.0.0.1", 3, two.port))


@pytest.mark.parametrize(
    "garbage",
    [b"GET / HTTP/1.1\r\n\r\n", b"*1\r\n$4\r\nPING\r\n", bytes(100), b"\xff" * 100, b""],
    ids=["http", "redis", "zeros", "ones", "nothing"],
)
async def test_peers_close_connections_with_invalid_bytes(garbage: bytes) -> None:
    """Other protocols get no reply, and peers can still connect."""
    async with process(1) as one, process(2) as two:
        stream = await trio.open_tcp_stream("127.0.0.1", two.port)
        with trio.fail_after(20), suppress(trio.BrokenResourceError):  # closed before all was read
            async with stream:
                if garbage:
                    await stream.send_all(garbage)
                await stream.send_eof()
                assert await stream.receive_some() == b""
        await one.peers.introduce(two.address)


async def test_peers_limit_unauthenticated_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """With too many unauthenticated connections the oldest is closed, and peers can connect."""
    monkeypatch.setattr(contacts, "HANDSHAKES_MAX", 2)
    async with process(1) as one, process(2) as two:
        silent = [await trio.open_tcp_stream("127.0.0.1", two.port) for _ in range(2)]
        await until(lambda: len(two.peers._contacts._handshakes) == 2)
        await one.peers.introduce(two.address)
        with trio.fail_after(20):
            assert await silent[0].receive_some() == b""
        await until(lambda: len(two.peers._contacts._handshakes) == 1)
        for stream in silent:
            await stream.aclose()


async def test_peers_close_silent_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection without a handshake is closed after a timeout."""
    monkeypatch.setattr(handshake_io, "HANDSHAKE_TIMEOUT_MS", 100)
    async with process(2) as two:
        stream = await trio.open_tcp_stream("127.0.0.1", two.port)
        async with stream:
            with trio.fail_after(20):
                assert await stream.receive_some() == b""
        assert not two.peers._contacts._handshakes


async def test_peers_raise_os_error_for_an_unreachable_port() -> None:
    """A port without a listener raises OSError, which can be retried."""
    async with process(1) as one:
        async with process(2) as two:
            pass
        with pytest.raises(OSError, match="connect"):
            await one.peers.introduce(two.address)


async def test_peers_name_a_port_in_use() -> None:
    """The error names the port and says what to do."""
    async with process(1) as one:
        second = Peers(one.reactor, one.membership, secret=b"", queue_bytes_max=1)
        with pytest.raises(AddressError, match=rf"Peer port {one.port} on 127\.0\.0\.1 is in use: stop"):
            await second.listen("127.0.0.1", one.port)

"""Peers with mutual TLS, and with secrets that change."""

from __future__ import annotations

import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest
import trio

from redraft.accel.keepalive import encode_message
from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError, PeerRefusedError
from redraft.node.transport import link
from redraft.node.transport.certificates import TlsContexts
from redraft.node.transport.handshake import Admitted, NodeDescriptor, SessionKeys
from redraft.node.transport.keepalive import KeepaliveConnections
from redraft.node.transport.node_messages import NO_GROUP, Published
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.raft.messages import Busy
from tests.support.certificates import Authority
from tests.support.node.peers import NEW, OLD, Process, process, secure, until


@pytest.fixture
def ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def two_nodes(**settings: Any) -> AsyncIterator[tuple[Process, Process, trio.Nursery]]:
    async with process(1) as one, process(2) as two, trio.open_nursery() as nursery:
        secure(one, **settings)
        secure(two, **settings)
        yield one, two, nursery
        nursery.cancel_scope.cancel()


async def linked(*nodes: Process, tls: bool) -> None:
    await until(lambda: all([each.tls for each in node.peers.links.values()] == [tls] for node in nodes))


async def test_link_delivers_what_the_tls_layer_holds(ca: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """A turn that ends within a record is continued without an event."""
    monkeypatch.setattr(link, "RECEIVE_BYTES", 100)
    monkeypatch.setattr(link, "CYCLE_BYTES_MAX", 1)
    sent = [Published(shard=False, channel=b"c", message=bytes(size)) for size in (3_000_000, *range(50))]
    async with two_nodes(**ca.settings(tls_cluster="yes")) as (one, two, nursery):
        nursery.start_soon(one.keep_linked, two)
        nursery.start_soon(two.keep_linked, one)
        await linked(one, two, tls=True)
        for message in sent:
            one.peers.links[2].send(NO_GROUP, message)
        one.reactor.wake()
        await until(lambda: len(two.messages) == len(sent))
        assert [message for _, _, message in two.messages] == sent


async def test_links_follow_the_setting(ca: Authority) -> None:
    """Plain links are replaced, new certificates cost no link, and a busy node is still heard."""
    async with two_nodes(**ca.settings()) as (one, two, nursery):
        nursery.start_soon(one.keep_linked, two)
        nursery.start_soon(two.keep_linked, one)
        await linked(one, two, tls=False)
        secure(one, **ca.settings(tls_cluster="prefer"))
        await linked(one, two, tls=True)
        kept = one.peers.links[2]
        for node in (one, two):
            secure(node, **ca.settings(tls_cluster="yes"))
            node.peers.tick(7)
        await until(lambda: (1, NO_GROUP, Busy(7)) in two.messages and (2, NO_GROUP, Busy(7)) in one.messages)
        assert not kept.closed


async def test_node_joins_with_tls(ca: Authority) -> None:
    """The reply may be larger than the socket's buffers."""
    answer = Admitted(3, bytes(4_000_000))

    async def admit(_peer: NodeDescriptor, _knows: object) -> Admitted:
        return answer

    async with two_nodes(**ca.settings(tls_cluster="yes")) as (one, two, _):
        two.peers.admit = admit
        assert (await one.peers.join(two.host, two.port))[1] == answer


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["has expired", "is not signed by a trusted CA"])
@pytest.mark.parametrize("dials", [True, False])
async def test_both_nodes_say_whose_certificate_is_bad(
    ca: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture, fault: str, dials: bool
) -> None:
    """Whether its owner dials or accepts."""
    bad = ca.issue(expired=True) if "expired" in fault else Authority(tmp_path / "other").issue()
    with pytest.raises(ConfigError, match=fault):
        Security(Config(**ca.settings(tls_cluster="yes", tls_cert_file=bad)))
    async with two_nodes(**ca.settings(tls_cluster="yes")) as (one, two, _):
        security = Security(Config(cluster_secret=OLD))
        security.contexts = TlsContexts(None, ca.context(bad, server_side=True), ca.context(bad))
        (one if dials else two).peers.secure(security)
        own, other = f"of this node {fault}", f"of the other node {fault}"
        with pytest.raises(PeerRefusedError, match=own if dials else other):
            await one.peers.introduce(two.address)
        await until(lambda: own in caplog.text and other in caplog.text)


async def test_tls_and_plain_nodes_refuse_each_other(ca: Authority) -> None:
    """Neither falls back to a plain connection, and a node without a certificate gets no further."""
    async with two_nodes() as (one, two, _):
        secure(two, **ca.settings(tls_cluster="yes"))
        with pytest.raises(PeerRefusedError, match="connects without TLS"):
            await one.peers.introduce(two.address)
        with pytest.raises(PeerRefusedError, match="without a certificate"):
            await two.peers.introduce(one.address)
        security = Security(Config(cluster_secret=OLD))
        security.contexts = TlsContexts(dialer=ca.context(None))
        one.peers.secure(security)
        with pytest.raises(PeerRefusedError, match="is missing"):
            await one.peers.introduce(two.address)


def withdraw_tls_unique(
    monkeypatch: pytest.MonkeyPatch, *, raises: bool = True, kept: tuple[object, ...] = ()
) -> None:
    """Act like a Python without that binding for TLS 1.3, except in the contexts that are `kept`."""
    original = ssl.SSLObject.get_channel_binding

    def get_channel_binding(tls: ssl.SSLObject, kind: str) -> bytes | None:
        if tls.context in kept:
            return original(tls, kind)
        if raises:
            raise ValueError(f"'{kind}' channel binding type not implemented")
        return None

    monkeypatch.setattr(ssl.SSLObject, "get_channel_binding", get_channel_binding)


@pytest.mark.parametrize("raises", [True, False])
async def test_node_without_tls_unique_connects_to_one_with_it(
    ca: Authority, monkeypatch: pytest.MonkeyPatch, raises: bool
) -> None:
    """Both find the same binding, whichever dials.  The node with `tls-unique` pays for no callback."""
    async with two_nodes() as (one, two, _):
        security = Security(Config(**ca.settings(tls_cluster="yes", cluster_secret=OLD)))
        kept = security.contexts.acceptor, security.contexts.dialer
        assert [context._msg_callback for context in kept] == [None, None]
        one.peers.secure(security)
        withdraw_tls_unique(monkeypatch, raises=raises, kept=kept)
        secure(two, **ca.settings(tls_cluster="yes"))
        await one.peers.introduce(two.address)
        await two.peers.introduce(one.address)


async def test_connection_without_a_binding_is_refused(
    ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A handshake that went on without one would let a proxy in."""
    withdraw_tls_unique(monkeypatch)
    monkeypatch.setattr(ssl.SSLContext, "_msg_callback", None)
    async with two_nodes(**ca.settings(tls_cluster="yes")) as (one, two, _):
        with pytest.raises(PeerRefusedError, match="no TLS channel binding"):
            await one.peers.introduce(two.address)


@pytest.mark.parametrize("has_tls_unique", [True, False])
async def test_proxy_that_decrypts_is_refused(
    ca: Authority, monkeypatch: pytest.MonkeyPatch, has_tls_unique: bool
) -> None:
    """A certificate of the cluster's CA is not enough to stand between two nodes."""
    if not has_tls_unique:
        withdraw_tls_unique(monkeypatch)

    async def copy(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async for data in source:
                await target.send_all(data)

    async def proxy(stream: trio.SocketStream) -> None:
        near = trio.SSLStream(stream, ca.context(ca.issue(), server_side=True), server_side=True)
        async with await trio.open_tcp_stream(two.host, two.port) as onward, trio.open_nursery() as both:
            far = trio.SSLStream(onward, ca.context(ca.issue()))
            both.start_soon(copy, near, far)
            both.start_soon(copy, far, near)

    async with two_nodes(**ca.settings(tls_cluster="yes")) as (one, two, nursery):
        listeners = await trio.open_tcp_listeners(0, host=two.host)
        nursery.start_soon(trio.serve_listeners, proxy, listeners)
        with pytest.raises(PeerRefusedError, match="different cluster secrets"):
            await one.peers.introduce(
                two.address._replace(given_peer_port=listeners[0].socket.getsockname()[1])
            )


async def test_secret_changes_node_by_node() -> None:
    """Nodes can connect after each step; in the end the old secret is refused, and an empty one is."""
    async with two_nodes() as (one, two, _):
        for first, second in ((OLD, NEW), (NEW, OLD), (NEW, "")):
            for node in (one, two):
                secure(node, cluster_secret=first, cluster_other_secret=second)
                await one.peers.introduce(two.address)
                await two.peers.introduce(one.address)
        for secret in (OLD, ""):
            secure(one, cluster_secret=secret)
            with pytest.raises(PeerRefusedError, match="different cluster secrets"):
                await one.peers.introduce(two.address)


KEYS = SessionKeys(b"s" * 32, b"r" * 32)


@pytest.mark.parametrize(
    "wrong",
    [
        encode_message(7, KEYS.receiving, 0),
        encode_message(7, KEYS.sending, 1),
        b"\x08" + encode_message(7, KEYS.receiving, 1)[1:],
        3 * encode_message(7, b"", 1),
    ],
    ids=["repeated", "reflected", "altered", "unsigned"],
)
def test_keepalive_message_must_be_the_peers(wrong: bytes) -> None:
    """Another one closes the connection; the peer's may arrive in pieces."""
    heard: list[int] = []
    ours, theirs = socket.socketpair()
    with (
        theirs,
        closing(Reactor()) as reactor,
        closing(KeepaliveConnections(reactor, lambda _, message: heard.append(message))) as connections,
    ):
        connections.add(2, ours, KEYS)
        right = encode_message(7, KEYS.receiving, 0)
        for data in (right[:5], right[5:], wrong):
            theirs.send(data)
            reactor.cycle()
        assert heard == [7]
        assert not connections.has(2)


def test_reload_takes_over_only_what_was_edited(ca: Authority) -> None:
    """A setting that CONFIG SET has changed stays."""
    config = Config(**ca.settings(cluster_secret=OLD))
    security = Security(config)
    security.update(config.changed(tls_cluster="yes"))
    security.reload(config.changed(cluster_secret=NEW))
    assert (security.config.tls_cluster, security.config.cluster_secret) == ("yes", NEW)


async def test_renewed_certificate_is_loaded_once_its_key_matches(
    ca: Authority,
    tmp_path: Path,
    nursery: trio.Nursery,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The files are symlinks that are swapped, as in Kubernetes, but one at a time."""
    monkeypatch.setattr("redraft.node.transport.security.CHECK_S", 0)
    monkeypatch.setattr("redraft.node.transport.security.SETTLE_S", 0)
    old, new, certificate, key = ca.issue(), ca.issue(), tmp_path / "tls.crt", tmp_path / "tls.key"

    def swap(path: Path, target: Path) -> None:
        (tmp_path / "next").symlink_to(target)
        (tmp_path / "next").replace(path)

    swap(certificate, old)
    swap(key, old)
    security, used = Security(Config()), []
    nursery.start_soon(security.follow_files)
    await trio.lowlevel.checkpoint()
    security.update(Config(**ca.settings(tls_cert_file=certificate, tls_key_file=key)))
    security.watch(lambda: used.append(security.contexts))
    swap(certificate, new)
    await until(lambda: "keeping the current certificates" in caplog.text)
    assert used == [security.contexts]
    swap(key, new)
    await until(lambda: len(used) == 2)
    assert used[0] is not used[1] is security.contexts

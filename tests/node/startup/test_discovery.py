"""Bootstrap over real connections: three nodes that start in any order form one cluster."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from redraft.base.address import Address
from redraft.base.errors import PeerRefusedError
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.discovery import form_cluster
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.node.transport.handshake import BootstrapStage, Refusal, RefusalKind, RemoteRefusalError
from redraft.node.transport.peers import Peers
from redraft.node.transport.reactor import Reactor
from tests.rules import checks, cluster_rules
from tests.support.cluster.ports import HOST, free_ports


async def run_node(
    path: Path, own: Address, cluster: tuple[Address, ...], found: dict[str, InitialCluster]
) -> None:
    """Start a node until its cluster is formed.  Its peer port stays open until cancelled."""
    reactor = Reactor()
    directory = DataDirectory.open(path)
    try:
        bootstrap = Bootstrap(
            directory,
            own=own,
            primary_port=1,
            replica_port=2,
            cluster=cluster,
            groups=3,
            replication_factor=3,
        )
        peers = Peers(reactor, bootstrap, secret=b"0123456789abcdef", queue_bytes_max=1)
        async with trio.open_nursery() as nursery:
            await nursery.start(peers.listen, HOST, own.peer_port)
            found[own.client] = await form_cluster(bootstrap, peers)
    finally:
        directory.close()
        reactor.close()


async def until_found(found: dict[str, InitialCluster], count: int) -> None:
    """Wait until this many nodes know that the cluster is formed."""
    with trio.fail_after(20):
        while len(found) < count:
            await trio.lowlevel.checkpoint()


def make_cluster() -> tuple[Address, ...]:
    """Three addresses with free peer ports."""
    return tuple(Address(HOST, 7000 + n, port) for n, port in enumerate(free_ports(3)))


async def test_three_nodes_form_a_cluster_and_restart(tmp_path: Path) -> None:
    """All get the same initial cluster.  After a restart each has it at once, without the others."""
    cluster = make_cluster()
    found: dict[str, InitialCluster] = {}
    async with trio.open_nursery() as nursery:
        for number in (2, 0, 1):
            nursery.start_soon(run_node, tmp_path / str(number), cluster[number], cluster, found)
        await until_found(found, 3)
        nursery.cancel_scope.cancel()
    assert len({configuration.cluster_id for configuration in found.values()}) == 1
    again: dict[str, InitialCluster] = {}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_node, tmp_path / "1", cluster[1], cluster, again)
        await until_found(again, 1)
        nursery.cancel_scope.cancel()
    assert again[cluster[1].client] == found[cluster[1].client]


@checks(cluster_rules.BOOTSTRAP_ONCE)
async def test_founder_ignores_a_refusal_of_what_it_no_longer_is(tmp_path: Path, monkeypatch) -> None:
    """Its first handshake, in which it is still new, is judged only after the others have formed."""
    cluster, introduce, found = make_cluster(), Peers.introduce, {}

    async def introduce_slowly(peers: Peers, address: Address) -> None:
        own = peers._descriptor()
        if own.address != cluster[0].client or own.stage != BootstrapStage.NEW:
            return await introduce(peers, address)
        await until_found(found, 2)
        raise RemoteRefusalError(Refusal(RefusalKind.WIPED, "It is a member, but claims to be new."))

    monkeypatch.setattr(Peers, "introduce", introduce_slowly)
    async with trio.open_nursery() as nursery:
        for number, own in enumerate(cluster):
            nursery.start_soon(run_node, tmp_path / str(number), own, cluster, found)
        await until_found(found, 3)
        nursery.cancel_scope.cancel()


async def test_cluster_is_formed_when_the_last_node_starts(tmp_path: Path) -> None:
    """Two of three nodes wait until the third one starts."""
    cluster = make_cluster()
    found: dict[str, InitialCluster] = {}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_node, tmp_path / "0", cluster[0], cluster, found)
        nursery.start_soon(run_node, tmp_path / "1", cluster[1], cluster, found)
        await open_until_up(cluster[1].peer_port)
        assert not found
        nursery.start_soon(run_node, tmp_path / "2", cluster[2], cluster, found)
        await until_found(found, 3)
        nursery.cancel_scope.cancel()


async def open_until_up(port: int) -> None:
    """Return once the port accepts connections."""
    with trio.fail_after(20):
        while True:
            try:
                stream = await trio.open_tcp_stream(HOST, port)
            except OSError:
                await trio.lowlevel.checkpoint()
                continue
            await stream.aclose()
            return


@checks(cluster_rules.WIPED_NODE_JOINS_AS_NEW)
async def test_wiped_node_is_refused_with_a_reason(tmp_path: Path) -> None:
    """A node whose directory was emptied stops with a reason that says what to do."""
    cluster = make_cluster()
    found: dict[str, InitialCluster] = {}
    third = trio.CancelScope()

    async def run_third() -> None:
        with third:
            await run_node(tmp_path / "2", cluster[2], cluster, found)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_node, tmp_path / "0", cluster[0], cluster, found)
        nursery.start_soon(run_node, tmp_path / "1", cluster[1], cluster, found)
        nursery.start_soon(run_third)
        await until_found(found, 3)
        third.cancel()
        await trio.testing.wait_all_tasks_blocked()
        with pytest.RaisesGroup(pytest.RaisesExc(PeerRefusedError, match="was wiped")):
            await run_node(tmp_path / "wiped", cluster[2], cluster, {})
        nursery.cancel_scope.cancel()

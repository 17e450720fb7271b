"""Joining over real connections: through client or peer address, with retries and refusals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
import trio

from redraft.base.address import Address
from redraft.base.errors import PeerRefusedError
from redraft.node.startup import joining
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.node.startup.joining import join_cluster
from redraft.node.transport.handshake import (
    Admitted,
    BootstrapStage,
    NodeDescriptor,
    Purpose,
    Refusal,
    RefusalKind,
)
from redraft.node.transport.peers import Peers
from redraft.node.transport.reactor import Reactor
from redraft.topology.state import Join, apply
from tests.support.cluster.ports import HOST, free_ports


class Process:
    """The data directory, bootstrap and peers of a node."""

    def __init__(self, path: Path, own: Address, *, joins: bool, machine: str = "") -> None:
        self.reactor = Reactor()
        self.directory = DataDirectory.open(path)
        self.own = own
        self.bootstrap = Bootstrap(
            self.directory,
            own=own,
            primary_port=1,
            replica_port=2,
            cluster=(own,),
            groups=2,
            replication_factor=3,
            groups_given=not joins,
            joins=joins,
            machine=machine,
            process=int(bool(machine)),
        )
        self.peers = Peers(self.reactor, self.bootstrap, secret=b"0123456789abcdef", queue_bytes_max=1)
        self.asked: list[NodeDescriptor] = []

    async def admit(self, peer: NodeDescriptor, _knows: object) -> Admitted | Refusal:
        """The reply of the topology group."""
        self.asked.append(peer)
        if len(self.asked) == 1:
            return Refusal(RefusalKind.NOT_READY, "The topology group has no leader.")
        command = Join(
            peer.hex_id, peer.host, peer.client_port, peer.primary_port, peer.replica_port, peer.peer_port
        )
        topology, answer = apply(self.bootstrap.known_members.topology, command, 7)
        if not isinstance(answer, int):
            return Refusal(RefusalKind.CLUSTER, answer.reason)
        return Admitted(answer, msgspec.msgpack.encode(self.bootstrap.join_info(topology)))

    def close(self) -> None:
        self.directory.close()
        self.reactor.close()


async def with_member(tmp_path: Path, then: Callable[[Process, int], Awaitable[None]]) -> None:
    """Run a single-node cluster that admits nodes, and call `then` with it and a free port."""
    ports = free_ports(2)
    member = Process(tmp_path / "member", Address(HOST, 7001, ports[0]), joins=False)
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(member.peers.listen, HOST, ports[0])
            member.peers.admit = member.admit
            with trio.fail_after(20):
                await then(member, ports[1])
            nursery.cancel_scope.cancel()
    finally:
        member.close()


@pytest.mark.parametrize("by", ["client port", "peer port"])
async def test_join_makes_a_member_that_knows_its_cluster(
    tmp_path: Path, by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ "Not ready" is retried.  After admission id, initial cluster and topology are on disk."""
    monkeypatch.setattr(joining, "DIAL_BACKOFF_FIRST_MS", 1)

    async def then(member: Process, port: int) -> None:
        target = Address(HOST, member.own.peer_port)
        if by == "client port":
            target = Address(HOST, 7001, member.own.peer_port)
        new = Process(tmp_path / "new", Address(HOST, 7002, port), joins=True)
        configuration = await join_cluster(new.bootstrap, new.peers, target)
        new.close()
        assert len(member.asked) == 2
        assert configuration.node_id == 2
        assert configuration.topology == member.bootstrap.initial_cluster.topology
        assert configuration.cluster_id == member.bootstrap.initial_cluster.cluster_id
        again = Process(tmp_path / "new", Address(HOST, 7002, port), joins=False)
        restarted: InitialCluster = again.bootstrap.initial_cluster
        assert restarted == configuration
        assert [node.node_id for node in again.bootstrap.known_members.topology.nodes] == [1, 2]
        assert again.bootstrap.descriptor().node_id == 2
        assert again.directory.identity.groups_given
        again.close()

    await with_member(tmp_path, then)


async def test_join_is_refused_with_a_reason(tmp_path: Path) -> None:
    """A refusal by the cluster ends the start."""

    async def then(member: Process, port: int) -> None:
        new = Process(tmp_path / "new", member.own._replace(given_peer_port=port), joins=True)
        with pytest.raises(PeerRefusedError, match="is the address of node 1"):
            await join_cluster(new.bootstrap, new.peers, member.own)
        assert new.bootstrap.stage == BootstrapStage.NEW
        new.close()

    await with_member(tmp_path, then)


async def test_join_of_a_node_that_has_a_cluster_is_refused(tmp_path: Path) -> None:
    """A node that belongs to a cluster does not join another one."""

    async def then(member: Process, port: int) -> None:
        other = Process(tmp_path / "other", Address(HOST, 7002, port), joins=False)
        with pytest.raises(PeerRefusedError, match="already belongs to a cluster"):
            await other.peers.join(HOST, member.own.peer_port)
        restarted = Process(tmp_path / "third", Address(HOST, 7003, port), joins=False)
        restarted.close()
        again = Process(tmp_path / "third", Address(HOST, 7003, port), joins=True)
        assert not again.bootstrap.is_joining
        assert again.bootstrap.is_formed
        again.close()
        other.close()

    await with_member(tmp_path, then)


def test_process_names_its_machine_when_it_asks_to_join(tmp_path: Path) -> None:
    member = Process(tmp_path / "member", Address(HOST, 7001), joins=False)
    machine = member.directory.identity.hex_id
    new = Process(tmp_path / "new", Address(HOST, 7002), joins=True, machine=machine)
    asking, asked = new.bootstrap.descriptor(), member.bootstrap.descriptor()
    assert (asking.machine, asking.process) == (machine, 1)
    assert member.bootstrap.check_peer(asking, Purpose.JOIN) is None
    assert new.bootstrap.check_peer(asked, Purpose.JOIN) is None
    member.close()
    new.close()

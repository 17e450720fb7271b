"""The transports of several nodes, connected over real sockets."""

from __future__ import annotations

import errno
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
import trio.testing

from redraft.base.address import Address
from redraft.base.configuration.config import Config
from redraft.node.transport.frames import Message
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor, Purpose, Refusal
from redraft.node.transport.link import Link
from redraft.node.transport.peers import Peers
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.topology.cluster_map import Member

SECRET = b"0123456789abcdef"


class Membership:
    """Accepts all nodes except those in `refused`."""

    def __init__(self, number: int, incarnation: int, host: str) -> None:
        self.number = number
        self.host = host
        self.incarnation = incarnation
        self.refused: dict[str, Refusal] = {}
        self.seen_peers: list[NodeDescriptor] = []
        self.peer_port = 1
        self.is_older_copy = False
        self.known: list[Member] = []
        self.disk_full = False
        self.ip = ""

    def descriptor(self) -> NodeDescriptor:
        return NodeDescriptor(
            hex_id=f"{self.number:040x}",
            incarnation=self.incarnation,
            host=self.host,
            client_port=self.number,
            primary_port=1,
            replica_port=1,
            peer_port=self.peer_port,
            stage=BootstrapStage.NEW,
            cluster_id="",
            bootstrap_settings="",
            software="",
        )

    def check_peer(self, peer: NodeDescriptor, _purpose: Purpose) -> Refusal | None:
        return self.refused.get(peer.hex_id)

    def check_stranger(self, _peer: NodeDescriptor, _purpose: Purpose) -> None:
        pass

    def generated_secrets(self) -> tuple[bytes, ...]:
        return ()

    def trusts_refusal(self, key: bytes | None) -> bool:
        return key is not None

    def last_ip(self, _hex_id: str) -> str:
        return self.ip

    def peer_seen(self, peer: NodeDescriptor, _ip: str) -> bool:
        if self.disk_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.seen_peers.append(peer)
        return True

    def mark_older_copy(self) -> None:
        self.is_older_copy = True

    def members(self) -> list[Member]:
        return self.known


class Process:
    """The transport of one node, with a record of events and messages."""

    def __init__(self, number: int, incarnation: int, secret: bytes, host: str) -> None:
        self.number = number
        self.host = host
        self.membership = Membership(number, incarnation, host)
        self.reactor = Reactor()
        self.peers = Peers(self.reactor, self.membership, secret=secret, queue_bytes_max=1 << 30)
        self.peers.on_tls_ports = lambda _peer, _ports: None
        self.events: list[tuple[str, int]] = []
        self.messages: list[tuple[int, int, Message]] = []
        self.happened = trio.Condition()
        self.reactor.add_flush(self.flush)
        self.scope = trio.CancelScope()
        self.port = 0

    def flush(self) -> None:
        for link in list(self.peers.links.values()):
            link.flush()

    def on_up(self, peer: int, link: Link) -> None:
        self.events.append(("up", peer))
        assert self.peers.links[peer] is link

    def on_down(self, peer: int) -> None:
        self.events.append(("down", peer))

    @property
    def member(self) -> Member:
        return Member(self.number, f"{self.number:040x}", self.host, self.number, 1, 1, self.port)

    @property
    def address(self) -> Address:
        return Address(self.host, self.number, self.port)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        with self.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.reactor.run)
                self.port = await nursery.start(self.peers.listen, self.host, self.port)
                self.membership.peer_port = self.port
                task_status.started()
        for link in list(self.peers.links.values()):
            link.close("the process ends")
        self.reactor.close()

    def know(self, *others: Process | Member) -> None:
        """Set the members: this node and others."""
        known = [other if isinstance(other, Member) else other.member for other in others]
        self.membership.known = [self.member, *known]
        self.peers.refresh()

    async def keep_linked(self, *others: Process | Member) -> None:
        self.know(*others)
        with trio.CancelScope() as self.link_scope:
            await self.peers.keep_linked(
                self.number,
                on_up=self.on_up,
                on_down=self.on_down,
                on_message=lambda peer, group, message: self.messages.append((peer, group, message)),
            )


@asynccontextmanager
async def process(
    number: int, incarnation: int = 1, secret: bytes = SECRET, host: str = "127.0.0.1"
) -> AsyncIterator[Process]:
    """Run a node's transport inside this context."""
    node = Process(number, incarnation, secret, host)
    async with trio.open_nursery() as nursery:
        await nursery.start(node.run)
        yield node
        node.scope.cancel()


async def until(holds: Callable[[], bool]) -> None:
    """Run all tasks until the condition holds.  Limited in real time, for the sockets are real."""
    with trio.fail_after(20):
        while not holds():
            await trio.lowlevel.checkpoint()


OLD, NEW = "o" * 16, "n" * 16


def secure(node: Process, **settings: Any) -> None:
    node.peers.secure(Security(Config(**{"cluster_secret": OLD, **settings})))

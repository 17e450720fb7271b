"""Joins a new node to a cluster, by asking any member in the peer handshake until it gets a decision.

The member submits a `Join` to the topology group, and replies with the node's id and the `JoinInfo`.  Joining
is idempotent, because a node is identified by the hex id in its data directory: if the reply is lost, a retry
returns the same node id.  If a node with `auto_join` has the address of an existing member, that member is
removed first (`replacement`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

import msgspec
import trio

from redraft.base.address import Address
from redraft.base.errors import PeerRefusedError
from redraft.base.limits import DIAL_BACKOFF_FIRST_MS, DIAL_BACKOFF_LAST_MS, PORT_MAX
from redraft.node.runtime.questions import Submit, topology_question
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.initial_cluster import InitialCluster, JoinInfo
from redraft.node.startup.replacement import being_removed, make_room
from redraft.node.transport.handshake import (
    Admitted,
    Knows,
    LocalRefusalError,
    NodeDescriptor,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
)
from redraft.node.transport.peers import Peers
from redraft.replica.topology_applier import reason_of, topology_of
from redraft.topology.state import Command, Join, Refused, Remove

T = TypeVar("T")

log = logging.getLogger("redraft.node")


class JoinHandler:
    """Handles join requests on an existing member, by submitting them to the topology group."""

    def __init__(
        self,
        submit: Submit,
        bootstrap: Bootstrap,
        peers: Peers,
        check_passwords: Callable[[Knows], Awaitable[Refusal | None]],
        wake: Callable[[], None],
    ) -> None:
        """Set up the handler.  `submit` sends a request to a group, and `wake` triggers a flush cycle."""
        self._put = partial(change_topology, submit, wake)
        self._bootstrap = bootstrap
        self._peers = peers
        self._check_passwords = check_passwords

    async def __call__(self, peer: NodeDescriptor, knows: Knows | None) -> Admitted | Refusal:
        """Ask the topology group to admit a node, and wait for its decision or a timeout."""
        if knows is not None and (refusal := await self._check_passwords(knows)):
            return refusal
        if peer.auto_join and (obstacle := await self._make_room(peer)):
            return Refusal(RefusalKind.NOT_READY, obstacle)
        command = Join(
            peer.hex_id,
            peer.host,
            peer.client_port,
            peer.primary_port,
            peer.replica_port,
            peer.peer_port,
            peer.machine,
            peer.process,
        )
        reply = await self._put(command)
        reason = reason_of(reply)
        if reason is not None:
            decided = reply.startswith(b"-ERR")
            return Refusal(RefusalKind.CLUSTER if decided else RefusalKind.NOT_READY, reason)
        topology = topology_of(reply)
        node_id = next(node.node_id for node in topology.nodes if node.hex_id == peer.hex_id)
        return Admitted(node_id, msgspec.msgpack.encode(self._bootstrap.join_info(topology)))

    async def _make_room(self, peer: NodeDescriptor) -> str:
        """Remove the old member at a new node's address, if that is safe.

        Returns the reason that the new node must wait, or "" if it can join.
        """
        if isinstance(self._next_step(peer), Remove):
            try:
                found = await self._peers.identify(peer.host, peer.peer_port)
            except (OSError, PeerRefusedError) as error:
                return (
                    f"The member at {peer.address} will be replaced once the new node answers at that "
                    f"address ({error})."
                )
            if found.hex_id != peer.hex_id:
                return f"Another node answers at {peer.address}: give the new node its own address."
            # Check again, because links may have changed during the await.
            if isinstance(removal := self._next_step(peer), Remove):
                log.warning("removing node %d: a new node has taken its place", removal.node_id)
                return reason_of(await self._put(removal)) or being_removed(removal.node_id)
        step = self._next_step(peer)
        return step.reason if isinstance(step, Refused) else ""

    def _next_step(self, peer: NodeDescriptor) -> Remove | Refused | None:
        alive = {self._bootstrap.initial_cluster.node_id, *self._peers.links}
        return make_room(self._bootstrap.known_members.topology, peer, alive)


async def change_topology(submit: Submit, wake: Callable[[], None], command: Command) -> bytes:
    """Submit a command to the topology group from a Trio task, and return its reply."""
    send, replies = trio.open_memory_channel[bytes](1)
    submit(topology_question(command, send.send_nowait))
    wake()
    return await replies.receive()


async def join_cluster(bootstrap: Bootstrap, peers: Peers, member: Address) -> InitialCluster:
    """Retry joining a cluster until admitted, and return the cluster's founding members and settings.

    `member` is the client or peer address of any member.  Raises PeerRefusedError on a permanent rejection.
    """
    backoff_ms, logged = DIAL_BACKOFF_FIRST_MS, ""
    while bootstrap.is_joining:
        try:
            await ask_to_join(bootstrap, peers, member)
        except (OSError, PeerRefusedError) as error:
            if isinstance(error, RemoteRefusalError | LocalRefusalError) and error.kind not in (
                "",
                RefusalKind.NOT_READY,
            ):
                raise
            reason = describe(error)
            if reason != logged:
                log.warning("cannot join through %s yet: %s", member, reason)
            logged = reason
            await trio.sleep(backoff_ms / 1000)
            backoff_ms = min(2 * backoff_ms, DIAL_BACKOFF_LAST_MS)
    return bootstrap.initial_cluster


async def ask_to_join(bootstrap: Bootstrap, peers: Peers, member: Address) -> None:
    """Make one attempt to join through a member.  Raises OSError or PeerRefusedError if not admitted."""
    _, admitted = await at_either_port(peers.join, member)
    try:
        join_info = msgspec.msgpack.decode(admitted.join_info, type=JoinInfo)
    except msgspec.MsgspecError as error:
        reason = f"{member} runs another version of redraft: {error}."
        raise LocalRefusalError(Refusal(RefusalKind.VERSION, reason)) from None
    bootstrap.complete_join(join_info, admitted.node_id)
    log.info("joined as node %d of cluster %s", admitted.node_id, join_info.cluster_id[:12])


def describe(error: OSError | PeerRefusedError) -> str:
    """Return a readable reason for a failed handshake."""
    return str(error) if isinstance(error, PeerRefusedError) else error.strerror or str(error)


async def at_either_port(contact: Callable[[str, int], Awaitable[T]], member: Address) -> T:
    """Contact a host and port, treating the address first as a client address and then as a peer address."""
    ports = (member.peer_port,) if member.given_peer_port else (member.peer_port, member.port)
    failure: OSError | LocalRefusalError | None = None
    for port in ports:
        if port > PORT_MAX:
            continue
        try:
            return await contact(member.host, port)
        except (OSError, LocalRefusalError) as error:
            if isinstance(error, LocalRefusalError) and error.kind:
                raise
            failure = failure or error
    assert failure is not None
    raise failure

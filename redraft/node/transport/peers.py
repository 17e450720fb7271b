"""Accepts and dials peers, and maintains exactly one link to each member of the cluster.

When two nodes have no link, both dial, since only one of them may know the other's current address.  The
*smaller* node, the one with the lower ID, decides which connection becomes the link:

1. The smaller node dials only while it has no link.  Its connection is the link once it has sent WELCOME.
2. The larger node introduces itself and *offers* that connection.  The smaller node accepts if it has no link
   to this incarnation of the peer, and the connection uses TLS exactly when its own dial would.  It then
   sends WELCOME and cancels its own dial in the same step.  Otherwise it closes the connection, and dials
   immediately if it has no link.
3. The larger node uses whichever connection brings a WELCOME, replacing any older link.

DNS may be out of date.  Every other dial to a member that is known by name therefore goes to where it was
last found: at another member's name, by a third node, or by this node, even before a restart.  If a node
vanishes without closing its link and can't dial on its return, its peer redials when the link times out.

Invariants:
- When two dials cross, exactly one gets a WELCOME from the smaller node.
- `on_down` is called for every `on_up`, before the next `on_up` for the same node.
- The node that dialed a link also dials its keepalive connection.
- A link that doesn't match the `tls_cluster` setting is closed and redialed.
- Anybody can listen on a stopped member's port, so a final refusal that isn't trusted is only a failed dial.

In a large cluster, first contacts and retries are spread out (DIAL_SPACING_MS).  A thousand simultaneous
handshakes would keep evicting each other (`contacts.HANDSHAKES_MAX`) or timing out together.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Protocol

import trio
from msgspec.structs import replace

from redraft.base.address import Address, TlsPorts, is_ip_address
from redraft.base.errors import PeerRefusedError, RemovedError
from redraft.base.limits import DIAL_BACKOFF_FIRST_MS, DIAL_BACKOFF_LAST_MS
from redraft.base.wiring import unwired
from redraft.node.transport.contacts import Contact, Contacts
from redraft.node.transport.frames import Message
from redraft.node.transport.handshake import (
    Admitted,
    HandshakeConfig,
    HandshakeResult,
    Knows,
    NodeDescriptor,
    Purpose,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
)
from redraft.node.transport.handshake_io import (
    dial,
    is_offer_taken,
    open_listeners,
    receive_join_reply,
    send_join_reply,
    take_offer,
)
from redraft.node.transport.keepalive import KeepaliveConnections
from redraft.node.transport.link import Link, limit_queues
from redraft.node.transport.node_messages import NO_GROUP
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import AnySocket, TlsSocket
from redraft.raft.messages import Busy
from redraft.topology.cluster_map import Member

DIAL_SPACING_MS: Final = 10
"""The interval between dials to different members in a large cluster.

The first DIAL_BACKOFF_LAST_MS / DIAL_SPACING_MS members are dialed immediately.  With more members than that,
the retry backoff also grows to this interval per member.
"""
STABLE_LINK_S: Final = 1.0
"""A link that lasted this long resets the dialler's backoff."""
INTRODUCE_AGAIN_S: Final = 2.0
"""The interval between attempts to reach a member that may have moved to a given address."""
KEEPALIVE_AGAIN_S: Final = 2.0
"""The interval between attempts to open a missing keepalive connection."""
FINAL_REFUSALS: Final = (RefusalKind.REMOVED, RefusalKind.OLDER_COPY, RefusalKind.DUPLICATE)
"""The rejections that make this node exit, or start over as a new node if `auto_join` allows that."""

log = logging.getLogger("redraft.peers")


class Membership(Protocol):
    """Decides which nodes belong to the cluster (`redraft.node.startup.bootstrap`)."""

    def descriptor(self) -> NodeDescriptor: ...
    def check_peer(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None: ...
    def check_stranger(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None: ...
    def generated_secrets(self) -> tuple[bytes, ...]: ...
    def trusts_refusal(self, key: bytes | None) -> bool: ...

    def peer_seen(self, peer: NodeDescriptor, ip: str) -> bool:
        """Record the descriptor and address of an accepted node.  Returns whether that changed anything."""
        ...

    def last_ip(self, hex_id: str) -> str:
        """Return the IP address at which a node was last reached, or ""."""
        ...

    def mark_older_copy(self) -> None:
        """Record that a peer has seen a later start of this node than the one in its data directory."""
        ...

    def mark_duplicate(self) -> None:
        """Record that a peer is still linked with this node at another address."""
        ...

    def members(self) -> Sequence[Member]:
        """Return all nodes that should be connected, including this node."""
        ...


class Peers:
    """Manages this node's peer connections.  `links` maps node IDs to the established links."""

    def __init__(
        self,
        reactor: Reactor,
        membership: Membership,
        *,
        secret: bytes,
        queue_bytes_max: int,
        tls_ports: TlsPorts | None = None,
        passwords: tuple[bytes, ...] = (),
    ) -> None:
        self.links: dict[int, Link] = {}
        self._reactor = reactor
        self._membership = membership
        config = HandshakeConfig(
            secret,
            self._descriptor,
            self._check_peer,
            generated_secrets=membership.generated_secrets,
            check_stranger=membership.check_stranger,
            passwords=passwords,
        )
        self._contacts = Contacts(reactor, config, self._on_stray)
        self._tls_ports = tls_ports
        self.on_tls_ports: Callable[[int, TlsPorts | None], None] = unwired
        """Called with a peer's ID and TLS ports just before its link is reported as up."""
        self._queue_bytes_max = queue_bytes_max
        self._changed = trio.Event()
        self._listed: list[Member] = []
        self._members: dict[str, Member] = {}
        self._backlogged: set[Link] = set()
        """The links that may have data queued which the kernel hasn't accepted yet."""
        self._link_tasks: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        self._own_id = 0
        self._keepalive: KeepaliveConnections | None = None
        self.admit: Callable[[NodeDescriptor, Knows | None], Awaitable[Admitted | Refusal]] | None = None
        """Asks the cluster to admit a new node.  It is None while this node is still starting."""
        self._redial_events: dict[int, trio.Event] = {}
        self._dials: dict[int, trio.CancelScope] = {}
        """The cancel scopes of the dials in progress to peers with higher IDs."""
        self._dialled: set[int] = set()
        """The peers whose current link was dialed by this node."""
        self._alternate_hosts: dict[int, str] = {}
        """Maps a peer to another host at which it has answered some node, for one dial only."""
        self._bound_ip = ""
        self._link_down_events: dict[int, trio.Event] = {}
        self._keepalive_events: dict[int, trio.Event] = {}
        """For each peer that this node dialed, an event that is set when its keepalive or link closes."""
        self._on_up: Callable[[int, Link], None] = unwired
        self._on_down: Callable[[int], None] = unwired
        self._on_message: Callable[[int, int, Message | Busy], None] = unwired

    def secure(self, security: Security) -> None:
        """Use new secrets and certificates, and close the links that no longer match `tls_cluster`."""
        self._contacts.secure(security)
        for link in self.links.values():
            if not self._fits(link.node_id, tls=link.tls, dialled=link.node_id in self._dialled):
                link.close(f"tls_cluster is now {security.config.tls_cluster}")

    def _fits(self, peer: int, *, tls: bool, dialled: bool) -> bool:
        """Return whether a link's use of TLS matches this node's current settings."""
        if dialled or peer > self._own_id:
            return tls == (self._contacts.tls.dialer is not None)
        return tls or not self._contacts.tls.required

    def _descriptor(self) -> NodeDescriptor:
        return replace(self._membership.descriptor(), tls_ports=self._tls_ports, bound_ip=self._bound_ip)

    # ---- tasks ----

    async def listen(
        self, host: str, port: int, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept peers until cancelled.  Reports the port once it is bound.  Raises AddressError."""
        listeners = open_listeners(host, port)
        bound = Address(*listeners[0].socket.getsockname()[:2])
        self._bound_ip = "" if bound.is_wildcard else bound.host
        task_status.started(bound.port)
        await trio.serve_listeners(self._accept, listeners)

    async def introduce(self, address: Address) -> None:
        """Exchange descriptors with another node.  Raises OSError or PeerRefusedError."""
        _result, connection = await self._dial(
            address.client, address.host, address.peer_port, Purpose.INTRODUCE
        )
        connection.close()

    async def search(self, addresses: Sequence[Address]) -> None:
        """Look for members that have moved to these addresses, until each has answered once."""

        async def find(address: Address) -> None:
            while True:
                try:
                    return await self.introduce(address)
                except (OSError, PeerRefusedError) as error:  # The failure is already logged.
                    if isinstance(error, RemoteRefusalError) and error.kind == RefusalKind.DUPLICATE:
                        raise
                await trio.sleep(INTRODUCE_AGAIN_S)

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(find, address)

    async def join(self, host: str, port: int) -> tuple[NodeDescriptor, Admitted]:
        """Ask the node at a peer address to admit this node.  Returns its descriptor and the reply.

        Raises OSError or PeerRefusedError.
        """
        with self._reactor.prioritize_tasks():
            config = self._contacts.config._replace(check_peer=self._membership.check_peer)
            result, connection = await dial(host, port, config, Purpose.JOIN, self._contacts.tls)
            return result.peer, await receive_join_reply(connection)

    async def identify(self, host: str, port: int, *, semantics: int = 0) -> NodeDescriptor:
        """Return which node answers at a peer address, member or not.  Raises OSError or PeerRefusedError.

        With `semantics`, this node claims to support only that version.
        """
        own = self._descriptor()
        own = replace(own, semantics=semantics or own.semantics)
        with self._reactor.prioritize_tasks():
            config = self._contacts.config._replace(
                descriptor=lambda: own, check_peer=_accept_all, check_stranger=_accept_all
            )
            result, connection = await dial(host, port, config, Purpose.INTRODUCE, self._contacts.tls)
        connection.close()
        return result.peer

    def stage_changed(self) -> trio.Event:
        """Return an event that is set when a contact with a peer next changes the bootstrap state."""
        if self._changed.is_set():
            self._changed = trio.Event()
        return self._changed

    async def keep_linked(
        self,
        own_id: int,
        *,
        on_up: Callable[[int, Link], None],
        on_down: Callable[[int], None],
        on_message: Callable[[int, int, Message | Busy], None],
    ) -> None:
        """Keep a link to every other member until cancelled, then close them all.

        The callbacks run in the Trio thread, from callbacks of the reactor or between its cycles.
        Raises PeerRefusedError if a member reports that this node was removed, or runs on an older copy.
        """
        self._on_up, self._on_down, self._on_message = on_up, on_down, on_message
        self._own_id = own_id
        self._keepalive = KeepaliveConnections(self._reactor, self._on_busy, self._on_keepalive_lost)
        try:
            async with trio.open_nursery() as self._nursery:
                self.refresh()
                await trio.sleep_forever()  # Keep the nursery open even if there are no peers yet.
        finally:
            self._nursery = None
            for link in list(self.links.values()):
                link.close("this node is shutting down")
            self._keepalive.close()
            self._keepalive = None
            self._listed, self._members = [], {}
            self._link_tasks = {}

    def refresh(self) -> None:
        """Update the list of members: connect to new ones and close links to removed ones."""
        if self._nursery is None or (listed := list(self._membership.members())) == self._listed:
            return
        before = self._members
        self._listed, self._members = listed, _current_members(listed)
        for hex_id, member in before.items():
            if hex_id not in self._members:
                if hex_id in self._link_tasks:
                    self._link_tasks.pop(hex_id).cancel()
                link = self.links.get(member.node_id)
                if link is not None:
                    link.close("the node was removed from the cluster")
        own = self._own_id
        new = [
            each for key, each in self._members.items() if key not in self._link_tasks and each.node_id != own
        ]
        new.sort(key=lambda member: abs(member.node_id - own))  # Each node dials in a different order.
        for place, member in enumerate(new):
            scope = self._link_tasks[member.hex_id] = trio.CancelScope()
            delay_ms = place * DIAL_SPACING_MS - DIAL_BACKOFF_LAST_MS
            self._nursery.start_soon(self._maintain_link, member, delay_ms, scope)

    async def _maintain_link(self, member: Member, delay_ms: int, scope: trio.CancelScope) -> None:
        hex_id = member.hex_id
        with scope:
            if delay_ms > 0:
                self._redial_events[member.node_id] = introduced = trio.Event()
                with trio.move_on_after(delay_ms / 1000):
                    await introduced.wait()
            await trio.lowlevel.checkpoint_if_cancelled()  # The member may have been removed in the meantime.
            await self._keep_dialing(hex_id)

    async def _keep_dialing(self, hex_id: str) -> None:
        backoff_ms, was_alternate = DIAL_BACKOFF_FIRST_MS, False
        while True:
            member = self._members[hex_id]
            peer, started = member.node_id, trio.current_time()
            self._redial_events[peer] = redial = trio.Event()
            host = member.host if was_alternate else self._alternate_host(member)
            was_alternate = host != member.host
            if peer not in self.links and await self._dial_link(member, host):
                await self._keep_keepalive(member, host, self.links[peer])
            while peer in self.links:
                await self._link_down_events[peer].wait()
            if trio.current_time() - started > STABLE_LINK_S:
                backoff_ms = DIAL_BACKOFF_FIRST_MS
            with trio.move_on_after(_with_jitter(backoff_ms, DIAL_BACKOFF_LAST_MS) / 1000):
                await redial.wait()
            backoff_ms = min(2 * backoff_ms, max(DIAL_BACKOFF_LAST_MS, self._dial_all_ms()))

    def _alternate_host(self, member: Member) -> str:
        """Return where a member was last found, or else its own host."""
        last_ip = self._membership.last_ip(member.hex_id)
        host = last_ip if _may_replace(member.host, last_ip) else member.host
        return self._alternate_hosts.pop(member.node_id, host)

    async def _dial_link(self, member: Member, host: str) -> bool:
        """Dial a member once; return whether that connection has become the link."""
        if member.node_id > self._own_id:
            contact = None
            with trio.CancelScope() as self._dials[member.node_id]:
                contact = await self._dial_member(member, host, Purpose.LINK)
            del self._dials[member.node_id]
            return contact is not None and self._add_link(*contact, dialled=True)
        contact = await self._dial_member(member, host, Purpose.INTRODUCE)
        with self._reactor.prioritize_tasks():
            is_taken = contact is not None and await is_offer_taken(contact[1])
        return contact is not None and is_taken and self._add_link(*contact, dialled=True)

    def _dial_all_ms(self) -> int:
        """Return the time needed to dial all members at the regular spacing."""
        return DIAL_SPACING_MS * len(self._members)

    async def _keep_keepalive(self, member: Member, host: str, link: Link) -> None:
        """Maintain a keepalive connection for as long as a link is up.

        Without that connection, a busy peer may lose its leaderships.  Failed dials are retried, because the
        peer may be too busy to answer right now.
        """
        down, other_host = self._link_down_events[link.node_id], member.host
        while not down.is_set():
            lost = self._keepalive_events[link.node_id] = trio.Event()
            if not self.has_keepalive(link.node_id):
                connection = await self._dial_member(member, host, Purpose.KEEPALIVE)
                if connection is None:  # Try the member's own host name in turn, as it may be correct by now.
                    host, other_host = other_host, host
                else:
                    self._add_keepalive(*connection)
            if self.has_keepalive(link.node_id):
                await lost.wait()
            with trio.move_on_after(KEEPALIVE_AGAIN_S):
                await down.wait()

    def _on_keepalive_lost(self, peer: int) -> None:
        if peer in self._keepalive_events:
            self._keepalive_events.pop(peer).set()

    def has_keepalive(self, peer: int) -> bool:
        return self._keepalive is not None and self._keepalive.has(peer)

    async def _dial_member(self, member: Member, host: str, purpose: Purpose) -> Contact | None:
        """Dial a member.  Returns None if that failed, which is logged already."""
        try:
            result, connection = await self._dial(
                member.address, host, member.peer_port, purpose, offers_link=purpose == Purpose.INTRODUCE
            )
        except PeerRefusedError as error:
            if isinstance(error, RemoteRefusalError) and error.kind in FINAL_REFUSALS:
                if error.kind == RefusalKind.REMOVED:
                    raise RemovedError(str(error)) from None
                raise
            return None
        except OSError:
            return None
        # Another member now has this address, and its own task dials it.
        if result.peer.hex_id != member.hex_id:
            connection.close()
            return None
        return result, connection

    async def _dial(
        self, name: str, host: str, port: int, purpose: Purpose, *, offers_link: bool = False
    ) -> Contact:
        try:
            result, connection = await self._contacts.dial(name, host, port, purpose, offers_link=offers_link)
        except RemoteRefusalError as error:
            if error.kind in FINAL_REFUSALS and not self._membership.trusts_refusal(error.key):
                self._contacts.log_once(f"the refusal by {name}", "ignoring", "it lacks the cluster's secret")
                raise PeerRefusedError(str(error)) from None
            if error.kind == RefusalKind.OLDER_COPY:
                self._membership.mark_older_copy()
            if error.kind == RefusalKind.DUPLICATE:
                self._membership.mark_duplicate()
            raise
        try:
            ip = _ip_of(result, connection, dialled=True)
            self._on_handshake(result.peer, ip, redials=purpose == Purpose.INTRODUCE and not offers_link)
        except OSError:
            connection.close()
            raise
        return result, connection

    async def _accept(self, stream: trio.SocketStream) -> None:
        contact = await self._contacts.accept(stream)
        if contact is None:
            return
        result, connection = contact
        if result.purpose == Purpose.JOIN:
            await self._admit(result.peer, result.knows, connection)
            return
        try:
            ip = _ip_of(result, connection, dialled=False)
            self._on_handshake(result.peer, ip, redials=result.purpose == Purpose.INTRODUCE)
        except OSError as error:  # The disk is full.  The peer will retry.
            self._contacts.log_once(
                result.peer.address, "can't save what was agreed with", error.strerror or str(error)
            )
            connection.close()
            return
        if result.purpose == Purpose.LINK or (self._wants_offer(*contact) and take_offer(connection)):
            self._add_link(result, connection, dialled=False)
        elif result.purpose == Purpose.KEEPALIVE:
            self._add_keepalive(result, connection)
        else:
            connection.close()

    def _wants_offer(self, result: HandshakeResult, connection: AnySocket) -> bool:
        """Return whether to accept a connection that a peer with a higher ID offers as the link.

        A link to an earlier incarnation is ignored, since it can look alive after the peer has changed its
        IP.
        """
        peer, member = result.peer, self._members.get(result.peer.hex_id)
        if not peer.offers_link or member is None or member.node_id < self._own_id:
            return False
        link = self.links.get(member.node_id)
        return (
            (link is None or link.closed or link.incarnation < peer.incarnation)
            and self._fits(member.node_id, tls=isinstance(connection, TlsSocket), dialled=False)
            and self._check_peer(peer, Purpose.LINK) is None
        )

    async def _admit(self, peer: NodeDescriptor, knows: Knows | None, connection: AnySocket) -> None:
        assert self.admit is not None, "check_peer refuses join requests before"
        self._contacts.log_once(
            f"{peer.address} asks to join", "the new node", f"id {peer.hex_id[:12]}", logging.INFO
        )
        with self._reactor.prioritize_tasks():
            answer = await self.admit(peer, knows)
            if isinstance(answer, Refusal):
                self._contacts.log_once(f"{peer.address} is not admitted", "the new node", answer.reason)
            await send_join_reply(connection, answer)

    # ---- callbacks ----

    def _check_peer(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        refusal = self._membership.check_peer(peer, purpose) or self._check_duplicate(peer)
        ready = purpose == Purpose.INTRODUCE or (
            self.admit is not None if purpose == Purpose.JOIN else self._nursery is not None
        )
        if refusal is None and not ready:
            return Refusal(
                RefusalKind.NOT_READY, f"{self._membership.descriptor().address} is still starting."
            )
        return refusal

    def _check_duplicate(self, peer: NodeDescriptor) -> Refusal | None:
        """Refuse a node that claims to have moved while it is linked at its previous address."""
        member, link = self._members.get(peer.hex_id), self.links.get(peer.node_id)
        if (
            member is None
            or link is None
            or member.address == peer.address
            or link.incarnation == peer.incarnation
        ):
            return None
        return Refusal(
            RefusalKind.DUPLICATE,
            f"Node {member.node_id} is still linked at {member.address}. If it runs there, "
            f"{peer.address} has an outdated copy of its data directory: empty the copy with `redraft "
            "rebuild --offline --delete`, stop the node, and copy it again. If not, delete the file "
            "`duplicate` in it, and start again in a few seconds.",
        )

    def _on_handshake(self, peer: NodeDescriptor, ip: str, *, redials: bool) -> None:
        if self._membership.peer_seen(peer, ip):
            self._changed.set()
            self.refresh()
        member = self._members.get(peer.hex_id)
        if redials and member is not None and member.node_id in self._redial_events:
            self._redial_events[member.node_id].set()

    def _on_stray(self, peer: NodeDescriptor, host: str) -> None:
        """Remember that a member answered at another's host name, which may be the only way to reach it."""
        member = self._members.get(peer.hex_id)
        if member is not None and member.node_id not in self.links and host != member.host:
            # Don't redial before the backoff ends, or two dials could keep triggering each other.
            self._alternate_hosts[member.node_id] = host

    def suggest_ips(self, sender: int, ips: Mapping[int, str]) -> None:
        """Remember where a peer or this node expects some members, in case their names are out of date."""
        is_remote = sender in self.links and not Address(self.links[sender].ip, 0).is_loopback
        for member in self._members.values():
            ip = ips.get(member.node_id, "")
            is_useful = member.node_id not in self.links and _may_replace(member.host, ip)
            if is_useful and not (is_remote and Address(ip, 0).is_loopback):
                self._alternate_hosts[member.node_id] = ip

    def _add_link(self, result: HandshakeResult, connection: AnySocket, *, dialled: bool) -> bool:
        """Make a connection the link to its peer.  If that isn't possible, close it and return False."""
        peer, tls = result.peer, isinstance(connection, TlsSocket)
        member = self._members.get(peer.hex_id)
        # During the handshake this node may have begun to shut down, or its settings may have changed.
        if member is None or not self._fits(member.node_id, tls=tls, dialled=dialled):
            connection.close()
            return False
        if member.node_id in self._dials:
            self._dials[member.node_id].cancel()
        old = self.links.get(member.node_id)
        if old is not None:
            old.close("replaced by a newer link")
            self._remove_link(old)
        try:
            link = Link(
                connection,
                node_id=member.node_id,
                incarnation=peer.incarnation,
                ip=_ip_of(result, connection, dialled=dialled),
                release=peer.software,
                semantics=peer.semantics,
                timing=peer.timing,
                reactor=self._reactor,
                on_message=self._on_message,
                on_close=self._on_link_closed,
                queue_bytes_max=self._queue_bytes_max,
                on_backlog=self._backlogged.add,
            )
        except OSError:  # The peer has already closed the connection.
            connection.close()
            return False
        self.links[member.node_id] = link
        self._alternate_hosts.pop(member.node_id, None)
        if dialled:
            self._dialled.add(member.node_id)
        self._link_down_events[member.node_id] = trio.Event()
        log.info("linked with node %d at %s%s", member.node_id, member.address, " by TLS" if link.tls else "")
        self.on_tls_ports(member.node_id, peer.tls_ports)
        self._on_up(member.node_id, link)
        self._reactor.wake()
        return True

    def _add_keepalive(self, result: HandshakeResult, connection: AnySocket) -> None:
        peer, tls = result.peer, isinstance(connection, TlsSocket)
        member = self._members.get(peer.hex_id)
        link = self.links.get(member.node_id) if member is not None else None
        if self._keepalive is None or link is None or link.incarnation != peer.incarnation or link.tls != tls:
            connection.close()
        else:
            self._keepalive.add(link.node_id, connection, result.keys)

    def tick(self, claims_version: int) -> None:
        """Enforce the limit on send queues, and tell the keepalive thread that the node is responsive.

        `claims_version` is the version of this node's last LeaderClaims, which keepalives carry.
        """
        if self._backlogged:
            limit_queues(self._backlogged, self._queue_bytes_max)
            self._backlogged -= {link for link in self._backlogged if not link.queued_bytes}
        if self._keepalive is not None:
            self._keepalive.check_in(claims_version)

    def _on_busy(self, peer: int, claims_version: int) -> None:
        link = self.links.get(peer)
        if link is not None:
            link.peer_is_busy()
            self._on_message(peer, NO_GROUP, Busy(claims_version))

    def _on_link_closed(self, link: Link, reason: str) -> None:
        if self.links.get(link.node_id) is link:
            log.warning("link with node %d ended: %s", link.node_id, reason)
            self._remove_link(link)

    def _remove_link(self, link: Link) -> None:
        del self.links[link.node_id]
        self._dialled.discard(link.node_id)
        if self._keepalive is not None:
            self._keepalive.remove(link.node_id)
        self._link_down_events[link.node_id].set()
        self._on_keepalive_lost(link.node_id)
        self._on_down(link.node_id)


def _accept_all(_peer: NodeDescriptor, _purpose: Purpose) -> None:
    pass


def _may_replace(host: str, ip: str) -> bool:
    """Return whether an IP address may be dialed for a host.  Only a name can be out of date."""
    return is_ip_address(ip) and not is_ip_address(host)


def _ip_of(result: HandshakeResult, connection: AnySocket, *, dialled: bool) -> str:
    """Return the IP address at which a peer seems to accept connections, or "" if it has hung up."""
    try:
        return (not dialled and result.peer.bound_ip) or str(connection.getpeername()[0])
    except OSError:
        return ""


def _current_members(members: Sequence[Member]) -> dict[str, Member]:
    """Index members by hex ID, keeping only the newest (highest node ID) member at each address.

    A node that was down may still list a removed member whose address now belongs to a new member.
    """
    by_address: dict[str, Member] = {}
    for member in sorted(members, key=lambda each: each.node_id):
        by_address[member.address] = member
    return {member.hex_id: member for member in by_address.values()}


def _with_jitter(wait: float, usual_max: float) -> float:
    """Add jitter to a backoff above `usual_max`, so that peers that failed together retry apart."""
    return wait if wait <= usual_max else random.uniform(max(usual_max, wait / 2), wait)

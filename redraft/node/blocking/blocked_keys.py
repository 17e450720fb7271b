"""Both ends of the protocol between a node with blocked clients and the leaders of their keys' groups.

A *ticket* identifies a blocked request.  The messages are:

    Wait(ticket, request)    to the leader: add the request to the wait queue (`redraft.replica.wait_queue`)
    Wake, Reserved           to the node: retry the request; Reserved also sets an element aside for it
    Wait, again              to the leader: the retry found nothing
    CancelWait               to the leader: the request has ended
    Waiting(tickets)         to the leader, every RESTATE_MS: the full list of the node's blocked requests

A wake-up removes no data.  Only the retry does, through the log, so no element is popped for a dead node.

No state depends on a single message.  A leader drops the tickets that Waiting omits, wakes the tickets that
it doesn't know, and forgets a woken request after WOKEN_MS_MAX.  Any loss therefore heals within WOKEN_MS_MAX
+ RESTATE_MS.  When the leader or the link changes, a node immediately resends all its requests.

This module knows nothing about client connections.  After a spurious wake-up, a request simply waits again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from math import inf
from typing import Final, TypeVar

from msgspec import Struct

from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.blocking.wait_conditions import BlockingCommand, command_of
from redraft.node.blocking.reservations import RESTATE_MS, Reservations
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.pending_work import Route
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import send
from redraft.node.transport.keyspace_messages import Reserved, Waiting
from redraft.node.transport.node_messages import CancelWait, Wait, Wake
from redraft.replica.replica import Replica
from redraft.replica.wait_queue import Ticket, Waiter, WaitQueue

INCARNATION_SHIFT: Final = 32
"""A ticket's upper 32 bits are the node's incarnation, so a ticket from before a restart wakes no client."""
JUST_NOW: Final = inf
"""The start time to pass for a client that has only just blocked.

The leader queues such requests in order of arrival.  Real start times could reorder them, because they are
rounded to milliseconds and skewed by network delay.
"""
SILENT_MS_MAX: Final = 10 * RESTATE_MS
"""A leader drops a node's blocked requests if the node hasn't refreshed them within this time."""

_M = TypeVar("_M")
Wakeup = Callable[["BlockedRequest"], None]


class BlockedRequest(Struct):
    """A blocking command that waits at one group.  `wake` is called when a retry may succeed.

    `woken` is set from that call until the request waits again.  In that state, `reserved` is the key where
    an element is set aside for it, if any, and `is_ahead` says whether the push has yet to be applied.
    """

    ticket: int
    group: int
    command: BlockingCommand
    since_ms: float
    wake: Wakeup
    woken: bool = False
    reserved: bytes | None = None
    is_ahead: bool = False


class BlockedKeys:
    """Registers this node's blocked clients with leaders, and wakes clients of the groups that it leads."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        replicas: Mapping[int, Replica],
        links: Links,
        group_clock_ms: Callable[[Replica], int],
    ) -> None:
        self._group_clock_ms = group_clock_ms
        self._context = context
        self._gateways = gateways
        self._replicas = replicas
        self._links = links
        self.reservations = Reservations(context, links)
        self._last_ticket = context.incarnation << INCARNATION_SHIFT
        self._by_group: dict[int, dict[int, BlockedRequest]] = {}
        self._routes: dict[int, Route | None] = {}
        """Maps each group to the leader and link to which its blocked requests were last sent."""
        self.wait_queues: dict[int, WaitQueue] = {}
        """The queues of blocked requests in the groups that this node leads, by group ID."""
        self.due: dict[int, None] = {}
        """The groups whose wait queues `wake` must check, for example because they applied an entry."""
        self._ended: list[Ticket] = []
        """The tickets of finished requests, whose holds on keys are released only after the next wake-ups.

        A finished BLMOVE may have moved its element to a key on which another client is blocked.
        """
        self._heard_ms: dict[tuple[int, int], float] = {}
        """Maps (peer, group) to the time when the peer last registered or refreshed its blocked requests."""

    # ---- for this node's clients ----

    def wait(self, group: int, command: BlockingCommand, since_ms: float, wake: Wakeup) -> BlockedRequest:
        """Register a blocked request with a group's leader.  `wake` is called once a retry may succeed.

        `since_ms` is when the client began to wait, or JUST_NOW.
        """
        now_ms = self._context.now_ms()
        self._last_ticket += 1
        blocked = BlockedRequest(self._last_ticket, group, command, min(since_ms, now_ms), wake)
        self.reservations.announce((command,))
        self._by_group.setdefault(group, {})[blocked.ticket] = blocked
        self._send_waits(group, (blocked,), now_ms)
        return blocked

    def wait_again(self, blocked: BlockedRequest) -> None:
        """Put a woken request back to waiting, because its retry found nothing."""
        if blocked.woken:
            blocked.woken = False
            self._send_waits(blocked.group, (blocked,), self._context.now_ms())

    def cancel(self, blocked: BlockedRequest) -> None:
        """Unregister a blocked request, here and at its group's leader."""
        group, route = blocked.group, self._routes[blocked.group]
        del self._by_group[group][blocked.ticket]
        if not self._by_group[group]:
            del self._by_group[group], self._routes[group]
        if route is not None:
            self._send(route.leader, group, CancelWait(blocked.ticket), self.on_cancel_wait)

    def _send_waits(self, group: int, requests: Iterable[BlockedRequest], now_ms: float) -> None:
        """Send blocked requests to a group's leader.  If the leader or link is new, resend them all."""
        gateway = self._gateways.get(group)
        route = gateway.find_route() if gateway is not None else None
        if self._routes.get(group) != route:
            requests = self._by_group[group].values()
        self._routes[group] = route
        for blocked in requests:
            if route is None or blocked.woken:
                continue
            waited_ms = max(int(now_ms - blocked.since_ms), 0)
            if route.leader == self._context.node_id:
                self._add((route.leader, blocked.ticket), group, blocked.command, waited_ms)
            else:
                self._links.send(
                    route.leader, group, Wait(blocked.ticket, waited_ms, blocked.command.request)
                )

    def follow_leaders(self) -> None:
        """Resend the blocked requests of each group whose leader or link has changed."""
        for group in list(self._by_group):
            self._send_waits(group, (), self._context.now_ms())

    def restate(self) -> None:
        """Resend this node's list of blocked requests to each leader, and their slots to all nodes."""
        self.reservations.restate({each.command for own in self._by_group.values() for each in own.values()})
        for group, route in list(self._routes.items()):
            if route is not None and group in self._by_group:
                self._send(route.leader, group, Waiting(list(self._by_group[group])), self.on_waiting)

    def on_wake(self, peer: int, group: int, message: Wake | Reserved) -> None:
        """Wake a local blocked request, or cancel its ticket if it has ended or the node is stopping."""
        blocked = self._by_group.get(group, {}).get(message.ticket)
        if blocked is None or self._context.stopping:
            self._send(peer, group, CancelWait(message.ticket), self.on_cancel_wait)
        elif not blocked.woken:
            blocked.woken, blocked.reserved = True, message.key if isinstance(message, Reserved) else None
            blocked.is_ahead = isinstance(message, Reserved) and message.is_ahead
            blocked.wake(blocked)

    # ---- at the leaders ----

    def on_wait(self, peer: int, group: int, message: Wait) -> None:
        """Add a peer's blocked request to the group's wait queue."""
        self.reservations.called(peer, group)
        self._add((peer, message.ticket), group, command_of(message.request), message.waited_ms)

    def _add(self, ticket: Ticket, group: int, command: BlockingCommand, waited_ms: int) -> None:
        if (replica := self._led(group)) is None:
            return  # The sender will resend the request when it learns of the new leader.
        if group not in self.wait_queues:
            self.wait_queues[group] = WaitQueue(
                self._context.now_ms,
                self._context.node_id,
                partial(self._wake_ahead, group),
                partial(self._group_ms, group),
            )
        queue = replica.wait_queue = self.wait_queues[group]
        now_ms = self._heard_ms[ticket[0], group] = self._context.now_ms()
        queue.add(ticket, command, now_ms - waited_ms, replica.raft.last_index)
        if self.reservations.holds:
            self.reservations.tried(ticket)
        self.due[group] = None

    def _group_ms(self, group: int) -> int:
        replica = self._replicas[group]
        return self._group_clock_ms(replica) if replica.clock is not None else replica.applier.clock_ms

    def on_cancel_wait(self, peer: int, group: int, message: CancelWait) -> None:
        self._drop(peer, group, (message.ticket,))

    def on_waiting(self, peer: int, group: int, message: Waiting) -> None:
        """Reconcile the wait queue with a peer's full list of blocked requests.

        Unlisted requests are dropped.  Unknown tickets are woken, which makes the peer register them again.
        """
        if self._led(group) is None:
            return
        self._heard_ms[peer, group] = self._context.now_ms()
        self.reservations.called(peer, group)
        named, known = set(message.tickets), self._tickets_of(peer, group)
        self._drop(peer, group, known - named)
        for ticket in sorted(named - known):
            self._send(peer, group, Wake(ticket), self.on_wake)

    def link_down(self, peer: int) -> None:
        """Drop a disconnected peer's blocked requests.  The peer resends them when it reconnects."""
        for group in self.wait_queues:
            self._drop(peer, group, self._tickets_of(peer, group))

    def _tickets_of(self, peer: int, group: int) -> set[int]:
        return self.wait_queues[group].tickets_of(peer) if group in self.wait_queues else set()

    def _drop(self, peer: int, group: int, tickets: Iterable[int]) -> None:
        queue = self.wait_queues.get(group)
        for ticket in sorted(tickets):
            if queue is not None:
                queue.drop((peer, ticket))
            self._ended.append((peer, ticket))
            self.due[group] = None

    def wake(self) -> None:
        """Wake the blocked requests that can now be served, in the groups whose queues are due."""
        while self.due:
            due, self.due = self.due, {}
            ended, self._ended = self._ended, []
            for group in due:
                if group in self.wait_queues and (replica := self._led(group)) is not None:
                    self._wake_in(group, self.wait_queues[group], replica)
            for ticket in ended:
                self.reservations.tried(ticket)

    def _wake_in(self, group: int, queue: WaitQueue, replica: Replica) -> None:
        woken = queue.take_woken(replica.applier)
        if writers := {
            each.ticket: each.command for each in woken + queue.take_late() if each.command.written
        }:
            self.reservations.woken(group, replica.raft.progress, writers)
        for waiter in woken:
            self._send_wake(group, waiter)
        # While entries remain unapplied, applying them will trigger another check.
        if replica.applier.applied_index == replica.raft.last_index:
            gateway = self._gateways[group]
            if not (replica.batches or gateway.writes.proposals.pending) and queue.reserves_in_vain(
                replica.applier
            ):
                # Applying any log entry ends the reservation of the keys.
                send(gateway.submit, group, encode_priority(0), write=True)
            if not queue:
                del self.wait_queues[group]
                replica.wait_queue = None

    def _wake_ahead(self, group: int, waiter: Waiter) -> None:
        """Wake a request before its push is proposed.

        A remote one is retried in a later entry, so its hold must precede all replies from this entry.
        """
        if is_remote := waiter.ticket[0] != self._context.node_id:
            replicas = self._replicas[group].raft.progress
            self.reservations.woken(group, replicas, {waiter.ticket: waiter.command})
        self._send_wake(group, waiter)
        waiter.is_ahead = not is_remote  # `WaitQueue.take_late` must not place a second hold.

    def _send_wake(self, group: int, waiter: Waiter) -> None:
        (node_id, ticket), condition = waiter.ticket, waiter.woken_for
        assert condition is not None
        message = Reserved(ticket, condition.key, waiter.is_ahead) if waiter.has_claim else Wake(ticket)
        self._send(node_id, group, message, self.on_wake)

    def sweep(self) -> None:
        """Check wait queues for changes that no entry reported, and drop them where leadership was lost."""
        for group, queue in list(self.wait_queues.items()):
            if (replica := self._led(group)) is not None:
                queue.sweep(replica.applier)
                self.due[group] = None
            else:
                del self.wait_queues[group]
                if group in self._replicas:
                    self._replicas[group].wait_queue = None

    def forget_silent_nodes(self) -> None:
        """Drop the blocked requests of nodes that have stopped refreshing them."""
        now_ms = self._context.now_ms()
        for (peer, group), heard_ms in list(self._heard_ms.items()):
            if now_ms - heard_ms > SILENT_MS_MAX:
                del self._heard_ms[peer, group]
                self._drop(peer, group, self._tickets_of(peer, group))

    def _led(self, group: int) -> Replica | None:
        replica = self._replicas.get(group)
        return replica if replica is not None and replica.leads else None

    def _send(self, node_id: int, group: int, message: _M, take: Callable[[int, int, _M], None]) -> None:
        """Send a message to a node.  If that is this node, call the handler `take` directly."""
        if node_id == self._context.node_id:
            take(node_id, group, message)
        else:
            self._links.send(node_id, group, message)

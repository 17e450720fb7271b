"""The protocol between a node with blocked clients and the leaders at which they wait; both of its ends.

    Wait(ticket, request)    to the leader: put it into the wait queue (`redraft.replica.wait_queue`)
    Wake, Reserved           to the node: try it again; with Reserved an element is kept for it
    Wait, CancelWait         to the leader: the try has found nothing; the request is gone
    Waiting(tickets)         to the leader, every RESTATE_MS: these are all that wait

Only the log takes something from a group, so a node that dies takes nothing with it.

Always true: no state relies on one message.  A leader drops the tickets that Waiting leaves out, wakes those
that it does not know, and forgets a request that it has woken after WOKEN_MS_MAX.  So any loss heals within
WOKEN_MS_MAX + RESTATE_MS.  After a change of leader or link a node sends all its requests again at once.

Must not know: clients.  A request that was woken for nothing waits again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from math import inf
from typing import Final, TypeVar

from msgspec import Struct

from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.blocking.wait_conditions import BlockingCommand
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
"""The upper half of a ticket is this node's incarnation: one of an earlier process wakes nobody now."""
JUST_NOW: Final = inf
"""The start of a wait that begins with the call.  The leader queues such requests as they arrive: times in
whole milliseconds, on a link with delays, could put one before an earlier one."""
SILENT_MS_MAX: Final = 10 * RESTATE_MS
"""A leader forgets the requests of a node that has not named them within this time."""

_M = TypeVar("_M")
Wakeup = Callable[["BlockedRequest"], None]


class BlockedRequest(Struct):
    """A request that waits at one group; `wake` is called when there may be something for it.

    `woken` says that it was, and that it has not waited again since.  Then `is_reserved` says whether an
    element is kept for it, and `is_ahead` whether that element was only about to be pushed.
    """

    ticket: int
    group: int
    command: BlockingCommand
    since_ms: float
    wake: Wakeup
    woken: bool = False
    is_reserved: bool = False
    is_ahead: bool = False


class BlockedKeys:
    """Registers this node's blocked clients, and wakes those of the groups that it leads."""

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
        """By group, where its blocked requests were sent to."""
        self._writers: dict[bytes, int] = {}
        """By key, how many of this node's requests may write it."""
        self.wait_queues: dict[int, WaitQueue] = {}
        """Of the groups that this node leads, where requests wait."""
        self.due: dict[int, None] = {}
        """Groups whose queue `wake` has to look at, as after an entry was applied."""
        self._ended: list[Ticket] = []
        """Their holds end after the next look: they may have moved an element to a blocked client."""
        self._heard_ms: dict[tuple[int, int], float] = {}
        """When a node has last spoken of its requests at a group."""

    # ---- for this node's clients ----

    def wait(self, group: int, command: BlockingCommand, since_ms: float, wake: Wakeup) -> BlockedRequest:
        """Let a request wait; `wake` is called once, when there may be something.

        `since_ms` is when the client began to wait, or JUST_NOW.
        """
        now_ms = self._context.now_ms()
        self._last_ticket += 1
        blocked = BlockedRequest(self._last_ticket, group, command, min(since_ms, now_ms), wake)
        for key in command.written:
            self._writers[key] = self._writers.get(key, 0) + 1
        self.reservations.announce(command.written)
        self._by_group.setdefault(group, {})[blocked.ticket] = blocked
        self._send_waits(group, (blocked,), now_ms)
        return blocked

    def wait_again(self, blocked: BlockedRequest) -> None:
        """There was nothing after all: let it be woken again."""
        if blocked.woken:
            blocked.woken = False
            self._send_waits(blocked.group, (blocked,), self._context.now_ms())

    def cancel(self, blocked: BlockedRequest) -> None:
        """The request does not wait any more."""
        for key in blocked.command.written:
            if others := self._writers.pop(key) - 1:
                self._writers[key] = others
        group, route = blocked.group, self._routes[blocked.group]
        del self._by_group[group][blocked.ticket]
        if not self._by_group[group]:
            del self._by_group[group], self._routes[group]
        if route is not None:
            self._send(route[0], group, CancelWait(blocked.ticket), self.on_cancel_wait)

    def _send_waits(self, group: int, requests: Iterable[BlockedRequest], now_ms: float) -> None:
        """Send requests to the group's leader; all of them, if the route is a new one."""
        gateway = self._gateways.get(group)
        route = gateway.find_route() if gateway is not None else None
        if self._routes.get(group) != route:
            requests = self._by_group[group].values()
        self._routes[group] = route
        for blocked in requests:
            if route is None or blocked.woken:
                continue
            waited_ms = max(int(now_ms - blocked.since_ms), 0)
            if route[0] == self._context.node_id:
                self._add((route[0], blocked.ticket), group, blocked.command, waited_ms)
            else:
                self._links.send(
                    route[0], group, Wait(blocked.ticket, waited_ms, encode_request(blocked.command.words))
                )

    def follow_leaders(self) -> None:
        """Send all requests again to the groups that have a new leader or link."""
        for group in list(self._by_group):
            self._send_waits(group, (), self._context.now_ms())

    def restate(self) -> None:
        """Tell the leaders again which requests wait, and all nodes in which slots."""
        self.reservations.restate(self._writers)
        for group, route in list(self._routes.items()):
            if (
                route is not None
                and group in self._by_group
                and self._context.semantics >= semantics.RELEASE_0_3
            ):
                self._send(route[0], group, Waiting(list(self._by_group[group])), self.on_waiting)

    def on_wake(self, peer: int, group: int, message: Wake | Reserved, *, is_ahead: bool = False) -> None:
        """There may be something for a request that waits here; a node that stops tries no more."""
        blocked = self._by_group.get(group, {}).get(message.ticket)
        if blocked is None or self._context.stopping:
            self._send(peer, group, CancelWait(message.ticket), self.on_cancel_wait)
        elif not blocked.woken:
            blocked.woken, blocked.is_reserved = True, isinstance(message, Reserved)
            blocked.is_ahead = is_ahead
            blocked.wake(blocked)

    # ---- at the leaders ----

    def on_wait(self, peer: int, group: int, message: Wait) -> None:
        """A request of another node waits."""
        self.reservations.called(peer, group)
        command = BlockingCommand(split_request(message.request))
        self._add((peer, message.ticket), group, command, message.waited_ms)

    def _add(self, ticket: Ticket, group: int, command: BlockingCommand, waited_ms: int) -> None:
        if (replica := self._led(group)) is None:
            return  # its node will know the leader soon
        if group not in self.wait_queues:
            self.wait_queues[group] = WaitQueue(
                self._context.now_ms,
                self._context.node_id,
                partial(self._send_wake, group),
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
        """A request does not wait any more."""
        self._drop(peer, group, (message.ticket,))

    def on_waiting(self, peer: int, group: int, message: Waiting) -> None:
        """A node names all its requests.  One that is not known here is woken, and so waits again."""
        if self._led(group) is None:
            return
        self._heard_ms[peer, group] = self._context.now_ms()
        self.reservations.called(peer, group)
        named, known = set(message.tickets), self._tickets_of(peer, group)
        self._drop(peer, group, known - named)
        for ticket in sorted(named - known):
            self._send(peer, group, Wake(ticket), self.on_wake)

    def link_down(self, peer: int) -> None:
        """Forget a peer's requests: it sends them again on its next link."""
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
        """Wake the requests for which there is something now."""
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
        if replica.applier.applied_index == replica.raft.last_index:  # else it is due again
            gateway = self._gateways[group]
            if not (replica.batches or gateway.writes.proposals.pending) and queue.reserves_in_vain(
                replica.applier
            ):
                send(gateway.submit, group, encode_priority(0), write=True)  # Any entry ends the reservation.
            if not queue:
                del self.wait_queues[group]
                replica.wait_queue = None

    def _send_wake(self, group: int, waiter: Waiter) -> None:
        (node_id, ticket), condition = waiter.ticket, waiter.woken_for
        assert condition is not None
        is_reserved = waiter.has_claim and self._context.semantics >= semantics.RELEASE_0_2
        message = Reserved(ticket, condition.key) if is_reserved else Wake(ticket)
        self._send(node_id, group, message, partial(self.on_wake, is_ahead=waiter.is_ahead))

    def sweep(self) -> None:
        """Look for changes that no entry has named, and drop the queues of groups with another leader."""
        for group, queue in list(self.wait_queues.items()):
            if (replica := self._led(group)) is not None:
                queue.sweep(replica.applier)
                self.due[group] = None
            else:
                del self.wait_queues[group]
                if group in self._replicas:
                    self._replicas[group].wait_queue = None

    def forget_silent_nodes(self) -> None:
        """Drop the requests that their nodes have not restated."""
        now_ms = self._context.now_ms()
        for (peer, group), heard_ms in list(self._heard_ms.items()):
            if self._context.semantics < semantics.RELEASE_0_3:  # nobody sends Waiting yet
                self._heard_ms[peer, group] = now_ms
            elif now_ms - heard_ms > SILENT_MS_MAX:
                del self._heard_ms[peer, group]
                self._drop(peer, group, self._tickets_of(peer, group))

    def _led(self, group: int) -> Replica | None:
        replica = self._replicas.get(group)
        return replica if replica is not None and replica.leads else None

    def _send(self, node_id: int, group: int, message: _M, take: Callable[[int, int, _M], None]) -> None:
        """Send a message to another node, or let this one take it."""
        if node_id == self._context.node_id:
            take(node_id, group, message)
        else:
            self._links.send(node_id, group, message)

"""Routes requests to their groups' gateways, times them out, and applies backpressure to clients."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

from redraft.base.limits import GIB
from redraft.node.requests.batch_delay import BatchWindow
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.requests.holds import RequestHolds
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.context import NodeContext
from redraft.replica.request import Request, refuse_all

BACKLOG_BYTES_MAX: Final = 64 * 1024 * 1024
"""The node stops reading from clients while more than this many bytes of writes are waiting to be sent."""

LARGE_WRITES_BYTES_MAX: Final = 2 * GIB
"""The node stops reading from clients while the large writes that it is uploading exceed this size."""

LATE_MS: Final = 40.0
"""A leader is late once a request has awaited it for this long, plus the wait of an overloaded node."""

REMOTE_SWEEP_MS: Final = 100.0
"""How often a sweep looks at the groups without a local replica.  It skips those whose leaders aren't late.

Their requests only wait for a message, and a node may have some for every group.  After a change of leader,
all are checked at once.
"""


class RequestRouter:
    """Passes each request to the gateway of its group."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupGateway],
        work: PendingWork,
        write_window: BatchWindow,
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._work = work
        self._swept = (-inf, 0)
        """The time of the last sweep over all gateways, and the version of the groups' leaders then."""
        self.holds = RequestHolds(context, gateways, work, write_window, self._route)
        self.submit = self.holds.submit
        """Routes a request to its group, once nothing holds it."""
        self.bytes = 0
        """The memory used by unanswered writes, in bytes, when it was last computed."""
        self._room = 0
        """The bytes that can be submitted without reaching a limit.  Each tick also forces a recount."""
        self.bytes_max = GIB
        """The limit on unanswered writes, above which clients aren't read.  The memory budget sets it."""

    def _route(self, request: Request) -> None:
        if request.write:
            self._room -= len(request.data)
        gateway = self._gateways.get(request.group)
        if gateway is None:  # The group has been removed.
            request.submitted_ms = self._context.request_clock.now_ms()
            refuse_all((request,), self._context.refused)
        else:
            gateway.submit(request)

    def withdraw(self, request: Request) -> bool:
        """Cancel a write that isn't in a batch yet, without completing it.

        Return False if it is too late.
        """
        gateway = self._gateways.get(request.group)
        return self.holds.latches.withdraw(request) or (
            gateway is not None and gateway.proposals.withdraw(request)
        )

    def depends_on(self, peers: set[int]) -> bool:
        """Return whether any waiting request may depend on one of these peers."""
        if self._context.request_clock.is_patient:
            return True
        for gateway in self._work.unanswered:
            route, replica = gateway.route, gateway.replica
            if not gateway.idle and (
                not peers.isdisjoint(gateway.group.voters)
                or (route is not None and route.leader in peers)
                or (replica is not None and any(map(replica.raft.configuration.is_voter, peers)))
            ):
                return True
        return False

    def late_leaders(self) -> list[int]:
        """Return the leaders that are late with an answer."""
        late_ms = self._late_ms()
        return [
            gateway.route.leader
            for gateway in self._work.unanswered
            if gateway.route is not None and gateway.waits_since_ms() <= late_ms
        ]

    def _late_ms(self) -> float:
        return self._context.request_clock.now_ms() - LATE_MS - self._context.overload.wave_ms

    def time_out(self) -> None:
        """Fail requests that have waited too long.  A sweep per tick is cheaper than a timer for each."""
        self._room = 0
        work, now_ms = self._work, self._context.request_clock.now_ms()
        if not work.unanswered:
            return
        (swept_ms, version), late_ms = self._swept, self._late_ms()
        has_news = version != work.leaders.version
        if is_due := has_news or self._context.now_ms() - swept_ms >= REMOTE_SWEEP_MS:
            self._swept = self._context.now_ms(), work.leaders.version
            rounds_ms = (self._gateways[gateway.group_id].writes.round.ms for gateway in work.unanswered)
            round_ms = self._context.overload.round_ms = max(rounds_ms)
            self.holds.latches.round_ms = min(round_ms, self._context.config.heartbeat_ms)
        # Copy the set, because a reply may trigger a new request to another gateway.
        for gateway in list(work.unanswered):
            may_rest = gateway.replica is None and gateway.route is not None and not has_news
            if may_rest and not is_due:
                continue
            owes_acknowledgement = gateway.proposals.owes_acknowledgement
            if may_rest and not owes_acknowledgement and late_ms < gateway.waits_since_ms() < inf:
                continue
            if gateway.idle and not owes_acknowledgement:
                del work.unanswered[gateway]
            else:
                self._gateways[gateway.group_id].time_out(now_ms)

    @property
    def overloaded(self) -> bool:
        """Whether to stop reading from clients, because too many writes wait or the node is stopping."""
        if self._context.stopping or self.holds.uploads.bytes > LARGE_WRITES_BYTES_MAX:
            return True
        if self._room > 0:
            return False
        waiting = sent = 0
        for gateway in self._work.unanswered:
            proposals = gateway.proposals
            waiting += proposals.pending_bytes
            for batch in proposals.inflight.values():
                sent += len(batch.data)
        self.bytes = waiting + 2 * sent  # Sent writes count twice, because a batch is a copy of its requests.
        self._room = min(BACKLOG_BYTES_MAX - waiting, (self.bytes_max - self.bytes) // 2 - waiting)
        return waiting > BACKLOG_BYTES_MAX or self.bytes > self.bytes_max

    @property
    def has_writes(self) -> bool:
        """Whether any write may be in progress on this node, apart from the final steps of transactions."""
        return (
            self.holds.is_holding
            or bool(self._context.clients.waiting)
            or any(gateway.proposals.has_writes for gateway in self._work.unanswered)
        )

    @property
    def drained(self) -> bool:
        """Whether every accepted request has been answered."""
        return (
            not self.holds.is_holding
            and not self._context.clients.waiting
            and all(gateway.idle for gateway in self._work.unanswered)
        )

"""Everything that can hold a write on its way into the log, in the order in which the write meets it.

    All new commands on the fast path (`redraft.server.execution.waves`)
        wave            The node is short of CPU time, and many earlier commands are unanswered.
    A connection's commands (`redraft.server.execution.connection_holds`)
        admission       The connection is new, and clients are timing out.
        burst           The client is about to send more scripts.
        wake-up         Blocked clients were just woken for the same keys.
    A request, at the client's node (`RequestHolds`)
        latch           A transaction of this node is using one of its keys.
        upload          Its long arguments are sent ahead in parts.
        prefetch        Many of its keys must first be read from the disk.
    A batch that a lock has refused, at the leader (`redraft.node.requests.waiting_writes`)
        lock            A transaction still has one of its keys.
    A group's whole queue (`QueueHolds`)
        barrier         A script or transaction waits until the leader has applied its entries.
        cleanup         Eviction or expiry has fallen behind the writers.
        slow log        Too much of the leader's log is not yet synced.
        in flight       Earlier entries, or earlier forwarded batches, are unanswered.
        batch delay     More clients are about to join the batch.

A hold decides only when a write goes on, so safety never depends on one.  Whether a write may be logged at
all, with a full disk or across the role's fence, is up to `redraft.node.requests.write_path`.

Invariants: a hold keeps a connection's commands in order, and ends by itself.  When it ends, it must submit
its request again or touch the gateway.  Ticks touch a gateway only while this node has requests for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import filterfalse
from math import inf
from typing import Final

from redraft.base.limits import LONG_REQUEST_BYTES, TICK_MS
from redraft.node.requests.barriers import Barriers
from redraft.node.requests.batch_delay import BatchWindow
from redraft.node.requests.large_writes import LargeWrites
from redraft.node.requests.latches import Latches
from redraft.node.requests.pending_work import GroupQueues, PathServices, PendingWork, Route
from redraft.node.requests.replica_prefetch import DELAYED_WRITE_BYTES_MIN
from redraft.node.requests.waiting_writes import WaitingWrites
from redraft.node.requests.write_path import WritePath
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Submit
from redraft.node.transport.node_messages import ForwardBatch
from redraft.replica.replica import SMALL_ENTRY_BYTES, Replica
from redraft.replica.request import Request, count_connections
from redraft.replica.request_batch import batch_identity

EAGER_DIVISOR: Final = 4
"""Writes are sent without waiting for earlier replies once they fill 1/4 of a maximum-size entry."""


class RequestHolds:
    """The holds that keep a single request out of its group's queue, while other requests pass it."""

    def __init__(
        self,
        context: NodeContext,
        gateways: Mapping[int, GroupQueues],
        work: PendingWork,
        write_window: BatchWindow,
        route: Submit,
    ) -> None:
        """`route` puts a request into its group's queue, once nothing holds it."""
        self._gateways = gateways
        self._work = work
        self._route = route
        self.latches = Latches(gateways, write_window, work.timers, partial(self.submit, after_latch=True))
        self.uploads = LargeWrites(context, self.submit)

    def submit(self, request: Request, *, after_latch: bool = False) -> None:
        """Route a request, unless a hold takes it.  That hold passes it on to the following ones later."""
        # Latch: the locks of a local transaction would reject the request.
        if self.latches.by_key and not after_latch and self.latches.delays(request):
            return
        # Upload: one huge entry would stall the group.
        size = len(request.data)
        if size >= LONG_REQUEST_BYTES:
            if self.uploads.take(request):
                return
            # The data may be a mutable buffer (`redraft.server.execution.planner`).
            request.data = bytes(request.data)
        # Prefetch: applying a client's write would make the whole group wait for the disk.
        if (
            size >= DELAYED_WRITE_BYTES_MIN
            and request.write
            and (request.is_bundle or request.takes_long_replies)
        ):
            gateway = self._gateways.get(request.group)
            if gateway is not None and gateway.prefetch is not None:
                self._work.unanswered[gateway] = None
                gateway.prefetch.submit_write(request, self._route)
                return
        self._route(request)

    @property
    def is_holding(self) -> bool:
        """Whether any request may be held.  A stopping node and a change of the role wait for it."""
        return bool(self.latches.by_key or self.uploads.bytes) or any(
            gateway.prefetch is not None and gateway.prefetch.delayed_writes
            for gateway in self._work.unanswered
        )


class QueueHolds:
    """The holds that keep all of a group's queued writes out of the next entry or forwarded batch."""

    __slots__ = ("_gateway", "_latches", "_node", "_proposals", "_writes", "barriers", "waiting")

    def __init__(self, gateway: GroupQueues, node: PathServices, writes: WritePath, latches: Latches) -> None:
        self._gateway = gateway
        self._node = node
        self._writes = writes
        self._proposals = gateway.proposals
        self._latches = latches
        self.barriers = Barriers(gateway, node.work)
        self.waiting = WaitingWrites(gateway, node, writes, latches)

    # ---- at the leader ----

    def propose(self, replica: Replica) -> bool:
        """Propose entries until a hold applies.  Return False if a full disk forces a leadership transfer."""
        barriers = self.barriers
        # Barrier: a waiting task runs here, once the group has applied its entries.
        if barriers.waiting and not barriers.open_next():
            return True
        if after_barrier := barriers.is_open:
            self._end_barrier(replica)
        while (self._proposals.pending or replica.batches) and not self._holds_entry(replica, after_barrier):
            if not self._writes.propose(replica):
                return False
        return True

    def _holds_entry(self, replica: Replica, after_barrier: bool) -> bool:
        """Return whether the leader's next entry must wait."""
        node, raft, proposals = self._node, replica.raft, self._proposals
        # Cleanup: eviction or expiry touches the gateway when it has caught up.
        if replica.delays_writes:
            return True
        # Slow log: the entries that wait for the disk use memory.
        if node.health.stalls.is_log_backed_up:
            self._retry_at(node.context.now_ms() + TICK_MS)
            return True
        # In flight: large entries are always pipelined, and small ones if the rounds are long.
        size = replica.batches_bytes + proposals.pending_bytes
        if size < SMALL_ENTRY_BYTES and replica.applier.applied_index < raft.commit_index:
            return True  # Let the clients that are about to be answered join the next entry.
        if inflight := raft.log.last_index - raft.commit_index:
            config = node.context.config
            if inflight >= config.inflight_entries_max:
                return True
            if size < config.entry_bytes_max // EAGER_DIVISOR and not self._may_overlap():
                return True
        # Batch delay: this comes last, because it counts a batch that it lets pass as sent.
        alone = bool(replica.batches) or proposals.pending_bytes >= SMALL_ENTRY_BYTES
        return not (
            after_barrier or self._writes.delay.is_over(count_connections(proposals.pending), alone=alone)
        )

    def _end_barrier(self, replica: Replica) -> None:
        """Put the writes of the task that has passed its barrier ahead of all others."""
        proposals, node, writes = self._proposals, self._node, self._writes
        if self._latches.by_key:  # Writes to keys that the task locks wait for its COMMIT.
            for request in filterfalse(self._latches.delays, proposals.take_pending()):
                proposals.submit(request)
            for data in replica.take_batches():
                origin, _incarnation, _sequence = batch_identity(data)
                if origin == node.context.node_id or not self._holds_batch(data):
                    writes.enqueue(data)
        self.barriers.is_open = False
        if self.barriers.waiting:
            self.barriers.retry()
        writes.put_first()

    def on_forward_batch(self, peer: int, message: ForwardBatch) -> None:
        """Queue a peer's batch for the log, unless it is answered at once or waits for a latch."""
        data, writes = message.batch, self._writes
        if writes.accepts(peer, data) and not (self._latches.by_key and self._holds_batch(data)):
            writes.enqueue(data)
            writes.thrifty.preferred = peer
            self._node.work.touch(self._gateway)

    def _holds_batch(self, data: bytes) -> bool:
        """Return whether a latch takes a peer's batch, which it does only after a barrier."""
        epoch = self._node.context.role.epoch
        return self._latches.after_commit(
            data, lambda: self._writes.resume(data, epoch, keeps_pending=self.barriers.is_open)
        )

    # ---- at other nodes ----

    def forward(self, route: Route) -> None:
        """Send batches to the leader on another node until a hold applies."""
        if self._proposals.has_lock_waiters:
            self.waiting.forward(route.leader)
        while self._proposals.pending and not self._holds_forwarding():
            self._writes.forward(route)

    def _holds_forwarding(self) -> bool:
        """Return whether the next batch to the leader must wait."""
        proposals, config, inflight = self._proposals, self._node.context.config, 0
        # In flight: the rules are those for the leader's entries.
        for batch in proposals.inflight.values():
            inflight += not (batch.is_recall or batch.awaits_lock)
        if inflight >= config.inflight_parts_max:
            return True
        if proposals.pending_bytes >= config.entry_bytes_max // EAGER_DIVISOR:
            return False
        if inflight and not self._may_overlap():
            return True
        # Batch delay: this comes last here too.
        alone = proposals.pending_bytes >= SMALL_ENTRY_BYTES
        return not self._writes.delay.is_over(count_connections(proposals.pending), alone=alone)

    def _may_overlap(self) -> bool:
        """Return whether a small batch may follow one in flight, as it soon may if rounds are long."""
        due_ms = self._writes.sent_ms + self._writes.round.spacing_ms
        if due_ms == inf:
            return False
        if self._node.context.now_ms() >= due_ms:
            return True
        self._retry_at(due_ms)
        return False

    def _retry_at(self, due_ms: float) -> None:
        self._node.work.timers.start(self.barriers.retry, due_ms)

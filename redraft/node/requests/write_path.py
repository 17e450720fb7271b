"""The write path of one group, for local clients and, at the leader, for batches from other nodes.

Requests that are waiting together become a request batch with a sequence number
(`redraft.replica.proposals`).  The leader turns batches into entries, and other nodes forward their batches
to it.  A write leaves this node only as part of a batch.  When the route to the leader changes, every
unanswered batch is resent unchanged.

Invariants: every batch enters the log through `enqueue`, and this node's own count their attempts
in `sends`.  A write is rejected if the leader's disk is full, or if it is from before the cluster
changed its role (`redraft.node.control.role_fence`).

This module doesn't decide when to propose or forward (`redraft.node.requests.holds`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from redraft.base.denial import NO_DISK_ROOM
from redraft.base.long_reply import Reply, whole
from redraft.base.rare_states import reached
from redraft.commands.reply import REFUSED
from redraft.node.requests.batch_delay import BatchDelay, BatchWindow, RoundTime
from redraft.node.requests.peer_replies import sendable
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.thrifty import ENTRY_GAP_MS, Thrifty
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch, ForwardStatus
from redraft.raft.core import Raft
from redraft.replica.apply import BatchResult
from redraft.replica.proposals import FENCED, InflightBatch
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.replica.request_batch import batch_identity, uses_reserve
from redraft.replica.state.receipts import UNDECIDED
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.topology.cluster_map import Group

_DONE: Final = ForwardStatus.DONE
ROOM_MS: Final = 100.0
"""The interval at which a leader looks up the room that it records in its entries."""
AMPLE_COPIES: Final = 64
AMPLE_BYTES: Final = 4 << 30
"""Entries record no room if it exceeds that many copies of the group's data by this much."""


class WritePath:
    """Proposes or forwards one group's writes.  `proposals` holds the writes of local clients."""

    def __init__(
        self,
        gateway: GroupQueues,
        node: PathServices,
        window: BatchWindow,
        step_aside: Callable[[Group], bool],
    ) -> None:
        self._gateway = gateway
        self._node = node
        self._step_aside = step_aside
        self.proposals = gateway.proposals
        self.delay = BatchDelay(window, partial(node.work.touch, gateway))
        self.round = RoundTime()
        self._room, self._room_due_ms = UNLIMITED, 0.0
        self.sent_ms = 0.0
        """When the last entry was proposed, or the last batch was forwarded."""
        self.thrifty = Thrifty(
            node.context, node.work.timers, _has_all_entries, self._send_to_spare_replicas, ENTRY_GAP_MS
        )

    # ---- into the log ----

    def propose(self, replica: Replica) -> bool:
        """Turn waiting writes into one entry.  Return False if a full disk forces a leadership transfer."""
        proposals, context, health = self.proposals, self._node.context, self._node.health
        config, raft = context.config, replica.raft
        if replica.wait_queue is not None and proposals.pending_bytes < config.entry_bytes_max:
            replica.wake_ahead([request.data for request in proposals.pending])
        # Always admit one local batch, however long the queue, or peers could starve local clients.
        while proposals.pending and (
            replica.batches_bytes < config.entry_bytes_max
            or all(each.is_recall for each in proposals.inflight.values())
        ):
            batch = proposals.next_batch(context.request_clock.now_ms())
            if health.has_room_for(batch.data):
                self._send(batch, context.node_id)
            elif self._step_aside(replica.group):
                return False  # The batch will be sent to the next leader.
            else:
                proposals.refuse_attempt(batch, health.write_refusal)
        if replica.batches:
            heartbeat = self._node.heartbeat
            deny_oom, now_ms = heartbeat.denial(replica.group), context.now_ms()
            if deny_oom == NO_DISK_ROOM:
                self._room, self._room_due_ms = int(heartbeat.may_rewrite(replica.group)), 0.0
            elif now_ms >= self._room_due_ms:
                self._room, self._room_due_ms = self._room_to_record(replica), now_ms + ROOM_MS
            replica.propose(
                heartbeat.group_clock_ms(replica),
                deny_oom or health.full_prefixes.get(replica.group.group_id, False),
                config.entry_bytes_max,
                config.entry_settings,
                health.write_memory,
                self._room,
            )
            own_disk_keeps_up = raft.own_match_index >= raft.commit_index
            raft.defer(self.thrifty.spare(raft) if own_disk_keeps_up else ())
            self.sent_ms = now_ms
            replica.proposed.append((raft.log.last_index, now_ms))
        return True

    def _room_to_record(self, replica: Replica) -> int:
        """Return the group's room, or UNLIMITED if no entry is likely to take as much."""
        room = max(self._node.heartbeat.room_of(replica.group), 1)
        return room if room < AMPLE_COPIES * replica.data_bytes + AMPLE_BYTES else UNLIMITED

    def forward(self, route: Route) -> None:
        """Send one batch of pending writes to the leader on another node."""
        batch = self.proposals.next_batch(self._node.context.request_clock.now_ms())
        self.sent_ms = batch.sent_ms = self._node.context.now_ms()
        self._send(batch, route.leader)

    def _send(self, batch: InflightBatch, leader: int) -> None:
        """Hand one of this node's batches to the leader, which may be this node."""
        assert batch.sequence in self.proposals.inflight, "a batch is not sent after its answer"
        batch.sends += 1
        if leader == self._node.context.node_id:
            self.enqueue(batch.data)
        else:
            self._node.links.send(leader, self._gateway.group_id, ForwardBatch(batch.data))

    def enqueue(self, batch: bytes) -> None:
        """Queue any node's batch for the next entry.  This is the only way for a batch into the log."""
        replica = self._gateway.replica
        assert replica is not None
        assert replica.leads, "only a leader makes entries"
        replica.enqueue(batch)

    def put_first(self) -> None:
        """Make the pending requests that are marked `goes_first` begin the next entry."""
        proposals, context, replica = self.proposals, self._node.context, self._gateway.replica
        assert replica is not None
        if context.drains_writes:
            proposals.fence()
        for request in [each for each in proposals.pending if each.goes_first]:
            if self._node.health.has_room(2 * len(request.data)) and proposals.withdraw(request):
                self._send(proposals.batch_of([request], context.request_clock.now_ms()), context.node_id)
                replica.batches.rotate()

    def _send_to_spare_replicas(self) -> None:
        if self._gateway.replica is not None:
            self._gateway.replica.raft.send_deferred()
            self._node.work.touch(self._gateway)

    def delegate(self, peer: int, payload: bytes, recall: Request) -> InflightBatch:
        """Send a peer jobs to run.  `recall` gets its answer, and goes to the leader if the route changes."""
        gateway, context = self._gateway, self._node.context
        assert self.proposals.is_registered, "only a session can hold the results of jobs"
        recall.submitted_ms = context.request_clock.now_ms()
        batch = self.proposals.batch_of([recall], recall.submitted_ms)
        batch.sends, batch.is_recall = 1, True
        message = Delegate(context.incarnation, batch.sequence, self.proposals.acknowledged_below, payload)
        self._node.links.send(peer, gateway.group_id, message)
        self._node.work.unanswered[gateway] = None
        return batch

    def resend(self, route: Route) -> None:
        """Resend all unanswered batches after the route to the leader has changed."""
        for batch in list(self.proposals.inflight.values()):
            reached("a batch is in flight when its route changes")
            self._send_again(batch, route.leader)

    def _send_again(self, batch: InflightBatch, leader: int) -> None:
        batch.is_refused = False
        if self._node.context.drains_writes and not uses_reserve(batch.data):
            # Time the batch out, because resending it would count as a write under the new cluster role.
            batch.since_ms = -inf
        elif leader == self._node.context.node_id and not self._node.health.has_room_for(batch.data):
            self.proposals.refuse_attempt(batch, self._node.health.write_refusal)
        else:
            self._send(batch, leader)

    def time_out(self, now_ms: float, unserved: bytes, route: Route | None) -> None:
        """Fail the writes that have waited too long, and acknowledge replies so the group can drop them."""
        config, proposals = self._node.context.config, self.proposals
        self._retry_postponed()
        proposals.time_out(now_ms, config.capped_leader_wait_ms, config.capped_request_timeout_ms, unserved)
        for batch in proposals.inflight.values():
            if batch.is_refused and route is not None:
                self._send_again(batch, route.leader)
            elif batch.is_undecided and route is not None:
                batch.is_undecided = False
                self._send(batch, route.leader)
        if proposals.owes_acknowledgement and route is not None and not self._node.context.drains_writes:
            self._send(proposals.next_batch(now_ms), route.leader)

    # ---- the writes of other nodes ----

    def accepts(self, peer: int, batch: bytes) -> bool:
        """Return whether a peer's batch may be enqueued.  If it is a duplicate or is rejected, answer it."""
        replica = self._gateway.replica
        origin, incarnation, sequence = batch_identity(batch)
        status = ForwardStatus.REFUSED
        replies: list[Reply] = []
        if replica is None or not replica.leads or replica.raft.transferring_to:
            reached("a batch reaches a node that does not lead")
            status = ForwardStatus.NOT_LEADER
        elif (known := replica.applier.sessions.replies_to(origin, incarnation, sequence)) is not None:
            reached("a resent batch is answered from its session")
            status, replies = (ForwardStatus.NOT_LEADER, []) if replica.withholds_changes else (_DONE, known)
        elif self._node.links.role_epochs[peer] < self._node.context.role.epoch and not uses_reserve(batch):
            replies = [FENCED]
        elif self._node.health.has_room_for(batch):
            return True
        elif self._step_aside(replica.group):
            status = ForwardStatus.NOT_LEADER
        else:
            replies = [self._node.health.write_refusal]
        self.reply(peer, incarnation, sequence, status, replies)
        return False

    def resume(self, batch: bytes, epoch: int, *, keeps_pending: bool) -> None:
        """Enqueue a peer's batch that was accepted in a role `epoch` and then held by a latch or a lock.

        It follows this node's pending writes, which have the awaited COMMIT, unless `keeps_pending` is set.
        """
        replica, context, proposals = self._gateway.replica, self._node.context, self.proposals
        if replica is None or not replica.can_propose or epoch != context.role.epoch:
            self.reply(*batch_identity(batch), ForwardStatus.NOT_LEADER, [])
            return
        may_batch = proposals.pending and not (keeps_pending or context.drains_writes)
        if may_batch and self._node.health.has_room(2 * proposals.pending_bytes):
            self._send(proposals.next_batch(context.request_clock.now_ms()), context.node_id)
        self.enqueue(batch)
        self._node.work.touch(self._gateway)

    def admits_jobs_of(self, peer: int) -> bool:
        """Return whether this node takes on new work, and the peer's work is from the current role epoch."""
        context = self._node.context
        is_fenced = context.drains_writes or self._node.links.role_epochs[peer] != context.role.epoch
        return not (is_fenced or context.stopping)

    # ---- answers ----

    def applied(self, results: list[BatchResult], *, leads: bool) -> None:
        """Deliver the replies of applied batches to local clients and, at the leader, to other nodes."""
        context, replica = self._node.context, self._gateway.replica
        if leads and replica is not None and replica.raft.commit_index == replica.raft.log.last_index:
            self.thrifty.quorum_answered()
        for each in results:
            if each.origin == context.node_id:
                if each.incarnation == context.incarnation:
                    self._complete(each.sequence, each.replies)
            elif leads:
                self.reply(each.origin, each.incarnation, each.sequence, _DONE, each.replies)
                if replica is not None and REFUSED in each.replies:
                    replica.await_unlock.add(each.origin)

    def _complete(self, sequence: int, replies: list[Reply]) -> None:
        batch = self.proposals.inflight.get(sequence)
        if batch is None:
            return
        if batch.is_recall and replies == UNDECIDED:
            batch.is_undecided = True
            return
        if batch.sent_ms:
            self.round.add(self._node.context.now_ms() - batch.sent_ms)
        answered = self.proposals.complete(sequence, replies)
        if self.proposals.postponed:
            self._retry_postponed()
        if answered and not batch.is_recall:
            self.delay.answered(answered)

    def _retry_postponed(self) -> None:
        if self.proposals.postponed and not self._node.context.clients.over_memory:
            self.proposals.retry_postponed(self._node.context.request_clock.now_ms())

    def reply(
        self, peer: int, incarnation: int, sequence: int, status: ForwardStatus, replies: list[Reply]
    ) -> None:
        """Answer a peer's batch."""
        reply = BatchReply(incarnation, sequence, status, sendable(replies))
        self._node.links.send(peer, self._gateway.group_id, reply)

    def on_batch_reply(self, peer: int, message: BatchReply) -> None:
        """Handle the leader's reply to a batch that this node forwarded."""
        if message.origin_incarnation != self._node.context.incarnation:
            reached("a reply arrives for an earlier process")
            return
        route = self._gateway.route
        if message.status == _DONE:
            self._complete(message.sequence, message.replies)
        elif message.status == ForwardStatus.REFUSED:
            self.proposals.refuse(message.sequence, whole(message.replies[0]))
        elif message.sequence in self.proposals.inflight and route and route.leader == peer:
            # The peer isn't the leader after all, or not yet.
            self._node.context.scheduler.call_later(self._forget_route)
        if self.proposals.pending or message.status != _DONE:
            self._node.work.touch(self._gateway)

    def _forget_route(self) -> None:
        """Clear the cached route, so that the next flush resends all unanswered batches."""
        self._gateway.route = None
        self._node.work.touch(self._gateway)


def _has_all_entries(raft: Raft) -> list[int]:
    """Return the reachable followers that have all committed entries."""
    progress = raft.progress.items()
    return [peer for peer, each in progress if each.reachable and each.match_index >= raft.commit_index]

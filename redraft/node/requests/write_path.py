"""The write path of one group, for local clients and, at the leader, for batches from other nodes.

Requests that are waiting together become a request batch with a sequence number
(`redraft.replica.proposals`).  The leader turns batches into entries, and other nodes forward their batches
to it.  A write leaves this node only as part of a batch.  When the route to the leader changes, every
unanswered batch is resent unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import filterfalse
from math import inf
from typing import Final

from redraft.base.limits import TICK_MS
from redraft.base.long_reply import Reply, whole
from redraft.commands.reply import REFUSED
from redraft.node.requests.batch_delay import BatchDelay, BatchWindow, RoundTime
from redraft.node.requests.peer_replies import sendable
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.thrifty import Thrifty
from redraft.node.requests.turns import Latches, Turns
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch, ForwardStatus
from redraft.raft.core import Raft
from redraft.replica.apply import BatchResult
from redraft.replica.proposals import FENCED, MISCONF, InflightBatch
from redraft.replica.replica import SMALL_ENTRY_BYTES, Replica
from redraft.replica.request import Request, count_connections
from redraft.replica.request_batch import batch_identity, uses_reserve
from redraft.replica.state.receipts import UNDECIDED
from redraft.topology.cluster_map import Group

_DONE: Final = ForwardStatus.DONE
EAGER_DIVISOR: Final = 4
"""Writes are sent without waiting for earlier replies once they fill 1/4 of a maximum-size entry."""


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
        self.turns = Turns(gateway, node.work)
        self.round = RoundTime()
        self._sent_ms = 0.0
        self._thrifty = Thrifty(
            node.context, node.work.timers, _has_all_entries, self._send_to_spare_replicas
        )

    # ---- proposing and forwarding ----

    def propose(self, replica: Replica) -> bool:
        """Turn waiting writes into log entries.  Return False if a full disk forces a leadership transfer."""
        proposals, config, raft = self.proposals, self._node.context.config, replica.raft
        if self.turns.waiting and not self.turns.grant():
            return True
        if ends_turn := self.turns.is_taken:
            self._end_turn(replica)
        while (proposals.pending or replica.batches) and self._may_propose(replica):
            if not (ends_turn or self._is_gathered(alone=bool(replica.batches))):
                break
            if replica.wait_queue is not None and proposals.pending_bytes < config.entry_bytes_max:
                replica.wake_ahead([request.data for request in proposals.pending])
            # Always admit one local batch, however long the queue, or peers could starve local clients.
            while proposals.pending and (
                replica.batches_bytes < config.entry_bytes_max or not proposals.inflight
            ):
                batch = proposals.next_batch(self._node.context.request_clock.now_ms())
                if not self._node.health.has_room_for(batch.data):
                    if self._step_aside(replica.group):
                        return False  # The batch will be sent to the next leader.
                    batch.sends = 1
                    proposals.refuse(batch.sequence, MISCONF)
                    continue
                batch.sends += 1
                replica.enqueue(batch.data)
            if not replica.batches:
                break
            heartbeat = self._node.heartbeat
            deny_oom = heartbeat.is_any_over_memory(replica.group.voters)
            replica.propose(
                heartbeat.group_clock_ms(replica),
                deny_oom or self._node.health.full_prefixes.get(replica.group.group_id, False),
                config.entry_bytes_max,
                config.entry_settings,
                self._node.health.write_memory,
            )
            own_disk_keeps_up = raft.own_match_index >= raft.commit_index
            raft.defer(self._thrifty.spare(raft) if own_disk_keeps_up else ())
            self._sent_ms = self._node.context.now_ms()
            replica.proposed.append((raft.log.last_index, self._sent_ms))
        return True

    def _end_turn(self, replica: Replica) -> None:
        """Put the writes of the task that has had its turn ahead of all others."""
        proposals, latches = self.proposals, self.turns.latches
        if latches and latches.by_key:  # Writes to keys that it locks wait for COMMIT.
            for request in filterfalse(latches.delays, proposals.take_pending()):
                proposals.submit(request)
            for data in replica.take_batches():
                origin, _incarnation, _sequence = batch_identity(data)
                is_own = origin == self._node.context.node_id
                if is_own or not self._delay_batch(data, latches):
                    replica.enqueue(data)
        self.turns.is_taken = False
        if self.turns.waiting:
            self.turns.retry()
        if self._node.context.drains_writes:
            proposals.fence()
        for request in [each for each in proposals.pending if each.goes_first]:
            if self._node.health.has_room(2 * len(request.data)) and proposals.withdraw(request):
                batch = proposals.batch_of([request], self._node.context.request_clock.now_ms())
                batch.sends += 1
                replica.enqueue(batch.data)
                replica.batches.rotate()

    def _may_propose(self, replica: Replica) -> bool:
        """Return whether the leader may propose another entry now.

        Large entries are always pipelined, and small ones if the rounds are long (`RoundTime`).
        """
        if replica.delays_writes:
            return False
        if self._node.health.stalls.is_log_backed_up:
            self._node.work.timers.start(self.turns.retry, self._node.context.now_ms() + TICK_MS)
            return False
        inflight = replica.raft.log.last_index - replica.raft.commit_index
        config = self._node.context.config
        waiting = replica.batches_bytes + self.proposals.pending_bytes
        if waiting < SMALL_ENTRY_BYTES and replica.applier.applied_index < replica.raft.commit_index:
            return False  # Let the clients that are about to be answered join the next entry.
        if not inflight or inflight >= config.inflight_entries_max:
            return not inflight
        return waiting >= config.entry_bytes_max // EAGER_DIVISOR or self._may_overlap(self._sent_ms)

    def _may_overlap(self, sent_ms: float) -> bool:
        """Return whether a small batch may follow one that is in flight.  If it will, schedule a retry."""
        due_ms = sent_ms + self.round.spacing_ms
        if due_ms == inf:
            return False
        if self._node.context.now_ms() >= due_ms:
            return True
        self._node.work.timers.start(self.turns.retry, due_ms)
        return False

    def _send_to_spare_replicas(self) -> None:
        if self._gateway.replica is not None:
            self._gateway.replica.raft.send_deferred()
            self._node.work.touch(self._gateway)

    def forward(self, route: Route) -> None:
        """Batch the pending writes and send them to the leader on another node."""
        while self.proposals.pending and self._may_forward():
            batch = self.proposals.next_batch(self._node.context.request_clock.now_ms())
            self._sent_ms = batch.sent_ms = self._node.context.now_ms()
            self._send(batch, route)

    def _may_forward(self) -> bool:
        proposals, config, inflight = self.proposals, self._node.context.config, 0
        for batch in proposals.inflight.values():
            inflight += not batch.is_recall
        if inflight >= config.inflight_parts_max:
            return False
        if proposals.pending_bytes >= config.entry_bytes_max // EAGER_DIVISOR:
            return True
        return (not inflight or self._may_overlap(self._sent_ms)) and self._is_gathered()

    def delegate(self, parcel: bytes, recall: Request) -> None:
        """Send the leader jobs to run.  `recall` gets its answer, and is sent if the route changes."""
        gateway, context = self._gateway, self._node.context
        assert gateway.route is not None
        recall.submitted_ms = context.request_clock.now_ms()
        batch = self.proposals.batch_of([recall], recall.submitted_ms)
        batch.sends, batch.is_recall = 1, True
        message = Delegate(context.incarnation, batch.sequence, self.proposals.acknowledged_below, parcel)
        self._node.links.send(gateway.route.leader, gateway.group_id, message)
        self._node.work.unanswered[gateway] = None

    def admits_jobs_of(self, peer: int) -> bool:
        """Return whether this node takes on new work, and the peer's work is from the current role epoch."""
        context = self._node.context
        is_fenced = context.drains_writes or self._node.links.role_epochs[peer] != context.role.epoch
        return not (is_fenced or context.stopping)

    def resend(self, route: Route) -> None:
        """Resend all unanswered batches after the route to the leader has changed."""
        leads = route.leader == self._node.context.node_id
        for batch in list(self.proposals.inflight.values()):
            if self._node.context.drains_writes and not uses_reserve(batch.data):
                # Time the batch out, because resending it would count as a write under the new cluster role.
                batch.since_ms = -inf
            elif leads and not self._node.health.has_room_for(batch.data):
                # Count this attempt.  Another leader may still execute an earlier one.
                batch.sends += 1
                self.proposals.refuse(batch.sequence, MISCONF)
            else:
                self._send(batch, route)

    def _send(self, batch: InflightBatch, route: Route) -> None:
        batch.sends += 1
        if route.leader == self._node.context.node_id:
            replica = self._gateway.replica
            assert replica is not None
            replica.enqueue(batch.data)
        else:
            self._node.links.send(route.leader, self._gateway.group_id, ForwardBatch(batch.data))

    def _is_gathered(self, *, alone: bool = False) -> bool:
        """Return whether the pending writes should be sent now.  If not, a retry is scheduled."""
        proposals = self.proposals
        alone = alone or proposals.pending_bytes >= SMALL_ENTRY_BYTES
        return self.delay.is_over(count_connections(proposals.pending), alone=alone)

    def time_out(self, now_ms: float) -> None:
        """Fail the writes that have waited too long, and acknowledge replies so the group can drop them."""
        config, proposals, route = self._node.context.config, self.proposals, self._gateway.route
        self._retry_postponed()
        proposals.time_out(now_ms, config.leader_wait_ms, config.request_timeout_ms)
        for batch in proposals.inflight.values():
            if batch.is_undecided and route is not None:
                batch.is_undecided = False
                self._send(batch, route)
        if proposals.owes_acknowledgement and route is not None and not self._node.context.drains_writes:
            self._send(proposals.next_batch(now_ms), route)

    # ---- answers ----

    def applied(self, results: list[BatchResult], *, leads: bool) -> None:
        """Deliver the replies of applied batches to local clients and, at the leader, to other nodes."""
        context, replica = self._node.context, self._gateway.replica
        if leads and replica is not None and replica.raft.commit_index == replica.raft.log.last_index:
            self._thrifty.quorum_answered()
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

    def on_forward_batch(self, peer: int, message: ForwardBatch, latches: Latches) -> None:
        """Queue a peer's batch for the log, or answer it at once if it is a duplicate or must be rejected."""
        gateway, data = self._gateway, message.batch
        replica = gateway.replica
        origin, incarnation, sequence = batch_identity(data)
        if replica is None or not replica.leads or replica.raft.transferring_to:
            self.reply(peer, incarnation, sequence, ForwardStatus.NOT_LEADER, [])
            return
        known = replica.applier.sessions.replies_to(origin, incarnation, sequence)
        if known is not None:
            self.reply(peer, incarnation, sequence, _DONE, known)
        elif self._node.links.role_epochs[peer] < self._node.context.role.epoch and not uses_reserve(data):
            self.reply(peer, incarnation, sequence, ForwardStatus.REFUSED, [FENCED])
        elif not self._node.health.has_room_for(data):
            if self._step_aside(replica.group):
                self.reply(peer, incarnation, sequence, ForwardStatus.NOT_LEADER, [])
            else:
                self.reply(peer, incarnation, sequence, ForwardStatus.REFUSED, [MISCONF])
        elif not (latches.by_key and self._delay_batch(data, latches)):
            replica.enqueue(data)
            self._thrifty.preferred = peer
            self._node.work.touch(gateway)

    def _delay_batch(self, data: bytes, latches: Latches) -> bool:
        return latches.after_commit(data, partial(self._resume_batch, data, self._node.context.role.epoch))

    def _resume_batch(self, data: bytes, epoch: int) -> None:
        """Queue a peer's batch that has waited for a latch, behind the COMMIT that ended the wait."""
        replica, context = self._gateway.replica, self._node.context
        if replica is None or not replica.can_propose or epoch != context.role.epoch:
            self.reply(*batch_identity(data), ForwardStatus.NOT_LEADER, [])
            return
        may_batch = self.proposals.pending and not (self.turns.is_taken or context.drains_writes)
        if may_batch and self._node.health.has_room(2 * self.proposals.pending_bytes):
            batch = self.proposals.next_batch(context.request_clock.now_ms())
            batch.sends += 1
            replica.enqueue(batch.data)
        replica.enqueue(data)
        self._node.work.touch(self._gateway)

    def reply(
        self, peer: int, incarnation: int, sequence: int, status: ForwardStatus, replies: list[Reply]
    ) -> None:
        """Answer a peer's batch."""
        reply = BatchReply(incarnation, sequence, status, sendable(replies))
        self._node.links.send(peer, self._gateway.group_id, reply)

    def on_batch_reply(self, peer: int, message: BatchReply) -> None:
        """Handle the leader's reply to a batch that this node forwarded."""
        if message.origin_incarnation != self._node.context.incarnation:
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

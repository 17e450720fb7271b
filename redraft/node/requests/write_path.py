"""The write path of one group, for local clients and, at the leader, for batches from other nodes.

Requests that are waiting together become a request batch with a sequence number
(`redraft.replica.proposals`).  The leader turns batches into entries, and other nodes forward their batches
to it.  A write leaves this node only as part of a batch.  When the route to the leader changes, every
unanswered batch is resent unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from redraft.commands.reply import REFUSED
from redraft.node.requests.batch_delay import CLIENTS_MIN, BatchDelay, BatchWindow, ReturningNodes
from redraft.node.requests.peer_replies import sendable
from redraft.node.requests.pending_work import GroupQueues, PathServices, Route
from redraft.node.requests.thrifty import Thrifty
from redraft.node.transport.node_messages import BatchReply, ForwardBatch, ForwardStatus
from redraft.raft.core import Raft
from redraft.replica.apply import BatchResult
from redraft.replica.proposals import FENCED, MISCONF, InflightBatch
from redraft.replica.replica import SMALL_ENTRY_BYTES, Replica
from redraft.replica.request import count_connections
from redraft.replica.request_batch import batch_identity, uses_reserve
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
        self.returning = ReturningNodes(node.work.timers, partial(node.work.touch, gateway))
        self._thrifty = Thrifty(
            node.context, node.work.timers, _has_all_entries, self._send_to_spare_replicas
        )

    # ---- proposing and forwarding ----

    def propose(self, replica: Replica) -> bool:
        """Turn waiting writes into log entries.  Return False if a full disk forces a leadership transfer."""
        proposals, config, raft = self.proposals, self._node.context.config, replica.raft
        while (proposals.pending or replica.batches) and self._may_propose(replica):
            if self.returning.missing and self._expects_nodes(replica):
                break
            if not self._is_gathered(alone=bool(replica.batches)):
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
            self.returning.proposed()
            heartbeat = self._node.heartbeat
            deny_oom = heartbeat.is_any_over_memory(replica.group.voters)
            replica.propose(
                heartbeat.group_clock_ms(replica),
                deny_oom,
                config.entry_bytes_max,
                config.entry_settings,
                self._node.health.request_memory,
            )
            raft.defer(self._thrifty.spare(raft) if raft.own_match_index >= raft.commit_index else ())
            replica.proposed.append((raft.log.last_index, self._node.context.now_ms()))
        return True

    def _may_propose(self, replica: Replica) -> bool:
        """Return whether the leader may propose another entry now.

        Only one small entry is in flight at a time, so that writes arriving meanwhile share the next.  Large
        entries are pipelined.  Measured with three nodes on two cores and 50 clients, one entry in flight
        gave 24k SET/s and four gave 20k.  With pipelines of 16, the rates were 174k and 128k.
        """
        if replica.delays_writes:
            return False
        inflight = replica.raft.log.last_index - replica.raft.commit_index
        config = self._node.context.config
        waiting = replica.batches_bytes + self.proposals.pending_bytes
        if waiting < SMALL_ENTRY_BYTES and replica.applier.applied_index < replica.raft.commit_index:
            return False  # Let the clients that are about to be answered join the next entry.
        return not inflight or (
            waiting >= config.entry_bytes_max // EAGER_DIVISOR and inflight < config.inflight_entries_max
        )

    def _expects_nodes(self, replica: Replica) -> bool:
        """Return whether the next entry should wait for more nodes' batches.  A large entry never waits."""
        context, missing = self._node.context, self.returning.missing
        if self.proposals.pending:
            missing.discard(context.node_id)
        waiting = replica.batches_bytes + self.proposals.pending_bytes
        if waiting >= context.config.entry_bytes_max // EAGER_DIVISOR:
            missing.clear()
        return bool(missing) and self.returning.are_expected(context.now_ms())

    def _send_to_spare_replicas(self) -> None:
        if self._gateway.replica is not None:
            self._gateway.replica.raft.send_deferred()
            self._node.work.touch(self._gateway)

    def forward(self, route: Route) -> None:
        """Batch the pending writes and send them to the leader on another node."""
        proposals, config = self.proposals, self._node.context.config
        while proposals.pending and (
            (not proposals.inflight and self._is_gathered())
            or (
                proposals.pending_bytes >= config.entry_bytes_max // EAGER_DIVISOR
                and len(proposals.inflight) < config.inflight_parts_max
            )
        ):
            batch = proposals.next_batch(self._node.context.request_clock.now_ms())
            self._send(batch, route)

    def resend(self, route: Route) -> None:
        """Resend all unanswered batches after the route to the leader has changed."""
        for batch in list(self.proposals.inflight.values()):
            if self._node.context.drains_writes and not uses_reserve(batch.data):
                # Time the batch out, because resending it would count as a write under the new cluster role.
                batch.since_ms = -inf
            elif route[0] == self._node.context.node_id and not self._node.health.has_room_for(batch.data):
                # Count this attempt.  Another leader may still execute an earlier one.
                batch.sends += 1
                self.proposals.refuse(batch.sequence, MISCONF)
            else:
                self._send(batch, route)

    def _send(self, batch: InflightBatch, route: Route) -> None:
        batch.sends += 1
        if route[0] == self._node.context.node_id:
            replica = self._gateway.replica
            assert replica is not None
            replica.enqueue(batch.data)
        else:
            self._node.links.send(route[0], self._gateway.group_id, ForwardBatch(batch.data))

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
        if proposals.owes_acknowledgement and route is not None and not self._node.context.drains_writes:
            self._send(proposals.next_batch(now_ms), route)

    # ---- answers ----

    def applied(self, results: list[BatchResult], *, leads: bool) -> None:
        """Deliver the replies of applied batches to local clients and, at the leader, to other nodes."""
        context, replica = self._node.context, self._gateway.replica
        if leads and replica is not None and replica.raft.commit_index == replica.raft.log.last_index:
            self._thrifty.quorum_answered()
        for each in results:
            if leads and len(each.replies) >= CLIENTS_MIN:
                self.returning.answered(each.origin, context.now_ms())
            if each.origin == context.node_id:
                if each.incarnation == context.incarnation:
                    self._complete(each.sequence, each.replies)
            elif leads:
                self._reply(each.origin, each.incarnation, each.sequence, _DONE, each.replies)
                if replica is not None and REFUSED in each.replies:
                    replica.await_unlock.add(each.origin)

    def _complete(self, sequence: int, replies: list[bytes]) -> None:
        answered = self.proposals.complete(sequence, replies)
        if self.proposals.postponed:
            self._retry_postponed()
        if answered:
            self.delay.answered(answered)

    def _retry_postponed(self) -> None:
        if self.proposals.postponed and not self._node.context.clients.over_memory:
            self.proposals.retry_postponed(self._node.context.request_clock.now_ms())

    def on_forward_batch(self, peer: int, message: ForwardBatch) -> None:
        """Queue a peer's batch for the log, or answer it at once if it is a duplicate or must be rejected."""
        gateway, data = self._gateway, message.batch
        replica = gateway.replica
        origin, incarnation, sequence = batch_identity(data)
        if replica is None or not replica.leads or replica.raft.transferring_to:
            self._reply(peer, incarnation, sequence, ForwardStatus.NOT_LEADER, [])
            return
        known = replica.applier.sessions.replies_to(origin, incarnation, sequence)
        if known is not None:
            self._reply(peer, incarnation, sequence, _DONE, known)
        elif self._node.links.role_epochs[peer] < self._node.context.role.epoch and not uses_reserve(data):
            self._reply(peer, incarnation, sequence, ForwardStatus.REFUSED, [FENCED])
        elif not self._node.health.has_room_for(data):
            if self._step_aside(replica.group):
                self._reply(peer, incarnation, sequence, ForwardStatus.NOT_LEADER, [])
            else:
                self._reply(peer, incarnation, sequence, ForwardStatus.REFUSED, [MISCONF])
        else:
            replica.enqueue(data)
            self.returning.missing.discard(peer)
            self._thrifty.preferred = peer
            self._node.work.touch(gateway)

    def _reply(
        self, peer: int, incarnation: int, sequence: int, status: ForwardStatus, replies: list[bytes]
    ) -> None:
        reply = BatchReply(incarnation, sequence, status, sendable(replies))
        self._node.links.send(peer, self._gateway.group_id, reply)

    def on_batch_reply(self, peer: int, message: BatchReply) -> None:
        """Handle the leader's reply to a batch that this node forwarded."""
        if message.origin_incarnation != self._node.context.incarnation:
            return
        if message.status == _DONE:
            self._complete(message.sequence, message.replies)
        elif message.status == ForwardStatus.REFUSED:
            self.proposals.refuse(message.sequence, message.replies[0])
        elif (
            message.sequence in self.proposals.inflight
            and (route := self._gateway.route)
            and route[0] == peer
        ):
            # The peer isn't the leader, or not yet.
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

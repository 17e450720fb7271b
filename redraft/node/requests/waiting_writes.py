"""Lets writes that have met a lock wait for it at the leader, so that they precede the next transaction.

A node that waited until it heard of the lock's end would often be too late for the short gap before the next
one.  It therefore resends such writes at once, in a batch that doesn't hold up its others.  The leader keeps
that batch until the transactions that had its keys have ended, or for as long as a latch may last.

This affects only speed and fairness.  A write that comes too early is refused again.
"""

from __future__ import annotations

from itertools import filterfalse
from operator import attrgetter
from typing import Final

from redraft.node.requests.latches import SEARCHED_BYTES_MAX, Latches
from redraft.node.requests.pending_work import GroupQueues, PathServices
from redraft.node.requests.write_path import WritePath
from redraft.node.runtime.scheduler import Event, wait_until
from redraft.node.transport.node_messages import WaitingBatch
from redraft.replica.replica import Replica
from redraft.storage.keyspace.group_votes import LOCKING

_AWAITS_LOCK: Final = attrgetter("awaits_lock")


class WaitingWrites:
    """One group's writes that wait for locks."""

    def __init__(self, gateway: GroupQueues, node: PathServices, writes: WritePath, latches: Latches) -> None:
        self._gateway, self._node, self._writes, self._latches = gateway, node, writes, latches
        self.applied = Event[None]()

    # ---- at the client's node ----

    @property
    def is_available(self) -> bool:
        """Whether another node leads the group, and so can keep writes waiting."""
        context, route = self._node.context, self._gateway.route
        return route is not None and route.leader != context.node_id

    def forward(self, leader: int) -> None:
        """Send the pending writes that await a lock, whatever else is in flight."""
        proposals = self._gateway.proposals
        requests = proposals.take_pending()
        for request in filter(_AWAITS_LOCK, requests):
            proposals.submit(request)
        while proposals.pending:
            batch = proposals.next_batch(self._node.context.request_clock.now_ms())
            batch.sends, batch.awaits_lock = 1, True
            self._node.links.send(leader, self._gateway.group_id, WaitingBatch(batch.data))
        proposals.has_lock_waiters = False
        for request in filterfalse(_AWAITS_LOCK, requests):
            proposals.submit(request)

    # ---- at the leader ----

    def on_waiting_batch(self, peer: int, message: WaitingBatch) -> None:
        if self._writes.accepts(peer, message.batch):
            self._node.context.scheduler.spawn(
                self._hold, self._gateway.replica, message.batch, may_write=True
            )

    def _hold(self, replica: Replica, batch: bytes) -> None:
        epoch, votes = self._node.context.role.epoch, replica.transactions.votes
        words = set(batch[:SEARCHED_BYTES_MAX].split(b"\r\n"))
        holders = [
            name for name, vote in votes.items() if vote.keys is None or not words.isdisjoint(vote.keys)
        ]
        # Lock: the group would refuse the writes again.
        wait_until(
            lambda: not any(vote and vote.phase in LOCKING for vote in map(votes.get, holders)),
            self._latches.patience_ms(),
            changed=self.applied,
        )
        self._writes.resume(batch, epoch, keeps_pending=True)

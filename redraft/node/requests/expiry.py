"""Removes a group's expired keys through its log, periodically at the leader and on demand for reads.

The leader's entries remove keys in order of expiry time.  A read can't delete a key, so a read that finds an
expired key also needs an entry.  It submits a WATCH of its keys, which is logged like a client's write and
removes exactly those keys, however many others expired earlier.  A read that names no keys, such as KEYS,
asks the leader for its regular expiry entries instead.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from redraft.base.limits import EXPIRE_KEYS_MAX, KIB
from redraft.base.resp import encode_request
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.runtime.questions import Submit, send
from redraft.node.runtime.scheduler import Event, Task, wait
from redraft.node.transport.node_messages import ExpireRequest
from redraft.replica.state.group_reads import keys_of_lookup
from redraft.replica.state.request_slots import keys_of_requests

if TYPE_CHECKING:
    from redraft.node.requests.pending_work import GroupQueues, PathServices
    from redraft.replica.replica import Replica
    from redraft.replica.request import Request

PATIENCE_MS: Final = 200.0
"""How long a read waits for its WATCH to remove expired keys before it asks the leader directly.

The WATCH may be stuck, for example on a full disk, which doesn't block the leader's own expiry entries.
"""
ENTRY_BYTES: Final = 512 * KIB
"""The number of bytes charged to the background rate limit for one full entry of expired keys."""
KEYS_PER_WRITE: Final = 2
"""Each client write earns credit to remove this many expired keys regardless of the rate limit."""
CREDIT_KEYS_MAX: Final = EXPIRE_KEYS_MAX
"""The most credit, in keys, that writes can accumulate for removing expired keys without pacing."""


class Expiry:
    """Removes the expired keys of one group."""

    def __init__(self, group: GroupQueues, submit: Submit, node: PathServices) -> None:
        self._group = group
        self._submit = submit
        self._node = node
        self._clock_ms = node.heartbeat.group_clock_ms
        self._task: Task | None = None
        self._keys_left = self._paid_keys = 0
        self._budget = node.context.pacer.budget(pins_log=False, is_capped=False)
        self._index = 0
        """The index of the last proposed expiry entry, which must be applied before the next is proposed."""
        self.writes_proposed: Event[None] = Event()
        """Notified by the gateway when all pending client writes have been proposed."""
        self.applied: Event[None] = Event()
        """Notified by the gateway when the replica has applied entries."""

    # ---- at the leader ----

    def remove_due_keys(self, replica: Replica) -> None:
        """Start removing up to EXPIRE_KEYS_MAX expired keys.

        A removal that is already running gets a fresh quota, and takes one step without waiting for pending
        client writes.
        """
        self._keys_left = EXPIRE_KEYS_MAX
        if self._task is not None and not self._task.has_ended:
            self.writes_proposed.notify()
        elif replica.can_propose and replica.may_expire(self._clock_ms(replica)):
            scheduler = self._node.context.scheduler
            self._task = scheduler.spawn(self._remove, replica, only_while=lambda: replica.can_propose)

    def _remove(self, replica: Replica) -> None:
        """Propose expiry entries one at a time, alternating with client writes."""
        while self._keys_left > 0:
            clock_ms, prefetch = self._clock_ms(replica), self._group.prefetch
            if not replica.may_expire(clock_ms):
                return
            if self._index <= replica.applier.applied_index and self._pay(replica):
                if prefetch is None or prefetch.load_expiring(clock_ms):
                    self._keys_left -= replica.expired_keys_per_entry
                    if replica.may_expire(clock_ms):  # Loading may have shown that nothing is due.
                        self.propose()
                self._node.work.touch(self._group)
            wait(self.writes_proposed)

    def _pay(self, replica: Replica) -> bool:
        """Charge the last expiry entry to the rate limit, and return whether another entry is allowed.

        Only a net decrease in expiring keys is charged, so that removal keeps up with newly written keys.
        """
        keys = -replica.expiring_count - KEYS_PER_WRITE * replica.applier.writes
        entries = min((keys - self._paid_keys) / replica.expired_keys_per_entry, 1)
        if entries > 0 and self._budget.available <= 0:
            return False
        self._paid_keys = min(max(self._paid_keys, keys), keys + CREDIT_KEYS_MAX)
        self._budget.spend(int(max(entries, 0) * ENTRY_BYTES))
        return True

    def propose(self) -> None:
        """Propose an entry that removes expired keys, unless one is in flight or client writes go first.

        A small write waits until no entry is in flight, so back-to-back expiry entries would starve it.
        """
        replica = self._group.replica
        if replica is None or not replica.can_propose or self._index > replica.applier.applied_index:
            return
        if self._index != replica.raft.last_index or not (self._group.proposals.pending or replica.batches):
            replica.propose_expiry(self._clock_ms(replica))
            self._index = replica.raft.last_index
            self._node.work.touch(self._group)

    def reset(self) -> None:
        """Abandon the removal of expired keys, because the leader or the replica's state has changed."""
        self._index = 0
        if self._task is not None:
            self._task.cancel()

    # ---- in the task of a read ----

    def wait_for_removal(self, replica: Replica, read: Request, clock_ms: int) -> bool:
        """Wait until the expired keys that a read needs are removed.  Return False on a timeout.

        Many expired keys need several entries.  Retrying the read after each would take quadratic time.
        """
        data = bytes(read.data)
        named = keys_of_lookup(data) or keys_of_requests(data) or []
        if self._node.context.semantics < RELEASE_0_3:
            named = []
        expired = (key for key in named if replica.is_expired(key, clock_ms))
        keys = list(islice(expired, replica.expired_keys_per_entry))
        while self.wait_for_entry(replica, read, clock_ms, keys):
            keys = list(islice(expired, replica.expired_keys_per_entry))
            if not keys:
                return True
        return False

    def wait_for_entry(self, replica: Replica, read: Request, clock_ms: int, keys: list[bytes]) -> bool:
        """Wait for an entry that removes `keys`, or for any entry if no keys are given.

        Return False on timeout.
        """
        now_ms, removed = self._node.context.request_clock.now_ms, replica.expired_count
        watch, needs_leader = None, True
        if keys:
            watch = send(self._submit, self._group.group_id, encode_request([b"WATCH", *keys]), write=True)
            needs_leader = not (wait(watch, PATIENCE_MS) and watch.value.is_done)
        while True:
            if needs_leader:
                self._ask_leader(replica, clock_ms)
            has_applied = wait(self.applied, 0)
            # Progress restarts the timeout, because KEYS may need many entries even with a healthy leader.
            if replica.expired_count != removed:
                read.submitted_ms, removed = now_ms(), replica.expired_count
            if now_ms() - read.submitted_ms > self._node.context.config.leader_wait_ms:
                return False
            if has_applied and (watch is None or watch.is_set):
                return True
            if keys and not any(replica.is_expired(key, clock_ms) for key in keys):
                return True

    def _ask_leader(self, replica: Replica, clock_ms: int) -> None:
        if replica.leads:
            self.propose()
        elif self._group.route is not None:
            self._node.links.send(self._group.route[0], self._group.group_id, ExpireRequest(clock_ms))

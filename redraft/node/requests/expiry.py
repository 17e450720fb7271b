"""Gets the entries that remove a group's expired keys: regularly at the leader, and for reads on any replica.

The leader's entries remove the keys that have expired first.  A read can't delete a key, so one that meets an
expired key needs an entry too.  It names its keys in a WATCH, which goes into the log like a client's write
and removes them there, however many other keys have expired before.  A read that names no keys, such as KEYS,
asks for the leader's entries instead.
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
"""A WATCH that takes longer may be stuck, as on a full disk.  The leader's own entries are not."""
ENTRY_BYTES: Final = 512 * KIB
"""The pacer counts a full entry like moving this many bytes."""
KEYS_PER_WRITE: Final = 2
"""For each write, this many keys are removed without the pacer."""
CREDIT_KEYS_MAX: Final = EXPIRE_KEYS_MAX
"""Writes save up for this many removals at most."""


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
        """The last entry that this leader has proposed.  The next one waits until it is applied."""
        self.writes_proposed: Event[None] = Event()
        """The gateway notifies it when no write of a client waits for an entry."""
        self.applied: Event[None] = Event()
        """The gateway notifies it when the replica has applied entries."""

    # ---- at the leader ----

    def remove_due_keys(self, replica: Replica) -> None:
        """Remove up to EXPIRE_KEYS_MAX more expired keys.  A removal under way passes the writes once."""
        self._keys_left = EXPIRE_KEYS_MAX
        if self._task is not None and not self._task.has_ended:
            self.writes_proposed.notify()
        elif replica.can_propose and replica.may_expire(self._clock_ms(replica)):
            scheduler = self._node.context.scheduler
            self._task = scheduler.spawn(self._remove, replica, only_while=lambda: replica.can_propose)

    def _remove(self, replica: Replica) -> None:
        """Propose one entry after another, with the writes of clients between them."""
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
        """Charge the last entry to the pacer, and return whether it allows another one.

        Only a fall in the number of expiring keys is charged, so that removal keeps up with new ones.
        """
        keys = -replica.expiring_count - KEYS_PER_WRITE * replica.applier.writes
        entries = min((keys - self._paid_keys) / replica.expired_keys_per_entry, 1)
        if entries > 0 and self._budget.available <= 0:
            return False
        self._paid_keys = min(max(self._paid_keys, keys), keys + CREDIT_KEYS_MAX)
        self._budget.spend(int(max(entries, 0) * ENTRY_BYTES))
        return True

    def propose(self) -> None:
        """Propose an entry that removes expired keys, unless one is on its way or it is the writes' turn.

        A small write waits until no entry is in flight, so an unbroken series of these would starve it.
        """
        replica = self._group.replica
        if replica is None or not replica.can_propose or self._index > replica.applier.applied_index:
            return
        if self._index != replica.raft.last_index or not (self._group.proposals.pending or replica.batches):
            replica.propose_expiry(self._clock_ms(replica))
            self._index = replica.raft.last_index
            self._node.work.touch(self._group)

    def reset(self) -> None:
        """Forget the entry under way, because the leader or the replica's state has changed."""
        self._index = 0
        if self._task is not None:
            self._task.cancel()

    # ---- in the task of a read ----

    def wait_for_removal(self, replica: Replica, read: Request, clock_ms: int) -> bool:
        """Wait until a read that has met an expired key is worth another try; False if it has timed out.

        Many expired keys need several entries.  Trying the read between them would take quadratic time.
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
        """Wait for the entry that removes some keys, or for any entry if there are none."""
        now_ms, removed = self._node.context.request_clock.now_ms, replica.expired_count
        watch, needs_leader = None, True
        if keys:
            watch = send(self._submit, self._group.group_id, encode_request([b"WATCH", *keys]), write=True)
            needs_leader = not (wait(watch, PATIENCE_MS) and watch.value.is_done)
        while True:
            if needs_leader:
                self._ask_leader(replica, clock_ms)
            has_applied = wait(self.applied, 0)
            if replica.expired_count != removed:  # KEYS may need many entries, but does not lack a leader.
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

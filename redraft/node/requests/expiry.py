"""Removes a group's expired keys through its log, periodically at the leader and on demand for reads.

The leader's entries remove keys in order of expiry time.  A read can't delete a key, so a read that finds an
expired key also needs an entry.  It submits a WATCH of its keys, which is logged like a client's write and
removes exactly those keys, however many others expired earlier.  A read that names no keys, such as KEYS,
asks the leader for its regular expiry entries instead.

Removal is background work with a rate limit, so a mass expiry doesn't disturb clients.  An entry that leaves
expired keys behind shows a *backlog*.  If writers add to a backlog, or a node is over `maxmemory`, removal
runs at full speed and writes wait for it.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from math import ceil, inf
from typing import TYPE_CHECKING, Final

from redraft.base.apply_format import EXPIRE_KEYS_MAX
from redraft.base.limits import KIB
from redraft.base.resp import encode_request
from redraft.node.runtime.questions import Submit, send
from redraft.node.runtime.scheduler import Event, Task, defer, wait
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
DISK_ENTRY_BYTES: Final = 256 * KIB
"""The same for the entries of a disk engine, which have a tenth of the keys at a higher cost for each."""
KEYS_PER_WRITE: Final = 2
"""Each client write earns credit to remove this many expired keys regardless of the rate limit."""
CREDIT_KEYS_MAX: Final = EXPIRE_KEYS_MAX
"""The most credit, in keys, that writes can accumulate for removing expired keys without pacing."""
GROWTH_BYTES_MAX: Final = 512 * KIB
"""How much writers may add to a group with a backlog of expired keys before they wait."""
REFILLED_SHARE: Final = 0.75
"""Writers that have waited may refill this share of what was removed, so that the backlog shrinks."""
BURST_ENTRIES_MAX: Final = 4
"""The most expiry entries in flight while writes wait."""
DELAY_MS_MAX: Final = 1000.0
"""The longest time for which removal holds up all of a group's writes."""
URGENT_MS: Final = 250.0
"""How long removal stays urgent.  A node over `maxmemory` repeats its request at every tick."""


class _Growth:
    """What writers have added to a group beyond what was removed, since a backlog began.

    Measuring the state covers every way to write.  Bytes alone would blame writers of permanent data, and
    keys alone would make writers wait for all the fields of a huge hash.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._before = replica.expiring_count, replica.stored_bytes
        self._keys = self._bytes = 0.0

    def owed_keys(self) -> float:
        """Measure again, and return the number of keys to remove before writes go on."""
        replica, before = self._replica, self._before
        keys, size = self._before = replica.expiring_count, replica.stored_bytes
        share = REFILLED_SHARE if replica.delays_writes and size < before[1] else 1
        self._keys = max(0, self._keys + share * (keys - before[0]))
        self._bytes = max(0, self._bytes + share * (size - before[1]))
        if not self._keys:
            self._bytes = min(self._bytes, GROWTH_BYTES_MAX)
        return self._keys * (1 - GROWTH_BYTES_MAX / self._bytes) if self._bytes > GROWTH_BYTES_MAX else 0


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
        self._cutoff_ms = 0
        """The group's clock in that entry."""
        self._urgent_until_ms = self._served_ms = -inf
        self._writes = -1
        """The group's count of writes at `_served_ms`, when writes were last applied or none was waiting."""
        self.writes_proposed: Event[None] = Event()
        """Notified by the gateway after it has proposed the client writes that it can."""
        self.applied: Event[None] = Event()
        """Notified by the gateway when the replica has applied entries."""

    # ---- at the leader ----

    def remove_due_keys(self, replica: Replica, *, is_urgent: bool) -> None:
        """Start removing up to EXPIRE_KEYS_MAX expired keys, or all of them if a node needs the memory.

        A removal that is already running gets a fresh quota.
        """
        context, self._keys_left = self._node.context, EXPIRE_KEYS_MAX
        if is_urgent:
            self._urgent_until_ms = context.now_ms() + URGENT_MS
        if self._task is not None and not self._task.has_ended:
            self.writes_proposed.notify()
        elif replica.can_propose and replica.may_expire(self._clock_ms(replica)):
            self._task = context.scheduler.spawn(
                self._remove, replica, only_while=lambda: replica.can_propose and context.config.active_expire
            )

    def _remove(self, replica: Replica) -> None:
        """Propose expiry entries between client writes, and delay the writes while they outrun removal."""
        defer(partial(self._delay_writes, replica, delays=False))
        growth: _Growth | None = None
        while replica.may_expire(self._clock_ms(replica)):
            is_applied = self._index <= replica.applier.applied_index
            if is_applied:
                growth = (growth or _Growth(replica)) if replica.may_expire(self._cutoff_ms) else None
                if growth is None and self._keys_left <= 0:
                    return
            is_urgent = self._node.context.now_ms() < self._urgent_until_ms
            owed = 0 if growth is None else inf if is_urgent else growth.owed_keys()
            self._delay_writes(replica, delays=owed > 0 and self._may_delay_writes(replica))
            if is_applied and owed:
                self._load_and_propose(
                    replica, ceil(min(owed / replica.expired_keys_per_entry, BURST_ENTRIES_MAX))
                )
            elif self._keys_left > 0 and self._may_go_next(replica) and (is_urgent or self._pay(replica)):
                self._load_and_propose(replica, 1)
            wait(self.writes_proposed)

    def _may_delay_writes(self, replica: Replica) -> bool:
        """Return False if the disk is full, or if the writes have waited for DELAY_MS_MAX and must go now."""
        now_ms = self._node.context.now_ms()
        if not (self._group.proposals.pending or replica.batches) or replica.applier.writes != self._writes:
            self._served_ms, self._writes = now_ms, replica.applier.writes
        return now_ms - self._served_ms < DELAY_MS_MAX and self._node.health.has_room(0)

    def _delay_writes(self, replica: Replica, *, delays: bool) -> None:
        if delays != ("expiry" in replica.delays_writes):
            replica.delay_writes("expiry", delays=delays)
            self._node.work.touch(self._group)

    def _load_and_propose(self, replica: Replica, entries: int) -> None:
        clock_ms, prefetch = self._clock_ms(replica), self._group.prefetch
        if prefetch is None or prefetch.load_expiring(clock_ms):
            self._keys_left -= entries * replica.expired_keys_per_entry
            if replica.may_expire(clock_ms):  # Loading may have shown that nothing is due.
                self.propose(entries)
        self._node.work.touch(self._group)

    def _pay(self, replica: Replica) -> bool:
        """Charge the last expiry entry to the rate limit, and return whether another entry is allowed.

        Only a net decrease in expiring keys is charged, so that removal keeps up with newly written keys.
        """
        keys = -replica.expiring_count - KEYS_PER_WRITE * replica.applier.writes
        entries = min((keys - self._paid_keys) / replica.expired_keys_per_entry, 1)
        if entries > 0 and self._budget.available <= 0:
            return False
        self._paid_keys = min(max(self._paid_keys, keys), keys + CREDIT_KEYS_MAX)
        is_small = replica.expired_keys_per_entry < EXPIRE_KEYS_MAX
        self._budget.spend(int(max(entries, 0) * (DISK_ENTRY_BYTES if is_small else ENTRY_BYTES)))
        return True

    def propose(self, entries: int = 1) -> None:
        """Propose entries that remove expired keys, unless some are in flight or client writes go first."""
        replica = self._group.replica
        if replica is not None and replica.can_propose and self._may_go_next(replica):
            self._cutoff_ms = self._clock_ms(replica)
            for _ in range(entries):
                replica.propose_expiry(self._cutoff_ms)
            self._index = replica.raft.last_index
            self._node.work.touch(self._group)

    def _may_go_next(self, replica: Replica) -> bool:
        """Return whether an expiry entry may be next in the log.

        A small write waits until no entry is in flight, so back-to-back expiry entries would starve it.
        """
        has_writes = (self._group.proposals.pending or replica.batches) and not replica.delays_writes
        return self._index <= replica.applier.applied_index and not (
            has_writes and self._index == replica.raft.last_index
        )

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
            if now_ms() - read.submitted_ms > self._node.context.config.capped_leader_wait_ms:
                return False
            if has_applied and (watch is None or watch.is_set):
                return True
            if keys and not any(replica.is_expired(key, clock_ms) for key in keys):
                return True

    def _ask_leader(self, replica: Replica, clock_ms: int) -> None:
        if replica.leads:
            self.propose()
        elif self._group.route is not None:
            self._node.links.send(self._group.route.leader, self._group.group_id, ExpireRequest(clock_ms))

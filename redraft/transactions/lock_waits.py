"""What a node knows of locked keys, and its transactions that wait for some.

A waiting transaction has a place in the group's queue (CLAIM), which expires unless it is renewed.  This
node's replica shows when its turn has come; without a replica the group is asked.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from redraft.base.resp import error
from redraft.commands.errors import SLOT_LOCKED, SLOT_MIGRATING, locked_for_group
from redraft.commands.semantics import RELEASE_0_2, RELEASE_0_4
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica import local_reads
from redraft.replica.replica import Replica
from redraft.replica.state.group_transactions import KEPT_FREE_MS, YES
from redraft.replica.state.prediction import is_worth_predicting
from redraft.storage.keyspace.group_votes import NOBODY, TransactionId
from redraft.topology.slots import encode_ranges, ranges_of

PATIENT_MS: Final = 400.0
"""How long a transaction that has locked some groups waits for the keys of others before it releases all."""
RENEW_MS: Final = 300.0
"""How often a transaction renews its place in the queue for locked keys, or its locks."""
ASK_MS: Final = 40.0
"""The same at a node without a replica of the group, which learns in this way that its turn has come."""
BUSY_MS: Final = 200.0
"""Tries are not optimistic for one or two such periods after a write has waited for one of their keys."""
BUSY_KEYS_MAX: Final = 4096
CONTENDED_MS: Final = 200
"""A group counts as contended for this long after a command has met one of its locks."""
BREAK_EVERY_MS: Final = 500
BREAK_MS: Final = 25
"""All groups regularly count as contended for this long, because expiry and eviction skip locked slots."""

Keys = Collection[bytes] | None
"""None: all keys of the slots."""


class LockWaits:
    """Tells why keys are refused, and lets a node's transactions wait for them."""

    def __init__(self, node: NodeApi, send_step: Callable[..., None]) -> None:
        self._node = node
        self._send_step = send_step
        self._released: defaultdict[int, Event[None]] = defaultdict(Event)
        """A group's event is notified when the turn of a waiting transaction may have come."""
        self._releases: dict[int, int] = {}
        """The number of releases that each group had counted at its last notification."""
        self._busy: set[bytes] = set()
        """The keys that writes have waited for in this period or the last one."""
        self._newly_busy: set[bytes] = set()
        self._contends_at_ms: dict[int, float] = {}
        """When this node may send each group its next CONTEND."""
        self._expires_at_ms: dict[int, float] = {}
        """When each group's expired keys may next be removed between two transactions."""
        self.voted: Event[None] = Event()
        """This is notified when a replica has applied a yes for this node."""

    def contend(self, group: int) -> None:
        """Tell a group's coordinators that a command waits for locked keys."""
        node = self._node
        if node.semantics >= RELEASE_0_4 and node.now_ms() >= self._contends_at_ms.get(group, 0):
            self._contends_at_ms[group] = node.now_ms() + CONTENDED_MS / 2
            self._send_step(group, [b"CONTEND", b"%d" % CONTENDED_MS])

    def are_contended(self, groups: Iterable[int]) -> bool:
        """Whether others may be waiting for locks in one of these groups."""
        node = self._node
        for replica in map(node.replicas.get, groups):
            if (
                replica is None
                or (votes := replica.transactions).claims
                or votes.contended_until_ms > replica.applier.clock_ms
            ):
                return True
        return node.semantics < RELEASE_0_4 or node.now_ms() % BREAK_EVERY_MS < BREAK_MS

    def are_busy(self, keys: Iterable[bytes]) -> bool:
        """Whether one of these keys was just waited for: a try that does not wait would be in vain."""
        return bool(self._busy) and not self._busy.isdisjoint(keys)

    def note_busy(self, keys: Keys) -> None:
        """A write has had to wait for these keys.  Reads don't count: they would keep each other waiting."""
        if keys and len(self._busy) + len(keys) <= BUSY_KEYS_MAX:
            if not self._busy:
                self._node.scheduler.call_later(self._end_period, BUSY_MS - self._node.now_ms() % BUSY_MS)
            self._busy.update(keys)
            self._newly_busy.update(keys)

    def _end_period(self) -> None:
        self._busy, self._newly_busy = self._newly_busy, set()
        if self._busy:
            self._node.scheduler.call_later(self._end_period, BUSY_MS)

    def is_locked(self, group: int, slots: Collection[int], keys: Keys) -> bool:
        """Whether a transaction has locked any of these keys; without a replica any key may be locked."""
        replica = self._node.replicas.get(group)
        if replica is None:
            return self._node.semantics >= RELEASE_0_2
        return replica.transactions.locks(slots, keys)

    def stalled_by(self, group: int, slots: Collection[int], keys: Keys) -> int:
        """Return a group without a leader whose vote keeps some of these keys locked; 0 if none is known."""
        replica = self._node.replicas.get(group)
        votes = replica.transactions.holders(slots, keys) if replica is not None else ()
        return next((each for vote in votes for each in vote.groups if not self._node.has_leader(each)), 0)

    def cause(self, group: int, slots: Collection[int], keys: Keys, locked: bytes = SLOT_LOCKED) -> bytes:
        """Return the error for a command whose keys a group has refused for too long."""
        if stalled_by := self.stalled_by(group, slots, keys):
            return error(locked_for_group(stalled_by))
        replica = self._node.replicas.get(group)
        if replica is not None:
            is_migrating = not local_reads.serves(replica, slots)
        else:
            is_migrating = any(group in {each.source, each.target} for each in self._node.migrations)
        return error(SLOT_MIGRATING if is_migrating else locked)

    def owns(self, group: int, slots: Iterable[int]) -> bool:
        """Whether these slots belong to a group, as far as this node knows."""
        group_of_slot = self._node.group_of_slot
        return all(group_of_slot[slot] == group for slot in slots)

    def keep_free(self, group: int, slots: Iterable[int]) -> None:
        """Let no transaction lock these slots for a moment, as other commands have waited for them."""
        if wanted := set(slots):  # a refused command may have none
            self._send_step(group, [b"KEEPFREE", encode_ranges(ranges_of(wanted))])
            if self._node.role.is_standby:  # The group's clock stands still.
                end = [b"UNCLAIM", TransactionId(NOBODY, min(wanted), len(wanted)).encode()]
                self._node.scheduler.call_later(lambda: self._send_step(group, end), KEPT_FREE_MS)

    def wait_for_turn(
        self, group: int, transaction_id: TransactionId, slots: Collection[int], keys: Keys, *, shares: bool
    ) -> bool:
        """Queue a transaction.  Return True in its turn, and False when its place has to be renewed.

        One that `shares` its locks need only be the next, as it may get its keys while they are locked.
        """
        node, released, is_granted = self._node, self._released[group], False
        needs_answer = group not in node.replicas  # It may take longer than ASK_MS, and must not be missed.

        def claimed(answer: Answer) -> None:
            nonlocal is_granted, needs_answer
            needs_answer = False
            if is_granted := answer.reply == YES:
                released.notify()

        claim = [b"CLAIM", transaction_id.encode(), encode_ranges(ranges_of(set(slots)))]
        self._send_step(group, [*claim, *dict.fromkeys(keys or ())], claimed)
        until_ms = node.now_ms() + (RENEW_MS if group in node.replicas else ASK_MS)
        while (
            not is_granted
            and (node.now_ms() < until_ms or (needs_answer and node.has_leader(group)))
            and self.owns(group, slots)
        ):
            wait(released, 0)
            if (
                (replica := node.replicas.get(group)) is not None
                and (shares or not replica.transactions.locks(slots, keys))
                and local_reads.is_next_to_lock(replica, transaction_id)
            ):
                return True
        return is_granted

    def applied(self, replica: Replica) -> Sequence[int]:
        """Wake the transactions whose turn it is now; return the followers at which commands may wait."""
        group, votes = replica.group.group_id, replica.transactions
        has_locked = bool(votes.new_votes)
        peers = self._take_new_votes(replica) if has_locked else []
        if votes.releases != self._releases.get(group, 0):
            self._releases[group] = votes.releases
            if not has_locked and replica.leads and self._node.now_ms() >= self._expires_at_ms.get(group, 0):
                self._expires_at_ms[group] = self._node.now_ms() + BREAK_MS
                self._node.expire_keys(group)  # At the next tick, the slots may be locked again.
            if group in self._released:
                self._released[group].notify()
            if (votes.claims or replica.await_unlock) and replica.leads:
                peers += sorted(replica.await_unlock.union([each.origin for each in votes.claims]))
                if not votes.locked:
                    replica.await_unlock.clear()
        if votes.locked and self._node.latches.next_write.waiters and self.are_contended((group,)):
            self._node.latches.send_commits()
        return peers

    def _take_new_votes(self, replica: Replica) -> list[int]:
        """Serve those who wait for new votes or their keys; return the followers that predict replies."""
        node, votes = self._node, replica.transactions
        new, votes.new_votes = votes.new_votes, {}
        # Coordinators know of blocked pops, but not of stream readers.
        if replica.wait_queue and replica.wait_queue.waits_in(
            votes.locked.difference(node.reservations.waited_slots)
        ):
            self.contend(replica.group.group_id)
        if new.pop(node.node_id, None) and self.voted.waiters:
            self.voted.notify()
        return (
            [peer for peer, vote in new.items() if is_worth_predicting(vote.branches)]
            if new and replica.leads
            else []
        )

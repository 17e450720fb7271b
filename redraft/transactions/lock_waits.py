"""What a node knows of locked keys, and its transactions that wait for some.

A waiting transaction has a place in the group's queue (CLAIM), which expires unless it is renewed.  This
node's replica shows when its turn has come; without a replica the group is asked.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from redraft.base.resp import error
from redraft.commands.errors import SLOT_LOCKED, SLOT_MIGRATING, locked_for_group
from redraft.commands.semantics import RELEASE_0_2
from redraft.node.runtime.questions import Answer
from redraft.replica.state.group_transactions import YES
from redraft.replica.state.shared_locks import may_share
from redraft.storage.keyspace.group_votes import Branch, TransactionId, locks_of
from redraft.storage.keyspace.keyspace import NO_SLOTS
from redraft.topology.slots import encode_ranges, ranges_of

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.replica.replica import Replica
    from redraft.transactions.steps import Steps

PATIENT_MS: Final = 400.0
"""How long a transaction that has locked some groups waits for the keys of others before it releases all."""
RENEW_MS: Final = 300.0
"""How often a transaction renews its place in the queue for locked keys, or its locks."""
ASK_MS: Final = 40.0
"""The same at a node without a replica of the group, which learns in this way that its turn has come."""
BUSY_MS: Final = 200.0
"""For so long, or twice as long, tries at keys that were waited for are not optimistic."""
BUSY_KEYS_MAX: Final = 4096

Keys = Collection[bytes] | None
"""None: all keys of the slots."""


class _Waiter(NamedTuple):
    transaction_id: TransactionId
    slots: Collection[int]
    keys: Keys
    since_ms: float
    then: Callable[[bool], None]
    may_share: bool
    """Whether it tries as soon as it is the next one, as it may get its keys while they are locked."""


class LockWaits:
    """One node's."""

    __slots__ = ("_busy", "_busy_ms", "_node", "_releases", "_steps", "_was_busy", "waiters")

    def __init__(self, node: NodeApi, steps: Steps) -> None:
        self._node = node
        self._steps = steps
        self.waiters: dict[int, list[_Waiter]] = {}
        """By group."""
        self._releases: dict[int, int] = {}
        """By group, as its votes counted them when this node last looked whose turn it is."""
        self._busy: set[bytes] = set()
        self._was_busy: set[bytes] = set()
        """The keys that were waited for since `_busy_ms`; and these with those of the period before."""
        self._busy_ms = 0.0

    def are_busy(self, keys: Iterable[bytes]) -> bool:
        """Whether one of these keys was just waited for: a try that does not wait would be in vain."""
        return bool(self._was_busy) and not self._was_busy.isdisjoint(keys)

    def note_busy(self, keys: Keys) -> None:
        """A write has had to wait for these keys.  Reads don't count: they would keep each other waiting."""
        if keys and len(self._was_busy) + len(keys) <= BUSY_KEYS_MAX:
            self._busy.update(keys)
            self._was_busy.update(keys)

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
            is_migrating = not replica.applier.keyspace.foreign.isdisjoint(slots)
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
            self._steps.send(group, [b"KEEPFREE", encode_ranges(ranges_of(wanted))])

    def wait(
        self,
        group: int,
        branches: Sequence[Branch],
        transaction_id: TransactionId,
        then: Callable[[bool], None],
        *,
        shares: bool,
        writes: bool,
    ) -> None:
        """Queue a transaction; `then` gets True in its turn, or False when its place has to be renewed."""
        slots, keys = locks_of(branches)
        shares = shares and all(map(may_share, branches))
        waiter = _Waiter(transaction_id, slots, keys, self._node.now_ms(), then, shares)
        self.waiters.setdefault(group, []).append(waiter)
        if writes and not shares:
            self.note_busy(keys)

        def claimed(answer: Answer) -> None:
            if answer.reply == YES and waiter in self.waiters.get(group, ()):
                self.waiters[group].remove(waiter)
                then(True)

        ranges = encode_ranges(ranges_of(set(slots)))
        self._steps.send(
            group, [b"CLAIM", transaction_id.encode(), ranges, *dict.fromkeys(keys or ())], claimed
        )

    def applied(self, replica: Replica) -> Sequence[int]:
        """Wake the transactions whose turn it is now; return the followers at which commands may wait."""
        group, votes = replica.group.group_id, replica.transactions
        if votes.releases == self._releases.get(group, 0):
            return ()
        self._releases[group] = votes.releases
        if group in self.waiters:
            self._wake(group, -math.inf)
        if not (votes.claims or replica.await_unlock) or not replica.leads:
            return ()
        peers = replica.await_unlock.union([each.origin for each in votes.claims])
        if not votes.locked:
            replica.await_unlock.clear()
        return [peer for peer in replica.raft.progress if peer in peers]

    def tick(self, now_ms: float) -> None:
        """Let waiting transactions renew their places."""
        if now_ms - self._busy_ms > BUSY_MS:
            self._was_busy, self._busy, self._busy_ms = self._busy, set(), now_ms
        for group in list(self.waiters):
            self._wake(group, now_ms)

    def _wake(self, group: int, now_ms: float) -> None:
        replica = self._node.replicas.get(group)
        following: Collection[TransactionId] = ()
        foreign = NO_SLOTS
        if replica is not None:
            keyspace = replica.applier.keyspace
            foreign = keyspace.foreign
            following = keyspace.transactions.next_to_lock(replica.applier.clock_ms)
        renew_ms = RENEW_MS if replica is not None else ASK_MS
        for each in self.waiters.pop(group, ()):
            if (
                each.transaction_id in following
                and foreign.isdisjoint(each.slots)
                and (each.may_share or not self.is_locked(group, each.slots, each.keys))
            ):
                each.then(True)
            elif now_ms - each.since_ms >= renew_ms or not self.owns(group, each.slots):
                each.then(False)
            else:
                self.waiters.setdefault(group, []).append(each)

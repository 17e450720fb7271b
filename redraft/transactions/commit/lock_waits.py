"""Lets a node's transactions wait for locked keys, and tracks which keys and groups are contended.

A waiting transaction holds a place in the group's lock queue (CLAIM), which expires unless it is renewed.
The local replica shows when it may lock the keys.  The leader tells a node without one, which also polls.

A coordinator may keep keys locked a little longer to save log entries, by delaying COMMIT or by sending its
next PREPARE directly behind it.  It does neither while a group is *contended* (`are_contended`), or while it
records changes for a listener.  These rules affect only speed and fairness.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from math import inf
from typing import Final

from redraft.base.apply_format import CLAIM_MS, KEPT_FREE_MS
from redraft.base.resp import error
from redraft.commands.errors import SLOT_LOCKED, SLOT_MIGRATING, locked_for_group
from redraft.node.node_api import NodeApi
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.runtime.questions import Answer
from redraft.node.runtime.scheduler import Event, wait
from redraft.node.transport.node_messages import Unlocked
from redraft.replica import direct_reads
from redraft.replica.replica import Replica
from redraft.replica.state.group_transactions import YES
from redraft.replica.state.prediction import is_worth_predicting
from redraft.storage.keyspace.group_votes import NOBODY, TransactionId
from redraft.topology.slots import encode_ranges, ranges_of

LOCK_WAIT_MS_MAX: Final = 400.0
"""How long a transaction with locks in some groups waits in a queue that stands still for it."""
RENEW_MS: Final = 300.0
"""The interval at which a transaction renews its lock leases, or its place in a lock queue."""
ASK_MS: Final = 40.0
"""The interval at which a node without a replica polls a group's lock queue for a transaction."""
CONTENDED_MS: Final = 200
"""How long a group counts as contended after a command or blocked stream reader has hit one of its locks."""
BREAK_EVERY_MS: Final = 500
BREAK_MS: Final = 25
"""The time in every BREAK_EVERY_MS during which all groups count as contended.

Expiry and eviction skip locked slots, so back-to-back transactions must leave regular gaps for them.
"""

assert 3 * RENEW_MS <= CLAIM_MS, "a place in a lock queue outlasts two lost renewals"
assert KEPT_FREE_MS < LOCK_WAIT_MS_MAX, "a transaction can wait out one KEEPFREE"

Keys = Collection[bytes] | None
"""The keys that a lock covers, or None for all keys in its slots."""


class LockWaits:
    """Lets a node's transactions wait for locks, and explains why a group refuses a command's keys."""

    def __init__(self, node: NodeApi, send_step: Callable[..., None]) -> None:
        self._node = node
        self._send_step = send_step
        self._released: defaultdict[int, Event[None]] = defaultdict(Event)
        """Maps each group to an event that is notified when a waiting transaction may be able to lock."""
        self._releases: dict[int, int] = {}
        """Maps each group to its count of lock releases when its waiters were last notified."""
        self._contends_at_ms: dict[int, float] = {}
        """Maps each group to the earliest time at which this node may send it another CONTEND."""
        self._expires_at_ms: dict[int, float] = {}
        """Maps each group to the earliest time at which a lock release may trigger key expiry again."""
        self.refused: Collection[object] = ()
        """The commands of this node's clients that wait to be sent again."""
        self.resend_refused: Callable[[], object] = lambda: None
        """Called when locks end at a leader, so that its own clients' commands reach the next entry."""
        self.queued = Counter[int]()
        """How often a transaction has had to wait after it joined each group's lock queue."""
        self.notices = Counter[int]()
        """How often each group's leader has reported the end of locks."""
        self.grants = Counter[int]()
        """For each group, a number that changes whenever its lock queue advances."""
        self._granted: dict[int, list[int]] = {}
        """The numbers of this node's transactions that may lock, while a group's report wakes them."""
        self._places: dict[int, dict[int, int | None]] = {}
        """The `places` in each group's last report."""
        self._other_vote_ms = -inf
        """When a local replica last applied a vote for another node's transaction."""
        self.voted: Event[None] = Event()
        """The event notified when a local replica applies a yes vote for one of this node's transactions."""

    @property
    def has_other_coordinators(self) -> bool:
        """Whether another node has just run a transaction, so that sharing its rounds would save CPU time.

        While rounds are long and the node has time, it would only add the way to that node.
        """
        node = self._node
        is_recent = node.now_ms() < self._other_vote_ms + node.latches.patience_ms()
        return is_recent and (node.latches.round_ms < LONG_ROUND_MS or bool(node.overload.wave_ms))

    def contend(self, group: int) -> None:
        """Tell all coordinators, through a group's log, that a command is waiting for its locked keys."""
        node = self._node
        if node.now_ms() >= self._contends_at_ms.get(group, 0):
            self._contends_at_ms[group] = node.now_ms() + CONTENDED_MS / 2
            self._send_step(group, [b"CONTEND", b"%d" % CONTENDED_MS])

    def are_contended(self, groups: Iterable[int]) -> bool:
        """Return whether any transaction or command may be waiting for locks in one of `groups`.

        A group of which this node has no replica always counts as contended.
        """
        node = self._node
        for replica in map(node.replicas.get, groups):
            if (
                replica is None
                or (votes := replica.transactions).claims
                or votes.contended_until_ms > replica.applier.clock_ms
            ):
                return True
        return node.now_ms() % BREAK_EVERY_MS < BREAK_MS

    def is_locked(self, group: int, slots: Collection[int], keys: Keys) -> bool:
        """Return whether a transaction has locked any of `keys`.  Without a local replica, assume so."""
        replica = self._node.replicas.get(group)
        return replica is None or replica.transactions.locks(slots, keys)

    def stalled_by(self, group: int, slots: Collection[int], keys: Keys) -> int:
        """Return a leaderless group whose unknown vote keeps any of `keys` locked, or 0 if none is known."""
        replica = self._node.replicas.get(group)
        votes = replica.transactions.holders(slots, keys) if replica is not None else ()
        return next((each for vote in votes for each in vote.groups if not self._node.has_leader(each)), 0)

    def cause(self, group: int, slots: Collection[int], keys: Keys, locked: bytes = SLOT_LOCKED) -> bytes:
        """Return the error for a command whose keys a group has refused for too long.

        The error names any leaderless group that keeps the keys locked, but only if this node has a replica
        of the keys' group.
        """
        if stalled_by := self.stalled_by(group, slots, keys):
            return error(locked_for_group(stalled_by))
        replica = self._node.replicas.get(group)
        if replica is not None:
            is_migrating = not direct_reads.serves(replica, slots)
        else:
            is_migrating = any(group in {each.source, each.target} for each in self._node.migrations)
        return error(SLOT_MIGRATING if is_migrating else locked)

    def owns(self, group: int, slots: Iterable[int]) -> bool:
        """Return whether this node's slot map assigns all of `slots` to `group`."""
        group_of_slot = self._node.group_of_slot
        return all(group_of_slot[slot] == group for slot in slots)

    def keep_free(self, group: int, slots: Iterable[int]) -> None:
        """Ask a group to bar new locks on `slots` briefly, so that waiting commands can run."""
        if wanted := set(slots):  # A refused command may have no slots.
            self._send_step(group, [b"KEEPFREE", encode_ranges(ranges_of(wanted))])
            # A standby's group clock stands still, so KEEPFREE would never expire by itself.
            if self._node.role.is_standby:
                end = [b"UNCLAIM", TransactionId(NOBODY, min(wanted), len(wanted)).encode()]
                self._node.scheduler.call_later(lambda: self._send_step(group, end), KEPT_FREE_MS)

    def wait_in_queue(
        self, group: int, transaction_id: TransactionId, slots: Collection[int], keys: Keys, *, shares: bool
    ) -> bool:
        """Wait in a group's lock queue.  Return True once locking may succeed, or False to renew the place.

        A transaction that `shares` its locks only has to be next in the queue, even if the keys are still
        locked.
        """
        node, released, is_granted = self._node, self._released[group], False
        # Without a replica, only CLAIM's reply reveals the grant, and it may take longer than ASK_MS.
        needs_answer = group not in node.replicas

        def claimed(answer: Answer) -> None:
            nonlocal is_granted, needs_answer
            needs_answer = False
            if is_granted := answer.reply == YES:
                released.notify()
            else:
                self.queued[group] += 1

        claim = [b"CLAIM", transaction_id.encode(), encode_ranges(ranges_of(set(slots)))]
        self._send_step(group, [*claim, *dict.fromkeys(keys or ())], claimed)
        until_ms = node.now_ms() + (RENEW_MS if group in node.replicas else ASK_MS)
        while (
            not is_granted
            and (node.now_ms() < until_ms or (needs_answer and node.has_leader(group)))
            and self.owns(group, slots)
        ):
            # An idle group's log doesn't show that KEEPFREE has ended, but the next CLAIM's reply does.
            until_ms = min(until_ms, node.now_ms() + self._kept_free_ms(group))
            wait(released, 0)
            is_granted |= transaction_id.number in self._granted.get(group, ())
            if (
                (replica := node.replicas.get(group)) is not None
                and (shares or not replica.transactions.locks(slots, keys))
                and direct_reads.is_next_to_lock(replica, transaction_id)
            ):
                return True
        return is_granted

    def place_of(self, group: int, transaction_id: TransactionId) -> int | None:
        """Return for how many others a queued transaction must wait, or None if that is unknown."""
        if (replica := self._node.replicas.get(group)) is None:
            return self._places.get(group, {}).get(transaction_id.number)
        return replica.transactions.place_of(transaction_id, replica.applier.clock_ms)

    def _kept_free_ms(self, group: int) -> float:
        """Return the most time until a group's first KEEPFREE ends, or infinity if none is known."""
        if (replica := self._node.replicas.get(group)) is None:
            return inf
        clock_ms, claims = replica.applier.clock_ms, replica.transactions.claims
        ends_ms = (claim.until_ms for name, claim in claims.items() if name.origin == NOBODY)
        return min((each - clock_ms for each in ends_ms if each > clock_ms), default=inf)

    def applied(self, replica: Replica) -> Sequence[int]:
        """Wake waiting transactions after a replica has applied entries.

        Return the followers that need the new commit index at once, because they wait for a lock or a vote.
        """
        group, votes = replica.group.group_id, replica.transactions
        has_locked = bool(votes.new_votes)
        peers = self._take_new_votes(replica) if has_locked else []
        if votes.releases != self._releases.get(group, 0):
            self._releases[group] = votes.releases
            self.grants[group] = votes.grants
            if not has_locked and replica.leads and self._node.now_ms() >= self._expires_at_ms.get(group, 0):
                self._expires_at_ms[group] = self._node.now_ms() + BREAK_MS
                # Expire keys now, because the slots may be locked again by the next tick.
                self._node.expire_keys(group)
            if self.refused and replica.leads:
                self.resend_refused()
            if group in self._released:
                self._released[group].notify()
            if (votes.claims or replica.await_unlock) and replica.leads:
                peers += sorted(replica.await_unlock.union([each.origin for each in votes.claims]))
                self._tell_others(replica, peers)
                if not votes.locked:
                    replica.await_unlock.clear()
        if votes.locked and self._node.latches.next_write.waiters and self.are_contended((group,)):
            self._node.latches.send_commits()
        return peers

    def _tell_others(self, replica: Replica, peers: list[int]) -> None:
        """Report the end of locks to those waiting peers that don't follow the group's log."""
        node, votes = self._node, replica.transactions
        others = set(peers).difference(replica.group.voters, (NOBODY, node.node_id))
        for peer in sorted(others):
            granted = [
                name.number
                for name, claim in votes.claims.items()
                if name.origin == peer and not votes.locks(claim.slots, claim.keys)
                if direct_reads.is_next_to_lock(replica, name)
            ]
            own = (name for name in votes.claims if name.origin == peer)
            places = {name.number: votes.place_of(name, replica.applier.clock_ms) for name in own}
            replica.await_unlock.discard(peer)
            node.send(peer, replica.group.group_id, Unlocked(granted, votes.grants, places))

    def on_unlocked(self, group: int, message: Unlocked) -> None:
        self.notices[group] += 1
        self._granted[group], self.grants[group] = message.next_in_queue, message.grants
        self._places[group] = message.places
        self._released[group].notify()
        del self._granted[group]

    def _take_new_votes(self, replica: Replica) -> list[int]:
        """Notify local waiters of newly applied votes, and return the followers that will predict replies."""
        node, votes = self._node, replica.transactions
        new, votes.new_votes = votes.new_votes, {}
        # Coordinators know about blocked pops, but must be told about blocked stream readers.
        if replica.wait_queue and replica.wait_queue.waits_in(
            slot for slot in votes.locked if slot not in node.reservations.waited_slots
        ):
            self.contend(replica.group.group_id)
        if new.pop(node.node_id, None) and self.voted.waiters:
            self.voted.notify()
        if new:
            self._other_vote_ms = node.now_ms()
        return (
            [peer for peer, vote in new.items() if is_worth_predicting(vote.branches)]
            if new and replica.leads
            else []
        )

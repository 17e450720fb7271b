"""A group's state in transactions that span groups: its votes, their locks, and the queue for locks.

This state is replicated, and only log entries change it (`redraft.replica.state.group_transactions`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from enum import IntEnum
from functools import cached_property, lru_cache
from itertools import compress, filterfalse
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import astuple

from redraft.accel.by_slot import SlotSet
from redraft.base.apply_format import CLAIM_MS, STUCK_VOTE_MS, Format, Local
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.base.long_reply import Reply
from redraft.topology.slots import decode_ranges, encode_ranges, slots_in

PART_BYTES: Final[Local] = 1024 * 1024
"""The approximate size of each snapshot block of transaction votes."""
POSITIONS: Final = b"@"
"""The first byte of the word that gives a commit's position in each group."""
TIMED: Final = b"~"
"""The sign that asks a group for its time, or that precedes a steady time in a step or a vote."""


class Phase(IntEnum):
    """The state of a cross-group transaction in one participating group."""

    PREPARED = 0
    """The group has voted yes, and holds the transaction's locks."""
    COMMITTED = 1
    REFUSED = 2
    """The group was asked for its vote before it had prepared, so its vote is no."""
    LOCKED = 3
    """The group holds the transaction's locks, but has not voted yet."""


Locks = tuple[list[int] | SlotSet, list[bytes] | None]
"""Locked slots and keys.  The keys are None if whole slots are locked."""
LOCKING: Final = (Phase.PREPARED, Phase.LOCKED)
"""The phases in which a transaction holds locks."""


class Owners(msgspec.Struct, array_like=True, gc=False):
    """The writes that share a branch of a mixed transaction (`redraft.replica.state.tallies`)."""

    keys: list[int]
    """The number of the write that each of the branch's keys and slots belongs to, in ascending order."""
    requests: list[int]
    needs: bytes
    """The groups that decide each write.  They stay encoded, as they are rarely needed."""
    receipts: bytes = b""
    """The encoded receipts of the divided writes that other nodes have sent, by write."""


class Tally(msgspec.Struct, array_like=True, gc=False):
    """What is known of a transaction's votes.  The groups that it doesn't name have voted yes."""

    left_out: list[int] = []
    """The writes that any yes vote has left out."""
    refused: list[int] = []
    """The groups that will never vote yes."""
    unknown: list[int] = []

    def voters(self, groups: Iterable[int]) -> list[int]:
        """Return those of the transaction's groups that have voted yes."""
        return list(filterfalse({*self.refused, *self.unknown}.__contains__, groups))

    def merged(self, other: Tally) -> Tally:
        """Return what both tallies know together."""
        unknown = sorted(set(self.unknown).intersection(other.unknown))
        return Tally(
            sorted({*self.left_out, *other.left_out}), sorted({*self.refused, *other.refused}), unknown
        )

    def encode(self) -> list[bytes]:
        """Return the arguments of COMMIT for a mixed transaction."""
        if self.left_out or self.refused or self.unknown:
            return [msgspec.msgpack.encode(self)]
        return []

    @staticmethod
    def decode(words: Sequence[bytes]) -> Tally:
        """Parse the arguments of COMMIT, which may also just list the writes that were left out."""
        while words and words[-1].startswith((POSITIONS, TIMED)):
            words = words[:-1]
        if words and not words[0].isdigit():
            return msgspec.msgpack.decode(words[0], type=Tally)
        return Tally(list(map(int, words)))


class Branch(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """One group's part of a client's transaction.  The term comes from XA."""

    slots: list[int]
    keys: list[bytes]
    """The keys that the branch reads, writes or watches, which lie in `slots`."""
    requests: list[bytes]
    resp3: tuple[int, ...] = ()
    """The positions of the requests whose replies are in RESP3."""
    whole_slots: bool = False
    """Whether the branch locks all keys of its slots."""
    watched: tuple[tuple[bytes, int], ...] = ()
    """The (key, index) pairs of WATCH.  No log entry after that index may have changed the key."""
    absent: tuple[bytes, ...] = ()
    """The keys that must not exist for the transaction to commit."""
    ranges: bytes = b""
    """More slots of a branch with `whole_slots`, as encoded ranges."""
    owners: Owners | None = None
    """Set in the only branch of a mixed transaction."""


@lru_cache(maxsize=64)
def slot_set_of(ranges: bytes) -> SlotSet:
    """Decode ranges, which are the same in each request until slots migrate.  The result is shared."""
    return SlotSet(slots_in(decode_ranges(ranges)))


def locks_of(branches: Iterable[Branch]) -> Locks:
    """Return the slots and keys that branches lock, possibly with duplicates."""
    slots: list[int] = []
    ranges: list[bytes] = []
    keys: list[bytes] = []
    whole_slots = False
    for branch in branches:
        slots += branch.slots
        keys += branch.keys
        if branch.whole_slots:
            whole_slots = True
            ranges += filter(None, [branch.ranges])
    if not ranges:
        return slots, None if whole_slots else keys
    slot_set = SlotSet(slots)
    for each in ranges:
        slot_set.update(slot_set_of(each))
    return slot_set, None


def stored_slots(slots: list[int] | SlotSet) -> list[int] | bytes:
    """Return the form in which a vote keeps the slots of `locks_of`."""
    return slots if isinstance(slots, list) else encode_ranges(slots.ranges())


class Vote(msgspec.Struct, array_like=True, dict=True):
    """A group's record of a cross-group transaction, with its phase, locks and commands."""

    phase: Phase
    slots: list[int] | bytes = []
    """The locked slots, or their encoded ranges if a branch had ranges.  Read them through `slot_set`."""
    keys: list[bytes] | None = []
    """The keys that stay locked until COMMIT or ABORT, or None for all keys of `slots`."""
    groups: list[int] = []
    branches: list[Branch] = []
    left_out: list[int] = []
    """The branches, or the writes of a mixed branch, for which the vote is no; their keys are not locked."""
    clock_ms: int = 0
    """The time of the vote.  The commands execute as of this time, unless COMMIT names a later one."""
    reply: bytes = b""
    """The group's saved reply to COMMIT."""
    terms: tuple[int, int, EntrySettings] | None = None
    """The semantics version, clock offset and settings that COMMIT uses.  Yes votes have them since 0.4."""
    tally: Tally | None = None
    """What the COMMITs of a mixed transaction have said.  While writes are undecided, it stays PREPARED."""
    position: bytes = b""
    """The position in the reply to PREPARE, if that has asked for one.  Votes keep it since release 0.9."""
    times: bytes = b""
    """The words with times in the reply to PREPARE, if that has asked for them."""

    @property
    def is_mixed(self) -> bool:
        """Whether each of the transaction's writes has an outcome of its own."""
        return self.tally is not None or (bool(self.branches) and self.branches[0].owners is not None)

    @property
    def locks(self) -> Locks:
        """The slots and keys as `locks_of` gave them."""
        return self.slots if isinstance(self.slots, list) else self.slot_set, self.keys

    @cached_property
    def slot_set(self) -> SlotSet:
        """The `slots` as a bitmap, with which locking thousands of slots costs as little as locking one."""
        return slot_set_of(self.slots) if isinstance(self.slots, bytes) else SlotSet(self.slots)


class Claim(msgspec.Struct, array_like=True):
    """A transaction's place in the queue for keys that other transactions have locked."""

    slots: list[int]
    keys: list[bytes] | None
    """The keys that the transaction waits for, or None for all keys of `slots`."""
    until_ms: int
    """The time on the group's clock at which the place in the lock queue expires."""


class TransactionId(NamedTuple):
    """Identifies a transaction by its coordinating node, that node's incarnation and a serial number."""

    origin: int
    incarnation: int
    number: int

    def encode(self) -> bytes:
        """Format the transaction id as a request argument."""
        return b"%d.%d.%d" % self

    @staticmethod
    @lru_cache(maxsize=256)  # Every step in every group repeats the id.
    def decode(word: bytes) -> TransactionId:
        """Parse a transaction id from a request argument, or raise ValueError."""
        origin, incarnation, number = map(int, word.split(b"."))
        return TransactionId(origin, incarnation, number)


NOBODY: Final[Format] = 0
"""The node id, used by no real node, of lock queue entries that only keep transactions off some slots."""


class Session(Protocol):
    """The replies that a group keeps for a node, by sequence number (`redraft.replica.sessions`)."""

    replies: dict[int, list[Reply]]

    def acknowledge(self, below: int) -> None: ...


class GroupVotes:
    """The votes and locks of the cross-group transactions in one group, as replicated state."""

    __slots__ = (
        "_locked_keys",
        "_locked_whole",
        "_shared",
        "_shared_keys",
        "claims",
        "commits",
        "contended_until_ms",
        "grants",
        "has_ended",
        "latest_ms",
        "locked",
        "new_votes",
        "releases",
        "session_awaiting",
        "votes",
    )

    def __init__(self) -> None:
        self.votes: dict[TransactionId, Vote] = {}
        self.claims: dict[TransactionId, Claim] = {}
        """The queue of transactions waiting for locks, in the order in which they will get them."""
        self.commits = 0
        """The number of cross-group transactions that the group has executed."""
        self.releases = 0
        """Counts how often keys were unlocked or the lock queue advanced.  It is not replicated."""
        self.grants = 0
        """Counts the transactions that have got their locks from the queue.  It is not replicated."""
        self.contended_until_ms = 0
        """The group time until which commands may be waiting for locks.  It is not replicated."""
        self.latest_ms = 0
        """The time to which a step of the current entry may advance the clock.  Each entry sets it."""
        self.new_votes: dict[int, Vote] = {}
        """The latest yes vote for each coordinator, until the node collects it.  It is not replicated."""
        self.locked = SlotSet()
        """The slots with locked keys."""
        self._shared: dict[int, int] = {}
        """Maps each slot in which several transactions hold locks to their number minus one."""
        self._shared_keys: dict[bytes, int] = {}
        """Maps each key with a shared lock to its number of holders minus one (see `shared_locks`)."""
        self.has_ended: Callable[[int, int], bool] | None = None
        """Returns whether a (node, incarnation) is known to have exited, so that its steps must not run."""
        self.session_awaiting: Callable[[int, int, int], Session | None] | None = None
        """Returns the session of a (node, incarnation) that has not acknowledged a sequence number."""
        self._locked_keys: set[bytes] = set()
        self._locked_whole = SlotSet()

    @property
    def is_used(self) -> bool:
        """Whether there is any transaction state to include in a snapshot or digest."""
        return bool(self.votes or self.claims or self.commits)

    def locks(self, slots: Collection[int], keys: Iterable[bytes] | None) -> bool:
        """Return whether any of `keys` is locked, or any key of `slots` if `keys` is None."""
        if keys is None:
            return bool(self.locked) and not self.locked.isdisjoint(slots)
        return not (self._locked_keys.isdisjoint(keys) and self._locked_whole.isdisjoint(slots))

    def contested(self, slots: Iterable[int], keys: Collection[bytes]) -> AbstractSet[bytes]:
        """Return a set with all of `keys` that are locked or claimed, given the slot of each."""
        found, whole = self._locked_keys.intersection(keys), SlotSet()
        whole.update(self._locked_whole)
        for claim in self.claims.values():
            if claim.keys is None:
                whole.update(claim.slots)
            else:
                found.update(claim.keys)
        return found.union(compress(keys, map(whole.__contains__, slots))) if whole else found

    def holders(self, slots: Collection[int], keys: Collection[bytes] | None) -> list[Vote]:
        """Return the yes votes that lock any of `keys`, or any key of `slots` if `keys` is None."""
        if not self.locks(slots, keys):
            return []
        wanted_slots, wanted_keys = SlotSet(slots), frozenset(keys or ())
        return [
            vote
            for vote in self.votes.values()
            if vote.phase is Phase.PREPARED
            and not wanted_slots.isdisjoint(vote.slot_set)
            and (keys is None or vote.keys is None or not wanted_keys.isdisjoint(vote.keys))
        ]

    def set(self, transaction_id: TransactionId, vote: Vote) -> None:
        """Store or replace a transaction's vote, and acquire its locks if its phase holds any."""
        if transaction_id in self.votes:
            self.remove(transaction_id)
        self.votes[transaction_id] = vote
        if vote.phase in LOCKING:
            # Leaving the queue counts as a release, since the next waiter may be able to share the locks.
            if self.claims.pop(transaction_id, None) is not None:
                self.releases += 1
                self.grants += 1
            self._lock(vote)

    def remove(self, transaction_id: TransactionId) -> Vote | None:
        """Forget a transaction, unlock its keys, and return its vote."""
        vote = self.votes.pop(transaction_id, None)
        if vote is not None and vote.phase in LOCKING:
            self._unlock(vote)
        return vote

    def _lock(self, vote: Vote) -> None:
        if not self.locked.isdisjoint(vote.slot_set):
            for slot in filter(self.locked.__contains__, vote.slot_set):
                self._shared[slot] = self._shared.get(slot, 0) + 1
        self.locked.update(vote.slot_set)
        if vote.keys is None:
            self._locked_whole.update(vote.slot_set)
        else:
            for key in self._locked_keys.intersection(vote.keys):
                self._shared_keys[key] = self._shared_keys.get(key, 0) + 1
            self._locked_keys.update(vote.keys)

    def _unlock(self, vote: Vote) -> None:
        self.releases += 1
        self.locked.difference_update(vote.slot_set)
        for slot in list(filter(vote.slot_set.__contains__, self._shared)):
            self.locked.update((slot,))
            if others := self._shared.pop(slot) - 1:
                self._shared[slot] = others
        if vote.keys is None:
            self._locked_whole.difference_update(vote.slot_set)
        else:
            self._locked_keys.difference_update(vote.keys)
            for key in self._shared_keys.keys() & vote.keys if self._shared_keys else ():
                self._locked_keys.add(key)
                if others := self._shared_keys.pop(key) - 1:
                    self._shared_keys[key] = others

    # ---- the queue ----

    def claim(
        self, transaction_id: TransactionId, slots: list[int], keys: list[bytes] | None, now_ms: int
    ) -> None:
        """Add a transaction to the end of the lock queue, or renew the place that it already has."""
        self.drop_old_claims(now_ms)
        self.claims[transaction_id] = Claim(slots, keys, now_ms + CLAIM_MS)

    def keep_free(self, slots: list[int], until_ms: int) -> None:
        """Keep transactions from locking `slots` until `until_ms`, so a migration or command can run."""
        name = TransactionId(NOBODY, slots[0], len(slots))  # Requests for other slots need their own ids.
        self.claims.pop(name, None)
        self.claims = {name: Claim(slots, None, until_ms), **self.claims}

    def drain(self, slots: list[int], now_ms: int, *, only_mixed_stick: bool = False) -> None:
        """Keep new transactions off slots that are to be frozen, unless a stuck one would make that last."""
        wanted, stuck_ms = SlotSet(slots), now_ms - STUCK_VOTE_MS
        votes = (vote for vote in self.votes.values() if vote.is_mixed or not only_mixed_stick)
        stuck = (vote for vote in votes if vote.clock_ms < stuck_ms)
        if all(wanted.isdisjoint(vote.slot_set) for vote in stuck):
            self.keep_free(slots, now_ms + CLAIM_MS)

    def drop_old_claims(self, now_ms: int) -> None:
        """Remove the expired entries from the lock queue."""
        if self.claims:
            self.claims = {name: claim for name, claim in self.claims.items() if claim.until_ms > now_ms}

    def has_to_wait(
        self,
        transaction_id: TransactionId,
        slots: Collection[int],
        keys: Collection[bytes] | None,
        now_ms: int,
    ) -> bool:
        """Return whether a transaction must wait for an earlier one in the queue that wants the same keys."""
        return bool(self.claims) and any(self._rivals(transaction_id, slots, keys, now_ms))

    def place_of(self, transaction_id: TransactionId, now_ms: int) -> int | None:
        """Return for how many earlier transactions a queued one must wait, or None if it isn't queued."""
        claim = self.claims.get(transaction_id)
        return None if claim is None else sum(self._rivals(transaction_id, claim.slots, claim.keys, now_ms))

    def _rivals(
        self,
        transaction_id: TransactionId,
        slots: Collection[int],
        keys: Collection[bytes] | None,
        now_ms: int,
    ) -> Iterator[bool]:
        """Yield for each transaction ahead in the queue whether it wants one of the same keys."""
        wanted_slots, wanted_keys = set(slots), set(keys or ())
        for each, claim in self.claims.items():
            if each == transaction_id:
                return
            if claim.until_ms <= now_ms:
                continue
            if claim.keys is None or keys is None:
                yield not wanted_slots.isdisjoint(claim.slots)
            else:
                yield not wanted_keys.isdisjoint(claim.keys)

    # ---- the whole state ----

    def concern(self, slots: Iterable[int]) -> bool:
        """Return whether a stored vote involves any of `slots`, so that their group must not be removed."""
        wanted = SlotSet(slots)
        return not all(wanted.isdisjoint(vote.slot_set) for vote in self.votes.values())

    def end_origin(self, origin: int, incarnation: int) -> None:
        """Forget the refused transactions of a node's earlier incarnations, which can no longer prepare."""
        over = [
            each
            for each, vote in self.votes.items()
            if vote.phase is Phase.REFUSED and each.origin == origin and each.incarnation < incarnation
        ]
        for each in over:
            del self.votes[each]

    def encode(self) -> bytes:
        """Serialize the state deterministically, for digests."""
        return b"".join(self.parts())

    def parts(self) -> Iterator[bytes]:
        """Serialize the state for a snapshot, in parts of about `PART_BYTES` plus one vote."""
        votes: list[tuple[TransactionId, object]] = []
        size = 0
        for transaction_id, vote in sorted(self.votes.items(), key=lambda item: item[0]):
            votes.append((transaction_id, _stored_fields(vote)))
            # Digests need the parts of release 0.6, which lacks the fields from `tally` on, and `owners`.
            size += len(msgspec.msgpack.encode(vote)) - 5 - len(vote.branches)
            size -= 2 * any(each.owners for each in vote.branches)  # Release 0.9 lacks their `receipts`.
            if size > PART_BYTES:
                yield msgspec.msgpack.encode((votes, [], self.commits))
                votes, size = [], 0
        yield msgspec.msgpack.encode((votes, list(self.claims.items()), self.commits))

    def load(self, part: bytes) -> None:
        """Load one snapshot block of votes, or raise msgspec.MsgspecError."""
        votes, claims, self.commits = msgspec.msgpack.decode(part, type=_Stored)
        for transaction_id, vote in votes:
            self.set(TransactionId(*transaction_id), vote)
        self.claims |= {TransactionId(*transaction_id): claim for transaction_id, claim in claims}


def _stored_branch(branch: Branch) -> tuple[object, ...]:
    *fields, owners = astuple(branch)
    if owners is None:
        return tuple(fields if branch.ranges else fields[:-1])
    return *fields, owners if owners.receipts else astuple(owners)[:-1]


def _stored_fields(vote: Vote) -> tuple[object, ...]:
    """Return a vote without its unused new fields, so that its digest is the same in older releases."""
    branches: list[Any] = list(map(_stored_branch, vote.branches))
    fields = astuple(msgspec.structs.replace(vote, branches=branches))
    if vote.times:
        return fields
    return fields[: -1 if vote.position else -2 if vote.tally else -3 if vote.terms else -4]


_Stored = tuple[list[tuple[tuple[int, int, int], Vote]], list[tuple[tuple[int, int, int], Claim]], int]

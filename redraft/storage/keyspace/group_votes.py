"""What a group keeps of the transactions over several groups: its votes, and the keys that they lock.

Replicated state, changed by entries only (`redraft.replica.state.group_transactions`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from enum import IntEnum
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from redraft.base.configuration.entry_settings import EntrySettings

CLAIM_MS: Final = 1000
"""How long a transaction that waits for keys keeps its place in the queue, unless it renews it."""


PART_BYTES: Final = 1024 * 1024
"""A part of the votes in a snapshot."""


class Phase(IntEnum):
    """How far a transaction is in this group."""

    PREPARED = 0
    """It has voted yes; the keys are locked."""
    COMMITTED = 1
    REFUSED = 2
    """It was asked before it had voted."""
    LOCKED = 3
    """The keys are locked, and it has not voted."""


LOCKING: Final = (Phase.PREPARED, Phase.LOCKED)
"""From here until its end a transaction has its keys locked."""


class Branch(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """What one group has to do for one client's transaction (the term is XA's)."""

    slots: list[int]
    keys: list[bytes]
    """Those that it reads, writes or watches; `slots` has theirs."""
    requests: list[bytes]
    resp3: tuple[int, ...] = ()
    """The positions of the requests whose replies are in RESP3."""
    whole_slots: bool = False
    """Whether it concerns all keys of the slots."""
    watched: tuple[tuple[bytes, int], ...] = ()
    """Keys, and the index after which no entry may have changed each."""
    absent: tuple[bytes, ...] = ()
    """Keys that must not exist."""


def locks_of(branches: Iterable[Branch]) -> tuple[list[int], list[bytes] | None]:
    """Return the slots and the keys that branches lock, perhaps repeated; None: all keys of the slots."""
    slots: list[int] = []
    keys: list[bytes] = []
    whole_slots = False
    for branch in branches:
        slots += branch.slots
        keys += branch.keys
        whole_slots |= branch.whole_slots
    return slots, None if whole_slots else keys


class Vote(msgspec.Struct, array_like=True):
    """What a group keeps of a transaction."""

    phase: Phase
    slots: list[int] = []
    keys: list[bytes] | None = []
    """Locked until COMMIT or ABORT; None: all keys of the slots."""
    groups: list[int] = []
    branches: list[Branch] = []
    left_out: list[int] = []
    """The positions of the branches for which the vote is no; their keys are not locked."""
    clock_ms: int = 0
    """The time of the vote, at which the commands are executed: nothing expires in between."""
    reply: bytes = b""
    """To COMMIT."""
    terms: tuple[int, int, EntrySettings] | None = None
    """COMMIT uses this semantics version, clock offset and settings.  A yes has them from release 0.4 on."""


class Claim(msgspec.Struct, array_like=True):
    """A place in the queue for keys that others have locked."""

    slots: list[int]
    keys: list[bytes] | None
    """None: all keys of the slots."""
    until_ms: int
    """On the group's clock."""


class TransactionId(NamedTuple):
    """The node that began a transaction, the incarnation of its process, and a number that it gave."""

    origin: int
    incarnation: int
    number: int

    def encode(self) -> bytes:
        """Return it as the word in a request."""
        return b"%d.%d.%d" % self

    @staticmethod
    @lru_cache(maxsize=256)  # Every step in every group names it again.
    def decode(word: bytes) -> TransactionId:
        """Read what `encode` returned; raises ValueError."""
        origin, incarnation, number = map(int, word.split(b"."))
        return TransactionId(origin, incarnation, number)


NOBODY: Final = 0
"""The origin of the claims that keep slots free; no node has this id."""


class GroupVotes:
    """The transactions of one group: part of its replicated state."""

    __slots__ = (
        "_locked_keys",
        "_locked_whole",
        "_shared",
        "_shared_keys",
        "claims",
        "commits",
        "contended_until_ms",
        "has_ended",
        "locked",
        "new_votes",
        "releases",
        "votes",
    )

    def __init__(self) -> None:
        self.votes: dict[TransactionId, Vote] = {}
        self.claims: dict[TransactionId, Claim] = {}
        """The first one is the next to lock its keys."""
        self.commits = 0
        """How many transactions the group has executed."""
        self.releases = 0
        """How often keys were unlocked here, or a queue has moved on.  Not part of the replicated state."""
        self.contended_until_ms = 0
        """Commands may wait for locks until this time of the group.  Not part of the replicated state."""
        self.new_votes: dict[int, Vote] = {}
        """The last yes for each coordinator, until the node takes it.  Not part of the replicated state."""
        self.locked: set[int] = set()
        """The slots with locked keys."""
        self._shared: dict[int, int] = {}
        """By slot, the transactions with locks in it besides the first one."""
        self._shared_keys: dict[bytes, int] = {}
        """The same by key (`redraft.replica.state.shared_locks`)."""
        self.has_ended: Callable[[int, int], bool] = lambda _origin, _incarnation: False
        """Whether a node's process has ended, as far as the group knows: its steps are not executed."""
        self._locked_keys: set[bytes] = set()
        self._locked_whole: set[int] = set()

    @property
    def is_used(self) -> bool:
        """Whether there is anything for a snapshot or a digest."""
        return bool(self.votes or self.claims or self.commits)

    def locks(self, slots: Collection[int], keys: Iterable[bytes] | None) -> bool:
        """Whether any of these keys is locked; None: all keys of the slots."""
        if keys is None:
            return not self.locked.isdisjoint(slots)
        return not (self._locked_keys.isdisjoint(keys) and self._locked_whole.isdisjoint(slots))

    def holders(self, slots: Collection[int], keys: Collection[bytes] | None) -> list[Vote]:
        """Return the yes votes that keep any of these keys locked; None: all keys of the slots."""
        if not self.locks(slots, keys):
            return []
        wanted_slots, wanted_keys = frozenset(slots), frozenset(keys or ())
        return [
            vote
            for vote in self.votes.values()
            if vote.phase is Phase.PREPARED
            and not wanted_slots.isdisjoint(vote.slots)
            and (keys is None or vote.keys is None or not wanted_keys.isdisjoint(vote.keys))
        ]

    def set(self, transaction_id: TransactionId, vote: Vote) -> None:
        """Keep a vote, in place of an earlier one."""
        if transaction_id in self.votes:
            self.remove(transaction_id)
        self.votes[transaction_id] = vote
        if vote.phase in LOCKING:
            self.releases += self.claims.pop(transaction_id, None) is not None  # the next may share its keys
            self._lock(vote)

    def remove(self, transaction_id: TransactionId) -> Vote | None:
        """Forget a transaction, unlock its keys, and return its vote."""
        vote = self.votes.pop(transaction_id, None)
        if vote is not None and vote.phase in LOCKING:
            self._unlock(vote)
        return vote

    def _lock(self, vote: Vote) -> None:
        for slot in self.locked.intersection(vote.slots):
            self._shared[slot] = self._shared.get(slot, 0) + 1
        self.locked.update(vote.slots)
        if vote.keys is None:
            self._locked_whole.update(vote.slots)
        else:
            for key in self._locked_keys.intersection(vote.keys):
                self._shared_keys[key] = self._shared_keys.get(key, 0) + 1
            self._locked_keys.update(vote.keys)

    def _unlock(self, vote: Vote) -> None:
        self.releases += 1
        self.locked.difference_update(vote.slots)
        for slot in self._shared.keys() & vote.slots if self._shared else ():
            self.locked.add(slot)
            if others := self._shared.pop(slot) - 1:
                self._shared[slot] = others
        if vote.keys is None:
            self._locked_whole.difference_update(vote.slots)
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
        """Let a transaction wait for keys, behind all others that do; it may renew its claim."""
        self.drop_old_claims(now_ms)
        self.claims[transaction_id] = Claim(slots, keys, now_ms + CLAIM_MS)

    def keep_free(self, slots: list[int], until_ms: int) -> None:
        """Let no transaction lock keys of these slots for a moment: a migration or other commands wait."""
        name = TransactionId(NOBODY, slots[0], len(slots))  # others may wait for other slots
        self.claims.pop(name, None)
        self.claims = {name: Claim(slots, None, until_ms), **self.claims}

    def drop_old_claims(self, now_ms: int) -> None:
        """Forget the claims that nobody has renewed."""
        if self.claims:
            self.claims = {name: claim for name, claim in self.claims.items() if claim.until_ms > now_ms}

    def has_to_wait(
        self,
        transaction_id: TransactionId,
        slots: Collection[int],
        keys: Collection[bytes] | None,
        now_ms: int,
    ) -> bool:
        """Whether others are to lock some of these keys first."""
        if not self.claims:
            return False
        wanted_slots, wanted_keys = set(slots), set(keys or ())
        for each, claim in self.claims.items():
            if each == transaction_id:
                return False
            if claim.until_ms <= now_ms:
                continue
            if claim.keys is None or keys is None:
                if not wanted_slots.isdisjoint(claim.slots):
                    return True
            elif not wanted_keys.isdisjoint(claim.keys):
                return True
        return False

    # ---- all of them ----

    def concern(self, slots: Iterable[int]) -> bool:
        """Whether a yes is kept for any of these slots: their group must go on to exist."""
        kept = {slot for vote in self.votes.values() for slot in vote.slots}
        return not kept.isdisjoint(slots)

    def end_origin(self, origin: int, incarnation: int) -> None:
        """A node's processes before `incarnation` have ended: their PREPAREs are not executed any more."""
        over = [
            each
            for each, vote in self.votes.items()
            if vote.phase is Phase.REFUSED and each.origin == origin and each.incarnation < incarnation
        ]
        for each in over:
            del self.votes[each]

    def encode(self) -> bytes:
        """Return the form for digests: equal states have equal bytes."""
        return b"".join(self.parts())

    def parts(self) -> Iterator[bytes]:
        """Yield the form for snapshots, in parts that are not much longer than the longest vote."""
        votes: list[tuple[TransactionId, object]] = []
        size = 0
        for transaction_id, vote in sorted(self.votes.items(), key=lambda item: item[0]):
            # A vote without terms has the same bytes as in older releases, whose digests must agree.
            votes.append((transaction_id, vote if vote.terms else msgspec.structs.astuple(vote)[:-1]))
            size += len(msgspec.msgpack.encode(vote))
            if size > PART_BYTES:
                yield msgspec.msgpack.encode((votes, [], self.commits))
                votes, size = [], 0
        yield msgspec.msgpack.encode((votes, list(self.claims.items()), self.commits))

    def load(self, part: bytes) -> None:
        """Add one of the `parts`; raises msgspec.MsgspecError."""
        votes, claims, self.commits = msgspec.msgpack.decode(part, type=_Stored)
        for transaction_id, vote in votes:
            self.set(TransactionId(*transaction_id), vote)
        self.claims |= {TransactionId(*transaction_id): claim for transaction_id, claim in claims}


_Stored = tuple[list[tuple[tuple[int, int, int], Vote]], list[tuple[tuple[int, int, int], Claim]], int]

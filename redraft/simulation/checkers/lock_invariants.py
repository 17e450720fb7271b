"""Checks locking invariants after each turn of a leader, since clients would rarely notice a violation."""

from __future__ import annotations

from itertools import combinations, takewhile
from typing import NamedTuple

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.replica.apply import Applier
from redraft.replica.state import tallies
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.value_record import due_of
from redraft.storage.keyspace.group_votes import LOCKING, Claim, Phase, TransactionId, Vote
from redraft.storage.keyspace.keyspace import Keyspace

_MEMBERS = dict.fromkeys((b"hdel", b"sadd", b"srem", b"zrem"), slice(2, None))
_MEMBERS |= {b"hset": slice(2, None, 2), b"zadd": slice(None, 2, -2)}
"""Maps each command that may share a lock to the arguments that name its members."""


class _Seen(NamedTuple):
    """The transactions that had voted, or were queued for locks, in a group at the end of a turn."""

    voted: set[TransactionId]
    claims: dict[TransactionId, Claim]


class LockInvariants:
    def __init__(self) -> None:
        self._seen: dict[int, _Seen] = {}

    def turned(self, process: Process) -> None:
        """Check the locking invariants in each group that `process` leads."""
        for group, replica in process.node.leaders.led.items():
            applier, votes = replica.applier, replica.applier.keyspace.transactions
            before = self._seen.get(group)
            self._seen[group] = _Seen(set(votes.votes), dict(votes.claims))
            if before is not None and votes.votes:
                _check_expiry(applier.keyspace)
                _check_order(applier, before)
                if not before.voted.issuperset(votes.votes):
                    _check_sharing(applier.keyspace)


def _check_expiry(keyspace: Keyspace) -> None:
    """Check that the next key to expire isn't locked."""
    first = keyspace.expiry_queue.first()
    Checker.LOCK_RULES.require(
        first is None or not keyspace.transactions.locks([first[1]], [first[2]]),
        f"the next key to expire is locked: {first}",
    )


def _check_sharing(keyspace: Keyspace) -> None:
    """Check that transactions which lock the same key commute."""
    locking = [vote for vote in keyspace.transactions.votes.values() if vote.phase in LOCKING]
    for one, other in combinations(locking, 2):
        if one.keys is None or other.keys is None:
            is_apart = one.slot_set.isdisjoint(other.slot_set) or [] in (one.keys, other.keys)
            Checker.LOCK_RULES.require(is_apart, "a transaction shares a slot that is locked as a whole")
            continue
        for key in sorted(set(one.keys).intersection(other.keys)):
            ours, theirs = _written_members(one, key), _written_members(other, key)
            record = None if keyspace.engine.on_disk else keyspace.engine.get(key_slot(key), key)
            commute = ours is not None and theirs is not None and ours.isdisjoint(theirs)
            Checker.LOCK_RULES.require(
                commute and not (record and due_of(record)), f"{one} and {other} can't share {key!r}"
            )


def _written_members(vote: Vote, key: bytes) -> set[bytes] | None:
    """Return the members of a key that a transaction writes, or None if it uses the key in another way."""
    branches = tallies.without(vote.branches, vote.left_out)
    requests = [
        words for each in branches for words in map(split_request, each.requests) if words[1:2] == [key]
    ]
    if (
        vote.phase is Phase.LOCKED
        or not requests
        or any(each[0].lower() not in _MEMBERS for each in requests)
    ):
        return None
    return {member for words in requests for member in words[_MEMBERS[words[0].lower()]]}


def _check_order(applier: Applier, before: _Seen) -> None:
    """Check that no transaction has locked a key for which an earlier transaction is still queued."""
    votes = applier.keyspace.transactions
    for new in votes.votes.keys() - before.voted:
        for earlier in takewhile(new.__ne__, before.claims):
            claim = before.claims[earlier]
            if votes.claims.get(earlier) is claim and claim.until_ms > applier.clock_ms:
                taken = set(claim.keys or ()).intersection(votes.votes[new].keys or ())
                Checker.LOCK_RULES.require(
                    not taken, f"{new} has overtaken {earlier} in the queue for locked keys"
                )

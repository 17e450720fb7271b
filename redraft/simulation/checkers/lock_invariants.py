"""Checks locking invariants after each turn of a leader, since clients would rarely notice a violation."""

from __future__ import annotations

from itertools import takewhile
from typing import NamedTuple

from redraft.replica.apply import Applier
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Claim, TransactionId
from redraft.storage.keyspace.keyspace import Keyspace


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


def _check_expiry(keyspace: Keyspace) -> None:
    """Check that the next key to expire isn't locked."""
    first = keyspace.expiry_queue.first()
    Checker.LOCK_RULES.require(
        first is None or not keyspace.transactions.locks([first[1]], [first[2]]),
        f"the next key to expire is locked: {first}",
    )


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

"""What holds of locked keys after each turn of a leader: rules whose breach clients would rarely notice."""

from __future__ import annotations

from itertools import takewhile
from typing import NamedTuple

from redraft.replica.apply import Applier
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Claim, TransactionId
from redraft.storage.keyspace.keyspace import Keyspace


class _Seen(NamedTuple):
    """A group's transactions after a turn."""

    voted: set[TransactionId]
    claims: dict[TransactionId, Claim]


class LockInvariants:
    """Compares the locks of each group with those after the turn before."""

    def __init__(self) -> None:
        self._seen: dict[int, _Seen] = {}

    def turned(self, process: Process) -> None:
        """Raise ViolationError if a group that the node leads has broken a rule."""
        for group, replica in process.node.leaders.led.items():
            applier, votes = replica.applier, replica.applier.keyspace.transactions
            before = self._seen.get(group)
            self._seen[group] = _Seen(set(votes.votes), dict(votes.claims))
            if before is not None and votes.votes:
                _check_expiry(applier.keyspace)
                _check_order(applier, before)


def _check_expiry(keyspace: Keyspace) -> None:
    """Locked keys do not expire."""
    first = keyspace.expiry_queue.first()
    Checker.LOCK_RULES.require(
        first is None or not keyspace.transactions.locks([first[1]], [first[2]]),
        f"the next key to expire is locked: {first}",
    )


def _check_order(applier: Applier, before: _Seen) -> None:
    """No transaction has locked keys for which another one was waiting before it."""
    votes = applier.keyspace.transactions
    for new in votes.votes.keys() - before.voted:
        for earlier in takewhile(new.__ne__, before.claims):
            claim = before.claims[earlier]
            if votes.claims.get(earlier) is claim and claim.until_ms > applier.clock_ms:
                taken = set(claim.keys or ()).intersection(votes.votes[new].keys or ())
                Checker.LOCK_RULES.require(
                    not taken, f"{new} has overtaken {earlier} in the queue for locked keys"
                )

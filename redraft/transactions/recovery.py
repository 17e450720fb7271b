"""Finishes the transactions that their coordinators have abandoned; each leader sees to its own groups.

It asks all groups for their votes, which makes a no of a missing one, and sends COMMIT or ABORT accordingly.
Several nodes may do so at once, and the coordinator may still be at work: all come to the same result.  A
lock without a vote is simply ended.  So whichever step is lost, nothing stays locked while all groups have a
quorum.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from redraft.commands.reply import REFUSED
from redraft.node.runtime.questions import Answer
from redraft.replica.replica import Replica
from redraft.replica.state.group_transactions import NO, is_yes, left_out_by
from redraft.storage.keyspace.group_votes import CLAIM_MS, NOBODY, Claim, Phase, TransactionId, Vote
from redraft.transactions.commit import NOT_FORWARDED, Steps

ABANDONED_MS: Final = 1000.0
"""A transaction counts as abandoned after this time without a step, if its coordinator is silent too."""
SLOW_MS: Final = 5000.0
"""Likewise if it answers or is busy: a step of 64 MB may be on its way."""
KEPT_MS: Final = 10_000.0
"""Likewise once it is committed: the coordinator may want the replies.  Its slots can't migrate before."""

_Seen = dict[Hashable, tuple[Vote | Claim, float]]
"""It has each vote or claim, and when this node first saw it.  A renewal replaces the vote or claim."""


class Recovery:
    """Finds and finishes the abandoned transactions of the groups that a node leads."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self._node = steps.node
        self._seen: _Seen = {}
        self.active: set[TransactionId] = set()
        self.abandoned_ms, self.slow_ms, self.kept_ms = ABANDONED_MS, SLOW_MS, KEPT_MS

    def search(self) -> None:
        """Finish the transactions that groups led here keep for too long."""
        now_ms = self._node.now_ms()
        seen, self._seen = self._seen, {}
        for group, replica in list(self._node.awake_replicas.items()):
            votes = replica.transactions.votes
            if self._node.role.is_standby and replica.can_propose and replica.has_timed_holds:
                self._end_old_claims(group, replica, seen)
            if not votes or not replica.can_propose:
                continue
            for transaction_id, vote in list(votes.items()):
                if vote.phase is Phase.REFUSED:
                    continue
                place = (group, transaction_id, vote.phase)
                if (
                    self._age_ms(place, vote, seen) >= self._patience_ms(transaction_id, vote, replica)
                    and transaction_id not in self._steps.active
                    and transaction_id not in self.active
                ):
                    self._seen[place] = vote, now_ms
                    self.active.add(transaction_id)
                    self._node.scheduler.spawn(self._finish, group, transaction_id, vote)

    def _age_ms(self, place: Hashable, held: Vote | Claim, seen: _Seen) -> float:
        """Note a vote or claim for the next search, and return how long it has been unchanged."""
        known, now_ms = seen.get(place), self._node.now_ms()
        self._seen[place] = known if known and known[0] is held else (held, now_ms)
        return now_ms - self._seen[place][1]

    def _end_old_claims(self, group: int, replica: Replica, seen: _Seen) -> None:
        """Time out claims by this node's clock, as a standby's stands still.  Any entry ends reservations."""
        old = [
            name.encode()
            for name, claim in replica.transactions.claims.items()
            if name.origin == NOBODY or self._age_ms((group, name), claim, seen) >= CLAIM_MS
        ]
        self._steps.send(group, [b"UNCLAIM", b" ".join(old)])

    def _patience_ms(self, transaction_id: TransactionId, vote: Vote, replica: Replica) -> float:
        origin, incarnation, _number = transaction_id
        if origin == self._node.node_id:
            is_alive = incarnation == self._node.incarnation
        else:
            has_ended = replica.applier.sessions.has_ended(origin, incarnation)
            is_alive = not has_ended and self._node.silent_ms_of(origin) < self.abandoned_ms
        if not is_alive:
            return self.abandoned_ms
        return self.kept_ms if vote.phase is Phase.COMMITTED else self.slow_ms

    def _finish(self, group: int, transaction_id: TransactionId, vote: Vote) -> None:
        steps, word = self._steps, transaction_id.encode()
        if vote.phase is Phase.LOCKED:  # this question ends it, unless the group has voted meanwhile
            steps.ask_all([group], b"ASK", word)
        elif NO in (votes := self._votes(word, vote.groups)):
            steps.ask_all(vote.groups, b"ABORT", word)
        elif all(map(is_yes, votes)):  # else not all can be asked now: there will be another recovery
            replies = steps.ask_all(vote.groups, b"COMMIT", word, *left_out_by(votes)).values()
            if vote.phase is Phase.COMMITTED and all(map(_is_executed, replies)):
                steps.forget(vote.groups, word)  # not earlier: the coordinator may want the replies
        self.active.remove(transaction_id)

    def _votes(self, word: bytes, groups: list[int]) -> set[bytes]:
        replies = self._steps.ask_all(groups, b"ASK", word)
        return {
            NO if reply == REFUSED and self._node.is_gone(group) else reply
            for group, reply in replies.items()
        }


def _is_executed(reply: bytes) -> bool:
    return reply == NOT_FORWARDED or Answer(reply).is_done

"""Finishes transactions that their coordinators have abandoned.  Each leader checks its own groups.

Recovery asks all groups for their votes, which turns a missing vote into a no, and sends COMMIT or ABORT
accordingly.  Several nodes may do this concurrently, even while the coordinator is still working, and all
reach the same result.  A lock lease without a vote is simply ended.  Whichever message is lost, no key
therefore stays locked as long as all groups have a quorum.  A mixed transaction gets COMMIT even after a no,
which aborts only some of its writes (`redraft.replica.state.tallies`).

Recovery needs no free disk space, because its steps may use the log's reserve.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from redraft.base.apply_format import CLAIM_MS
from redraft.base.rare_states import reached
from redraft.replica.replica import Replica
from redraft.replica.state.group_transactions import NO, left_out_by, time_words
from redraft.storage.keyspace.group_votes import NOBODY, Claim, Phase, TransactionId, Vote
from redraft.transactions.commit.step_results import (
    Result,
    StepAnswer,
    groups_with,
    other_than,
    positions_in,
    positions_words,
    tally_of,
    yes_votes,
)
from redraft.transactions.commit.steps import Steps

ABANDONED_MS: Final = 1000.0
"""How long a transaction whose coordinator is silent or has restarted may stall before it is recovered."""
SLOW_MS: Final = 5000.0
"""How long a transaction whose coordinator is alive may make no progress before it is recovered.

The wait is long because a step of 64 MB may be in transit.
"""
KEPT_MS: Final = 10_000.0
"""How long a group keeps a committed transaction's replies for a coordinator that is still alive.

The transaction's slots can't migrate until it is forgotten.  A migration that waits for this keeps all new
transactions off its slots, so ABANDONED_MS then applies instead.
"""

_Seen = dict[Hashable, tuple[Vote | Claim, float]]
"""The observed votes and lock queue claims, each with the time when this node first saw it.

A renewal replaces the vote or claim object, which resets its age.
"""


class Recovery:
    """Finds and finishes the abandoned transactions of the groups that a node leads."""

    def __init__(self, steps: Steps) -> None:
        self._steps = steps
        self._node = steps.node
        self._seen: _Seen = {}
        self.active: set[TransactionId] = set()
        self.abandoned_ms, self.slow_ms, self.kept_ms = ABANDONED_MS, SLOW_MS, KEPT_MS

    def search(self) -> None:
        """Start recovery for every stalled transaction in the groups that this node leads."""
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
                    self._age_ms(place, vote, seen) >= self._patience_ms(transaction_id, vote, group, replica)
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
        """Expire lock queue claims by this node's clock, because a standby's group clock stands still.

        UNCLAIM is sent even if no claim is old, since any new entry also ends key reservations.
        """
        old = [
            name.encode()
            for name, claim in replica.transactions.claims.items()
            if name.origin == NOBODY or self._age_ms((group, name), claim, seen) >= CLAIM_MS
        ]
        self._steps.send(group, [b"UNCLAIM", b" ".join(old)])

    def _patience_ms(self, transaction_id: TransactionId, vote: Vote, group: int, replica: Replica) -> float:
        origin, incarnation, _number = transaction_id
        if origin == self._node.node_id:
            is_alive = incarnation == self._node.incarnation
        elif self._node.has_restarted(origin, incarnation):
            is_alive = False  # The group's sessions show a restart only once the node has written to it.
        else:
            has_ended = replica.applier.sessions.has_ended(origin, incarnation)
            is_alive = not has_ended and self._node.silent_ms_of(origin) < self.abandoned_ms
        if not is_alive:
            return self.abandoned_ms
        if vote.phase is not Phase.COMMITTED:
            return self.slow_ms
        is_source = any(each.source == group for each in self._node.migrations)
        waits_to_freeze = is_source and any(name.origin == NOBODY for name in replica.transactions.claims)
        return self.abandoned_ms if waits_to_freeze else self.kept_ms

    def _finish(self, group: int, transaction_id: TransactionId, vote: Vote) -> None:
        assert transaction_id in self.active
        steps, word = self._steps, transaction_id.encode()
        if vote.phase is Phase.LOCKED:  # ASK ends the lease, unless the group has voted in the meantime.
            reached("recovery ends a lock lease")
            steps.ask_all([group], b"ASK", word)
        elif groups_with(votes := self._votes(word, vote.groups), Result.NO) and not vote.is_mixed:
            reached("recovery aborts a transaction")
            steps.ask_all(vote.groups, b"ABORT", word)
        elif not other_than(votes, Result.YES, Result.NO):  # If some are unknown, a later search retries.
            self._commit(word, vote, votes)
        self.active.remove(transaction_id)

    def _commit(self, word: bytes, vote: Vote, votes: dict[int, StepAnswer]) -> None:
        voters, replies = groups_with(votes, Result.YES), yes_votes(votes)
        if vote.is_mixed:
            reached("recovery decides a mixed transaction")
            outcome = tally_of(vote.groups, votes).encode()
        else:
            reached("recovery commits a transaction")
            if outcome := left_out_by(replies):
                reached("recovery commits only some branches")
        positions = positions_words(positions_in(votes))
        answers = self._steps.ask_all(voters, b"COMMIT", word, *outcome, *time_words(replies), *positions)
        pending = other_than(answers, Result.REPLIES, Result.NOT_FORWARDED, Result.DONE)
        if vote.phase is Phase.COMMITTED and not pending:
            reached("recovery forgets a transaction")
            # FORGET waits for a later pass than the first COMMIT, since the coordinator may want the replies.
            self._steps.forget(voters, word)

    def _votes(self, word: bytes, groups: list[int]) -> dict[int, StepAnswer]:
        votes = self._steps.ask_all(groups, b"ASK", word)
        gone = filter(self._node.is_gone, groups_with(votes, Result.REFUSED))
        return votes | dict.fromkeys(gone, StepAnswer(Result.NO, NO))

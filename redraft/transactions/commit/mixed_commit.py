"""The coordinator's side of a mixed transaction, in which each write has an outcome of its own.

`redraft.replica.state.tallies` has the rules.  The coordinator sends PREPARE to all groups.  Once it knows
all votes, and so the transaction's time, it sends COMMIT to the groups that have voted yes.  It lets the next
batch start while a group is late.  After the request timeout it leaves the transaction to recovery.

This module doesn't know what the writes do, or what becomes of those that fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from redraft.base.rare_states import reached
from redraft.base.resp import error
from redraft.commands.errors import NO_QUORUM
from redraft.commands.reply import OK
from redraft.node.runtime.questions import Answer
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica.state.group_transactions import decode_replies, time_words
from redraft.storage.keyspace.group_votes import Branch, Tally
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.commit.step_results import (
    LOST,
    NOT_FORWARDED,
    UNFINISHED,
    Result,
    StepAnswer,
    groups_with,
    result_of,
    tally_of,
    yes_votes,
)
from redraft.transactions.commit.steps import FORGET_MS
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import LockedError

COMMIT_WAVE_SHARE: Final = 0.25
"""The part of a wave for which an overloaded node keeps COMMIT back, to send it with the next PREPARE."""
_VOTES: Final = (Result.YES, Result.NO, Result.REFUSED)
"""The results of ASK that settle a vote.  REFUSED means that the group no longer exists."""


class Verdict(NamedTuple):
    """The outcome of some writes."""

    writes: set[int]
    outcome: Replies | LockedError | AbortError
    """Each group's reply to each of its requests, of which only those of `writes` count, or the failure.

    After a LockedError, the writes have had no effect and never will.
    """


class MixedCommit:
    """Ends an attempt by committing many writes.  It may have locked keys, but must not have voted."""

    def __init__(self, commit: Commit, branches: Mapping[int, Branch], writes: int) -> None:
        """Each branch must have `owners`, which name that many writes."""
        self._commit, self._steps, self._latch = commit, commit.steps, commit.latch
        self._node, self._word = commit.steps.node, commit.id.encode()
        self._until_ms = self._node.request_clock_ms() + self._node.config.capped_request_timeout_ms
        self._branches = {group: [branch] for group, branch in branches.items()}
        self._owners = {group: branch.owners for group, branch in branches.items() if branch.owners}
        assert len(self._owners) == len(branches)
        self._prepares = commit.begin_mixed_vote(self._branches)
        self._open = set(range(writes))
        """The writes that have no verdict yet."""
        self._votes: dict[int, StepAnswer] = {}
        self._lost: set[int] = set()
        """The groups whose replies to PREPARE were lost, so that PREPARE may still be on its way."""
        self._commits: dict[int, StepAnswer] = {}
        """The answers of the groups that have executed COMMIT."""
        self._awaited: set[int] = set()
        self._late: set[int] = set()
        """The groups that have a step in flight, but aren't awaited any longer."""
        self._news = Event[None]()

    def verdicts(self, done: Callable[[int], None], *, reply_ok: bool) -> Iterator[Verdict]:
        """Commit the writes, and yield one verdict on each.  The caller must take all without waiting.

        `reply_ok` says that every request will reply OK.  `done` is called at least once, when the next batch
        may start, with the number of writes that are about to be answered.
        """
        self._node.latches.send_commits(with_write=True)
        for group in self._branches:
            self._awaited.add(group)
            step, then = self._prepares.pop(group), partial(self._take, group)
            self._steps.send(group, step, then)
        self._wait()
        tally = tally_of(self._branches, self._votes)
        yield from self._aborted(tally)
        if self._open and not (tally.refused or tally.unknown):
            yield from self._early(done, reply_ok=reply_ok)
        self._send_steps(tally)
        self._latch.end()
        self._wait()
        self._latch.release()
        while True:
            yield from self._executed(done)
            if self._has_ended(tally):
                break
            reached("a mixed transaction waits for a late group")
            wait(self._news, 0)
            if tally.unknown:
                yield from self._aborted(tally := tally_of(self._branches, self._votes))
            self._send_steps(tally)
            self._wait()
        self._steps.active.remove(self._commit.id)
        yield from self._verdict(self._open, AbortError(error(NO_QUORUM)))

    # ---- steps ----

    def _send_steps(self, tally: Tally) -> None:
        """Ask for the lost votes, or else send COMMIT to the groups that have yet to execute it."""
        groups, step = [group for group in tally.unknown if group not in self._votes], [b"ASK", self._word]
        if not tally.unknown:
            groups = [group for group in tally.voters(self._branches) if group not in self._commits]
            step = [b"COMMIT", self._word, *tally.encode(), *time_words(yes_votes(self._votes))]
        for group in groups:
            if group not in self._late:  # A group has one step in flight.
                self._awaited.add(group)
                self._steps.send(group, step, partial(self._take, group), author=self._commit.author)

    def _take(self, group: int, answer: Answer) -> None:
        """Note a group's answer to PREPARE or ASK, or to COMMIT once it has voted."""
        result = result_of(answer)
        if group in self._votes:
            if result not in UNFINISHED:
                self._commits[group] = StepAnswer(result, answer.reply)
        elif result in _VOTES if group in self._lost else result not in LOST:
            self._votes[group] = StepAnswer(result, answer.reply)
            if result is not Result.YES:
                self._commit.leave([group])
        else:
            self._lost.add(group)
        if group in self._late:
            self._late.remove(group)
            self._steps.overdue.remove(group)
        self._awaited.discard(group)
        if not self._awaited:
            self._news.notify()

    def _wait(self) -> None:
        """Wait for the answers for as long as some keep coming, and note the other groups as late."""
        missing = 0
        while len(self._awaited) not in (0, missing):
            missing = len(self._awaited)
            wait(self._news, self._node.overload.late_ms)
        self._steps.overdue += sorted(self._awaited)
        self._late |= self._awaited
        self._awaited.clear()

    def _has_ended(self, tally: Tally) -> bool:
        """End the transaction if all groups have done so or the time is up, and return whether it has."""
        if tally.unknown or self._commits.keys() != set(tally.voters(self._branches)):
            return self._node.request_clock_ms() > self._until_ms
        assert len(self._votes) == len(self._branches), "nothing is forgotten while a vote is unknown"
        # A no must be kept while PREPARE may still arrive.
        answered = [group for group in groups_with(self._votes, Result.NO) if group not in self._lost]
        only_leased = [group for group in self._commit.leased if group not in self._branches]
        committed = () if self._commit.keeps_replies else self._commits
        forget = partial(self._steps.forget, [*committed, *answered, *only_leased], self._word)
        if self._commit.has_origins and not self._node.migrations:
            self._node.scheduler.call_later(forget, FORGET_MS)
        else:
            forget()
        return True

    # ---- verdicts ----

    def _verdict(self, writes: Iterable[int], outcome: Replies | LockedError | AbortError) -> list[Verdict]:
        own = self._open.intersection(writes)
        self._open -= own
        return [Verdict(own, outcome)] if own else []

    def _aborted(self, tally: Tally) -> Iterator[Verdict]:
        conflicting = set(tally.left_out)
        for group in tally.refused:
            vote, writes = self._votes[group], self._owners[group].keys
            if group in self._lost:  # Recovery may have committed and forgotten the transaction meanwhile.
                yield from self._verdict(writes, AbortError(error(NO_QUORUM)))
            elif vote.result is Result.NOT_EXECUTED:
                yield from self._verdict(writes, AbortError(vote.reply))
            else:
                conflicting.update(writes)
        if conflicting:
            yield from self._verdict(conflicting, LockedError())

    def _early(self, done: Callable[[int], None], *, reply_ok: bool) -> Iterator[Verdict]:
        """Answer before COMMIT if the replies are known.  All groups must have voted yes."""
        self._commit.decide(yes_votes(self._votes))
        if reply_ok and self._commit.may_answer_early:
            replies: Replies | None = {group: [OK] * len(own.requests) for group, own in self._owners.items()}
        else:
            replies = self._commit.predict()
        if replies is not None:
            # Under contention the next batch waits for COMMIT, which leaves the keys unlocked in between.
            # At an overloaded node, the latch makes it wait only if it has one of the same keys.
            wave_ms = self._node.overload.wave_ms
            if self._latch.is_uncontended or wave_ms:
                done(len(self._open))
            yield from self._verdict(self._open, replies)
            if wave_ms:
                self._node.latches.wait_for_write(COMMIT_WAVE_SHARE * wave_ms)
            elif self._latch.keys and self._commit.may_be_delayed:
                self._node.latches.wait_for_write()

    def _executed(self, done: Callable[[int], None]) -> Iterator[Verdict]:
        """Answer the committed writes whose groups have all executed them."""
        ready, replies = set(self._open), dict[int, list[bytes]]()
        for group, owners in self._owners.items() if ready else ():
            answer = self._commits.get(group)
            if answer is not None and answer.result is Result.REPLIES:
                replies[group] = decode_replies(answer.reply)
                continue
            replies[group] = [b""] * len(owners.requests)
            if answer is not None:
                reply = NOT_FORWARDED if answer.result is Result.NOT_FORWARDED else error(NO_QUORUM)
                yield from self._verdict(ready.intersection(owners.requests), AbortError(reply))
            ready.difference_update(owners.requests if self._commits else owners.keys)
        done(len(ready))
        yield from self._verdict(ready, replies)

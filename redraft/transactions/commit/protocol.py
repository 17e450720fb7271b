"""One attempt at an atomic commit across groups.  Each attempt has its own transaction id.

The outcome is decided in the groups' logs (`redraft.replica.state.group_transactions`).  An attempt makes one
of three sequences of calls:

    vote, commit          the groups lock the keys as they vote
    lock, vote, commit    the writes depend on what is read under the locks
    lock, unlock          only reads; no group votes, so no lock depends on another group

`read` makes the last sequence, and executes the reads at one time in all groups.

If the replies are known after `vote`, the clients are answered then, and `finish` replaces `commit`.  For
writes with separate outcomes, `redraft.transactions.commit.mixed_commit` replaces `vote` and `commit`, and
has rules of its own.

An attempt that waits for locks in a group holds none in a higher one, which prevents deadlock.  It locks
nothing while one of its groups has no leader.  Locks without a vote are leases, which are renewed
periodically and given up as soon as the attempt waits for a leaderless group.

COMMIT is sent only when all groups have voted yes, and ABORT only when some group never will.  If the votes
remain unknown, the groups' leaders finish the transaction (`redraft.transactions.commit.recovery`).

The methods raise ConflictError if nothing was executed, or AbortError with the reply for the clients.  Either
exception ends the attempt.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import filterfalse
from typing import Final, NoReturn

from redraft.accel.words import slots_of_keys
from redraft.base.rare_states import reached
from redraft.base.resp import error
from redraft.commands.errors import (
    KEYS_KEPT_LOCKED,
    NO_LEADER,
    NO_QUORUM,
    SLOT_UNSERVED,
    locked_for_group,
)
from redraft.commands.gates import ONE_TIME
from redraft.commands.transaction import POSITIONED, Position
from redraft.node.requests.latches import Latch
from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Task, current_task, sleep, wait, wait_until
from redraft.replica import direct_reads
from redraft.replica.request import Authorship
from redraft.replica.state.group_transactions import (
    ALL,
    LOCKED,
    SOME,
    WRITES,
    decode_replies,
    encode_branches,
    left_out_by,
    time_of,
    time_words,
)
from redraft.replica.state.prediction import is_worth_predicting
from redraft.replica.state.shared_locks import may_share
from redraft.replica.state.stored_reads import INDEX_REQUEST, ConflictError
from redraft.storage.keyspace.group_votes import TIMED, Branch, TransactionId, locks_of
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX, RENEW_MS
from redraft.transactions.commit.step_results import (
    LOST,
    NOT_FORWARDED,
    UNFINISHED,
    Result,
    StepAnswer,
    decode_steps,
    groups_with,
    other_than,
    positions_in,
    positions_words,
    yes_votes,
)
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import LockedError, ReservedError, Retries

VOTE_APPLIED_MS_MAX: Final = 1.0
"""How long the coordinator waits for its own replicas to apply the votes, in order to predict replies.

A leader sends the coordinator its commit index together with the vote, so the wait is normally short.
"""
_GRANTED: Final = (Result.REPLIES, Result.YES)
"""The results of a successful LOCK or UNLOCK, which either executes reads or doesn't."""

Branches = Mapping[int, Sequence[Branch]]
"""Maps each group to its parts of a transaction, with one branch per client."""
Replies = Mapping[int, Sequence[bytes]]
"""Maps each group to the replies to the requests that it executed."""


def locks_on(keys: Collection[bytes] | None, slot_map: Sequence[int]) -> Branches:
    """Return the branches that lock `keys`, or all keys if that is None."""
    branches: dict[int, list[Branch]] = defaultdict(lambda: [Branch([], [], [], whole_slots=keys is None)])
    if keys is None:
        for slot, group in enumerate(slot_map):
            branches[group][0].slots.append(slot)
    for key, slot in zip(keys or (), slots_of_keys(list(keys or ())), strict=True):
        (branch,) = branches[slot_map[slot]]
        branch.slots.append(slot)
        branch.keys.append(key)
    return dict(branches)


def _replies_in(answers: Mapping[int, StepAnswer]) -> Replies:
    return {group: decode_replies(answer.reply) for group, answer in answers.items()}


class CommitPhase(Enum):
    """How far an attempt has come, as its coordinator sees it."""

    NEW = auto()
    LOCKING = auto()
    LOCKED = auto()
    VOTING = auto()
    DECIDED = auto()
    """All groups have voted yes, so ABORT must never be sent."""
    COMMITTING = auto()
    COMMITTED = auto()
    ABORTED = auto()
    """The attempt has given up its locks without sending COMMIT.  A read-only attempt also ends here."""
    ABANDONED = auto()
    """The attempt has timed out, and the groups' leaders finish the transaction."""


_NEXT_PHASES: Final = {
    CommitPhase.NEW: (CommitPhase.LOCKING, CommitPhase.VOTING),
    CommitPhase.LOCKING: (CommitPhase.LOCKED, CommitPhase.ABORTED),
    CommitPhase.LOCKED: (CommitPhase.VOTING, CommitPhase.ABORTED),
    CommitPhase.VOTING: (CommitPhase.DECIDED, CommitPhase.ABORTED, CommitPhase.ABANDONED),
    CommitPhase.DECIDED: (CommitPhase.COMMITTING,),
    CommitPhase.COMMITTING: (CommitPhase.COMMITTED, CommitPhase.ABANDONED),
}


class Commit:
    """One attempt at an atomic commit across groups.  Its methods block, so it must be used in a task."""

    def __init__(self, steps: Steps, retries: Retries, latch: Latch | None = None) -> None:
        self.steps = steps
        self._node = node = steps.node
        self.latch = latch or Latch(node.latches, node.scheduler)
        self.retries = retries
        self.id = TransactionId(node.node_id, node.incarnation, next(steps.numbers))
        self._word = self.id.encode()
        self._branches: Branches = {}
        self.leased: list[int] = []
        """The groups that may have executed LOCK."""
        self._claimed: set[int] = set()
        """The groups in whose lock queues this attempt may still have a place."""
        self._keeper: Task | None = None
        """The task that renews the lock leases, or None if there are none or it has given them up."""
        self._phase = CommitPhase.NEW
        self.goes_first = False
        """Whether PREPARE is sent at an open barrier (`redraft.node.requests.barriers`)."""
        self.until_ms = math.inf
        """The time on the request clock at which the attempt stops waiting for locks."""
        self.has_rivals = False
        """Whether the attempt has had to wait for the locks of others."""
        self.must_end_first = False
        """Whether the clients may be answered only after COMMIT."""
        self.has_origins = False
        """Whether FORGET waits briefly, so that a node whose answer is lost can still read the replies."""
        self.keeps_replies = False
        """Whether FORGET is left to recovery, because another node may still want the replies."""
        self.author: Authorship = 0
        """Whose changes COMMIT makes, for CLIENT TRACKING."""
        self.positions: dict[int, Position] | None = None
        """If this is set, it gets the position of each group's vote."""

    def _enter(self, phase: CommitPhase) -> None:
        assert phase in _NEXT_PHASES.get(self._phase, ()), f"{phase} can't follow {self._phase}"
        self._phase = phase

    @property
    def is_locked(self) -> bool:
        """Whether the attempt has taken its locks, and has neither voted nor ended since."""
        return self._phase is CommitPhase.LOCKED

    @property
    def _is_voting(self) -> bool:
        return self._phase is CommitPhase.VOTING

    # ---- locks without a vote ----

    def lock(self, branches: Branches) -> Replies:
        """Lock the keys of read-only branches, waiting if necessary, and return the branches' replies."""
        return _replies_in(self._lock(branches))

    def read(self, branches: Branches) -> Replies:
        """Execute read-only branches under locks, as of the time at which the last group has locked."""
        if self._node.semantics < ONE_TIME:
            replies = self.lock(branches)
            self.unlock()
            return replies
        steps = self._reading_steps(b"UNLOCK", yes_votes(self._lock(branches, TIMED)))
        return _replies_in(self._unlock(steps))

    def lock_at_one_time(self, branches: Branches, *, only_expires: bool) -> Replies:
        """Do as `read`, but keep the locks.

        With `only_expires`, the branches just remove expired keys, and are skipped if there are none.
        """
        if self._node.semantics < ONE_TIME:
            return self.lock(branches)
        grants = yes_votes(self._lock(branches, TIMED))
        if only_expires and not left_out_by(grants):
            return {}
        answers = decode_steps(self.steps.send_all(self._reading_steps(b"RENEW", grants)).result())
        if refused := other_than(answers, Result.REPLIES):
            self.release()
            self._raise(refused)
        return _replies_in(answers)

    def _reading_steps(self, name: bytes, grants: list[bytes]) -> dict[int, list[bytes]]:
        step = [name, self._word, *time_words(grants)]
        return {group: [*step, encode_branches(own)] for group, own in self._branches.items()}

    def _lock(self, branches: Branches, *options: bytes) -> dict[int, StepAnswer]:
        self._begin(branches, in_order=True)
        self._enter(CommitPhase.LOCKING)
        self._latch_keys(branches)
        self._keeper = self._node.scheduler.spawn(self._keep_leases, current_task())
        answers = self._lease(
            {group: [b"LOCK", self._word, *options, encode_branches(own)] for group, own in branches.items()}
        )
        if refused := other_than(answers, *_GRANTED):
            self.release()
            self._raise(refused)
        assert len(self.leased) == len(answers) == len(branches), "every group holds its lease"
        self._enter(CommitPhase.LOCKED)
        return answers

    def take_turn(self, branches: Branches) -> None:
        """Wait in the lowest group's lock queue.  Rivals that do so too don't meet in the other groups."""
        self._branches, group, waits = branches, min(branches), self.steps.lock_waits
        self.steps.active.add(self.id)
        queued = waits.queued[group]
        self._wait_in_queue(group, math.inf)
        self.has_rivals = waits.queued[group] > queued

    def give_up_turn(self) -> None:
        self.leave(self._claimed)
        self.steps.active.discard(self.id)

    def _lease(self, steps: dict[int, list[bytes]]) -> dict[int, StepAnswer]:
        """Ask all groups at once.  Wait at the lowest that refuses, and unlock the higher ones meanwhile."""
        answers: dict[int, StepAnswer] = {}
        pending, until_ms = sorted(steps), math.inf
        while pending:
            held = list(answers.keys() - pending)
            self.leased = held + pending
            sent = self.steps.send_all({group: steps[group] for group in pending}, self.retries.has_priority)
            answers |= (given := self._await(sent))
            self.leased = held + sorted(set(pending).difference(groups_with(given, Result.REFUSED)))
            if not (refused := other_than(answers, *_GRANTED)):
                break
            del pending[: pending.index(min(refused))]
            self.has_rivals = True
            if other_than(refused, Result.REFUSED):
                break
            if len(pending) < len(steps):
                until_ms = min(until_ms, self._node.request_clock_ms() + LOCK_WAIT_MS_MAX)
            higher = [group for group in pending if group in self.leased]
            unlocked = self.steps.send_all(dict.fromkeys(higher, (b"UNLOCK", self._word)))
            # An UNLOCK without an answer could end the next lease.
            if not self._wait_in_queue(pending[0], until_ms) or other_than(self._await(unlocked), Result.YES):
                break
        self._claimed.difference_update(groups_with(answers, *_GRANTED))
        return answers

    def _await(self, sent: Round) -> dict[int, StepAnswer]:
        """Wait for answers.  Give up on a group without a leader, and after `until_ms` on a late one."""
        node = self._node
        due_ms = max(self.until_ms, node.request_clock_ms() + node.overload.late_ms)
        while missing := sent.value.keys() - (answers := sent.answers_within(0)).keys():
            is_late = bool(answers) and node.request_clock_ms() > due_ms
            if lost := sorted(missing if is_late else filterfalse(node.has_leader, missing)):
                for group in lost:
                    node.scheduler.spawn(self.steps.await_overdue, sent, group)
                return decode_steps(answers) | dict.fromkeys(lost, StepAnswer(Result.UNKNOWN, b""))
        return decode_steps(answers)

    def unlock(self) -> None:
        """End a read-only attempt.  Raises ConflictError unless all its locks were held throughout."""
        self._unlock(dict.fromkeys(self.leased, (b"UNLOCK", self._word)))

    def _unlock(self, steps: Mapping[int, Sequence[bytes]]) -> dict[int, StepAnswer]:
        assert self._phase is CommitPhase.LOCKED
        answers = decode_steps(self.steps.send_all(steps).result())
        refused = other_than(answers, *_GRANTED)
        self.leased = list(refused)
        self.release()
        if refused:
            self._raise(refused)
        return answers

    def release(self) -> None:
        """Abort an attempt that has not asked for votes.  Do nothing if the attempt has already ended."""
        if self.id in self.steps.active:
            assert self._phase in (CommitPhase.LOCKING, CommitPhase.LOCKED)
            self._end_aborted(())
            # A group whose leader ended the lease has recorded a no vote, which must be forgotten.
            self.steps.forget(self.leased, self._word)

    def _keep_leases(self, owner: Task) -> None:
        """Renew the leases, and give them up if their owner waits for a group without a leader."""

        def is_stalled() -> bool:
            asked = owner.event.value if isinstance(owner.event, Round) else ()
            return self._phase is CommitPhase.LOCKED and not all(map(self._node.has_leader, asked))

        while not wait_until(is_stalled, RENEW_MS):
            self.steps.send_all(dict.fromkeys(self.leased, (b"RENEW", self._word)))
        self._keeper = None
        self._abort(self.leased)

    # ---- votes ----

    def vote(
        self,
        branches: Branches,
        *,
        in_order: bool = False,
        frees_reads: bool = False,
        latest_ms: Mapping[int, int] | None = None,
    ) -> set[int]:
        """Obtain a yes vote from every group, and return the positions of the branches that were left out.

        Locked keys are waited for only with `in_order`.  After `lock`, `frees_reads` unlocks the keys that
        the branches don't name, and the branches must then name only keys that are already locked.  A group
        refuses if its clock has passed its time in `latest_ms`.  Only write sets have that argument, and they
        need no common time, because their commands have already run.
        """
        leased = self.leased
        if not leased:
            self._begin(branches, in_order=in_order)
        branches = {group: branches.get(group, ()) for group in (*leased, *branches)}
        leased_mode = WRITES if frees_reads else LOCKED
        steps = self._begin_vote(branches, ALL if in_order or leased else SOME, leased_mode, latest_ms)
        votes = self._ask_in_order(steps) if in_order else self._ask(steps)
        if self._keeper is not None:
            self._keeper.cancel()
        if other_than(votes, Result.YES):
            self._settle(votes)
        if self.positions is not None:
            self.positions |= positions_in(votes)
        assert len(votes) == len(branches), "every group must have voted"
        assert not other_than(votes, Result.YES), "a lost vote is not a yes"
        self.decide(yes_votes(votes))
        return set(map(int, self._left_out))

    def begin_mixed_vote(self, branches: Branches) -> dict[int, list[bytes]]:
        """Return each group's PREPARE for a `MixedCommit`, which then ends the attempt."""
        self.steps.active.add(self.id)
        steps = self._begin_vote(branches, SOME, LOCKED, None)
        if self._keeper is not None:
            self._keeper.cancel()
        self.leave(self._claimed.union(self.leased).difference(branches))
        return steps

    def leave(self, groups: Iterable[int]) -> None:
        """Give up any leases and places in the lock queues of groups that will never vote yes."""
        for group in sorted(groups):
            if group in self.leased or group in self._claimed:
                self.steps.send(group, [b"UNLOCK" if group in self.leased else b"UNCLAIM", self._word])

    def _begin_vote(
        self, branches: Branches, mode: bytes, leased_mode: bytes, latest_ms: Mapping[int, int] | None
    ) -> dict[int, list[bytes]]:
        leased = self.leased
        # The leases were given up with ABORT, which could arrive after a yes vote and undo it.
        if self.leased and self._keeper is None:
            reached("a coordinator has given up its lock leases")
            self.release()
            raise LockedError(error(NO_LEADER))
        self._enter(CommitPhase.VOTING)
        if not self.latch.keys:
            self._latch_keys(branches)
        self.latch.delays_peers, self._branches = self.goes_first, branches
        groups = b",".join([b"%d" % group for group in branches])
        if latest_ms is None and self._node.semantics >= ONE_TIME:
            groups = TIMED + groups
        if self.positions is not None:
            groups = POSITIONED + groups
        return {
            group: [
                b"PREPARE",
                self._word,
                leased_mode if group in leased else mode,
                groups,
                *([b"%d" % latest_ms[group]] if latest_ms and group in latest_ms else ()),
                encode_branches(own),
            ]
            for group, own in branches.items()
        }

    def decide(self, votes: list[bytes]) -> None:
        """Note that all groups have voted yes, with these replies."""
        self._enter(CommitPhase.DECIDED)
        self._votes, self._left_out = votes, left_out_by(votes)
        self.latch.is_uncontended = self.may_answer_early and not (
            self.goes_first
            or self._node.change_feed.is_recording
            or self.steps.lock_waits.are_contended(self._branches)
        )

    def _settle(self, votes: dict[int, StepAnswer]) -> None:
        """Ask groups for votes whose replies were lost.  Abort and raise unless all votes turn out yes."""
        was_lost = False
        while True:
            refused = other_than(votes, Result.YES)
            lost = groups_with(refused, *LOST)
            cannot_commit = len(lost) < len(refused) or len(votes) < len(self._branches)
            if cannot_commit:
                self._end_aborted(votes.keys() - refused.keys() | set(lost))
                if groups_with(refused, Result.NO) and not (lost or was_lost):  # No PREPARE is in flight.
                    self.steps.forget(self._branches, self._word)
                self._raise(other_than(refused, *LOST) or refused)
            if not lost:
                reached("a lost vote turns out to be yes")
                return
            self._wait_for_groups(pauses=was_lost)
            was_lost = True
            answers = self.steps.ask_all(lost, b"ASK", self._word)
            votes |= {group: answer for group, answer in answers.items() if answer.result is Result.YES}
            # REFUSED means that the group no longer exists, so it holds no yes vote.
            if groups_with(answers, Result.NO, Result.REFUSED):
                reached("a lost vote turns out to be no")
                self._end_aborted(votes)
                # The outcome is unknown: recovery may have committed and forgotten the transaction meanwhile.
                raise AbortError(error(NO_QUORUM))

    # ---- after the votes ----

    @property
    def may_answer_early(self) -> bool:
        """Whether clients may be answered before COMMIT.

        They may not if cache invalidations, or the notice that gives a woken client priority, must precede
        the replies.
        """
        slots = (slot for own in self._branches.values() for slot in locks_of(own)[0])
        is_listening = self.must_end_first or self._node.change_feed.is_listening
        return not (is_listening or self._node.reservations.has_waiters(slots))

    def predict(self) -> Replies | None:
        """Return the replies that COMMIT will give, or None if they are uncertain or can't be sent yet."""
        assert self._phase is CommitPhase.DECIDED
        node, voted, replies = self._node, self.steps.lock_waits.voted, {}
        may_predict = (
            self._branches.keys() <= node.replicas.keys()
            and self.may_answer_early
            and all(map(is_worth_predicting, self._branches.values()))
        )
        if not may_predict:
            return None
        until_ms, left_out = node.now_ms() + VOTE_APPLIED_MS_MAX, set(map(int, self._left_out))
        time_ms = time_of(self._votes)
        for group in self._branches:
            while not (
                (replica := node.replicas.get(group)) and (vote := replica.transactions.votes.get(self.id))
            ):
                if node.now_ms() >= until_ms:
                    return None
                node.timers.start(voted.notify, until_ms)
                wait(voted)
            if (own := direct_reads.predicted_replies(replica, vote, left_out, time_ms)) is None:
                return None
            replies[group] = own
        # A listener or a blocked client may have appeared during the wait.
        return replies if self.may_answer_early else None

    @property
    def may_be_delayed(self) -> bool:
        """Whether COMMIT may be held back briefly to share a log entry with the node's next write."""
        return self.latch.is_unwanted and self._node.now_ms() >= self._node.latches.paused_until_ms

    def finish(self, *, delays: bool = True) -> None:
        """Commit a transaction whose clients have already been answered."""
        assert self._phase is CommitPhase.DECIDED
        if delays and self.latch.keys and self.may_be_delayed:
            self._node.latches.wait_for_write()
        with suppress(AbortError):  # The groups' leaders will finish the transaction.
            self.commit()

    def commit(self) -> Replies:
        """Send COMMIT, wait until all groups have executed it, and return the replies."""
        self._enter(CommitPhase.COMMITTING)
        assert self.id in self.steps.active, "recovery must leave a running attempt alone"
        time, positions = time_words(self._votes), positions_words(self.positions)
        step = (b"COMMIT", self._word, *self._left_out, *time, *positions)
        sent = self.steps.send_all(dict.fromkeys(self._branches, step), author=self.author)
        self.latch.end()
        answers = decode_steps(sent.result())
        self.latch.release()
        while pending := groups_with(answers, *UNFINISHED):
            reached("a coordinator repeats COMMIT")
            self._wait_for_groups(pauses=True)
            answers |= self.steps.ask_all(pending, *step)
        assert answers.keys() == self._branches.keys(), "a yes is kept until all groups have committed"
        self._enter(CommitPhase.COMMITTED)
        self.steps.forget(self._branches, self._word)
        self.steps.active.remove(self.id)
        if other_than(answers, Result.REPLIES):
            raise AbortError(
                NOT_FORWARDED if groups_with(answers, Result.NOT_FORWARDED) else error(NO_QUORUM)
            )
        return _replies_in(answers)

    def _wait_for_groups(self, *, pauses: bool) -> None:
        """Optionally pause before resending a step.  After the request timeout, raise AbortError instead.

        The groups' leaders then finish the transaction.
        """
        if self.retries.waited_ms > self._node.config.capped_request_timeout_ms:
            reached("a coordinator abandons a transaction")
            self._enter(CommitPhase.ABANDONED)
            self.steps.active.remove(self.id)
            raise AbortError(error(NO_QUORUM))
        if pauses:
            sleep()

    # ---- shared by locks and votes ----

    def _begin(self, branches: Branches, *, in_order: bool) -> None:
        """Wait, holding no locks, until no leaderless group stands in the attempt's way."""
        if 0 in branches:
            raise AbortError(error(SLOT_UNSERVED))
        node, self._branches = self._node, branches
        slot_map = node.group_of_slot
        while obstacle := self._obstacle(in_order=in_order):
            if self.retries.is_late or node.request_clock_ms() >= self.until_ms:
                raise LockedError(obstacle)
            self.latch.release()
            sleep()
            if node.group_of_slot is not slot_map:
                raise LockedError(obstacle)
        if len(branches) > 1 and any(own[0].whole_slots for own in branches.values()):
            # Check every quorum with a read before locking all keys, because a leader doesn't notice
            # immediately that it has lost its quorum.
            answers = send_all(node.submit, dict.fromkeys(branches, INDEX_REQUEST)).result()
            if failed := other_than(decode_steps(answers), Result.REPLIES):
                self._raise(failed)
        assert not self.leased, "an attempt holds nothing while it waits for leaders"
        self.steps.active.add(self.id)

    def _latch_keys(self, branches: Branches) -> None:
        """Latch the keys, so that this node's other requests wait locally instead of being refused."""
        keys = [key for own in branches.values() for branch in own for key in branch.keys]
        self.latch.take(keys)

    def _obstacle(self, *, in_order: bool) -> bytes | None:
        if leaderless := [group for group in self._branches if not self._node.has_leader(group)]:
            if refusal := max(map(self._node.refusal_of, self._branches)):
                raise AbortError(refusal)
            return self._node.unserved_reply(leaderless[0])
        if not in_order:
            return None
        for group, own in self._branches.items():
            if stalled_by := self.steps.lock_waits.stalled_by(group, *locks_of(own)):
                return error(locked_for_group(stalled_by))
        return None

    def _ask(self, steps: dict[int, list[bytes]]) -> dict[int, StepAnswer]:
        answers = self.steps.send_all(steps, self.retries.has_priority, self.goes_first)
        steps.clear()  # They may be large, and the requests have their own copies.
        return decode_steps(answers.result())

    def _ask_in_order(self, steps: dict[int, list[bytes]]) -> dict[int, StepAnswer]:
        """Ask for the votes in order of group id, waiting for locks, and stop at the first refusal."""
        answers: dict[int, StepAnswer] = {}
        until_ms = math.inf
        for group in sorted(steps):
            answers |= self._ask({group: steps[group]})
            while answers[group].result is Result.REFUSED and self._wait_in_queue(group, until_ms):
                answers |= self._ask({group: steps[group]})
            if answers[group].result is not Result.YES:
                break
            self._claimed.discard(group)
            if len(answers) == 1:
                until_ms = min(until_ms, self._node.request_clock_ms() + LOCK_WAIT_MS_MAX)
        return answers

    def _wait_in_queue(self, group: int, until_ms: float) -> bool:
        """Wait in a group's lock queue.  Return True to try locking again, or False to give up."""
        waits, branches = self.steps.lock_waits, self._branches[group]
        (slots, keys), moved_ms = locks_of(branches), self._node.request_clock_ms()
        last_place = math.inf
        while (
            self._node.request_clock_ms() < min(until_ms, self.until_ms)
            and not self.retries.is_late
            and waits.owns(group, slots)
            and (self._is_voting or all(map(self._node.has_leader, self._branches)))
            and not waits.stalled_by(group, slots, keys)
        ):
            # Only the first wait counts on a shared lock, because a later wait may mean that sharing was
            # refused.
            shares = self._is_voting and group not in self._claimed and all(map(may_share, branches))
            self._claimed.add(group)
            grants = waits.grants[group]
            is_next = waits.wait_in_queue(group, self.id, slots, keys, shares=shares)
            place = waits.place_of(group, self.id)
            if waits.grants[group] != grants and (place is None or place < last_place):
                moved_ms, last_place = self._node.request_clock_ms(), math.inf if place is None else place
                if not (self._is_half_over or self.steps.expects_lasting_locks):
                    # The queue is long rather than stuck, and starting again would cost the place in it.
                    until_ms = max(until_ms, moved_ms + LOCK_WAIT_MS_MAX)
                    self.until_ms = max(self.until_ms, moved_ms + self.steps.lock_patience_ms())
            if is_next:
                return True
            # A batch's place bars all its keys, so it must break up while others still have time left.
            is_stuck = self._is_half_over and self._node.request_clock_ms() >= moved_ms + RENEW_MS
            if is_stuck and not self.steps.expects_lasting_locks:
                self.steps.note_lasting_lock()
                return False
        if self.retries.is_late:
            self.steps.note_lasting_lock()
        return False

    @property
    def _is_half_over(self) -> bool:
        return 2 * self.retries.waited_ms >= self._node.config.capped_leader_wait_ms

    def _abort(self, groups: Iterable[int]) -> None:
        assert self._phase in (CommitPhase.LOCKING, CommitPhase.LOCKED, CommitPhase.ABORTED)
        for group in sorted(groups):
            self.steps.send(group, [b"ABORT", self._word])

    def _end_aborted(self, groups: Iterable[int]) -> None:
        self._enter(CommitPhase.ABORTED)
        if self._keeper is not None:
            self._keeper.cancel()
        self._abort(self._claimed.union(self.leased, groups))
        self.steps.active.remove(self.id)
        self.latch.release()

    def _raise(self, refused: Mapping[int, StepAnswer]) -> NoReturn:
        """Raise the exception that matches the groups' refusals.  Errors take precedence over conflicts."""
        for group, answer in sorted(refused.items()):
            if answer.result is Result.UNKNOWN:
                raise LockedError(self._node.unserved_reply(group))
            if answer.result in (Result.NOT_EXECUTED, Result.NOT_FORWARDED):
                raise AbortError(answer.reply)
        if groups_with(refused, Result.CONFLICT):
            raise ConflictError
        if groups_with(refused, Result.RESERVED):
            raise ReservedError
        group = min(refused)
        locks = locks_of(self._branches[group])
        raise LockedError(self.steps.lock_waits.cause(group, *locks, KEYS_KEPT_LOCKED))

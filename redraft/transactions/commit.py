"""One try at an atomic commit over several groups, under an id of its own.

The groups' logs decide (`redraft.replica.state.group_transactions`).  A try takes one of three ways:

    vote, commit          the groups lock the keys as they vote
    lock, vote, commit    the writes depend on what is read under the locks
    lock, unlock          only reads; no group votes, so no lock depends on another group

A try that waits for locked keys goes through the groups in the order of their ids, so no two can wait for
each other.  It locks nothing while one of its groups has no leader.  Locks without a vote are leases: they
are renewed, and given up as soon as the try waits for a group without a leader.

Always true: COMMIT is sent only when all groups have voted yes, and ABORT only when one never will.  If that
stays unknown, the groups' leaders take over (`redraft.transactions.recovery`).

The methods raise ConflictError if nothing was executed, and AbortError with the reply for the clients.  In
both cases the try has ended.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NoReturn

from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED, NO_LEADER, NO_QUORUM, SLOT_UNSERVED, locked_for_group
from redraft.commands.reply import REFUSED
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.requests.latches import Latch
from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Event, current_task, sleep
from redraft.replica.state.group_transactions import (
    ALL,
    CHANGED,
    LOCKED,
    NO,
    RESERVED,
    SOME,
    UNMET,
    WRITES,
    YES,
    decode_replies,
    encode_branches,
    is_yes,
    left_out_by,
)
from redraft.replica.state.stored_reads import INDEX_REQUEST, ConflictError
from redraft.storage.keyspace.group_votes import Branch, locks_of
from redraft.transactions.lock_waits import PATIENT_MS, RENEW_MS
from redraft.transactions.retries import LockedError, ReservedError, Retries
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.steps import NOT_FORWARDED

if TYPE_CHECKING:
    from redraft.transactions.coordinator import Coordinator

NOT_UPGRADED: Final = b"-ERR unknown subcommand"
"""From a group whose leader has not heard yet that all nodes know transactions over several groups."""
_LOST: Final = (b"-TIMEOUT", NOT_FORWARDED)
"""Instead of a reply: the group may have executed the step."""

Branches = Mapping[int, Sequence[Branch]]
"""By group, a branch for each client."""
Replies = Mapping[int, Sequence[bytes]]
"""By group, the reply to each request that it has executed."""


class Commit:
    """Runs in a task."""

    __slots__ = (
        "_answers",
        "_branches",
        "_claimed",
        "_commit",
        "_coordinator",
        "_has_waited",
        "_id",
        "_is_voting",
        "_latched",
        "_leased",
        "_node",
        "_renew_ms",
        "_retries",
        "_steps",
        "_task",
        "_word",
        "locked",
        "until_ms",
    )  # fmt: skip
    _answers: Round
    _commit: tuple[bytes, ...]

    def __init__(self, coordinator: Coordinator, retries: Retries, latch: Latch | None = None) -> None:
        self._coordinator = coordinator
        self._node = coordinator.node
        self._steps = coordinator.steps
        self._task = current_task()
        self._latched = latch or Latch()
        self._retries = retries
        self._id = self._steps.new_id()
        self._word = self._id.encode()
        self._branches: Branches = {}
        self._leased: list[int] = []
        """The groups that have executed LOCK."""
        self._claimed: set[int] = set()
        """Those in whose queues it has waited."""
        self._renew_ms = math.inf
        """Infinite unless it has leases that it wants to keep."""
        self._is_voting = self._has_waited = False
        self.until_ms = math.inf
        """When it stops waiting for keys at the latest, on the request clock."""
        self.locked: set[int] = set()
        """The groups that have given it their locks in order."""

    # ---- locks without a vote ----

    def lock(self, branches: Branches) -> Replies:
        """Wait for the locks of branches that only read; return their replies."""
        self._begin(branches, in_order=True)
        self._latch(branches)
        self._renew_ms = self._node.now_ms() + RENEW_MS
        replies = self._ask_in_order(
            {group: [b"LOCK", self._word, encode_branches(own)] for group, own in branches.items()}
        )
        refused = {group: reply for group, reply in replies.items() if not reply.startswith(b"$")}
        if refused:
            self._leased += [group for group, reply in refused.items() if reply.startswith((NO, *_LOST))]
            self.release()
            self._raise(refused)
        return {group: decode_replies(reply) for group, reply in replies.items()}

    def unlock(self) -> None:
        """End a try that has only read; raises ConflictError unless all its locks have held."""
        if self._node.semantics < RELEASE_0_3:  # only a vote can say so
            self.vote({})
            self.commit()
            return
        replies = self._steps.ask_all(self._leased, b"UNLOCK", self._word)
        self._leased = [group for group, reply in replies.items() if reply != YES]
        refused = {group: replies[group] for group in self._leased}
        self.release()
        if refused:
            self._raise(refused)

    def release(self) -> None:
        """End a try that has asked for no vote; it may have ended already."""
        if self._coordinator.active.pop(self._id, None) is not None:
            assert not self._is_voting
            self._abort(self._claimed.union(self._leased))
            self._steps.forget(self._word, self._leased)  # a leader that has ended a lock keeps a no
            self._node.latches.release(self._latched)

    def tick(self, now_ms: float) -> None:
        """Renew the leases, or give them up."""
        if not self._leased or self._renew_ms == math.inf:
            return
        asked = self._task.event.value if isinstance(self._task.event, Round) else ()
        if not (self._is_voting or all(map(self._node.has_leader, asked))):
            self._renew_ms = math.inf
            self._abort(self._leased)
        elif now_ms >= self._renew_ms:
            self._renew_ms = now_ms + RENEW_MS
            for group in self._leased:
                self._steps.send(group, [b"RENEW", self._word])

    # ---- votes ----

    def vote(self, branches: Branches, *, in_order: bool = False, frees_reads: bool = False) -> set[int]:
        """Get a yes of all groups, and send COMMIT; return the positions of the branches that are left out.

        Without `in_order` no key is waited for.  After `lock`, `frees_reads` unlocks the keys that the
        branches don't name; they must not name one that is not locked yet.
        """
        leased, mode = self._leased, ALL if in_order or self._leased else SOME
        if not leased:
            self._begin(branches, in_order=in_order)
        elif self._renew_ms == math.inf:  # the ABORT of `tick` may arrive after a yes, and would undo it
            self.release()
            raise LockedError(error(NO_LEADER))
        if self._has_waited and len(branches) > 1:
            for own in self._branches.values():
                self._coordinator.lock_waits.note_busy(locks_of(own)[1])
        self._is_voting = True
        if not self._latched.keys:
            self._latch(branches)
        self._branches = branches = {group: branches.get(group, ()) for group in (*leased, *branches)}
        leased_mode = WRITES if frees_reads and self._node.semantics >= RELEASE_0_3 else LOCKED
        groups = b",".join([b"%d" % group for group in branches])
        steps = {
            group: [
                b"PREPARE",
                self._word,
                leased_mode if group in leased else mode,
                groups,
                encode_branches(own),
            ]
            for group, own in branches.items()
        }
        votes = self._ask_in_order(steps) if in_order else self._ask(steps)
        self._renew_ms = math.inf
        if not all(map(is_yes, votes.values())):
            self._settle(votes)
        left_out = left_out_by(votes.values())
        self._commit = (b"COMMIT", self._word, *left_out)
        self._answers = self._steps.send_all(dict.fromkeys(branches, self._commit))
        self._node.latches.end(self._latched)
        return set(map(int, left_out))

    def _settle(self, votes: dict[int, bytes]) -> None:
        """Ask for lost votes; abort unless all are yes then."""
        was_lost = False
        while True:
            refused = {group: vote for group, vote in votes.items() if not is_yes(vote)}
            lost = [group for group, vote in refused.items() if vote.startswith(_LOST)]
            if len(lost) < len(refused) or len(votes) < len(self._branches):
                self._end_aborted(votes.keys() - refused.keys() | set(lost))
                if NO in refused.values() and not (lost or was_lost):  # no PREPARE is under way
                    self._steps.forget(self._word, self._branches)
                self._raise({group: refused[group] for group in refused.keys() - lost} or refused)
            if not lost:
                return
            self._wait_for_groups(pauses=was_lost)
            was_lost = True
            answers = self._ask_for_votes(lost)
            votes |= {group: answer for group, answer in answers.items() if is_yes(answer)}
            if not {NO, REFUSED}.isdisjoint(answers.values()):  # REFUSED: it is gone, so it keeps no yes
                self._end_aborted(votes)
                raise AbortError(error(NO_QUORUM))  # others may have committed and forgotten it meanwhile

    def _ask_for_votes(self, groups: list[int]) -> dict[int, bytes]:
        return self._steps.ask_all(groups, b"ASK", self._word)

    def commit(self) -> Replies:
        """Wait until all groups have executed COMMIT; return the replies."""
        replies = self._answers.result()
        self._node.latches.release(self._latched)
        while lost := [
            group for group, each in replies.items() if each[:1] == b"-" and each != NOT_FORWARDED
        ]:
            self._wait_for_groups(pauses=True)
            replies |= self._steps.ask_all(lost, *self._commit)
        self._steps.forget(self._word, self._branches)
        del self._coordinator.active[self._id]
        if not all([reply.startswith(b"$") for reply in replies.values()]):  # noqa: C419 - faster
            raise AbortError(NOT_FORWARDED if NOT_FORWARDED in replies.values() else error(NO_QUORUM))
        return {group: decode_replies(reply) for group, reply in replies.items()}

    def finish(self) -> None:
        """Do what `commit` does, when the clients have their replies: COMMIT can't fail any more."""
        with suppress(AbortError):  # the groups' leaders take over
            self.commit()

    def _wait_for_groups(self, *, pauses: bool) -> None:
        """Before a step is repeated: after the request's time the groups' leaders take over."""
        if self._retries.waited_ms > self._node.config.request_timeout_ms:
            del self._coordinator.active[self._id]
            raise AbortError(error(NO_QUORUM))
        if pauses:
            sleep()

    # ---- what both have in common ----

    def _begin(self, branches: Branches, *, in_order: bool) -> None:
        """Wait, without any lock, until the try can succeed."""
        if 0 in branches:
            raise AbortError(error(SLOT_UNSERVED))
        node, self._branches = self._node, branches
        slot_map = node.group_of_slot
        while obstacle := self._obstacle(in_order=in_order):
            if self._retries.is_late or node.request_clock_ms() >= self.until_ms:
                raise LockedError(obstacle)
            node.latches.release(self._latched)
            sleep()
            if node.group_of_slot is not slot_map:
                raise LockedError(obstacle)
        if len(branches) > 1 and any(own[0].whole_slots for own in branches.values()):
            # All keys are at stake, and a leader does not know at once that it has lost its quorum.
            replies = send_all(node.submit, dict.fromkeys(branches, INDEX_REQUEST)).result()
            if failed := {group: each for group, each in replies.items() if each[:1] != b"$"}:
                self._raise(failed)
        self._coordinator.active[self._id] = self

    def _latch(self, branches: Branches) -> None:
        """Let this node's other requests wait for the keys, rather than be refused."""
        keys = [key for own in branches.values() for branch in own for key in branch.keys]
        self._node.latches.take(self._latched, keys)

    def _obstacle(self, *, in_order: bool) -> bytes | None:
        if not all(map(self._node.has_leader, self._branches)):
            if refusal := max(map(self._node.refusal_of, self._branches)):
                raise AbortError(refusal)
            return error(NO_LEADER)
        for group, own in self._branches.items() if in_order else ():
            if stalled_by := self._coordinator.lock_waits.stalled_by(group, *locks_of(own)):
                return error(locked_for_group(stalled_by))
        return None

    def _ask(self, steps: Mapping[int, Sequence[bytes]]) -> dict[int, bytes]:
        answers = self._steps.send_all(steps, self._retries.has_priority)
        return answers.result()

    def _ask_in_order(self, steps: Mapping[int, Sequence[bytes]]) -> dict[int, bytes]:
        """Ask one group after the other, waiting for locked keys; stop at the first that locks nothing."""
        replies: dict[int, bytes] = {}
        until_ms = self.until_ms
        for group in sorted(steps):
            replies |= self._ask({group: steps[group]})
            while replies[group].startswith((REFUSED, NOT_UPGRADED)) and self._wait_for_turn(group, until_ms):
                replies |= self._ask({group: steps[group]})
            if not replies[group].startswith((b"$", b"+YES")):
                break
            self._claimed.discard(group)
            self.locked.add(group)
            if not self._is_voting:
                self._leased.append(group)
            if len(replies) == 1:
                until_ms = min(until_ms, self._node.request_clock_ms() + PATIENT_MS)
        return replies

    def _wait_for_turn(self, group: int, until_ms: float) -> bool:
        """Wait in a group's queue for locked keys; return False to give up."""
        waits, branches = self._coordinator.lock_waits, self._branches[group]
        slots, keys = locks_of(branches)
        while (
            self._node.request_clock_ms() < until_ms
            and not self._retries.is_late
            and waits.owns(group, slots)
            and not waits.stalled_by(group, slots, keys)
        ):
            shares = self._is_voting and group not in self._claimed  # else it may have tried that in its turn
            self._claimed.add(group)
            self._has_waited = True
            turn: Event[bool] = Event()
            waits.wait(group, branches, self._id, turn.set, shares=shares, writes=self._is_voting)
            if turn.result():
                return True
        return False

    def _abort(self, groups: Iterable[int]) -> None:
        for group in sorted(groups):
            self._steps.send(group, [b"ABORT", self._word])

    def _end_aborted(self, groups: Iterable[int]) -> None:
        self._abort(self._claimed.union(self._leased, groups))
        del self._coordinator.active[self._id]
        self._node.latches.release(self._latched)

    def _raise(self, refused: Mapping[int, bytes]) -> NoReturn:
        """Raise what follows from replies by which nothing was executed; a lasting cause counts first."""
        replies = [refused[group] for group in sorted(refused)]
        for reply in replies:
            if reply.startswith(b"-TIMEOUT"):
                raise LockedError(error(NO_LEADER))
            if reply.startswith(b"-") and not reply.startswith(NOT_UPGRADED):
                raise AbortError(reply)
        if CHANGED in replies or UNMET in replies:
            raise ConflictError
        if RESERVED in replies:
            raise ReservedError
        group = min(refused)
        locks = locks_of(self._branches[group])
        raise LockedError(self._coordinator.lock_waits.cause(group, *locks, KEYS_KEPT_LOCKED))

"""Sends the steps of the commit protocol to the groups, and notes which groups don't answer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain, count, filterfalse
from typing import Final

from redraft.base.resp import encode_request
from redraft.node.node_api import NodeApi
from redraft.node.runtime.overload import STARVED_SLOWDOWN
from redraft.node.runtime.questions import Answer, Question, Round, Status
from redraft.node.runtime.scheduler import sleep
from redraft.replica.proposals import FENCED
from redraft.replica.request import Authorship
from redraft.replica.state.group_transactions import (
    NAME,
)
from redraft.storage.keyspace.group_votes import TransactionId
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX, LockWaits
from redraft.transactions.commit.step_results import (
    UNFINISHED,
    Result,
    StepAnswer,
    decode_steps,
    groups_with,
)

FORGET_MS: Final = 100.0
"""The interval at which a coordinator tells groups to forget its finished transactions."""
_ENDING_STEPS: Final = (b"COMMIT", b"ABORT", b"UNLOCK", b"ASK", b"RESULT", b"FORGET")


def _ignore(_answer: Answer) -> None:
    """Discard a step's reply.  If the step was lost, the leader's transaction recovery will notice."""


LED_MS: Final = 50.0
"""For this long after all groups had leaders, the choice of a queue assumes that they still have."""


class Steps:
    """Sends the protocol steps of a node's transactions to the groups' logs.

    Steps that end a transaction are logged even on a full disk, and FORGET is retried until it succeeds.
    """

    def __init__(self, node: NodeApi) -> None:
        self.node = node
        self.lock_waits = LockWaits(node, self.send)
        self.lined_up = 0
        """The number of batches that wait to begin an attempt."""
        self.numbers = count(1)
        self.active: set[TransactionId] = set()
        """The ids of this node's transaction attempts that may hold locks."""
        self.overdue: list[int] = []
        """The group of each unanswered step for which a transaction has stopped waiting."""
        self._lasting_until_ms = self._all_led_until_ms = 0.0
        self._submit = node.submit
        self._to_forget: dict[int, list[bytes]] = {}
        self._forget_ms, self._forget_timer = FORGET_MS, 0

    @property
    def has_lost_group(self) -> bool:
        return not all(self.node.has_leader(each.group_id) for each in self.node.groups)

    @property
    def expects_lasting_locks(self) -> bool:
        """Whether some keys may stay locked for longer than a request may wait."""
        if (now_ms := self.node.now_ms()) >= self._all_led_until_ms:
            if self.has_lost_group:
                return True
            self._all_led_until_ms = now_ms + LED_MS
        return now_ms < self._lasting_until_ms

    def note_lasting_lock(self) -> None:
        """Note that a request has used up much of its time on a lock, as it may behind a long script."""
        self._lasting_until_ms = self.node.now_ms() + 2 * self.node.config.capped_leader_wait_ms

    def may_meet_lasting_locks(self, groups: Collection[int]) -> bool:
        """Return whether these groups answer, while some of their keys may stay locked."""
        return self.expects_lasting_locks and not self.first_silent(groups)

    def lock_patience_ms(self) -> float:
        """Return how long a batch of many clients waits for locks, before it looks for the one that lasts."""
        slowdown = min(self.node.overload.slowdown, STARVED_SLOWDOWN)
        return LOCK_WAIT_MS_MAX * slowdown + self.node.latches.patience_ms()

    def await_overdue(self, answers: Round, group: int) -> None:
        """Count a group as overdue until its answer has come."""
        self.overdue.append(group)
        while group not in answers.answers_within(0):
            pass
        self.overdue.remove(group)

    def first_silent(self, groups: Collection[int]) -> int:
        """Return one of these groups that has no leader or is overdue with an answer, or 0."""
        silent = chain(filterfalse(self.node.has_leader, groups), filter(groups.__contains__, self.overdue))
        return next(silent, 0)

    def send(
        self,
        group: int,
        words: Sequence[bytes],
        then: Callable[[Answer], None] = _ignore,
        has_priority: bool = False,
        goes_first: bool = False,
        *,
        author: Authorship = 0,
    ) -> None:
        """Send a group a protocol step, given as its name and arguments, and pass the answer to `then`."""
        if words[0] == b"PREPARE" and self._to_forget and self._forget_ms <= self.node.now_ms():
            self._send_forget()  # This saves the entries that FORGET would need by itself.
        data = encode_request([b"REDRAFT", NAME, *words])
        if words[0] in _ENDING_STEPS:
            then = partial(self._unless_full, group, data, then)
        step = Question(group, data, then, write=True, goes_first=goes_first, author=author)
        if has_priority:
            step.give_priority()
        self._submit(step)

    def _unless_full(self, group: int, data: bytes, then: Callable[[Answer], None], answer: Answer) -> None:
        # The log's disk reserve is only a fallback, because such requests can't join ordinary batches.
        if answer.reply.startswith((b"-MISCONF", FENCED)):
            self._submit(Question(group, data, then, write=True, uses_reserve=True))
        else:
            then(answer)

    def send_all(
        self,
        steps: Mapping[int, Sequence[bytes]],
        has_priority: bool = False,
        goes_first: bool = False,
        *,
        author: Authorship = 0,
    ) -> Round:
        """Send each group its step in parallel, and return a `Round` that collects the answers."""
        answers = Round(steps)
        for group, words in steps.items():
            self.send(group, words, partial(answers.take, group), has_priority, goes_first, author=author)
        return answers

    def ask_all(self, groups: Iterable[int], *words: bytes) -> dict[int, StepAnswer]:
        """Send one step to all of `groups`, wait, and return each group's answer."""
        return decode_steps(self.send_all(dict.fromkeys(groups, words)).result())

    def results_of(
        self, transaction: bytes, groups: Iterable[int], until: Callable[[], bool]
    ) -> dict[int, StepAnswer]:
        """Return each group's reply to the COMMIT of a decided transaction, which may still be on its way."""
        answers = self.ask_all(groups, b"RESULT", transaction)
        while (pending := groups_with(answers, Result.YES, *UNFINISHED)) and not until():
            sleep()
            answers |= self.ask_all(pending, b"RESULT", transaction)
        return answers

    def forget(self, groups: Iterable[int], *transactions: bytes) -> None:
        """Queue FORGET for finished transactions whose votes no node will ask for again."""
        node = self.node
        for group in groups:
            if not self._to_forget:
                delay_ms = max(0, self._forget_ms - node.now_ms())
                self._forget_timer = node.scheduler.call_later(self._send_forget, delay_ms)
            self._to_forget.setdefault(group, []).extend(transactions)

    def _send_forget(self) -> None:
        self.node.scheduler.cancel_timer(self._forget_timer)
        self._forget_ms = self.node.now_ms() + FORGET_MS
        to_forget, self._to_forget = self._to_forget, {}
        for group, transactions in to_forget.items():
            self.send(group, [b"FORGET", *transactions], partial(self._forgotten, group, transactions))

    def _forgotten(self, group: int, transactions: list[bytes], answer: Answer) -> None:
        if answer.status not in {Status.DONE, Status.MOVED}:
            self.forget([group], *transactions)

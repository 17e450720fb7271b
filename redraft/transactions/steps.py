"""Sends the steps of transactions to the groups' logs (`redraft.replica.state.group_transactions`).

Always true: a step that unlocks keys is taken by a full disk too, and FORGET is repeated until it arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final

from redraft.base.resp import encode_request, error
from redraft.commands.errors import REPLIES_TOO_LARGE
from redraft.commands.reply import OK, REFUSED
from redraft.replica.proposals import MISCONF
from redraft.replica.request import PriorityRequest
from redraft.replica.state.group_transactions import NAME
from redraft.storage.keyspace.group_votes import TransactionId
from redraft.transactions.fiber import Answers, Fiber, Question

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi

NOT_FORWARDED: Final = error(REPLIES_TOO_LARGE)
"""Instead of a reply: the group has executed the step."""
FORGET_MS: Final = 100.0
"""How often groups are told which transactions they may forget."""
_ENDING_STEPS: Final = (b"COMMIT", b"ABORT", b"UNLOCK", b"ASK", b"FORGET")


def _ignore(_reply: bytes) -> None:
    """If the step is lost, the group's leader finds that out (`redraft.transactions.recovery`)."""


class Steps:
    """One node's."""

    __slots__ = ("_forgotten_ms", "_node", "_numbers", "_submit", "to_forget")

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._submit = node.submit
        self._numbers = count(1)
        self._forgotten_ms = 0.0
        self.to_forget: dict[int, list[bytes]] = {}
        """By group."""

    def new_id(self) -> TransactionId:
        """Return an id that no transaction ever had."""
        return TransactionId(self._node.node_id, self._node.incarnation, next(self._numbers))

    def send(
        self,
        group: int,
        words: Sequence[bytes],
        then: Callable[[bytes], None] = _ignore,
        has_priority: bool = False,
    ) -> None:
        """Send a step, given as its name and its arguments; `then` gets the reply."""
        data = encode_request([b"REDRAFT", NAME, *words])
        if words[0] in _ENDING_STEPS:
            then = partial(self._unless_full, group, data, then)
        step = Question(group, data, 2, True, then)
        self._submit(PriorityRequest(step) if has_priority else step)

    def _unless_full(self, group: int, data: bytes, then: Callable[[bytes], None], reply: bytes) -> None:
        if reply == MISCONF:  # only now, as such a request shares no batch
            step = Question(group, data, 2, True, then)
            step.uses_reserve = True
            self._submit(step)
        else:
            then(reply)

    def send_all(
        self, fiber: Fiber, steps: Mapping[int, Sequence[bytes]], has_priority: bool = False
    ) -> Answers:
        """Send a step to each of some groups."""
        answers = Answers(fiber, steps)
        for at, (group, words) in enumerate(steps.items()):
            self.send(group, words, partial(answers.take, at), has_priority)
        return answers

    def ask_all(self, fiber: Fiber, groups: Iterable[int], *words: bytes) -> dict[int, bytes]:
        """Send the same step to some groups; return their replies."""
        steps = dict.fromkeys(groups, words)
        return dict(zip(steps, self.send_all(fiber, steps).wait(), strict=True))

    def forget(self, transaction: bytes, groups: Iterable[int]) -> None:
        """Nobody will ask these groups for a transaction any more: let them forget it."""
        for group in groups:
            self.to_forget.setdefault(group, []).append(transaction)

    def tick(self, now_ms: float) -> None:
        """Send FORGET, if it is time."""
        if self.to_forget and now_ms - self._forgotten_ms >= FORGET_MS:
            self._forgotten_ms = now_ms
            to_forget, self.to_forget = self.to_forget, {}
            for group, transactions in to_forget.items():
                self.send(group, [b"FORGET", *transactions], partial(self._forgotten, group, transactions))

    def _forgotten(self, group: int, transactions: list[bytes], reply: bytes) -> None:
        if reply not in {OK, REFUSED}:  # no leader, or its reply was lost
            self.to_forget.setdefault(group, []).extend(transactions)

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
from redraft.node.runtime.questions import Answer, Question, Round
from redraft.replica.proposals import MISCONF
from redraft.replica.request import PriorityRequest
from redraft.replica.state.group_transactions import NAME
from redraft.storage.keyspace.group_votes import TransactionId

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi

NOT_FORWARDED: Final = error(REPLIES_TOO_LARGE)
"""Instead of a reply: the group has executed the step."""
FORGET_MS: Final = 100.0
"""How often groups are told which transactions they may forget."""
_ENDING_STEPS: Final = (b"COMMIT", b"ABORT", b"UNLOCK", b"ASK", b"FORGET")


def _ignore(_answer: Answer) -> None:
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
        then: Callable[[Answer], None] = _ignore,
        has_priority: bool = False,
    ) -> None:
        """Send a step, given as its name and its arguments; `then` gets the answer."""
        data = encode_request([b"REDRAFT", NAME, *words])
        if words[0] in _ENDING_STEPS:
            then = partial(self._unless_full, group, data, then)
        step = Question(group, data, then, write=True)
        self._submit(PriorityRequest(step) if has_priority else step)

    def _unless_full(self, group: int, data: bytes, then: Callable[[Answer], None], answer: Answer) -> None:
        if answer.reply == MISCONF:  # The reserve is used only now, as such a request shares no batch.
            self._submit(Question(group, data, then, write=True, uses_reserve=True))
        else:
            then(answer)

    def send_all(self, steps: Mapping[int, Sequence[bytes]], has_priority: bool = False) -> Round:
        """Send a step to each of some groups."""
        replies = Round(steps)
        for group, words in steps.items():
            self.send(group, words, partial(replies.take, group), has_priority)
        return replies

    def ask_all(self, groups: Iterable[int], *words: bytes) -> dict[int, bytes]:
        """Send the same step to some groups, and return their replies."""
        return self.send_all(dict.fromkeys(groups, words)).result()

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

    def _forgotten(self, group: int, transactions: list[bytes], answer: Answer) -> None:
        if answer.reply not in {OK, REFUSED}:  # no leader, or its reply was lost
            self.to_forget.setdefault(group, []).extend(transactions)

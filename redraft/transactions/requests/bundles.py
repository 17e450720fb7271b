"""Runs a request with many cross-group commands as one transaction, and splits it up if that fails.

The request is a fast-path bundle of many clients' pipelines, or part of one client's pipeline.  Its commands
and MULTI blocks needn't be atomic together.  They share an attempt to keep their order, and so that no Python
code runs per command: one native call divides them by group, and another merges the replies
(`redraft.accel.request_division`).  If the attempt fails without any effect, the request *falls apart*:

- A bundle becomes one transaction per client, each of which inherits the attempt count and the deadline.
  This happens after a group's error, or if its clients must run alone.  A conflict only splits it in two.
- A client's request goes back to its connection, which executes it in smaller steps
  (`redraft.server.execution.joined_pipeline`).  This happens only if the request has failed or can't share a
  round: it exceeds a limit, needs a lost group or a key that stays locked, or could take an element from a
  blocked client.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from redraft.base.resp import error
from redraft.commands.errors import NOT_EXECUTED, TRANSACTION_TOO_LARGE
from redraft.commands.gates import SEQUENCED_ROUNDS
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.replica.request import Request, refuse_all
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.transactions.requests.folded_transactions import split_requests, unfolded
from redraft.transactions.requests.outcomes import TOO_LATE, Executed, Outcome, reply_to_failed_exec
from redraft.transactions.requests.plan import ClientCommand, Plan, plan_requests
from redraft.transactions.requests.transaction import Transaction

_WITHOUT_EFFECT: Final = (*NOT_EXECUTED, error(TRANSACTION_TOO_LARGE), error(TOO_MUCH_WORK))
_FOLDED: Final = b"*5\r\n$4\r\nEXEC\r\n"
_TAKING_VALUES: Final = frozenset(row.name for row in COMMANDS if row.returns_values)


class BundleTransaction(Transaction):
    """A transaction that carries an unparsed request instead of a list of `commands`."""

    __slots__ = ("_request", "clients", "count")

    def __init__(self, node: NodeApi, start: Callable[[Transaction], None], request: Request) -> None:
        Transaction.__init__(self, node, start, (), partial(_answer, node, request))
        self._request, self.writes, self.size = request, request.write, len(request.data)
        self.clients, self.count = request.connections, request.count
        assert isinstance(request.author, int)
        self.author = request.author
        request.submitted_ms = request.submitted_ms or self._since_ms

    @property
    def data(self) -> bytes:
        return self._request.data

    @property
    def counts(self) -> list[int]:
        return self._request.counts

    def make_plan(self) -> Plan | None:
        """Divide the request among groups by `slot_map`, or return None if it must be split up instead.

        A transaction drops replies that exceed its budget.  Pipelines that pop values are therefore split up
        until all groups check a round's replies in advance.
        """
        plan = plan_requests(self._request.data, self._request.proto, self.slot_map)
        is_unchecked = self.count > self.clients and self._node.semantics < SEQUENCED_ROUNDS
        return None if plan and is_unchecked and _takes_values(plan, self._request.data) else plan

    def parsed_commands(self) -> Sequence[ClientCommand]:
        requests = chain.from_iterable(map(split_requests, unfolded(self._request.data)))
        return [ClientCommand(each, self._request.proto) for each in requests]

    def by_client(self) -> Sequence[Transaction]:
        """Split the bundle into one transaction per client, to be answered in the bundle's place."""
        if self.clients == 1:
            return [self]
        parts = list(map(self._continue_with, self._request.partition(bool)[1]))
        for part in parts if self.plan is not None else ():
            part.plan_like(self)
        return parts

    def split(self, is_apart: list[bool]) -> tuple[Sequence[Transaction], Sequence[Transaction]]:
        assert len(is_apart) == self.clients
        if all(is_apart) or not any(is_apart):
            return super().split(is_apart)
        others, apart = self._request.split_by(is_apart, True)
        return list(map(self._continue_with, others)), list(map(self._continue_with, apart))

    def _continue_with(self, request: Request) -> Transaction:
        part = BundleTransaction(self._node, self.start, request)
        part._since_ms, part.conflicts = self._since_ms, self.conflicts
        part.optimistic_tries, part.sharing = self.optimistic_tries, self.sharing
        return part

    def plan_of_first(self, count: int) -> Plan:
        """Divide the first requests, as the whole was divided."""
        plan = plan_requests(b"".join(split_requests(self.data)[:count]), self._request.proto, self.slot_map)
        assert plan is not None
        return plan

    def answer_first(self, replies: list[bytes]) -> None:
        """Answer the start of a client's pipeline.  The rest comes again when the client has read that."""
        (request,) = self._request.split()
        request.submitted_ms = 0.0
        request.complete_part(replies)

    def fall_apart(self) -> None:
        """Restart a bundle as one transaction per client, or give a single client's request back."""
        if self.clients == 1:
            refuse_all([self._request], self._node.clients.refused)
        else:
            for part in self.by_client():
                self.start(part)


def _takes_values(plan: Plan, data: bytes) -> bool:
    """Return whether any of the writes may return stored values, as LPOP and SET with GET do."""
    return not _TAKING_VALUES.isdisjoint(plan.names) or (b"set" in plan.names and b"\nget\r" in data.lower())


def _answer(node: NodeApi, request: Request, outcome: Outcome) -> None:
    """Answer a request, or retry its commands separately if just one of them may have caused a failure."""
    if isinstance(outcome, Executed):
        request.complete(outcome.replies)
    elif outcome == TOO_LATE:  # Separate retries would only add to the overload.
        request.fail(outcome.reply)
    elif request.count > 1 and (outcome.reply.startswith(_WITHOUT_EFFECT) or not request.write):
        refuse_all([request], node.clients.refused)
    else:
        is_exec = request.data.startswith(_FOLDED)
        request.fail(reply_to_failed_exec(outcome, request.proto) if is_exec else outcome.reply)

"""Executes a request whose keys are in several groups as one transaction, for as long as that goes well.

The request is a bundle of the fast path, or a part of one client's pipeline.  Its commands and folded
transactions need not be atomic together.  They only share a try, so that Python never looks at any of them.
If that try has had no effect, the request *falls apart*:

    a bundle            into a transaction for each client, which inherits the tries and the time so far
    a client's request  into its commands, which are sent in order like those that a group has refused

A client's request falls apart only when it can't be part of a batch, or has failed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from redraft.base.resp import error
from redraft.commands.errors import NOT_EXECUTED, TRANSACTION_TOO_LARGE
from redraft.node.node_api import NodeApi
from redraft.replica.request import Request, refuse_all
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.transactions.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.plan import Plan, plan_requests
from redraft.transactions.transaction import Transaction

_WITHOUT_EFFECT: Final = (*NOT_EXECUTED, error(TRANSACTION_TOO_LARGE), error(TOO_MUCH_WORK))
_FOLDED: Final = b"*5\r\n$4\r\nEXEC\r\n"


class BundleTransaction(Transaction):
    """A transaction that has a request in place of `commands`."""

    __slots__ = ("_request", "clients", "count")

    def __init__(self, node: NodeApi, start: Callable[[Transaction], None], request: Request) -> None:
        Transaction.__init__(self, node, start, (), partial(_answer, node, request))
        self._request, self.writes, self.size = request, request.write, len(request.data)
        self.clients, self.count = request.connections, request.count

    def make_plan(self) -> Plan | None:
        """Divide the request by `slot_map`."""
        return plan_requests(self._request.data, self._request.proto, self.slot_map)

    def by_client(self) -> Sequence[Transaction]:
        """Return a transaction for each client.  These are answered instead of this one."""
        if self.clients == 1:
            return [self]
        return list(map(self._continue_with, self._request.partition(bool)[1]))

    def _continue_with(self, request: Request) -> Transaction:
        part = BundleTransaction(self._node, self.start, request)
        part._since_ms, part.conflicts = self._since_ms, self.conflicts
        part.optimistic_tries, part.is_batched = self.optimistic_tries, self.is_batched
        if self.plan is not None:
            part.slot_map, part.is_early = self.slot_map, self.is_early
            part.plan = part.make_plan()
            assert part.plan is not None
            part.branches = part.plan.by_group
        return part

    def fall_apart(self) -> None:
        """Go on with each client, or with each command of the only client."""
        if self.clients == 1:
            _send_one_by_one(self._node, self._request)
        else:
            for part in self.by_client():
                self.start(part)


def _answer(node: NodeApi, request: Request, outcome: Outcome) -> None:
    """Pass the outcome on, unless it is a failure that may concern only one of the commands."""
    if isinstance(outcome, Executed):
        request.complete(outcome.replies)
    elif request.count > 1 and (outcome.reply.startswith(_WITHOUT_EFFECT) or not request.write):
        _send_one_by_one(node, request)
    else:
        is_exec = request.data.startswith(_FOLDED)
        request.fail(reply_to_failed_exec(outcome, request.proto) if is_exec else outcome.reply)


def _send_one_by_one(node: NodeApi, request: Request) -> None:
    request.submitted_ms = node.request_clock_ms()
    refuse_all((request,), node.clients.refused)

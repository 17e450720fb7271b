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
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.replica.request import Request, refuse_all
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.transactions.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.plan import Plan, plan_requests
from redraft.transactions.transaction import Transaction

_WITHOUT_EFFECT: Final = (*NOT_EXECUTED, error(TRANSACTION_TOO_LARGE), error(TOO_MUCH_WORK))
_FOLDED: Final = b"*5\r\n$4\r\nEXEC\r\n"
_TAKING_VALUES: Final = frozenset(row.name for row in COMMANDS if row.returns_values)


class BundleTransaction(Transaction):
    """A transaction that has a request in place of `commands`."""

    __slots__ = ("_request", "clients", "count")

    def __init__(self, node: NodeApi, start: Callable[[Transaction], None], request: Request) -> None:
        Transaction.__init__(self, node, start, (), partial(_answer, node, request))
        self._request, self.writes, self.size = request, request.write, len(request.data)
        self.clients, self.count = request.connections, request.count

    def make_plan(self) -> Plan | None:
        """Divide the request by `slot_map`, or return None if it has to fall apart.

        A transaction drops the replies that exceed its budget, but a pipeline must get every value it takes.
        """
        plan = plan_requests(self._request.data, self._request.proto, self.slot_map)
        has_pipelines = self.count > self.clients
        return None if plan and has_pipelines and _takes_values(plan, self._request.data) else plan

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
            refuse_all([self._request], self._node.clients.refused)
        else:
            for part in self.by_client():
                self.start(part)


def _takes_values(plan: Plan, data: bytes) -> bool:
    """Whether a write may reply with stored values, as SET does with the option GET."""
    return not _TAKING_VALUES.isdisjoint(plan.names) or (b"set" in plan.names and b"\nget\r" in data.lower())


def _answer(node: NodeApi, request: Request, outcome: Outcome) -> None:
    """Pass the outcome on, unless it is a failure that may concern only one of the commands."""
    if isinstance(outcome, Executed):
        request.complete(outcome.replies)
    elif request.count > 1 and (outcome.reply.startswith(_WITHOUT_EFFECT) or not request.write):
        refuse_all([request], node.clients.refused)
    else:
        is_exec = request.data.startswith(_FOLDED)
        request.fail(reply_to_failed_exec(outcome, request.proto) if is_exec else outcome.reply)

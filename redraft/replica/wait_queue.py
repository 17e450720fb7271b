"""A group's wait queue, at its leader: which blocked requests to wake when something has changed.

A request may wait for several conditions, and is in a queue for each.  The one that has waited longest comes
first, whatever its node.  When a condition holds for it, it is woken and leaves all its queues; its node
carries it out again.  Until it is cancelled or waits again it counts as one that will take something, so as
many are woken as there is something for.

Always true: a request is in the queues of all its conditions, or it was woken for one of them and is in none.
None of this is in the group's state: a new leader begins with an empty queue, and the nodes send their
requests again.

Must not know: links and time.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from itertools import islice

from redraft.accel.scan import key_slot
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.replica.apply import Applier

Ticket = tuple[int, int]
"""(node, the request's ticket there)"""


class _ConditionQueue:
    """The requests that wait for one condition."""

    __slots__ = ("slot", "waiting", "woken")

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.waiting: list[tuple[float, Ticket]] = []
        """(since when, ticket), the oldest first."""
        self.woken = 0
        """How many were woken for it and may not have taken anything yet."""


class _Waiter:
    __slots__ = ("conditions", "since_ms", "slots", "woken_for", "written")

    def __init__(self, since_ms: float, conditions: Sequence[WaitCondition], slots: frozenset[int]) -> None:
        self.since_ms = since_ms
        self.conditions = conditions
        self.slots = slots
        self.written: Sequence[bytes] = ()
        self.woken_for: WaitCondition | None = None


class WaitQueue:
    """One group's; its length is the number of requests in it, woken ones included."""

    __slots__ = ("_by_slot", "_checked_index", "_due", "_foreign", "_queues", "_waiters")

    def __init__(self) -> None:
        self._waiters: dict[Ticket, _Waiter] = {}
        self._queues: dict[WaitCondition, _ConditionQueue] = {}
        self._by_slot: dict[int, dict[WaitCondition, None]] = {}
        self._due: dict[WaitCondition, None] = {}
        """Conditions to be checked, whatever has changed."""
        self._checked_index = 0
        """The entry as of which all other conditions were checked."""
        self._foreign: frozenset[int] = frozenset()
        """The slots that the group did not serve then."""

    def __len__(self) -> int:
        return len(self._waiters)

    def add(
        self,
        ticket: Ticket,
        since_ms: float,
        conditions: Sequence[WaitCondition],
        slots: frozenset[int],
        written: Sequence[bytes] = (),
    ) -> None:
        """Let a request wait, or wait again, for any of several conditions.

        `slots` are those of all its keys: it would be refused while one of them is not served.
        `written` are the keys that it may change.
        """
        self.drop(ticket)
        self._waiters[ticket] = _Waiter(since_ms, conditions, slots)
        self._waiters[ticket].written = written
        for condition in conditions:
            queue = self._queues.get(condition)
            if queue is None:
                queue = self._queues[condition] = _ConditionQueue(key_slot(condition.key))
                self._by_slot.setdefault(queue.slot, {})[condition] = None
            insort(queue.waiting, (since_ms, ticket))
            self._due[condition] = None

    def drop(self, ticket: Ticket) -> None:
        """A request does not wait any more; what it was woken for may be for the next one."""
        waiter = self._waiters.pop(ticket, None)
        if waiter is None:
            return
        if waiter.woken_for is None:
            self._leave_queues(ticket, waiter)
            return
        self._queues[waiter.woken_for].woken -= 1
        self._due[waiter.woken_for] = None

    def written_by(self, tickets: Iterable[Ticket]) -> dict[Ticket, Sequence[bytes]]:
        """Return the keys that requests may change, for those that write."""
        return {ticket: keys for ticket in tickets if (keys := self._waiters[ticket].written)}

    def drop_node(self, node_id: int) -> None:
        """The link to a node is gone, and its requests are not known any more."""
        for ticket in [ticket for ticket in self._waiters if ticket[0] == node_id]:
            self.drop(ticket)

    def take_woken(self, applier: Applier) -> list[Ticket]:
        """Return the requests for which there is something now; each one once, until it is added again."""
        self._find_due(applier)
        due, self._due = self._due, {}
        locked = applier.keyspace.transactions.locked
        woken: list[Ticket] = []
        for condition in due:
            queue = self._queues.get(condition)
            if queue is None:
                continue
            if locked and any(
                not locked.isdisjoint(self._waiters[ticket].slots) for _, ticket in queue.waiting
            ):
                self._due[condition] = None  # a transaction has locked keys: check again when it has ended
                continue
            if queue.waiting:
                available = applier.count_available(queue.slot, condition) - queue.woken
                if available > 0:
                    woken += self._wake(condition, queue, available)
            if not queue.waiting and not queue.woken:
                self._remove_queue(condition)
        return woken

    def _find_due(self, applier: Applier) -> None:
        """Note the conditions on slots that have changed since the last check."""
        keyspace, since = applier.keyspace, self._checked_index
        self._checked_index = applier.applied_index
        foreign = keyspace.foreign
        if foreign is not self._foreign:
            if foreign != self._foreign:
                self._due.update(dict.fromkeys(self._queues))
            self._foreign = foreign
        modified = keyspace.modified
        if modified:
            for slot, conditions in self._by_slot.items():
                if modified[slot] > since:
                    self._due.update(conditions)

    def _wake(self, condition: WaitCondition, queue: _ConditionQueue, count: int) -> list[Ticket]:
        foreign, waiters = self._foreign, self._waiters
        served = (ticket for _, ticket in queue.waiting if foreign.isdisjoint(waiters[ticket].slots))
        chosen = list(islice(served, count))
        queue.woken += len(chosen)
        for ticket in chosen:
            waiter = waiters[ticket]
            waiter.woken_for = condition
            self._leave_queues(ticket, waiter)
        return chosen

    def _leave_queues(self, ticket: Ticket, waiter: _Waiter) -> None:
        item = (waiter.since_ms, ticket)
        for condition in waiter.conditions:
            waiting = self._queues[condition].waiting
            at = bisect_left(waiting, item)
            assert waiting[at] == item
            del waiting[at]
            if not waiting:
                self._due[condition] = None  # the queue may be empty for good

    def _remove_queue(self, condition: WaitCondition) -> None:
        slot = self._queues.pop(condition).slot
        del self._by_slot[slot][condition]
        if not self._by_slot[slot]:
            del self._by_slot[slot]

"""A group's wait queue, at its leader: which blocked requests to wake, and what entries reserve for them.

A request may wait for several conditions, and is in a queue for each.  The one that has waited longest comes
first, whatever its node.  When a condition holds for it, it is woken and leaves all its queues; its node
tries it again.  Until it is cancelled or waits again it counts as one that will take something, so as many
are woken as there is something for.

A request has a *claim*, so that entries reserve its keys (`redraft.node.blocking.reservations`), unless it
finds enough for all and is woken at once.  So a backlog is served without reservations, and transactions
can't keep a key with elements locked for ever.

A pop of the leader's own node is woken *ahead*, when the push is about to become an entry.  Its try follows
in the same entry, so a job for an idle worker takes one round.

Only *active* queues are looked at: those whose key an unapplied entry names, has something, or is locked.  So
idle requests cost nothing.  `sweep` finds the changes that name no key, such as the expiry of a stream,
and the time at which a pending entry has been idle for long enough for an XREADGROUP with CLAIM.

Always true: a request is in the queues of all its conditions, or it was woken for one of them and is in none.
None of this is in the group's state: a new leader begins with an empty queue.

Must not know: links.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable, Sequence
from math import inf
from typing import Final

from msgspec import Struct

from redraft.accel.scan import key_slot
from redraft.base.databases import name_of
from redraft.commands.blocking.reserved_keys import RESERVED_BYTES_MAX, RESERVED_KEYS_MAX, RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import BlockingCommand, WaitCondition
from redraft.replica.apply import Applier
from redraft.replica.request_batch import commands_of
from redraft.replica.state.request_slots import keys_in_batch, pushed_keys
from redraft.storage.keyspace.keyspace import NO_SLOTS, Keyspace

WOKEN_MS_MAX: Final = 1000.0
"""A woken request of which nothing is heard within this time is forgotten, and the next one is woken."""
SWEPT_KEYS_MAX: Final = 256
"""The number of keys that one `sweep` checks."""

Ticket = tuple[int, int]
"""(node, the request's ticket there)"""


class _ConditionQueue:
    """The requests that wait for one condition."""

    __slots__ = (
        "checked_index", "condition", "filled_ms", "idle_times", "name", "named_index", "slot", "waiting",
        "woken",
    )  # fmt: skip

    def __init__(self, condition: WaitCondition) -> None:
        self.condition = condition
        self.slot = key_slot(condition.key)
        self.name = name_of(condition.key)
        """The key in any database, as MOVE and COPY name it."""
        self.waiting: list[tuple[float, Ticket]] = []
        """(since when, ticket), the oldest first."""
        self.woken: dict[Ticket, float] = {}
        """Those that were woken for it and may not have taken anything yet, and when; the oldest first."""
        self.filled_ms = inf
        """Since when there is something for it that could be taken."""
        self.named_index = self.checked_index = 0
        """The last entry that may change the key, and the one as of which it was looked at."""
        self.idle_times: list[int] = []
        """Those of the waiting requests that have the option CLAIM, the shortest first."""


class Waiter(Struct):
    """A blocked request at the leader."""

    ticket: Ticket
    command: BlockingCommand
    since_ms: float
    has_claim: bool = False
    is_ahead: bool = False
    locked_ms: float = inf
    """Since when only a lock keeps it from being woken."""
    woken_for: WaitCondition | None = None


class WaitQueue:
    """The blocked requests of one group.  Its length includes the woken ones."""

    __slots__ = (
        "_active", "_by_name", "_by_node", "_by_slot", "_foreign", "_group_ms", "_idle_due_ms", "_node_id",
        "_now_ms", "_queues", "_unclaimed", "_unswept", "_waiters", "_wake_own",
    )  # fmt: skip

    def __init__(
        self,
        now_ms: Callable[[], float],
        node_id: int = 0,
        wake_own: Callable[[Waiter], None] | None = None,
        group_ms: Callable[[], float] | None = None,
    ) -> None:
        """`wake_own` takes this node's requests that are woken ahead.  `group_ms` reads the group's clock."""
        self._group_ms = group_ms or now_ms
        self._idle_due_ms: dict[_ConditionQueue, float] = {}
        """When a pending entry will be there for a request of a queue, by that clock."""
        self._node_id = node_id
        self._wake_own = wake_own
        self._now_ms = now_ms
        self._waiters: dict[Ticket, Waiter] = {}
        self._by_node: dict[int, set[int]] = {}
        self._queues: dict[WaitCondition, _ConditionQueue] = {}
        self._by_name: dict[bytes, dict[_ConditionQueue, None]] = {}
        self._by_slot: dict[int, dict[_ConditionQueue, None]] = {}
        self._active: dict[_ConditionQueue, None] = {}
        self._unswept: list[_ConditionQueue] = []
        self._unclaimed: dict[Ticket, Waiter] = {}
        """Requests that take elements, are not woken, and have no claim yet."""
        self._foreign = NO_SLOTS
        """The slots that the group did not serve at the last look."""

    def __len__(self) -> int:
        return len(self._waiters)

    def waits_in(self, slots: Iterable[int]) -> bool:
        """Whether a request waits for a key in one of these slots."""
        return not self._by_slot.keys().isdisjoint(slots)

    def tickets_of(self, node_id: int) -> set[int]:
        """Return a copy of the tickets of one node's requests."""
        return set(self._by_node.get(node_id, ()))

    def add(self, ticket: Ticket, command: BlockingCommand, since_ms: float, last_index: int) -> None:
        """Let a request wait; one that waits again keeps its place.  The log ends at `last_index`."""
        waiter = Waiter(ticket, command, since_ms)
        if (known := self._waiters.get(ticket)) is not None:
            waiter.since_ms, waiter.has_claim = known.since_ms, known.has_claim
            self.drop(ticket)
        self._waiters[ticket] = waiter
        self._by_node.setdefault(ticket[0], set()).add(ticket[1])
        if command.written and not waiter.has_claim:
            self._unclaimed[ticket] = waiter
        for condition in command.conditions:
            queue = self._queues.get(condition)
            if queue is None:
                queue = self._queues[condition] = _ConditionQueue(condition)
                self._by_name.setdefault(queue.name, {})[queue] = None
                self._by_slot.setdefault(queue.slot, {})[queue] = None
                queue.named_index = last_index
            insort(queue.waiting, (waiter.since_ms, ticket))
            if command.claim_idle_ms is not None:
                insort(queue.idle_times, command.claim_idle_ms)
            self._active[queue] = None

    def drop(self, ticket: Ticket) -> None:
        """A request does not wait any more; what it was woken for may be for the next one."""
        waiter = self._waiters.pop(ticket, None)
        if waiter is None:
            return
        self._by_node[ticket[0]].remove(ticket[1])
        if waiter.woken_for is None:
            self._leave_queues(waiter)
        else:
            del self._queues[waiter.woken_for].woken[ticket]

    # ---- reserving ----

    def reserve(self, batches: Iterable[bytes], index: int) -> Sequence[WaitCondition]:
        """Return what the entry with these request batches reserves: claimed keys that may have elements."""
        for batch in batches:
            keys, whole_slots = keys_in_batch(commands_of(batch), self._by_slot)
            named = [self._by_name.get(name_of(key), ()) for key in dict.fromkeys(keys)]
            for queues in (*named, *(self._by_slot.get(slot, ()) for slot in whole_slots)):
                for queue in queues:
                    queue.named_index, self._active[queue] = index, None
        reserved, size = list[WaitCondition](), 0
        for queue in self._active:
            if len(reserved) < RESERVED_KEYS_MAX and self.is_claimed(condition := queue.condition):
                size += len(condition.key) + len(condition.group or b"")
                if size <= RESERVED_BYTES_MAX:
                    reserved.append(condition)
        return reserved

    def is_claimed(self, condition: WaitCondition) -> bool:
        """Whether a request has a claim on a condition, and the queue is not stuck."""
        queue, waiters = self._queues.get(condition), self._waiters
        if (
            queue is None
            or self._now_ms() - next(iter(queue.woken.values()), queue.filled_ms) > RESERVED_MS_MAX
        ):
            return False
        return any(waiters[ticket].has_claim for _, ticket in queue.waiting) or any(
            waiters[ticket].has_claim for ticket in queue.woken
        )

    def reserves_in_vain(self, applier: Applier) -> bool:
        """Whether the last entry reserves an element that nobody claims, which holds up reads."""
        reserved = applier.keyspace.reserved
        return reserved is not None and any(
            not self.is_claimed(each) and reserved.is_met(each) for each in reserved.conditions
        )

    # ---- waking ----

    def wake_ahead(self, batches: Iterable[bytes], requests: Iterable[bytes], keyspace: Keyspace) -> None:
        """These request batches and requests are about to become an entry: wake an own pop for each push.

        Wake only the oldest request of a queue, and only if none of another node is awake.  The push may
        fail, and leave just that one's element.  A move to another group would gain nothing.
        """
        if self._wake_own is None or not self._by_node.get(self._node_id):
            return
        now_ms, is_own = self._now_ms(), dict[_ConditionQueue, bool]()
        for data in [*map(commands_of, batches), *requests]:
            for key in pushed_keys(data, self._by_slot):
                for queue in list(self._by_name.get(name_of(key), ())):
                    if not queue.waiting or queue.condition.key != key:
                        continue
                    if queue not in is_own:
                        is_own[queue] = all(node_id == self._node_id for node_id, _ in queue.woken)
                    waiter = self._waiters[queue.waiting[0][1]]
                    command = waiter.command
                    if (
                        is_own[queue]
                        and waiter.ticket[0] == self._node_id
                        and waiter.has_claim
                        and (command.destination is None or command.blocks.moves)
                        and keyspace.foreign.isdisjoint(command.slots)
                        and not _is_locked(keyspace, command.slots, command.keys)
                    ):
                        self._active[queue] = None
                        self._mark_woken(waiter, queue, now_ms)
                        waiter.is_ahead = True
                        self._wake_own(waiter)

    def take_woken(self, applier: Applier) -> list[Waiter]:
        """Return the requests for which there is something now; each one once, until it is added again."""
        keyspace, now_ms = applier.keyspace, self._now_ms()
        if keyspace.foreign is not self._foreign:
            if keyspace.foreign != self._foreign:
                self._active.update(dict.fromkeys(self._queues.values()))
            self._foreign = keyspace.foreign
        woken: list[Waiter] = []
        for queue in list(self._active):
            available = (
                applier.count_available(queue.slot, queue.condition) if queue.waiting or queue.woken else 0
            )
            is_locked = _is_locked(keyspace, (queue.slot,), (queue.condition.key,))
            queue.filled_ms = min(queue.filled_ms, now_ms) if available and not is_locked else inf
            queue.checked_index = applier.applied_index
            if available > len(queue.woken):
                woken += self._wake(queue, available - len(queue.woken), keyspace, now_ms)
            if queue.idle_times and not queue.woken:
                woken += self._wake_for_idle(queue, applier, now_ms)
            if not queue.waiting and not queue.woken:
                self._remove(queue)
            elif not (available or is_locked or queue.woken or queue.named_index > queue.checked_index):
                del self._active[queue]
        for waiter in list(self._unclaimed.values()):
            if not self._is_behind_backlog(waiter):
                waiter.has_claim = True
                del self._unclaimed[waiter.ticket]
        return woken

    def take_late(self) -> list[Waiter]:
        """After `take_woken`: return those that were woken ahead and have not taken what is there; once."""
        late = [
            waiter
            for queue in self._active
            if queue.filled_ms < inf
            for waiter in map(self._waiters.__getitem__, queue.woken)
            if waiter.is_ahead
        ]
        for waiter in late:
            waiter.is_ahead = False
        return late

    def _wake(self, queue: _ConditionQueue, count: int, keyspace: Keyspace, now_ms: float) -> list[Waiter]:
        chosen: list[Waiter] = []
        for _, ticket in queue.waiting:
            waiter = self._waiters[ticket]
            if self._may_try(waiter, keyspace, now_ms):
                chosen.append(waiter)
                if len(chosen) == count:
                    break
        is_scarce = queue.condition.group is None and len(chosen) < len(queue.waiting)
        for waiter in chosen:
            waiter.has_claim |= is_scarce and bool(waiter.command.written)  # or those behind it would bar it
            self._mark_woken(waiter, queue, now_ms)
        return chosen

    def _wake_for_idle(self, queue: _ConditionQueue, applier: Applier, now_ms: float) -> list[Waiter]:
        """Wake the first request for which a pending entry is idle long enough, or note when one will be."""
        since_ms = applier.idle_since_ms(queue.slot, queue.condition)
        idle_ms = self._group_ms() - since_ms
        self._idle_due_ms[queue] = since_ms + queue.idle_times[0]
        for _, ticket in queue.waiting if idle_ms >= queue.idle_times[0] else ():
            waiter = self._waiters[ticket]
            wanted_ms = waiter.command.claim_idle_ms
            if (
                wanted_ms is not None
                and wanted_ms <= idle_ms
                and self._may_try(waiter, applier.keyspace, now_ms)
            ):
                self._mark_woken(waiter, queue, now_ms)
                return [waiter]
        return []

    def _mark_woken(self, waiter: Waiter, queue: _ConditionQueue, now_ms: float) -> None:
        queue.woken[waiter.ticket] = queue.filled_ms = now_ms
        waiter.woken_for = queue.condition
        self._leave_queues(waiter)

    def _may_try(self, waiter: Waiter, keyspace: Keyspace, now_ms: float) -> bool:
        """Whether the group would execute a request.  After RESERVED_MS_MAX its node has to ask for locks."""
        command = waiter.command
        if not keyspace.foreign.isdisjoint(command.slots):
            return False
        if not _is_locked(keyspace, command.slots, command.keys):
            return True
        waiter.locked_ms = min(waiter.locked_ms, now_ms)
        return now_ms - waiter.locked_ms > RESERVED_MS_MAX

    def _is_behind_backlog(self, waiter: Waiter) -> bool:
        """Whether it only waits for its turn in a consumer group, whose new entries are not counted."""
        return any(
            condition.group is not None and self._queues[condition].filled_ms < inf
            for condition in waiter.command.conditions
        )

    def sweep(self, applier: Applier) -> None:
        """Once in a tick: forget requests that were woken long ago, and look for changes of some keys."""
        before_ms = self._now_ms() - WOKEN_MS_MAX
        for ticket in [each for queue in self._active for each, at in queue.woken.items() if at < before_ms]:
            self.drop(ticket)
        if self._idle_due_ms:
            group_ms = self._group_ms()
            for queue in [queue for queue, due_ms in self._idle_due_ms.items() if due_ms <= group_ms]:
                del self._idle_due_ms[queue]
                self._active[queue] = None
        self._unswept = self._unswept or list(self._queues.values())
        for queue in self._unswept[-SWEPT_KEYS_MAX:]:
            if queue.waiting and applier.keyspace.has_changed(
                queue.slot, queue.condition.key, queue.checked_index
            ):
                self._active[queue] = None
        del self._unswept[-SWEPT_KEYS_MAX:]

    def _leave_queues(self, waiter: Waiter) -> None:
        self._unclaimed.pop(waiter.ticket, None)
        item = (waiter.since_ms, waiter.ticket)
        for condition in waiter.command.conditions:
            queue = self._queues[condition]
            at = bisect_left(queue.waiting, item)
            assert queue.waiting[at] == item
            del queue.waiting[at]
            if waiter.command.claim_idle_ms is not None:
                queue.idle_times.remove(waiter.command.claim_idle_ms)
            if not queue.waiting:
                self._active[queue] = None  # it may be empty for good

    def _remove(self, queue: _ConditionQueue) -> None:
        del self._queues[queue.condition], self._active[queue]
        self._idle_due_ms.pop(queue, None)
        del self._by_name[queue.name][queue], self._by_slot[queue.slot][queue]
        if not self._by_name[queue.name]:
            del self._by_name[queue.name]
        if not self._by_slot[queue.slot]:
            del self._by_slot[queue.slot]


def _is_locked(keyspace: Keyspace, slots: Collection[int], keys: Iterable[bytes]) -> bool:
    """Whether a transaction has locked one of these very keys."""
    return bool(keyspace.transactions.locked) and keyspace.transactions.locks(slots, keys)

"""The leader's queue of a group's blocked requests, which decides whom to wake and which keys to reserve.

A request may wait for several conditions, and is in one queue for each.  The longest waiter comes first,
whichever node it is from.  When a condition is met, the request is woken: it leaves all its queues, and its
node retries it.  Until it is cancelled or waits again, it is assumed to consume an element, so no more
requests are woken than there are elements.

A request with a *claim* makes log entries reserve its keys against other clients
(`redraft.node.blocking.reservations`).  A request gets no claim if it is woken immediately and there are
enough elements for all waiters.  A backlog is thus served without reservations, while transactions still
can't keep a non-empty key locked forever.  XREAD needs no claim.  Its stream is reserved only by the entries
that may remove what it awaits, so that a capped stream costs the followers nothing.

A pop is woken *ahead*, just before the push is proposed.  The retry of the leader's own client follows in the
same entry, and that of another node's client is replicated while the push still is.

Only *active* queues are checked, so idle requests cost nothing.  A queue is active if its key has elements,
is locked, or appears in an unapplied entry.  `sweep` detects the changes that name no key, such as a stream's
expiry, or a pending entry becoming idle for long enough for an XREADGROUP with CLAIM.

A request is always either in the queues of all its conditions, or woken and in none.  The queues are not
replicated, so a new leader starts with none.  This module knows nothing of the network.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import repeat
from math import inf
from typing import Final

from msgspec import Struct

from redraft.accel.scan import key_slot
from redraft.base.databases import name_of
from redraft.commands.blocking.awaited_entries import Awaited, added_max, may_remove, one_of_each_kind
from redraft.commands.blocking.reserved_keys import RESERVED_BYTES_MAX, RESERVED_KEYS_MAX, RESERVED_MS_MAX
from redraft.commands.blocking.wait_conditions import UNLIMITED, BlockingCommand, WaitCondition
from redraft.commands.command import FIRST
from redraft.commands.semantics import NEWEST
from redraft.replica.apply import Applier
from redraft.replica.batch_keys import keys_in_batch
from redraft.replica.request_batch import commands_of
from redraft.replica.state.request_slots import pushed_keys
from redraft.storage.engine.value_record import STREAM
from redraft.storage.keyspace.keyspace import NO_SLOTS, Keyspace

WOKEN_MS_MAX: Final = 1000.0
"""How long the leader waits to hear from a woken request before it drops it and wakes the next waiter."""
SWEPT_KEYS_MAX: Final = 256
"""The maximum number of awaited keys that one periodic sweep checks for changes."""


Ticket = tuple[int, int]
"""The identity of a blocked request, as (node id, ticket number on that node)."""


class _ConditionQueue:
    """The requests that wait for one condition."""

    __slots__ = (
        "additions", "checked_index", "condition", "ends", "filled_ms", "idle_times", "name", "named_index",
        "slot", "waiting", "woken",
    )  # fmt: skip

    def __init__(self, condition: WaitCondition) -> None:
        self.condition = condition
        self.slot = key_slot(condition.key)
        self.name = name_of(condition.key)
        """The key's name without its database prefix, which also matches the target of a MOVE or COPY."""
        self.waiting: list[tuple[float, Ticket]] = []
        """The (time of blocking, ticket) of each waiting request, oldest first."""
        self.woken: dict[Ticket, float] = {}
        """Maps each woken request that may not have its element yet to its wake time, oldest first."""
        self.ends = b""
        """The ends of the key at which requests have waited to pop, as in a reserved `WaitCondition`."""
        self.filled_ms = inf
        """The time since which an unlocked element has been available, or infinity.  Waking restarts it."""
        self.named_index = self.checked_index = 0
        """The indexes of the last entry that may change the key, and of the state that was last checked."""
        self.idle_times: list[int] = []
        """The minimum idle times, in ascending order, of the waiting XREADGROUP requests with CLAIM."""
        self.additions: list[tuple[int, int]] = []
        """The index of each recent batch on the key, and the most stream entries that it can add."""

    def is_threatened(self, requests: list[list[bytes]], index: int, applier: Applier) -> bool:
        """Note a batch's requests on a stream, and return whether they may remove an awaited entry.

        The applier may lag, so this counts what the entries in between may add.  No requests stand for a
        change to the whole slot.
        """
        self.additions = [each for each in self.additions if each[0] > applier.applied_index]
        self.additions.append((index, added_max(requests) if requests else UNLIMITED))
        if not requests:
            return True
        requests = one_of_each_kind(requests)
        any_entries = Awaited(b"", UNLIMITED, wants_last=self.condition.wants_last)
        if not any(may_remove(words, any_entries, NEWEST) for words in requests):
            return False
        # The COMMIT of a transaction that has locked the key may be among those entries, and names no key.
        keyspace = applier.keyspace
        if self.slot in keyspace.foreign or _is_locked(keyspace, (self.slot,), (self.condition.key,)):
            return True
        awaited = applier.awaited(self.slot, self.condition)
        awaited = awaited._replace(entries=awaited.entries + sum(count for _, count in self.additions))
        return any(may_remove(words, awaited, NEWEST) for words in requests)


class Waiter(Struct):
    """A blocked request at the leader."""

    ticket: Ticket
    command: BlockingCommand
    since_ms: float
    has_claim: bool = False
    is_ahead: bool = False
    locked_ms: float = inf
    """The time at which a transaction's lock first kept the request from being woken, or infinity."""
    woken_for: WaitCondition | None = None


class WaitQueue:
    """The blocked requests of one group.  Its length includes the woken ones."""

    __slots__ = (
        "_active", "_by_name", "_by_node", "_by_slot", "_foreign", "_group_ms", "_idle_due_ms", "_node_id",
        "_now_ms", "_queues", "_unclaimed", "_unswept", "_waiters", "_wake_ahead",
    )  # fmt: skip

    def __init__(
        self,
        now_ms: Callable[[], float],
        node_id: int = 0,
        wake_ahead: Callable[[Waiter], None] | None = None,
        group_ms: Callable[[], float] | None = None,
    ) -> None:
        """Create an empty queue.

        `wake_ahead` is called with each request that is woken ahead of its push.  `group_ms` reads the
        group's clock.
        """
        self._group_ms = group_ms or now_ms
        self._idle_due_ms: dict[_ConditionQueue, float] = {}
        """Maps each queue to the group time at which a pending stream entry becomes claimable."""
        self._node_id = node_id
        self._wake_ahead = wake_ahead
        self._now_ms = now_ms
        self._waiters: dict[Ticket, Waiter] = {}
        self._by_node: dict[int, set[int]] = {}
        self._queues: dict[WaitCondition, _ConditionQueue] = {}
        self._by_name: dict[bytes, dict[_ConditionQueue, None]] = {}
        self._by_slot: dict[int, dict[_ConditionQueue, None]] = {}
        self._active: dict[_ConditionQueue, None] = {}
        self._unswept: list[_ConditionQueue] = []
        self._unclaimed: dict[Ticket, Waiter] = {}
        """The waiting requests that consume elements but don't have their keys reserved yet."""
        self._foreign = NO_SLOTS
        """The slots that the group did not serve when the queues were last checked."""

    def __len__(self) -> int:
        return len(self._waiters)

    def waits_in(self, slots: Iterable[int]) -> bool:
        """Return whether any blocked request waits for a key in one of `slots`."""
        return not self._by_slot.keys().isdisjoint(slots)

    def tickets_of(self, node_id: int) -> set[int]:
        """Return a copy of the tickets of one node's requests."""
        return set(self._by_node.get(node_id, ()))

    def add(self, ticket: Ticket, command: BlockingCommand, since_ms: float, last_index: int) -> None:
        """Queue a blocked request, which keeps its place if it has waited before.

        `last_index` is the index of the last entry in the leader's log.
        """
        waiter = Waiter(ticket, command, since_ms)
        if (known := self._waiters.get(ticket)) is not None:
            waiter.since_ms, waiter.has_claim = known.since_ms, known.has_claim
            if known.woken_for is not None and command.written and not waiter.has_claim:
                # A later waiter's claim would bar each further try, while that waiter stays behind this one.
                waiter.has_claim = self._holds_up_claim(waiter)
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
            if (end := command.popped_end) not in queue.ends:
                queue.ends += end
            insort(queue.waiting, (waiter.since_ms, ticket))
            if command.claim_idle_ms is not None:
                insort(queue.idle_times, command.claim_idle_ms)
            self._active[queue] = None

    def drop(self, ticket: Ticket) -> None:
        """Remove a request that is no longer blocked, which frees any element that it was woken for."""
        waiter = self._waiters.pop(ticket, None)
        if waiter is None:
            return
        self._by_node[ticket[0]].remove(ticket[1])
        if waiter.woken_for is None:
            self._leave_queues(waiter)
        else:
            del self._queues[waiter.woken_for].woken[ticket]

    # ---- reserving ----

    def reserve(
        self, batches: Iterable[bytes], index: int, applier: Applier | None = None
    ) -> Sequence[WaitCondition]:
        """Return the wait conditions that a new entry with these batches reserves for blocked clients.

        Without `applier`, no stream counts as threatened.
        """
        threatened = set[_ConditionQueue]()
        for queue, requests in self._named_by(batches):
            queue.named_index, self._active[queue] = index, None
            is_stream = queue.condition.value_type == STREAM
            if applier and is_stream and queue.is_threatened(requests, index, applier):
                threatened.add(queue)
        reserved, size = list[WaitCondition](), 0
        for queue in self._active:
            if (condition := queue.condition).only_reads and queue not in threatened:
                continue
            if len(reserved) < RESERVED_KEYS_MAX and self.is_claimed(condition):
                if condition.group is not None and queue in threatened:
                    condition = condition._replace(after=FIRST)
                size += len(condition.key) + len(condition.group or b"")
                if len(queue.ends) > 1:  # The requests for one of the ends may have left.
                    tickets = [*queue.woken, *(ticket for _since_ms, ticket in queue.waiting)]
                    queue.ends = b"".join(
                        sorted({self._waiters[each].command.popped_end for each in tickets})
                    )
                if size <= RESERVED_BYTES_MAX:
                    reserved.append(condition._replace(after=queue.ends) if queue.ends else condition)
        return reserved

    def _named_by(self, batches: Iterable[bytes]) -> Iterator[tuple[_ConditionQueue, list[list[bytes]]]]:
        """Yield the queues whose keys a batch may change, with the requests that name the key, if any."""
        for batch in batches:
            by_key, whole_slots = keys_in_batch(commands_of(batch), self._by_slot)
            for key, requests in by_key.items():
                yield from zip(self._by_name.get(name_of(key), ()), repeat(requests))
            for slot in whole_slots:
                yield from zip(self._by_slot.get(slot, ()), repeat([]))

    def is_claimed(self, condition: WaitCondition) -> bool:
        """Return whether a blocked request has a claim on a condition, and its queue is making progress."""
        queue, waiters = self._queues.get(condition), self._waiters
        if (
            queue is None
            or self._now_ms() - next(iter(queue.woken.values()), queue.filled_ms) > RESERVED_MS_MAX
        ):
            return False
        if condition.only_reads:
            return bool(queue.waiting or queue.woken)
        return any(waiters[ticket].has_claim for _, ticket in queue.waiting) or any(
            waiters[ticket].has_claim for ticket in queue.woken
        )

    def reserves_in_vain(self, applier: Applier) -> bool:
        """Return whether the last entry reserves an element that no request claims, which delays reads."""
        reserved = applier.keyspace.reserved
        return reserved is not None and any(
            not self.is_claimed(each._replace(after=b"")) and reserved.is_met(each)
            for each in reserved.conditions
            if not each.only_reads
        )

    # ---- waking ----

    def wake_ahead(self, batches: Iterable[bytes], requests: Iterable[bytes], keyspace: Keyspace) -> None:
        """Wake a blocked pop for each push in the batches and requests that are about to be proposed.

        Only the oldest waiter of a queue is woken, and only if no waiter of another node is already awake: if
        the push failed, it could steal that waiter's element.  A remote waiter also stays behind those that
        were woken earlier, whose retries may have come too soon.  A move to another group is not woken early,
        because it would gain nothing.
        """
        if self._wake_ahead is None or not self._waiters:
            return
        now_ms, awake = self._now_ms(), dict[_ConditionQueue, set[int]]()
        own_only = set[_ConditionQueue]()
        for data in [*map(commands_of, batches), *requests]:
            for key in pushed_keys(data, self._by_slot):
                for queue in list(self._by_name.get(name_of(key), ())):
                    if not queue.waiting or queue.condition.key != key:
                        continue
                    if queue not in awake:
                        awake[queue] = {node_id for node_id, _ in queue.woken}
                        own_only.update([queue] if queue.woken else ())
                    waiter = self._waiters[queue.waiting[0][1]]
                    command, node_id = waiter.command, waiter.ticket[0]
                    if (
                        awake[queue] <= {node_id}
                        and (node_id == self._node_id or queue not in own_only)
                        and waiter.has_claim
                        and (command.destination is None or command.blocks.moves)
                        and keyspace.foreign.isdisjoint(command.slots)
                        and not _is_locked(keyspace, command.slots, command.keys)
                    ):
                        self._active[queue] = None
                        self._mark_woken(waiter, queue, now_ms)
                        waiter.is_ahead = True
                        awake[queue].add(node_id)
                        self._wake_ahead(waiter)

    def take_woken(self, applier: Applier) -> list[Waiter]:
        """Wake and return the blocked requests that can now be served.  Each is returned once per `add`."""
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
                assert len(queue.woken) <= available, "no more requests are woken than there are elements"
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
        """Return the requests that were woken ahead of a push, but whose element is still in the key.

        Call this after `take_woken`.  Each request is returned only once.
        """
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
            # Without a claim of its own, the request would be barred by the claims of later waiters.
            waiter.has_claim |= is_scarce and bool(waiter.command.written)
            self._mark_woken(waiter, queue, now_ms)
        return chosen

    def _wake_for_idle(self, queue: _ConditionQueue, applier: Applier, now_ms: float) -> list[Waiter]:
        """Wake the first request that can claim an idle stream entry, or note when one is due."""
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
        assert waiter.woken_for is None, "a request is woken once per wait"
        queue.woken[waiter.ticket] = queue.filled_ms = now_ms
        waiter.woken_for = queue.condition
        self._leave_queues(waiter)

    def _may_try(self, waiter: Waiter, keyspace: Keyspace, now_ms: float) -> bool:
        """Return whether a blocked request is worth retrying, because its keys are served and unlocked.

        After RESERVED_MS_MAX it is retried despite locks, so that its node can ask the group to free the
        keys.
        """
        command = waiter.command
        if not keyspace.foreign.isdisjoint(command.slots):
            return False
        if not _is_locked(keyspace, command.slots, command.keys):
            return True
        waiter.locked_ms = min(waiter.locked_ms, now_ms)
        return now_ms - waiter.locked_ms > RESERVED_MS_MAX

    def _holds_up_claim(self, waiter: Waiter) -> bool:
        """Return whether a request with a claim waits behind this one in a consumer group."""
        return any(
            later > (waiter.since_ms, waiter.ticket) and self._waiters[later[1]].has_claim
            for condition in waiter.command.conditions
            if condition.group is not None and condition in self._queues
            for later in self._queues[condition].waiting
        )

    def _is_behind_backlog(self, waiter: Waiter) -> bool:
        """Return whether a request is only waiting its turn in a consumer group that has new entries.

        A consumer group's new entries aren't counted, so there may be enough for every waiter.
        """
        return any(
            condition.group is not None and self._queues[condition].filled_ms < inf
            for condition in waiter.command.conditions
        )

    def sweep(self, applier: Applier) -> None:
        """Drop unresponsive woken requests, and check some awaited keys for changes.

        Call this every tick.
        """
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
                self._active[queue] = None  # Activating the empty queue lets `take_woken` remove it.

    def _remove(self, queue: _ConditionQueue) -> None:
        del self._queues[queue.condition], self._active[queue]
        self._idle_due_ms.pop(queue, None)
        del self._by_name[queue.name][queue], self._by_slot[queue.slot][queue]
        if not self._by_name[queue.name]:
            del self._by_name[queue.name]
        if not self._by_slot[queue.slot]:
            del self._by_slot[queue.slot]


def _is_locked(keyspace: Keyspace, slots: Collection[int], keys: Iterable[bytes]) -> bool:
    """Return whether a transaction has locked any of `keys`, rather than just other keys in `slots`."""
    return bool(keyspace.transactions.locked) and keyspace.transactions.locks(slots, keys)

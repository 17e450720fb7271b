"""What all indexes of a replica share: access to its keys, and one scan that lists them.

A scan only lists names, and hands each to the indexes with its prefix.  Indexes that ask during a scan share
the next one.  An index that can't keep up continues with a scan of its own, so that it holds up no other.
Scans follow the pacer unless a query is waiting.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from math import inf
from typing import Final, TypeVar

from redraft.accel.by_slot import SlotSet
from redraft.base.prefix_map import PrefixMap
from redraft.commands.context import Context
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.keyspace_view import reading_context
from redraft.replica.replica import Replica
from redraft.search.cluster.backlog import BATCH_KEYS, Backlog
from redraft.search.cluster.pause import TimeSlices
from redraft.storage.engine.interface import POSITION_END, Skips
from redraft.topology.slots import ranges_of

SLOTS_PER_SCAN: Final = 16
"""The number of slots that are scanned together, so that their disk reads overlap."""
LISTED_KEYS_MAX: Final = 20_000
"""The number of listed keys that an index may leave unread before its scan waits."""
IN_USE_MS: Final = 1000.0

_Result = TypeVar("_Result")


class ReplicaKeys:
    """The keys of a replica, until the replica is removed or its state is replaced."""

    def __init__(self, node: NodeApi, slices: TimeSlices, replica: Replica) -> None:
        self._node, self._slices, self.replica = node, slices, replica
        self._applier, self._keyspace = replica.applier, replica.applier.keyspace
        self._context = reading_context(self._keyspace)
        self._prefetch = node.gateways[replica.group.group_id].prefetch
        self.budget = node.pacer.budget(pins_log=False, is_capped=False)
        self.awaited_ms = -inf
        """The time at which a query last waited for a scan."""
        self.waiting_builds = 0
        self._served = self._keyspace.foreign, ranges_of(self._keyspace.served)
        self._askers: dict[Backlog, None] = {}
        self._slots: SlotSet | None = SlotSet()
        self._is_scanning = False  # A SingleTask would form a cycle, and so keep a replaced state.

    def is_current(self) -> bool:
        """Return whether the replica and its state machine are still the node's."""
        replica = self.replica
        return replica.applier is self._applier and self._node.replicas.get(replica.group.group_id) is replica

    @property
    def served(self) -> list[tuple[int, int]]:
        """The ranges of the served slots.  The list is replaced whenever they may have changed."""
        if self._served[0] is not self._keyspace.foreign:
            self._served = self._keyspace.foreign, ranges_of(self._keyspace.served)
        return self._served[1]

    @cached_property
    def inherited_slots(self) -> SlotSet:
        """The slots of a replica that has just been split off."""
        return SlotSet(self._keyspace.slots)

    def read(self, function: Callable[..., _Result], *arguments: object) -> _Result:
        """Call a function that reads keys, retrying after cache misses on a disk engine.

        Entries may be applied between the attempts.
        """
        if self._prefetch is None:
            return function(*arguments)
        return self._prefetch.read_in_task(partial(function, *arguments))

    def context(self) -> Context:
        """Return a read-only command context with a full budget, in which nothing appears expired."""
        self._context.begin(now_ms=0, write=False)
        return self._context

    def scan(self, backlog: Backlog, slots: SlotSet | None = None) -> None:
        """Have the matching keys of some slots, or of all, added to a backlog."""
        if slots is None or self._slots is None:
            self._slots = None
        else:
            self._slots.update(slots)
        backlog.scans += backlog not in self._askers
        self._askers[backlog] = None
        if not self._is_scanning:
            self._is_scanning = True
            self._node.scheduler.spawn(self._scan_while_asked, only_while=self.is_current)

    def _scan_while_asked(self) -> None:
        keyspace = self._keyspace
        while self._askers:
            self._node.read_executor.wait_for_turn()  # More indexes may ask in this turn.
            askers, asked, self._askers, self._slots = self._askers, self._slots, {}, SlotSet()
            slots = (*keyspace.slots, *keyspace.importing) if asked is None else asked
            self._scan(list(askers), [], array("H", sorted(filter(keyspace.engine.slot_size, slots))))
        self._is_scanning = False

    def _scan(
        self,
        askers: list[Backlog],
        starts: list[tuple[int, int]],
        slots: Sequence[int],
        *,
        is_own: bool = False,
    ) -> None:
        """List the keys from each (slot, position) in `starts` on, and then those of `slots`."""
        by_prefix: PrefixMap[Backlog] = PrefixMap()
        for backlog in askers:
            by_prefix.add(backlog, backlog.prefixes)
        while (starts or slots) and not all(backlog.is_closed for backlog in askers):
            if not starts:
                starts, slots = [(slot, 0) for slot in slots[:SLOTS_PER_SCAN]], slots[SLOTS_PER_SCAN:]
            if is_own:
                wait_until(lambda: len(askers[0].listed) <= LISTED_KEYS_MAX)
            wait_until(lambda: self.budget.available > 0 or self._node.now_ms() < self.awaited_ms + IN_USE_MS)
            keys, starts = self.read(self._list_keys, starts)
            self.budget.spend(sum(map(len, keys)))
            for backlog, own in by_prefix.route(keys).items():
                backlog.add_listed(own)
                if len(backlog.listed) > LISTED_KEYS_MAX and not is_own:
                    askers.remove(backlog)
                    by_prefix.remove(backlog, backlog.prefixes)
                    alone = partial(self._scan, [backlog], starts, slots, is_own=True)
                    self._node.scheduler.spawn(alone, only_while=self.is_current)
            self._slices.pause()
        for backlog in askers:
            backlog.end_scan()

    def _list_keys(self, starts: list[tuple[int, int]]) -> tuple[list[bytes], list[tuple[int, int]]]:
        """Return a batch of keys from each (slot, position), and the positions at which to resume."""
        engine = self._keyspace.engine
        engine.load_slots((*start, BATCH_KEYS + 1) for start in starts)
        skips = Skips()
        pages = {slot: engine.scan(slot, position, BATCH_KEYS, skips) for slot, position in starts}
        rest = [(slot, position) for slot, (_, position) in pages.items() if position != POSITION_END]
        return [key for keys, _ in pages.values() for key in keys], rest

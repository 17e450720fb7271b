"""Finds the weights of the slots in a store that an older release has written (`keyspace.slot_weights`).

The worker reads some slots of the newest checkpoint at a time, while writes go on.  A slot's weight now is
its weight in that checkpoint, plus what the keyspace has counted since the checkpoint began.  A slot that was
deleted meanwhile is counted from zero, and needs no correction.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from redraft.commands.semantics import RELEASE_0_3
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.value_record import EXPIRING, memory_bytes
from redraft.topology.slots import SLOTS

if TYPE_CHECKING:
    from redraft.node.hosting.checkpoints import Checkpoints
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.storage.keyspace.slot_weights import SlotWeights, Weight

STEP_KEYS: Final = 10_000
"""Keys that one job reads, unless a single slot has more: checkpoints wait for it."""
PAUSE_FACTOR: Final = 2.0
"""After a job nothing is read for so many times as long as it took."""
SEARCH_MS: Final = 1000.0
"""How often the replicas are searched for one without weights."""


class _Weighing(Struct):
    replica: Replica
    engine: DiskEngine
    weights: SlotWeights
    slot: int = 0
    """The next one to read."""
    index: int = -1
    """The last entry in the checkpoint that is read."""
    counted: dict[int, Weight] = field(default_factory=dict)
    """The weights when it began."""


class Weigher:
    """One node's; weighs one replica at a time."""

    __slots__ = ("_checkpoints", "_context", "_next_ms", "_replicas", "_weighing")

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], checkpoints: Checkpoints
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._checkpoints = checkpoints
        self._weighing: _Weighing | None = None
        self._next_ms = 0.0
        context.awake.ask(lambda replica: NEVER if replica.is_weighed else ALWAYS)

    def tick(self, now_ms: float) -> None:
        """Take the next step, if the worker has time.  Before release 0.3 the result could not be stored."""
        if now_ms < self._next_ms or not self._checkpoints.may_begin or self._context.semantics < RELEASE_0_3:
            return
        weighing = self._weighing = self._weighing if self._is_current else self._find()
        if weighing is None:
            self._next_ms = now_ms + SEARCH_MS
        elif weighing.index != weighing.engine.durable_index:
            weighing.index, weighing.counted = (
                weighing.replica.applier.applied_index,
                weighing.weights.nonzero(),
            )
            self._checkpoints.begin(weighing.replica, lambda _replica: self._read(weighing))
        else:
            self._read(weighing)

    @property
    def _is_current(self) -> bool:
        weighing = self._weighing
        return (
            weighing is not None
            and self._replicas.get(weighing.replica.group.group_id) is weighing.replica
            and weighing.replica.applier.keyspace.weights is weighing.weights
            and not weighing.weights.known
        )

    def _find(self) -> _Weighing | None:
        for replica in self._context.awake.replicas.values():
            keyspace = replica.applier.keyspace
            if not keyspace.weights.known and isinstance(keyspace.engine, DiskEngine):
                return _Weighing(replica, keyspace.engine, keyspace.weights)
        return None

    def _read(self, weighing: _Weighing) -> None:
        engine, first = weighing.engine, weighing.slot
        found: dict[int, Weight] = {}

        def read() -> None:
            count = 0
            with closing(engine.store.view()) as view:
                for slot, items in engine.stored_slots(view, first):
                    expiring = size = 0
                    for key, record in items:
                        count += 1
                        expiring += record[0] == EXPIRING
                        size += len(key) + memory_bytes(record)
                    found[slot] = expiring, size
                    if count >= STEP_KEYS:
                        return
            found.setdefault(SLOTS - 1, (0, 0))

        self._checkpoints.run_next(read, partial(self._correct, weighing, found, self._context.now_ms()))

    def _correct(
        self, weighing: _Weighing, found: dict[int, Weight], began_ms: float, error: OSError | None
    ) -> None:
        now_ms, weights, counted = self._context.now_ms(), weighing.weights, weighing.counted
        self._next_ms = now_ms + (PAUSE_FACTOR * (now_ms - began_ms) if error is None else SEARCH_MS)
        if error is not None or not self._is_current or self._weighing is not weighing:
            return
        first, weighing.slot = weighing.slot, max(found) + 1
        for slot in range(first, weighing.slot):
            expiring, size = found.get(slot, (0, 0))
            before = counted.get(slot, (0, 0))
            change = expiring - before[0], size - before[1]
            if any(change) and slot not in weights.emptied:
                weights.add(slot, *change)
        if weighing.slot == SLOTS:
            weights.set_known()
            self._checkpoints.request(weighing.replica.group.group_id)

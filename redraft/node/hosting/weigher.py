"""Finds the weights of the slots in a store that an older release has written (`keyspace.slot_weights`).

The worker reads some slots of the newest checkpoint at a time, while writes go on.  A slot's weight now is
its weight in that checkpoint, plus what the keyspace has counted since the checkpoint began.  A slot that was
deleted meanwhile is counted from zero, and needs no correction.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Final

from redraft.commands.semantics import RELEASE_0_3
from redraft.node.hosting.checkpoints import Checkpoints
from redraft.node.hosting.jobs import SingleTask, run_job
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import Event, sleep, wait_until
from redraft.replica.replica import Replica
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.value_record import EXPIRING, memory_bytes
from redraft.storage.keyspace.slot_weights import SlotWeights, Weight
from redraft.topology.slots import SLOTS

STEP_KEYS: Final = 10_000
"""Keys that one job reads, unless a single slot has more: checkpoints wait for it."""
PAUSE_FACTOR: Final = 2.0
"""After a job nothing is read for this many times as long as it took."""
RETRY_MS: Final = 1000.0


class Weigher:
    """Weighs a node's replicas, one at a time."""

    def __init__(self, context: NodeContext, checkpoints: Checkpoints) -> None:
        self._context = context
        self._checkpoints = checkpoints
        self.weighing = SingleTask(context.scheduler, self._weigh_all)
        context.awake.ask(lambda replica: NEVER if replica.is_weighed else ALWAYS)

    def _weigh_all(self) -> None:
        if self._context.semantics >= RELEASE_0_3:  # Before that, the result could not be stored.
            for replica in list(self._context.awake.replicas.values()):
                if not replica.is_weighed and isinstance(replica.disk, DiskEngine):
                    self._weigh(replica, replica.disk, replica.weights)

    def _weigh(self, replica: Replica, engine: DiskEngine, weights: SlotWeights) -> None:
        checkpoints, now_ms = self._checkpoints, self._context.now_ms
        first, index = 0, -1
        while (
            wait_until(checkpoints.may_begin)
            and checkpoints.is_current(replica, engine)
            and not weights.known
        ):
            if index != engine.durable_index:
                index, counted = replica.applier.applied_index, weights.nonzero()
                is_written: Event[bool] = Event()
                checkpoints.begin(replica, is_written.set)
                if not is_written.result():
                    return
            began_ms = now_ms()
            try:
                found = run_job(checkpoints.run_next, partial(_read, engine, first))
            except OSError:
                sleep(RETRY_MS)
                continue
            if replica.weights is not weights or replica.is_weighed:
                return
            for slot in range(first, max(found) + 1):
                stored, before = found.get(slot, (0, 0)), counted.get(slot, (0, 0))
                if stored != before and slot not in weights.emptied:
                    weights.add(slot, stored[0] - before[0], stored[1] - before[1])
            first = max(found) + 1
            if first == SLOTS:
                weights.set_known()
                checkpoints.request(replica.group.group_id)
            sleep(PAUSE_FACTOR * (now_ms() - began_ms))


def _read(engine: DiskEngine, first: int) -> dict[int, Weight]:
    """Weigh some slots from `first` on, in the worker.  At the end the result includes the last slot."""
    found: dict[int, Weight] = {}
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
                return found
    return {SLOTS - 1: (0, 0)} | found

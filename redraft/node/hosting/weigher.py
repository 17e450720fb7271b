"""Measures the slot sizes of a store from a release that didn't track them (`keyspace.slot_weights`).

The worker scans the newest checkpoint a few slots at a time while writes continue.  A slot's current size is
its size in that checkpoint plus the changes that the keyspace has counted since the checkpoint began.  A slot
that was emptied in the meantime is counted from zero, and needs no correction.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Final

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
"""The number of keys after which a scan job stops at the next slot, so that checkpoints can run."""
PAUSE_FACTOR: Final = 2.0
"""After each scan job, scanning pauses for this multiple of the job's duration."""
RETRY_MS: Final = 1000.0


class Weigher:
    """Measures unknown slot sizes in the background, one replica at a time."""

    def __init__(self, context: NodeContext, checkpoints: Checkpoints) -> None:
        self._context = context
        self._checkpoints = checkpoints
        self.weighing = SingleTask(context.scheduler, self._weigh_all)
        context.awake.ask(lambda replica: NEVER if replica.is_weighed else ALWAYS)

    def _weigh_all(self) -> None:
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
    """Measure a batch of slots starting at `first`.  The final batch always includes the last slot."""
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

"""Checks that a store has all keys and members of some slots, before a migration copies them.

A migration reads slots that keep changing, so it can't count their members itself.  A worker thread counts
them in the newest checkpoint instead.  Whatever was written since is in memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from redraft.node.hosting.jobs import run_job
from redraft.replica.snapshot_conversion import checked_view
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.snapshot.worker import Submit, ignore
from redraft.storage.stores.disk_store import StoreView

STEP_ROWS: Final = 2000


def check_slots(engine: DiskEngine, slots: list[int], submit: Submit) -> None:
    """Read slots in short jobs.  Must be called from a task.  Raises CorruptionError and OSError."""
    if not engine.durable_index:
        return
    view = engine.open_worker_view()
    steps = _read(view, slots)

    def step() -> bool:
        with engine.gate:
            return next(steps, False)

    try:
        while run_job(submit, step):
            pass
    finally:  # This only queues a job, which the worker of a dead process never runs.
        submit(partial(engine.close_worker_view, view), ignore)


def _read(view: StoreView, slots: list[int]) -> Iterator[bool]:
    checked = checked_view(view, slots)
    while checked.read(STEP_ROWS):
        yield True

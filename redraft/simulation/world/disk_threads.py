"""Replaces the threads of a simulated process that write to its disk: the log's, and the background worker.

Each takes one step at a time, between the process's turns, and reports it as an input of a later turn.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from functools import cache, partial
from typing import Protocol, cast

from redraft.base.limits import TICK_MS
from redraft.node.node import Node
from redraft.simulation.world.disk import SimulatedFileSystem
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.inbox import DISK
from redraft.simulation.world.log_writer import SteppedWriter
from redraft.storage.snapshot.worker import Done, Job, Lane, Worker
from redraft.storage.wal import WriteAheadLog


class Drive(Protocol):
    """The part of `redraft.simulation.world.machine.Machine` that says how slow its disk is."""

    rng: random.Random
    sync_latency_us: tuple[int, int]
    job_delay_us: int
    disk_hangs: bool


class Host(Protocol):
    """The part of `redraft.simulation.world.machine.Process` that its threads use."""

    alive: bool
    paused: bool
    log: WriteAheadLog
    node: Node
    worker: Worker

    def put(self, source: int, action: Callable[[], object]) -> None: ...
    def run_guarded(self, action: Callable[[], None]) -> bool: ...


@cache
def _unpolled_event_fd() -> int:
    return os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)


class SteppedWorker(Worker):
    """A background worker that notifies the simulator of new jobs instead of running them in a thread.

    Nobody polls it, so all instances share one eventfd, and none has to be closed.
    """

    __slots__ = ("_files",)

    def __init__(self, files: SimulatedFileSystem) -> None:
        super().__init__(threaded=False)
        self._files = files
        os.close(self._event_fd)
        self._event_fd = _unpolled_event_fd()

    def close(self) -> None:
        """Do nothing, because there is no thread to end, and the eventfd is shared."""

    def submit(self, job: Job, done: Done, lane: Lane = Lane.MAIN) -> None:
        self._files.hand_over(partial(self._take, job, done, lane))

    def _take(self, job: Job, done: Done, lane: Lane) -> None:
        super().submit(job, done, lane=lane)
        self._files.on_work()


class DiskThreads:
    __slots__ = (
        "_drive",
        "_events",
        "_host",
        "_is_job_scheduled",
        "_is_scheduled",
        "_on_log_write",
        "runs_job",
    )

    def __init__(
        self, host: Host, drive: Drive, events: EventQueue, on_log_write: Callable[[], None]
    ) -> None:
        self._host, self._drive, self._events, self._on_log_write = host, drive, events, on_log_write
        self._is_scheduled = self._is_job_scheduled = False
        self.runs_job = False
        """Whether the worker is in the middle of a job."""

    def schedule(self) -> None:
        """Have the log and the worker take a step after the duration of a write."""
        if not self._is_scheduled:
            self._is_scheduled = True
            low, high = self._drive.sync_latency_us
            self._events.after(self._drive.rng.randrange(low, high), self._on_disk_ready)

    def resume(self) -> None:
        """Repeat the step that a pause may have swallowed."""
        if self._is_scheduled:
            self._is_scheduled = False
            self.schedule()

    def _on_disk_ready(self) -> None:
        if self._host.alive and self._drive.disk_hangs:
            self._events.after(TICK_MS * MS, self._on_disk_ready)
        elif self._host.alive and not self._host.paused:
            self._is_scheduled = False
            self._host.run_guarded(self._step_log)

    def _step_log(self) -> None:
        self._host.log.step()
        writer = cast(SteppedWriter, self._host.log._writer)
        if writer.error() or not writer.is_muted:
            self._host.put(DISK, self._host.node.on_durable)
        self._on_log_write()
        if not self._drive.job_delay_us:
            self._step_worker()
        elif self._host.worker.busy and not self._is_job_scheduled:
            self._is_job_scheduled = True
            self._events.after(int(self._drive.job_delay_us * self._drive.rng.random() ** 3), self._late_job)
        if self._host.log.disk_full:
            self.schedule()

    def _late_job(self) -> None:
        self._is_job_scheduled = False
        if self._host.paused or self._drive.disk_hangs:
            self.schedule()
        elif self._host.alive:
            self._host.run_guarded(self._step_worker)

    def _step_worker(self) -> None:
        self.runs_job = True
        if self._host.worker.step():
            self._host.put(DISK, self._host.worker.take_done)
        self.runs_job = False
        if self._host.worker.busy:
            self.schedule()

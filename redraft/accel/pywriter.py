"""The log's writer in Python: the specification of native/writer.c, also used by tests and simulations.

It takes batches in order, seals them (`batch_seal`), writes them, syncs, and signals an eventfd.  All batches
queued during an fdatasync are written before the next one (group commit).  A batch in a later file is written
only after the earlier file was synced.  After the first failure nothing is written any more.

The system calls are arguments, so that tests can pass those of a simulated file system.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from redraft.accel.record import BATCH_HEADER, batch_seal
from redraft.base.histogram import Histogram


class Writer(Protocol):
    """The interface of the log's writer.  Errors are errno values; 0 is none."""

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        """Queue a batch, which belongs to the writer from now on; `restart`: it is the first of a segment."""

    def durable(self) -> int:
        """Return the last sequence that is durable."""

    def error(self) -> int:
        """Return the errno of the failure that stopped the writer, or 0."""

    def sync_times(self) -> Histogram:
        """Return how long the syncs took; not after `stop`."""

    def step(self) -> None:
        """Write all queued batches, if there is no thread."""

    def stop(self) -> int:
        """Write all queued batches, stop, and return the error."""


class _Job(NamedTuple):
    fd: int
    offset: int
    batch: bytearray
    seed: int
    restart: bool


def write_all(
    pwrite: Callable[[int, memoryview, int], int], fd: int, data: bytes | bytearray, offset: int
) -> None:
    """Write all of `data`, with as many calls as it takes."""
    view = memoryview(data)
    while view:
        wrote = pwrite(fd, view, offset)
        if wrote == 0:
            raise OSError(errno.EIO, "nothing was written")
        view, offset = view[wrote:], offset + wrote


class PythonWriter:
    """Implements `Writer` with a thread, or without one: then `step` writes."""

    def __init__(
        self,
        event_fd: int,
        durable: int,
        chain: int,
        *,
        threaded: bool = True,
        pwrite: Callable[[int, memoryview, int], int] = os.pwrite,
        fdatasync: Callable[[int], None] = os.fdatasync,
    ) -> None:
        self._event_fd = event_fd
        self._durable = durable
        self._error = 0
        self._chain = chain
        self._sync_times = Histogram()
        self._pwrite = pwrite
        self._fdatasync = fdatasync
        self._jobs: deque[_Job] = deque()
        self._queued = threading.Condition()
        self._stopping = False
        self._thread = (
            threading.Thread(target=self._run, name="redraft-log", daemon=True) if threaded else None
        )
        if self._thread is not None:
            self._thread.start()

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        """Queue one batch for `offset` of `fd`."""
        with self._queued:
            self._jobs.append(_Job(fd, offset, batch, seed, restart))
            self._queued.notify()

    def durable(self) -> int:
        """Return the last sequence that is durable."""
        return self._durable

    def error(self) -> int:
        """Return the errno of the failure that stopped the writer, or 0."""
        return self._error

    def sync_times(self) -> Histogram:
        """Return how long the syncs took; not after `stop`."""
        return self._sync_times

    def step(self) -> None:
        """Write all queued batches and signal the eventfd."""
        with self._queued:
            jobs, self._jobs = self._jobs, deque()
        if not jobs or self._error:
            return
        try:
            self._write(list(jobs))
        except OSError as error:
            self._error = error.errno or errno.EIO
        os.eventfd_write(self._event_fd, 1)

    def stop(self) -> int:
        """Write all queued batches, end the thread, and return the error."""
        if self._thread is None:
            self.step()
            return self._error
        with self._queued:
            self._stopping = True
            self._queued.notify()
        self._thread.join()
        return self._error

    def _run(self) -> None:
        while True:
            with self._queued:
                while not self._jobs and not self._stopping:
                    self._queued.wait()
                if not self._jobs:
                    return
            self.step()

    def _write(self, jobs: list[_Job]) -> None:
        for job, following in zip(jobs, [*jobs[1:], None], strict=True):
            self._chain = batch_seal(
                job.batch, job.seed, job.seed if job.restart else self._chain, self._durable
            )
            write_all(self._pwrite, job.fd, job.batch, job.offset)
            if following is None or following.fd != job.fd:
                began_ns = time.monotonic_ns()
                self._fdatasync(job.fd)
                self._sync_times.add((time.monotonic_ns() - began_ns) // 1000)
                self._durable = BATCH_HEADER.unpack_from(job.batch)[2]

"""A log writer without a thread, which does what `native/writer.c` does through any system calls."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from redraft.accel.record import BATCH_HEADER, batch_seal
from redraft.accel.writer import encode_mark_field
from redraft.base.histogram import Histogram
from redraft.storage.wal.file_system import write_all


class _Job(NamedTuple):
    fd: int
    offset: int
    batch: bytearray
    seed: int
    restart: bool


class SteppedWriter:
    """A `redraft.storage.wal.file_system.Writer` that writes only when `step` is called."""

    def __init__(
        self,
        event_fd: int,
        mark_fd: int,
        durable: int,
        chain: int,
        *,
        pwrite: Callable[[int, memoryview, int], int] = os.pwrite,
        fdatasync: Callable[[int], None] = os.fdatasync,
    ) -> None:
        self._event_fd = event_fd
        self._mark_fd = mark_fd
        self._durable = durable
        self._error = 0
        self.is_muted = False
        self._chain = chain
        self._sync_times = Histogram()
        self._pwrite = pwrite
        self._fdatasync = fdatasync
        self._jobs: list[_Job] = []

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        self._jobs.append(_Job(fd, offset, batch, seed, restart))

    def mute(self) -> None:
        self.is_muted = True

    def durable(self) -> int:
        self.is_muted = False
        return self._durable

    def error(self) -> int:
        return self._error

    def sync_times(self) -> Histogram:
        return self._sync_times

    def step(self) -> None:
        jobs, self._jobs = self._jobs, []
        if not jobs or self._error:
            return
        try:
            self._write(jobs)
        except OSError as error:
            self._error = error.errno or errno.EIO
        if self._error or not self.is_muted:
            os.eventfd_write(self._event_fd, 1)
        if not self._error and self._mark_fd >= 0:
            with suppress(OSError):  # A mark that is behind is still true.
                write_all(self._pwrite, self._mark_fd, encode_mark_field(self._durable), 0)

    def stop(self) -> int:
        self.step()
        return self._error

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

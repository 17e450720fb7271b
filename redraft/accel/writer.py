"""The log's writer thread, in C or in Python; `PythonWriter` specifies `native/writer.c`.

The writer checksums batches (`batch_seal`), writes them in order, syncs, and signals an eventfd.  All batches
queued during one fdatasync share the next (group commit).  A file is synced before any batch is written to a
later file.  Nothing is written after the first failure.  After each signal, the writer puts the durable
sequence number into the file `mark_fd`, unless that is -1 (`redraft.storage.wal.durable_mark`).

The C thread never needs the GIL, but can only write real files.  `PythonWriter` accepts the system calls as
arguments, so that tests and simulations can substitute their own.  Errors are errno values, with 0 for none.
"""

from __future__ import annotations

import errno
import os
import struct
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from redraft.accel.native import NATIVE
from redraft.accel.record import BATCH_HEADER, batch_seal
from redraft.base.histogram import Histogram

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._native import ffi, lib

MARK_FIELD: Final = struct.Struct("<qq")


def encode_mark_field(value: int) -> bytes:
    """Return a number followed by its complement, which reveals damage."""
    return MARK_FIELD.pack(value, ~value)


class _Job(NamedTuple):
    fd: int
    offset: int
    batch: bytearray
    seed: int
    restart: bool


def write_all(
    pwrite: Callable[[int, memoryview, int], int], fd: int, data: bytes | bytearray, offset: int
) -> None:
    """Write all of `data` at `offset`, retrying after short writes."""
    view = memoryview(data)
    while view:
        wrote = pwrite(fd, view, offset)
        if wrote == 0:
            raise OSError(errno.EIO, "nothing was written")
        view, offset = view[wrote:], offset + wrote


class PythonWriter:
    """Writes log batches in a background thread, or only when `step` is called if `threaded` is false."""

    def __init__(
        self,
        event_fd: int,
        mark_fd: int,
        durable: int,
        chain: int,
        *,
        threaded: bool = True,
        pwrite: Callable[[int, memoryview, int], int] = os.pwrite,
        fdatasync: Callable[[int], None] = os.fdatasync,
    ) -> None:
        self._event_fd = event_fd
        self._mark_fd = mark_fd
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
        """Queue a log batch and take ownership of it.  `restart` marks the first batch of a segment."""
        with self._queued:
            self._jobs.append(_Job(fd, offset, batch, seed, restart))
            self._queued.notify()

    def durable(self) -> int:
        """Return the sequence number of the last batch that has been synced."""
        return self._durable

    def error(self) -> int:
        """Return the errno of the failure that stopped the writer, or 0."""
        return self._error

    def sync_times(self) -> Histogram:
        """Return the histogram of sync durations.  Must not be called after `stop`."""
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
        if not self._error and self._mark_fd >= 0:
            with suppress(OSError):  # A mark that is behind is still true.
                write_all(self._pwrite, self._mark_fd, encode_mark_field(self._durable), 0)

    def stop(self) -> int:
        """Write all queued batches and stop the thread.  Return the errno of any failure, or 0."""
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


class NativeWriter:
    """The C version of `PythonWriter`.  It keeps each batch's buffer alive until the batch is durable."""

    def __init__(self, event_fd: int, mark_fd: int, durable: int, chain: int) -> None:
        self._writer: Any = lib.redraft_writer_start(event_fd, mark_fd, durable, chain)
        if self._writer == ffi.NULL:
            raise OSError(errno.EAGAIN, "the log's writer thread can't be started")
        self._submit = lib.redraft_writer_submit
        self._from_buffer = ffi.from_buffer
        self._held: deque[Any] = deque()  # The buffers that C may still be using, oldest first.
        self._held_first = durable + 1  # The sequence number of the first batch in `_held`.
        self._outcome: tuple[int, int] | None = None  # The final (durable, error), set by `stop`.

    def submit(self, fd: int, offset: int, batch: bytearray, seed: int, restart: bool) -> None:
        buffer = self._from_buffer("uint8_t[]", batch)
        if self._submit(self._writer, fd, offset, buffer, len(batch), seed, restart):
            raise MemoryError("no memory for a log write")
        self._held.append(buffer)

    def durable(self) -> int:
        if self._outcome is not None:
            return self._outcome[0]
        durable: int = lib.redraft_writer_durable(self._writer)
        held = self._held
        while self._held_first <= durable:
            held.popleft()
            self._held_first += 1
        return durable

    def error(self) -> int:
        return self._outcome[1] if self._outcome is not None else int(lib.redraft_writer_error(self._writer))

    def sync_times(self) -> Histogram:
        assert self._outcome is None
        counts = ffi.new("uint64_t[]", lib.REDRAFT_SYNC_BUCKETS)
        usec = lib.redraft_writer_sync_times(self._writer, counts)
        return Histogram(list(counts), usec)

    def step(self) -> None:
        """Do nothing, because the C thread writes on its own."""

    def stop(self) -> int:
        if self._outcome is None:
            durable = ffi.new("uint64_t *")
            error = int(lib.redraft_writer_stop(self._writer, durable))
            self._outcome = (int(durable[0]), error)
            self._held.clear()
        return self._outcome[1]


Writer = PythonWriter | NativeWriter
FileWriter: Final = PythonWriter if NATIVE is None else NativeWriter

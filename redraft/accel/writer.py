"""The log's writer thread (`native/writer.c`).

The writer checksums batches (`batch_seal`), writes them in order, syncs, and signals an eventfd.  All batches
queued during one fdatasync share the next (group commit).  A file is synced before any batch is written to a
later file.  Nothing is written after the first failure.  After each signal, the writer puts the durable
sequence number into the file `mark_fd`, unless that is -1 (`redraft.storage.wal.durable_mark`).

The thread never needs the GIL, but can only write real files, so the simulator has a writer of its own.
`redraft.storage.wal.file_system.Writer` documents the methods.
"""

from __future__ import annotations

import errno
import struct
from collections import deque
from typing import Any, Final

from redraft.accel._native import ffi, lib
from redraft.base.histogram import Histogram

MARK_FIELD: Final = struct.Struct("<qq")


def encode_mark_field(value: int) -> bytes:
    """Return a number followed by its complement, which reveals damage."""
    return MARK_FIELD.pack(value, ~value)


class FileWriter:
    """Writes log batches in a thread, and keeps each batch's buffer alive until the batch is durable."""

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

    def mute(self) -> None:
        if self._outcome is None:
            lib.redraft_writer_mute(self._writer)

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

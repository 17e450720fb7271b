"""Tunes glibc's allocator to keep freed memory for the next batches, and measures and trims the heap.

By default glibc returns memory to the kernel once 128 KiB are free.  A busy node then takes a page fault for
every page of its entries and messages, which costs a tenth of its time under pipelined load.
"""

from __future__ import annotations

import ctypes
import os
import resource
from typing import Final

from redraft.base.limits import MIB

KEPT_BYTES_MAX: Final = 16 * MIB
"""The amount of free memory that malloc may keep at the top of the heap."""
MAPPED_BYTES_MIN: Final = 4 * MIB
"""Allocations of at least this size get their own mapping, which is unmapped as soon as they are freed."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def keep_freed_memory() -> None:
    """Raise malloc's trim and mmap thresholds for this process, if the C library has `mallopt`."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
        mallopt(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)


class ProcessHeap:
    """The real heap of this process, as a `redraft.node.memory.heap_feedback.Heap`."""

    def __init__(self) -> None:
        # The file stays open, because clients may later use up all file descriptors.
        self._statm = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)
        self._malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)

    def resident_bytes(self) -> int:
        """Return the resident memory that is not mapped from files."""
        _, resident, shared, *_ = os.pread(self._statm, 256, 0).split()
        return (int(resident) - int(shared)) * resource.getpagesize()

    def trim(self) -> None:
        """Return free heap pages to the kernel, if the C library has `malloc_trim`."""
        if self._malloc_trim is not None:
            self._malloc_trim(ctypes.c_size_t(KEPT_BYTES_MAX))

    def close(self) -> None:
        os.close(self._statm)

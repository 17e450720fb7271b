"""Tells the C library to keep freed memory that the next batches will need, or to return it.

By default glibc returns it to the kernel once 128 KiB are free.  A busy node then pays a page fault for every
page of its entries and messages: a tenth of its time with pipelines.
"""

from __future__ import annotations

import ctypes
import os
import resource
from typing import Final

from redraft.base.limits import MIB

KEPT_BYTES_MAX: Final = 16 * MIB
"""Free memory at the end of the heap."""
MAPPED_BYTES_MIN: Final = 4 * MIB
"""A block of this size is mapped by itself, and returned as soon as it is freed."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3


def keep_freed_memory() -> None:
    """Set the thresholds of this process; does nothing with another allocator."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
        mallopt(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)


class ProcessHeap:
    """Implements `redraft.node.memory.heap_feedback.Heap`."""

    def __init__(self) -> None:
        self._statm = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)  # clients may use up the files
        self._malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)

    def resident_bytes(self) -> int:
        """Return the resident memory that is not mapped from files."""
        _, resident, shared, *_ = os.pread(self._statm, 256, 0).split()
        return (int(resident) - int(shared)) * resource.getpagesize()

    def trim(self) -> None:
        """Return the free pages inside the heap to the system; does nothing with another allocator."""
        if self._malloc_trim is not None:
            self._malloc_trim(ctypes.c_size_t(KEPT_BYTES_MAX))

    def close(self) -> None:
        """Close its file."""
        os.close(self._statm)

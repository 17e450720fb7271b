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
DISK_ARENAS_MAX: Final = 2
PROBE_BYTES: Final = MIB
"""The size of the blocks with which `can_allocate` probes the heap."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


def keep_freed_memory() -> None:
    """Raise malloc's trim and mmap thresholds for this process, if the C library has `mallopt`."""
    _set_option(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
    _set_option(_M_MMAP_THRESHOLD, MAPPED_BYTES_MIN)


def limit_arenas(*, on_disk: bool) -> None:
    """Make threads share malloc's arenas where that saves memory.  Call this before any thread starts.

    Each further arena reserves 64 MiB of address space, and keeps up to `KEPT_BYTES_MAX` that `malloc_trim`
    doesn't return.  A disk engine has dozens of threads, and glibc allows eight arenas per core.
    """
    if _is_limited(resource.RLIMIT_AS):
        _set_option(_M_ARENA_MAX, 1)
    elif on_disk and "MALLOC_ARENA_MAX" not in os.environ:
        _set_option(_M_ARENA_MAX, DISK_ARENAS_MAX)


def _set_option(option: int, value: int) -> None:
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(option, value)


def _is_limited(kind: int) -> bool:
    return resource.getrlimit(kind)[0] != resource.RLIM_INFINITY


class ProcessHeap:
    """The real heap of this process, as a `redraft.node.memory.heap_feedback.Heap`."""

    def __init__(self) -> None:
        # The file stays open, because clients may later use up all file descriptors.
        self._statm = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)
        library = ctypes.PyDLL(None)  # These calls are too short to release the GIL for.
        self._malloc, self._free = library.malloc, library.free
        self._malloc.restype = ctypes.c_void_p
        self._malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)

    def resident_bytes(self) -> int:
        """Return the resident memory that is not mapped from files."""
        _, resident, shared, *_ = os.pread(self._statm, 256, 0).split()
        return (int(resident) - int(shared)) * resource.getpagesize()

    def trim(self) -> None:
        """Return free heap pages to the kernel, if the C library has `malloc_trim`."""
        if self._malloc_trim is not None:
            self._malloc_trim(ctypes.c_size_t(0))

    def can_allocate(self, size: int) -> bool:
        """Return whether `ulimit -v` and `ulimit -d` leave room for `size` more bytes.

        The kernel counts malloc's free blocks as used, so this asks malloc, without touching the memory.
        """
        if not (_is_limited(resource.RLIMIT_AS) or _is_limited(resource.RLIMIT_DATA)):
            return True
        blocks = []
        while size > 0 and (block := self._malloc(ctypes.c_size_t(PROBE_BYTES))):
            blocks.append(block)
            size -= PROBE_BYTES
        for block in blocks:
            self._free(ctypes.c_void_p(block))
        return size <= 0

    def close(self) -> None:
        os.close(self._statm)

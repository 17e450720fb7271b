"""Tells the C library to keep freed memory that the next batches will need.

By default glibc returns it to the kernel once 128 KiB are free.  A busy node then pays a page fault for every
page of its entries and messages: a tenth of its time with pipelines.
"""

from __future__ import annotations

import ctypes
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

"""Releases the GIL while an extension module that would otherwise hold it syncs a file.

`native/library_syncs.c` intercepts the module's fsync and fdatasync calls.  Every call is still made.

The same code throttles RocksDB's compactions, because rocksdict can't change the rate of an open store.  It
also reports a full quota and a lack of hard links with the error numbers that RocksDB can handle.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from redraft.accel._native import lib


def redirect_syncs(module: ModuleType) -> None:
    """Prepare an extension module for `unlocked_syncs`.  Do nothing if the module can't be patched."""
    lib.redraft_redirect_syncs(os.fsencode(module.__file__ or ""))


@contextmanager
def unlocked_syncs(*, reads_too: bool = False) -> Iterator[None]:
    """Release the GIL whenever a module prepared by `redirect_syncs` syncs in this thread.

    The thread reacquires the GIL after each sync.  To avoid deadlock, the module must not then hold a mutex
    that another thread might wait for while holding the GIL.  `reads_too` is safe only for a store that no
    other thread uses.

    Files written meanwhile stay in the page cache, even if the module advises the kernel to drop them.
    """
    lib.redraft_unlock_in_syncs(True, reads_too)
    try:
        yield
    finally:
        lib.redraft_unlock_in_syncs(False, False)


def pace_compactions(bytes_per_s: float) -> int:
    """Set the rate of RocksDB's compaction threads; return the bytes that they wrote since the last call."""
    written: int = lib.redraft_pace_compactions(bytes_per_s)
    return written


def hurry_compactions(seconds: int) -> None:
    """Suspend the compaction rate limit for the next `seconds`, replacing any earlier suspension."""
    lib.redraft_hurry_compactions(seconds)

"""Lets other threads run while an extension module that keeps the interpreter's lock syncs a file.

`native/library_syncs.c` wraps the module's calls of fsync and fdatasync; each is still made, and has the same
result.  Python can't do that: without the C extension the lock stays held.

It also paces the writes of RocksDB's compactions, because rocksdict can't change the rate of an open store.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from redraft.accel.native import NATIVE


def redirect_syncs(module: ModuleType) -> None:
    """Prepare an extension module for `unlocked_syncs`; one that the C code can't handle stays as it is."""
    if NATIVE is not None:
        NATIVE.lib.redraft_redirect_syncs(os.fsencode(module.__file__ or ""))


@contextmanager
def unlocked_syncs(*, reads_too: bool = False) -> Iterator[None]:
    """Release the interpreter's lock during the syncs that such modules make in this thread.

    The thread waits for the lock after each sync.  So the module must not hold a mutex there that another
    thread may wait for while it has the lock.  `reads_too` is only safe for a store that no other thread
    uses.

    The files that it writes meanwhile stay in the page cache, even if it advises the kernel to drop them.
    """
    if NATIVE is None:
        yield
        return
    NATIVE.lib.redraft_unlock_in_syncs(True, reads_too)
    try:
        yield
    finally:
        NATIVE.lib.redraft_unlock_in_syncs(False, False)


def pace_compactions(bytes_per_s: float) -> int:
    """Set the rate of RocksDB's compaction threads; return the bytes that they wrote since the last call."""
    return NATIVE.lib.redraft_pace_compactions(bytes_per_s) if NATIVE is not None else 0


def hurry_compactions(seconds: int) -> None:
    """Let those threads ignore their rate for some time from now on.  This replaces an earlier call."""
    if NATIVE is not None:
        NATIVE.lib.redraft_hurry_compactions(seconds)

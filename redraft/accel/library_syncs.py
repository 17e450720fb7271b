"""Lets other threads run while an extension module that keeps the interpreter's lock syncs a file.

`native/library_syncs.c` wraps the module's calls of fsync and fdatasync; each is still made, and has the same
result.  Python can't do that: without the C extension the lock stays held.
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
def unlocked_syncs() -> Iterator[None]:
    """Release the interpreter's lock during the syncs that such modules make in this thread.

    The thread waits for the lock after each sync.  So the module must not hold a mutex there that another
    thread may wait for while it has the lock.

    The files that it writes meanwhile stay in the page cache, even if it advises the kernel to drop them.
    """
    if NATIVE is None:
        yield
        return
    NATIVE.lib.redraft_unlock_in_syncs(True)
    try:
        yield
    finally:
        NATIVE.lib.redraft_unlock_in_syncs(False)

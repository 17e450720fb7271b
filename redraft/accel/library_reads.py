"""Makes an extension module's reads fail instead of waiting for the disk.

`native/library_reads.c` intercepts the module's pread calls.  The event loop can then read only what is in
the page cache, while another thread waits for the rest without the GIL, which the module itself would hold.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import TypeVar

from redraft.accel._native import lib

T = TypeVar("T")


def redirect_reads(module: ModuleType) -> bool:
    """Prepare an extension module for `without_waiting`; return whether that was possible."""
    return bool(lib.redraft_redirect_reads(os.fsencode(module.__file__ or "")) > 0)


def tells_waits(file: Path) -> bool:
    """Return whether a file's file system supports non-blocking reads (RWF_NOWAIT)."""
    if not hasattr(os, "RWF_NOWAIT"):  # This Python was built against an old C library.
        return False
    with file.open("rb") as opened:
        try:
            os.preadv(opened.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)
        except OSError as error:
            return isinstance(error, BlockingIOError)
    return True


def without_waiting(read: Callable[..., T], *arguments: object, may_open: bool = False) -> T:
    """Call into a redirected module, raising BlockingIOError if it needs data outside the page cache.

    That error replaces whatever the module returned or raised.  Opening a file also counts as blocking,
    unless `may_open` is set.
    """
    lib.redraft_refuse_waits(may_open)
    try:
        return read(*arguments)
    finally:
        if lib.redraft_allow_waits():
            raise BlockingIOError


def wait_for_refused(ahead_bytes: int) -> None:
    """Load the data of this thread's last refused read into the page cache, with the GIL released."""
    lib.redraft_wait_for_refused(ahead_bytes)

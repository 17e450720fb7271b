"""Lets the reads of an extension module fail where they would wait for the disk.

`native/library_reads.c` wraps the module's calls of pread.  So the node's thread can read what the page cache
has, and no more; and another thread can wait for the rest without the interpreter's lock, which the module
would keep.  Python can't do that: without the C extension all reads wait.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import TypeVar

from redraft.accel.native import NATIVE

T = TypeVar("T")


def redirect_reads(module: ModuleType) -> bool:
    """Prepare an extension module for `without_waiting`; return whether that was possible."""
    return NATIVE is not None and NATIVE.lib.redraft_redirect_reads(os.fsencode(module.__file__ or "")) > 0


def tells_waits(file: Path) -> bool:
    """Whether the file system of a file can refuse a read that would wait."""
    if not hasattr(os, "RWF_NOWAIT"):  # a Python that was built with an old C library
        return False
    with file.open("rb") as opened:
        try:
            os.preadv(opened.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)
        except OSError as error:
            return isinstance(error, BlockingIOError)
    return True


def without_waiting(read: Callable[..., T], *arguments: object, may_open: bool = False) -> T:
    """Call a function of a prepared module; raises BlockingIOError if it needs what is not in the page cache.

    That takes the place of whatever the module has made of the refusal.  To open a file counts as a wait.
    """
    assert NATIVE is not None
    NATIVE.lib.redraft_refuse_waits(may_open)
    try:
        return read(*arguments)
    finally:
        if NATIVE.lib.redraft_allow_waits():
            raise BlockingIOError


def wait_for_refused(ahead_bytes: int) -> None:
    """Wait until the page cache has what this thread was refused last; other threads run meanwhile."""
    assert NATIVE is not None
    NATIVE.lib.redraft_wait_for_refused(ahead_bytes)

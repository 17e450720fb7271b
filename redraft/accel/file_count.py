"""Counts the files of a large directory in a worker thread.

Python releases the GIL for each name that it reads, so beside a busy event loop a listing can take seconds.
"""

from __future__ import annotations

import os
from pathlib import Path

from redraft.accel._native import lib


def count_files(directory: Path, suffix: str) -> int:
    """Return how many names in a directory end with a suffix such as ".sst".  Raises OSError."""
    count: int = lib.redraft_count_files(os.fsencode(directory), os.fsencode(suffix))
    if count < 0:
        raise OSError(-count, os.strerror(-count), str(directory))
    return count

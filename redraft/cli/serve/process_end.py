"""What a parent tells about a child process that has ended: its exit code in words, and its log."""

from __future__ import annotations

import os
import signal
from pathlib import Path


def describe_exit(code: int) -> str:
    """Return an exit code in words."""
    if code >= 0:
        return f"exit code {code}"
    try:
        return f"killed by {signal.Signals(-code).name}"
    except ValueError:
        return f"killed by signal {-code}"


def read_log(path: Path, start: int, bytes_max: int | None = None) -> str:
    """Return a log file from an offset on, or only its last `bytes_max` bytes; "" if there is no file."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(start if bytes_max is None else max(start, size - bytes_max))
            return file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""

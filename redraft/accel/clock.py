"""The system clocks, in C or in Python; the `_python` functions specify `native/clock/`.

They are worth writing in C because serving one request reads them about twenty times.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE


def now_ms_python() -> float:
    """Return monotonic time in milliseconds, including any time that the machine was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) * 1000.0


def wall_ms_python() -> float:
    """Return the milliseconds since the Unix epoch."""
    return time.time() * 1000.0


if TYPE_CHECKING or NATIVE is None:
    now_ms, wall_ms = now_ms_python, wall_ms_python
else:
    from redraft.accel._clock import now_ms, wall_ms

__all__ = ["now_ms", "wall_ms"]

"""The system clocks (`native/clock/`).

They are worth writing in C because serving one request reads them about twenty times.

Leases and times to live need a clock that no time daemon slews, and that counts a suspend.  Linux has none:
CLOCK_MONOTONIC_RAW stops in a suspend, and CLOCK_BOOTTIME is slewed by up to about a tenth.  So `now_ms`
runs by the first, and adds what the second has gained between two readings if no slew can explain that much.
It starts at CLOCK_BOOTTIME, so the readings of two processes can't be compared.
"""

from __future__ import annotations

import time

from redraft.accel._clock import now_ms, wall_ms


def _read_ms(clock: int) -> float:
    return time.clock_gettime(clock) * 1000.0


def boot_clocks_ms() -> tuple[float, float]:
    """Return the time since the boot, with and without slews.  Both count suspends, and suit any process."""
    boot_ms = _read_ms(time.CLOCK_BOOTTIME)
    return boot_ms, boot_ms - _read_ms(time.CLOCK_MONOTONIC) + _read_ms(time.CLOCK_MONOTONIC_RAW)


__all__ = ["boot_clocks_ms", "now_ms", "wall_ms"]

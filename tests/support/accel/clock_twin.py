"""The twin of `now_ms` in `native/clock/`, which reads the clocks through the module `time`."""

from __future__ import annotations

import threading
import time
from math import inf
from typing import Final

from redraft.accel.clock import _read_ms

SLEW_MAX: Final = 1 / 8
JITTER_MS: Final = 1.0
"""How much CLOCK_BOOTTIME may seem to gain beyond any slew, because two clocks aren't read at one moment."""
TRIES: Final = 3


def _bracket() -> tuple[float, float, float]:
    """Return CLOCK_BOOTTIME between two raw readings, from the try that was delayed least."""
    raw = time.CLOCK_MONOTONIC_RAW
    tries = [(_read_ms(raw), _read_ms(time.CLOCK_BOOTTIME), _read_ms(raw)) for _ in range(TRIES)]
    return min(tries, key=lambda each: each[2] - each[0])


class UnslewedClock:
    """The state of `now_ms`.  The *lead* is CLOCK_BOOTTIME minus CLOCK_MONOTONIC_RAW.

    A delay between two reads blurs the lead.  So a gain is the least that the lead can be now, minus the most
    that it can have been before, and no delay looks like a suspend.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # C relies on the GIL instead.
        self._raw_ms, self._lead_ms, self._added_ms = 0.0, -inf, 0.0

    def now_ms(self) -> float:
        """Return monotonic time in milliseconds, including any time that the machine was suspended."""
        with self._lock:
            raw_ms, boot_ms = _read_ms(time.CLOCK_MONOTONIC_RAW), _read_ms(time.CLOCK_BOOTTIME)
            if self._exceeds_slew(raw_ms, boot_ms):
                raw_ms, boot_ms, after_ms = _bracket()
                if self._lead_ms == -inf:
                    self._added_ms = boot_ms - after_ms
                elif self._exceeds_slew(after_ms, boot_ms):
                    self._added_ms += boot_ms - after_ms - self._lead_ms
            self._raw_ms, self._lead_ms = raw_ms, boot_ms - raw_ms
            return raw_ms + self._added_ms

    def _exceeds_slew(self, raw_ms: float, boot_ms: float) -> bool:
        return boot_ms - raw_ms - self._lead_ms > (raw_ms - self._raw_ms) * SLEW_MAX + JITTER_MS

"""How many keys to read in one tick, so that reading a whole state leaves time for clients.

A key takes a microsecond in memory, and a hundred when its page has to come from the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from redraft.base.limits import TICK_MS

SLICE_MS: Final = TICK_MS / 2
"""What a slice may take; or as much as the time since the last one, so that a busy node gets done too."""
SHRINK_MAX: Final = 16
"""A slice has this share of its limit at least: a busy machine makes slices slow whatever their size."""


class SliceSize:
    """Follows the time that the last slice took."""

    __slots__ = ("_ended_ms", "_keys", "_keys_max", "_now_ms")

    def __init__(self, now_ms: Callable[[], float], keys_max: int) -> None:
        self._now_ms = now_ms
        self._ended_ms = now_ms()
        self._keys = self._keys_max = keys_max

    @contextmanager
    def measured(self) -> Iterator[int]:
        """Give the number of keys for a slice that is read inside the block."""
        began_ms = self._now_ms()
        yield self._keys
        allowed_ms = min(max(SLICE_MS, began_ms - self._ended_ms), SLICE_MS * SHRINK_MAX)
        self._ended_ms = self._now_ms()
        factor = allowed_ms / max(self._ended_ms - began_ms, allowed_ms / 2)
        self._keys = min(max(round(self._keys * factor), self._keys_max // SHRINK_MAX, 1), self._keys_max)

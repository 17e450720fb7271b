"""How much a node sends to peers that have no subscriber for it, as far as it knows.

Programs often subscribe and go on without waiting for the confirmation, so a message may be published before
its node knows of the subscriber.  Therefore a node sends to all peers while that is cheap.

Always true: over time a node sends at most FRAMES_PER_S such frames, whatever its load and its cluster's
size.  Nothing that is promised to a confirmed subscription depends on them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final

FRAMES_PER_S: Final = 1000
BURST_FRAMES: Final = 128
FRAME_BYTES: Final = 4096
"""A larger frame counts as several."""
BUSY_MS: Final = 1000.0
"""How long, at most, a topic that has exhausted the budget leaves it to the others."""
BUSY_TOPICS_MAX: Final = 1024


class BroadcastBudget:
    """A token bucket of frames, shared by topics such as channels or groups."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self._frames: float = BURST_FRAMES
        self._filled_ms = self._busy_until_ms = now_ms()
        self._busy: set[int] = set()
        """The hashes of topics, as names may be long."""

    def take(self, topic: Hashable, peers: int, size: int) -> bool:
        """Whether a message of `size` bytes may go to `peers` more nodes; if so, it is counted."""
        now_ms = self._now_ms()
        if now_ms >= self._busy_until_ms:
            self._busy_until_ms = now_ms + BUSY_MS
            self._busy.clear()
        elif hash(topic) in self._busy:
            return False
        self._frames = min(BURST_FRAMES, self._frames + (now_ms - self._filled_ms) * FRAMES_PER_S / 1000)
        self._filled_ms = now_ms
        frames = peers * (1 + size // FRAME_BYTES)
        if self._frames >= min(frames, BURST_FRAMES):  # what exceeds a burst leaves a debt
            self._frames -= frames
            return True
        if len(self._busy) < BUSY_TOPICS_MAX:
            self._busy.add(hash(topic))
        return False

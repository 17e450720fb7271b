"""A rate limit on messages sent to peers that have no known subscriber for them.

Applications often subscribe without waiting for the confirmation, so a message may be published before its
node learns of the subscriber.  A node therefore broadcasts to all peers as long as that is cheap.

On average, a node sends at most FRAMES_PER_S such frames, regardless of load and cluster size.  No guarantee
to a confirmed subscription depends on them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final

FRAMES_PER_S: Final = 1000
BURST_FRAMES: Final = 128
FRAME_BYTES: Final = 4096
"""A message is charged one extra frame of the broadcast budget for every this many bytes."""
BUSY_MS: Final = 1000.0
"""The longest time for which a topic isn't broadcast after it has exhausted the budget."""
BUSY_TOPICS_MAX: Final = 1024


class BroadcastBudget:
    """A token bucket of frames, shared by topics such as channels or groups."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self._frames: float = BURST_FRAMES
        self._filled_ms = self._busy_until_ms = now_ms()
        self._busy: set[int] = set()
        """The topics that have exhausted the budget, stored as hashes because names may be long."""

    def take(self, topic: Hashable, peers: int, size: int) -> bool:
        """Charge the budget for sending `size` bytes to `peers` nodes, or return False if it is used up."""
        now_ms = self._now_ms()
        if now_ms >= self._busy_until_ms:
            self._busy_until_ms = now_ms + BUSY_MS
            self._busy.clear()
        elif hash(topic) in self._busy:
            return False
        self._frames = min(BURST_FRAMES, self._frames + (now_ms - self._filled_ms) * FRAMES_PER_S / 1000)
        self._filled_ms = now_ms
        frames = peers * (1 + size // FRAME_BYTES)
        if self._frames >= min(frames, BURST_FRAMES):  # A cost above the burst size leaves a debt.
            self._frames -= frames
            return True
        if len(self._busy) < BUSY_TOPICS_MAX:
            self._busy.add(hash(topic))
        return False

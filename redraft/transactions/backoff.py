"""Spaces a node's batches of writes while many of their writes conflict, but on no particular key.

Writes of one batch never conflict with each other, so it is enough that the nodes' batches overlap less.
Each waits for a random time within a window, which grows and shrinks so that TARGET_SHARE of the writes
conflict.  A node waits less after a failed batch, or the winners would starve it.  This affects only speed.
"""

from __future__ import annotations

import random
from typing import Final

from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Event, wait

COLLIDING_WRITES_MIN: Final = 8
TARGET_SHARE: Final = 0.3
"""A batch has collided if more than this share of its writes have conflicted, and COLLIDING_WRITES_MIN."""
WINDOW_SHARE_MAX: Final = 0.2
"""The largest window, as a part of the time for which a write may wait."""


class Backoff:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._window_ms = self._due_ms = self._until_ms = 0.0

    @property
    def is_active(self) -> bool:
        """Whether a batch has collided recently."""
        return self._until_ms > 0 and self._node.now_ms() < self._until_ms

    def note(self, writes: int, conflicts: int, took_ms: float) -> None:
        """Adapt to a batch's votes.  `conflicts` leaves out those that hot keys explain."""
        now_ms, most_ms = self._node.now_ms(), WINDOW_SHARE_MAX * self._node.config.capped_leader_wait_ms
        window_ms, share = self._window_ms if self.is_active else 0.0, conflicts / writes
        if conflicts >= COLLIDING_WRITES_MIN and share > TARGET_SHARE:
            window_ms, self._until_ms = max(window_ms, took_ms), now_ms + 2 * most_ms
        self._window_ms = min(most_ms, window_ms * (1 + share - TARGET_SHARE))
        self._due_ms = now_ms + random.random() * self._window_ms * max(TARGET_SHARE, 1 - share)

    def wait(self) -> None:
        """Wait until the next batch is due."""
        if self._due_ms > self._node.now_ms():
            due = Event[None]()
            self._node.timers.start(due.notify, self._due_ms)
            wait(due)

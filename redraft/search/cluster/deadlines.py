"""The expiry times of an index's documents.

The group's expiry queue can't tell whether a document has expired: it skips slots with locked keys, and any
number of other keys may come first.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final
from zlib import crc32

from redraft.storage.engine.value_record import NEVER

SHARDS: Final = 1024
"""The number of dicts that share the expiry times, so that none takes long to scan or resize."""
DEADLINE_BYTES: Final = 140


class Deadlines:
    """A map from each document's key to the earliest expiry time of the key or any of its fields."""

    def __init__(self) -> None:
        self.shards: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        self._bounds: dict[int, int] = {}
        """A lower bound on the expiry times in each shard."""
        self._earliest_ms = NEVER
        self.memory_bytes = 0

    def put(self, key: bytes, deadline_ms: int) -> None:
        """Set a key's expiry time, or forget the key if the time is NEVER."""
        shard = crc32(key) % SHARDS
        if shard in self.shards and self.shards[shard].pop(key, None) is not None:
            self.memory_bytes -= DEADLINE_BYTES
        if deadline_ms != NEVER:
            self.shards[shard][key] = deadline_ms
            self.memory_bytes += DEADLINE_BYTES
            self._bounds[shard] = min(deadline_ms, self._bounds.get(shard, NEVER))
            self._earliest_ms = min(deadline_ms, self._earliest_ms)

    def may_be_due(self, clock_ms: int) -> bool:
        """Return whether a document or field may have expired by `clock_ms`.

        False positives last until `due` recomputes the bounds.
        """
        return self._earliest_ms <= clock_ms

    def due(self, clock_ms: int, limit: int, pause: Callable[[], None]) -> list[bytes]:
        """Return up to `limit` keys that have expired by `clock_ms` or contain an expired field."""
        keys: list[bytes] = []
        for shard in [shard for shard, bound in self._bounds.items() if bound <= clock_ms]:
            if len(keys) < limit:
                keys += [key for key, at_ms in self.shards[shard].items() if at_ms <= clock_ms]
                self._bounds[shard] = min(self.shards[shard].values(), default=NEVER)
                pause()
        self._earliest_ms = min(self._bounds.values())
        return keys[:limit]

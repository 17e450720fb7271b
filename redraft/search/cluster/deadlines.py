"""The expiry times of an index's documents.

The group's expiry queue can't tell whether a document has expired: it skips slots with locked keys, and any
number of other keys may come first.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final
from zlib import crc32

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.search.index.chunks import Chunks, until_end
from redraft.storage.engine.value_record import NEVER

SHARDS: Final = 1024
"""The number of dicts that share the expiry times, so that none takes long to scan or resize."""
DEADLINE_BYTES: Final = 140


class Deadlines:
    """A map from each document's key to the earliest expiry time of the key or any of its fields."""

    def __init__(self) -> None:
        self.shards: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        self._bounds: dict[int, int] = {}
        """A lower bound on the expiry times in each shard, apart from those of hidden documents."""
        self.earliest_ms = NEVER
        self._unserved = SlotSet()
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
            self.earliest_ms = min(deadline_ms, self.earliest_ms)

    def may_be_due(self, clock_ms: int) -> bool:
        """Return whether a document or field may have expired by `clock_ms`.

        False positives last until `due` recomputes the bounds.
        """
        return self.earliest_ms <= clock_ms

    def due(self, clock_ms: int, limit: int, pause: Callable[[], None]) -> list[bytes]:
        """Return up to `limit` keys that have expired by `clock_ms` or contain an expired field."""
        keys: list[bytes] = []
        for shard in [shard for shard, bound in self._bounds.items() if bound <= clock_ms]:
            if len(keys) < limit:
                times = self.shards[shard]
                if self._unserved:
                    times = {
                        key: at_ms for key, at_ms in times.items() if key_slot(key) not in self._unserved
                    }
                keys += [key for key, at_ms in times.items() if at_ms <= clock_ms]
                self._bounds[shard] = min(times.values(), default=NEVER)
                pause()
        self.earliest_ms = min(self._bounds.values())
        return keys[:limit]

    def hide(self, unserved: SlotSet) -> None:
        """Ignore the keys of exactly these slots, which the group can't expire."""
        self._unserved = unserved
        if self._bounds:
            self._bounds, self.earliest_ms = dict.fromkeys(self._bounds, 0), 0

    def split_off(self, slots: SlotSet, pause: Callable[[], None]) -> Deadlines:
        """Move the keys of some slots to a new map."""
        other = Deadlines()
        for times in list(self.shards.values()):
            for key in [key for key in times if key_slot(key) in slots]:
                other.put(key, times[key])
                self.put(key, NEVER)
            pause()
        return other

    def dump(self) -> Chunks:
        yield from (list(times.items()) for times in list(self.shards.values()))
        yield None

    def load(self, chunks: Chunks) -> None:
        for times in until_end(chunks):
            for key, deadline_ms in times:
                self.put(key, deadline_ms)

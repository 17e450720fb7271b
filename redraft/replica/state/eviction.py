"""Key eviction: a group's leader chooses the keys, and a log entry deletes them on every replica.

As in Redis, the victims are the best candidates of a sample.  The sample consists of the next keys in SCAN
order, which is effectively random and the same on every engine.

The streams of change rules are *spared*: they are trimmed instead of evicted, and their size doesn't count.
Otherwise the entry that records an eviction would cause the next one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import filterfalse
from operator import itemgetter
from typing import Final

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import KEY_OVERHEAD_BYTES, Local
from redraft.commands.strings.uploads import is_upload
from redraft.storage.engine.interface import POSITION_END
from redraft.storage.engine.value_record import deadline_of, memory_bytes
from redraft.storage.keyspace.keyspace import Keyspace

EVICTED_KEYS_MAX: Final[Local] = 500
"""The maximum number of keys that one log entry evicts."""
SAMPLE_MIN: Final[Local] = 64
SAMPLE_MAX: Final[Local] = 2500
"""The maximum number of keys to sample for one eviction entry, which takes a few milliseconds."""
NAMES_BYTES_MAX: Final[Local] = 1 << 20

Score = Callable[[list[bytes]], Sequence[int]]
"""A function that scores each key for eviction.  The key with the highest score is evicted first."""
Spared = Mapping[bytes, bytes]
"""The keys that eviction neither counts nor frees, with their records."""


def has_evictable_keys(keyspace: Keyspace, policy: str, spared: Spared) -> bool:
    """Return whether a keyspace contains any key that the eviction policy may evict."""
    if policy.startswith("volatile"):
        return keyspace.volatile_count > sum(deadline_of(record) is not None for record in spared.values())
    return keyspace.key_count > len(spared)


def evict(keyspace: Keyspace, index: int, keys: Sequence[bytes]) -> int:
    """Evict the given distinct keys unless they changed after `index`, and return the number evicted."""
    evicted = [
        (slot, key)
        for slot, key in zip(slots_of_keys(keys), keys, strict=True)
        if _is_free(keyspace, slot)
        and not keyspace.has_changed(slot, key, index)
        and keyspace.engine.get(slot, key) is not None
    ]
    for slot, key in evicted:
        keyspace.discard(slot, key, b"evicted")
    keyspace.free_dropped()
    return len(evicted)


def _is_free(keyspace: Keyspace, slot: int) -> bool:
    """Return whether a slot is served by the group and has no keys locked by a transaction."""
    return slot not in keyspace.foreign and slot not in keyspace.transactions.locked


class Sampler:
    """Samples eviction candidates by cycling through a group's keys."""

    __slots__ = ("_nth_slot", "_position")

    def __init__(self) -> None:
        self._nth_slot = self._position = 0

    def choose(
        self, keyspace: Keyspace, excess: int, policy: str, samples: int, score: Score, *, spared: Spared
    ) -> list[bytes]:
        """Return keys whose eviction frees about `excess` bytes, up to the limits of one log entry."""
        samples = 1 if policy.endswith("random") else samples
        stored_bytes = keyspace.stored_bytes - sum(map(memory_bytes, spared.values()))
        wanted = min(EVICTED_KEYS_MAX, excess * keyspace.key_count // stored_bytes + 1)
        size = max(SAMPLE_MIN, wanted * samples)
        sample = self._volatile_keys if policy.startswith("volatile") else self._next_keys
        keys = [key for key in dict.fromkeys(sample(keyspace, size)) if key not in spared]
        if not policy.endswith("random"):
            scores = [-_deadline(keyspace, key) for key in keys] if policy.endswith("ttl") else score(keys)
            keys = [key for _, key in sorted(zip(scores, keys, strict=True), key=itemgetter(0), reverse=True)]
        chosen, names_bytes = [], 0
        for key in keys[: min(EVICTED_KEYS_MAX, max(1, len(keys) // samples))]:
            chosen.append(key)
            names_bytes += len(key)
            excess -= KEY_OVERHEAD_BYTES + len(key) + memory_bytes(_record(keyspace, key))
            if excess <= 0 or names_bytes > NAMES_BYTES_MAX:
                break
        return chosen

    def _next_keys(self, keyspace: Keyspace, count: int) -> list[bytes]:
        engine, slots, count = keyspace.engine, keyspace.slots, min(count, SAMPLE_MAX)
        found: list[bytes] = []
        for _ in range(len(slots) + 1 if slots else 0):
            slot, position = slots[self._nth_slot % len(slots)], POSITION_END
            if engine.slot_size(slot) and _is_free(keyspace, slot):
                keys, position = engine.scan(slot, self._position, count - len(found))
                found += filterfalse(is_upload, keys)  # Their names don't tell their slots.
            self._nth_slot += position == POSITION_END
            self._position = position % POSITION_END
            if len(found) >= count:
                break
        return found

    def _volatile_keys(self, keyspace: Keyspace, count: int) -> list[bytes]:
        """Sample keys with an expiry time.  If too few turn up, add some slots' soonest-expiring keys."""
        sampled = self._next_keys(keyspace, count * keyspace.key_count // max(1, keyspace.volatile_count))
        found = [key for key in sampled if _deadline(keyspace, key)]
        queue = keyspace.expiry_queue
        paused: list[int] = []
        wanted = min(count, SAMPLE_MAX) // 2 - len(found)
        while len(paused) < wanted and (first := queue.first()) is not None:
            # A hash is also in the expiry queue if only its fields expire.
            if not is_upload(first[2]) and _deadline(keyspace, first[2]):
                found.append(first[2])
            paused.append(first[1])
            queue.pause((first[1],))
        queue.resume(paused)
        return found


def _record(keyspace: Keyspace, key: bytes) -> bytes:
    record = keyspace.engine.get(key_slot(key), key)
    assert record is not None
    return record


def _deadline(keyspace: Keyspace, key: bytes) -> int:
    return deadline_of(_record(keyspace, key)) or 0

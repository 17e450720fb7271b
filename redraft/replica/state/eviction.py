"""Key eviction: a group's leader chooses the keys, and a log entry deletes them on every replica.

As in Redis, the victims are the best candidates of a sample.  The sample consists of the next keys in SCAN
order, which is effectively random and the same on every engine.

The streams of change rules are *spared*: they are trimmed instead of evicted, and their size doesn't count.
Otherwise the entry that records an eviction would cause the next one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import ceil
from operator import itemgetter
from typing import Final

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import KEY_OVERHEAD_BYTES, Local
from redraft.commands.strings.uploads import without_uploads
from redraft.storage.engine.interface import POSITION_END, ScanStart
from redraft.storage.engine.value_record import deadline_of, has_expiring_fields, memory_bytes
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS

EVICTED_KEYS_MAX: Final[Local] = 500
"""The maximum number of keys that one log entry evicts."""
SAMPLE_MIN: Final[Local] = 64
SAMPLE_MAX: Final[Local] = 2500
"""The maximum number of keys to sample for one eviction entry, which takes a few milliseconds."""
DISK_DIVISOR: Final[Local] = 5
"""A disk engine divides both maximums by this number, because its keys take that much longer to read."""
NAMES_BYTES_MAX: Final[Local] = 1 << 20

Score = Callable[[list[bytes]], Sequence[int]]
"""A function that scores each key for eviction.  The key with the highest score is evicted first."""
Spared = Mapping[bytes, bytes]
"""The keys that eviction neither counts nor frees, with their records."""
_Cursor = tuple[int, int]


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

    __slots__ = ("_cursor",)

    def __init__(self) -> None:
        self._cursor = 0, 0
        """The slot and the scan position at which the next sample starts."""

    def choose(
        self, keyspace: Keyspace, excess: int, policy: str, samples: int, score: Score, *, spared: Spared
    ) -> list[bytes]:
        """Return keys whose eviction frees about `excess` bytes, up to the limits of one log entry.

        After a NotCachedError, the next call takes the same sample.
        """
        samples = 1 if policy.endswith("random") else samples
        divisor = DISK_DIVISOR if keyspace.engine.on_disk else 1
        keys_max, sample_max = ceil(EVICTED_KEYS_MAX / divisor), ceil(SAMPLE_MAX / divisor)
        stored_bytes = keyspace.stored_bytes - sum(map(memory_bytes, spared.values()))
        wanted = min(keys_max, excess * keyspace.key_count // stored_bytes + 1)
        size = min(max(SAMPLE_MIN, wanted * samples), sample_max)
        is_volatile = policy.startswith("volatile")
        scanned = size * keyspace.key_count // max(1, keyspace.volatile_count) if is_volatile else size
        labels, cursor = _keys_from(keyspace, self._cursor, min(max(scanned, size), sample_max))
        deadlines = _volatile_keys(keyspace, labels, size // 2) if is_volatile else {}
        keys = [key for key in (deadlines if is_volatile else labels) if key not in spared]
        if not policy.endswith("random"):
            scores = [-deadlines[key] for key in keys] if policy.endswith("ttl") else score(keys)
            keys = [key for _, key in sorted(zip(scores, keys, strict=True), key=itemgetter(0), reverse=True)]
        del keys[min(keys_max, max(1, len(keys) // samples)) :]
        keyspace.engine.expect_keys(keys[: 2 * wanted])
        chosen, names_bytes = [], 0
        for key in keys:
            chosen.append(key)
            names_bytes += len(key)
            record = keyspace.engine.get(key_slot(key), key)
            assert record is not None
            excess -= KEY_OVERHEAD_BYTES + len(key) + memory_bytes(record)
            if excess <= 0 or names_bytes > NAMES_BYTES_MAX:
                break
        self._cursor = cursor
        return chosen


def _keys_from(keyspace: Keyspace, cursor: _Cursor, count: int) -> tuple[dict[bytes, bytes], _Cursor]:
    """Return about `count` keys from a cursor on, each with its record's label, and the next cursor."""
    engine, found = keyspace.engine, dict[bytes, bytes]()
    for (first, position), end in ((cursor, SLOTS), ((0, 0), min(cursor[0] + 1, SLOTS))):
        left, starts = count - len(found), list[ScanStart]()
        unplanned = left
        for slot in engine.occupied([range(first, end)]):
            if _is_free(keyspace, slot):
                starts.append((slot, position if slot == first else 0, unplanned + 1))
                unplanned -= 0 if starts[-1][1] else engine.slot_size(slot)
                if unplanned <= 0:
                    break
        if not starts:
            continue
        engine.load_slots(starts)
        keys, labels, slot, rest = engine.scan_slots(map(itemgetter(0), starts), starts[0][1], left)
        label_of = dict(zip(keys, labels, strict=True))
        found.update((key, label_of[key]) for key in without_uploads(keyspace, keys))
        if len(keys) >= left:
            return found, (slot + (rest == POSITION_END), rest % POSITION_END)
    return found, cursor


def _volatile_keys(keyspace: Keyspace, labels: dict[bytes, bytes], count_min: int) -> dict[bytes, int]:
    """Return the expiry times of the sampled keys.  If too few have one, add keys that expire soon."""
    found = {
        key: deadline_ms
        for key, label in labels.items()
        if not has_expiring_fields(label) and (deadline_ms := deadline_of(label))
    }
    found |= _read_deadlines(keyspace, [key for key, label in labels.items() if has_expiring_fields(label)])
    soonest = keyspace.expiry_queue.soonest_keys(max(count_min - len(found), 0))
    return found | _read_deadlines(keyspace, soonest)


def _read_deadlines(keyspace: Keyspace, keys: list[bytes]) -> dict[bytes, int]:
    """Return the expiry times of keys.  A hash is omitted if only its fields expire."""
    keyspace.engine.expect_keys(keys)
    records = zip(keys, map(keyspace.engine.get, slots_of_keys(keys), keys), strict=True)
    return {key: deadline_ms for key, record in records if record and (deadline_ms := deadline_of(record))}

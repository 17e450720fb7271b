"""Stores a stream's consumer group: its position, its consumers and their pending entries.

    group    = number last-id entries-read pending consumers [queued-to places released]
    consumer = seen active pending                              milliseconds; active starts as -1
    pending  = [mark place] delivered deliveries consumer       milliseconds, count, name
    queued   = id                                               named by `delivered` + 1, or 0 if released

These are values of the stream's members, whose names are listed in `redraft.commands.streams.stream`.
`number` is unique within the stream.  The mark is 0x81 for an entry that XNACK has *released* from its
consumer, and otherwise 0x80.  No timestamp begins with either byte.

The *claim queue* orders pending entries for XREADGROUP's CLAIM: released entries first, then the longest
idle.  Ties are broken by `place`, a sequence number within the group.  To spare groups that never use CLAIM,
delivered entries are queued only after the first CLAIM.  Each CLAIM then backfills a batch of older pending
entries, recording its progress in `queued-to`, and drops deleted entries from the queue.

In a saved group, every pending entry is indexed by ID, by consumer unless it is released, and in the queue if
it has a place.  The counts in the group and its consumers are exact.  The stream entry that a pending entry
refers to may have been deleted.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Final

from redraft.base.apply_format import QUEUE_STEPS_MAX, Format
from redraft.commands.arguments import INT64_MAX
from redraft.commands.streams.stream import UNKNOWN, Stream
from redraft.commands.streams.stream_id import ID_BYTES, MAX_ID, MIN_ID

_GROUP: Final = b"g"
_CONSUMER: Final = b"c"
_PENDING: Final = b"p"
_BY_CONSUMER: Final = b"q"
_QUEUED: Final = b"t"

_GROUP_VALUE: Final = struct.Struct(">Q16sqQQ")
_QUEUE_STATE: Final = struct.Struct(">16sQQ")
_CONSUMER_VALUE: Final = struct.Struct(">QqQ")
_PENDING_HEAD: Final = struct.Struct(">QQ")
_PLACE: Final = struct.Struct(">BQ")
_HELD, _RELEASED = 0x80, 0x81  # Format
_NUMBER: Final = struct.Struct(">Q")
_LENGTH: Final = struct.Struct(">I")

NEVER: Final[Format] = -1
"""The `active_ms` of a consumer that has never received an entry."""


@dataclass(slots=True)
class Consumer:
    """A stream consumer, with the times of its last command and last delivery, and its pending count."""

    name: bytes
    seen_ms: int
    active_ms: int = NEVER
    pending: int = 0


@dataclass(slots=True)
class PendingEntry:
    """A delivered but unacknowledged stream entry.  `consumer` is empty if XNACK has released it."""

    id: bytes
    consumer: bytes
    delivered_ms: int
    deliveries: int
    is_released: bool = False
    place: int = field(default=0, compare=False)
    """The entry's sequence number in the claim queue, or 0 if it is not queued."""


class ConsumerGroup:
    """A consumer group from `find_group`, `create_group` or `groups_of`.  Call `save` after changing it."""

    __slots__ = (
        "_changed", "_pending_at", "_places", "_queued_to", "_stream", "consumers", "entries_read", "last_id",
        "name", "number", "pending", "released",
    )  # fmt: skip

    def __init__(self, stream: Stream, name: bytes, value: bytes) -> None:
        self._stream = stream
        self.name = name
        self.number: int
        self.last_id: bytes
        self.entries_read: int
        self.pending: int
        self.consumers: int
        counters = _GROUP_VALUE.unpack_from(value)
        self.number, self.last_id, self.entries_read, self.pending, self.consumers = counters
        self._queued_to, self._places, self.released = MIN_ID, 0, 0
        if len(value) > _GROUP_VALUE.size:
            self._queued_to, self._places, self.released = _QUEUE_STATE.unpack_from(value, _GROUP_VALUE.size)
        self._changed: dict[bytes, Consumer] = {}
        self._pending_at = _PENDING + _NUMBER.pack(self.number)

    # ---- consumers ----

    def consumer(self, name: bytes) -> Consumer | None:
        """Return a consumer, None if it does not exist.  `save` writes changes to it."""
        if name not in self._changed:
            value = self._stream.collection.members.get(self._consumer_name(name))
            if value is None:
                return None
            self._changed[name] = Consumer(name, *_CONSUMER_VALUE.unpack(value))
        return self._changed[name]

    def create_consumer(self, name: bytes, now_ms: int, *, is_restored: bool = False) -> Consumer:
        """Create a consumer, and emit a keyspace event unless it is being restored from a dump."""
        if not is_restored:
            self._stream.collection.notify(b"xgroup-createconsumer")
        self.consumers += 1
        consumer = self._changed[name] = Consumer(name, now_ms)
        return consumer

    def see_consumer(self, name: bytes, now_ms: int) -> Consumer:
        """Update a consumer's last-seen time and return the consumer, creating it if necessary."""
        consumer = self.consumer(name) or self.create_consumer(name, now_ms)
        consumer.seen_ms = now_ms
        return consumer

    def all_consumers(self) -> list[Consumer]:
        """Return the consumers in the order of their names, for reading only."""
        start = self._consumer_name(b"")
        found = self._stream.collection.members.range(start, _prefix_end(start))
        return [Consumer(name[len(start) :], *_CONSUMER_VALUE.unpack(value)) for name, value in found]

    def delete_consumer(self, consumer: Consumer) -> None:
        """Delete a consumer and its pending entries."""
        collection = self._stream.collection
        start = self._held_name(consumer.name, b"")
        for names, values in collection.slices([(start, _prefix_end(start))]):
            collection.delete_many(names, values)
            taken = self._take_pending([name[-ID_BYTES:] for name in names])
            if self._places:
                collection.discard_many([self._queued_name(each) for each in taken if each.place])
        self.pending -= consumer.pending
        self.consumers -= 1
        del self._changed[consumer.name]
        collection.delete(self._consumer_name(consumer.name))

    # ---- pending entries ----

    def find_pending(self, entry_id: bytes) -> PendingEntry | None:
        """Return a pending entry, None if it is not pending."""
        value = self._stream.collection.members.get(self._pending_at + entry_id)
        return _pending_of(entry_id, value) if value is not None else None

    def _take_pending(self, ids: list[bytes]) -> Iterator[PendingEntry]:
        """Delete pending entries from the index by ID, and return those that existed."""
        names, values = self._stream.collection.take_many([self._pending_at + entry_id for entry_id in ids])
        return map(_pending_of, (name[-ID_BYTES:] for name in names), values)

    def not_pending(self, ids: list[bytes]) -> list[bytes]:
        """Filter entry IDs down to those that are not pending in this group."""
        if not self.pending:
            return ids
        values = self._stream.collection.members.get_many([self._pending_at + entry_id for entry_id in ids])
        return [entry_id for entry_id, value in zip(ids, values, strict=True) if value is None]

    def all_pending(
        self, start: bytes = MIN_ID, end: bytes = MAX_ID, limit: int | None = None, *, reverse: bool = False
    ) -> list[PendingEntry]:
        """Return the pending entries from one ID to another, both included."""
        if start > end:
            return []
        limit = limit if limit is None else min(limit, self.pending)
        found = self._stream.collection.members.range(
            self._pending_at + start, self._pending_at + end + b"\0", limit=limit, reverse=reverse
        )
        return [_pending_of(name[-ID_BYTES:], value) for name, value in found]

    def pending_of_consumer(
        self, consumer: bytes, start: bytes = MIN_ID, end: bytes = MAX_ID, limit: int | None = None
    ) -> list[PendingEntry]:
        """Return a consumer's pending entries from one ID to another, both included."""
        if start > end:
            return []
        limit = limit if limit is None else min(limit, self.pending)
        members = self._stream.collection.members
        held = members.range(
            self._held_name(consumer, start), self._held_name(consumer, end) + b"\0", limit=limit
        )
        ids = [name[-ID_BYTES:] for name, _ in held]
        values = members.get_many([self._pending_at + entry_id for entry_id in ids])
        return [
            _pending_of(entry_id, value)
            for entry_id, value in zip(ids, values, strict=True)
            if value is not None
        ]

    def deliver(self, entry_id: bytes, consumer: Consumer, now_ms: int) -> None:
        """Record an entry as newly delivered to a consumer, taking it from any previous owner."""
        consumer.active_ms = now_ms
        self.assign(PendingEntry(entry_id, consumer.name, now_ms, 1), consumer, self.find_pending(entry_id))

    def deliveries_after(self, pending: PendingEntry) -> int:
        """Return an entry's delivery count plus one, saturating at the value that XNACK FATAL sets."""
        return pending.deliveries + (pending.deliveries < INT64_MAX or not self._stream.follows_redis_8)

    def assign(self, pending: PendingEntry, consumer: Consumer, before: PendingEntry | None) -> None:
        """Store a pending entry as owned by `consumer`.  `before` is its previous state, or None."""
        if before is None:
            self.pending += 1
        else:
            self._dequeue(before)
        if before is None or before.is_released or before.consumer != consumer.name:
            if before is not None:
                self._unassign(before)
            consumer.pending += 1
            self._stream.collection.put_new(self._held_name(consumer.name, pending.id), b"")
        self._store(pending, is_queued=self._queued_to != MIN_ID)

    def release(self, entry_id: bytes, deliveries: int, before: PendingEntry | None) -> None:
        """Make an entry pending without an owner, and queue it after previously released entries."""
        if before is None:
            self.pending += 1
        else:
            self._dequeue(before)
            self._unassign(before)
        self.released += 1
        self._store(PendingEntry(entry_id, b"", 0, deliveries, is_released=True), is_queued=True)

    def acknowledge(self, ids: list[bytes]) -> int:
        """Remove pending entries by ID, and return how many there were."""
        taken = list(self._take_pending(ids))
        for pending in taken:
            self._dequeue(pending)
            self._unassign(pending)
        self.pending -= len(taken)
        return len(taken)

    def _unassign(self, pending: PendingEntry) -> None:
        if pending.is_released:
            self.released -= 1
            return
        holder = self.consumer(pending.consumer)
        assert holder is not None, "a pending entry has no consumer"
        holder.pending -= 1
        self._stream.collection.delete_known(self._held_name(pending.consumer, pending.id), b"")

    def _store(self, pending: PendingEntry, *, is_queued: bool) -> None:
        collection, pending.place = self._stream.collection, 0
        if is_queued:
            pending.place = self._places = self._places + 1
            collection.put(self._queued_name(pending), pending.id)
        value = _PENDING_HEAD.pack(pending.delivered_ms, pending.deliveries) + pending.consumer
        if is_queued or pending.is_released:
            value = _PLACE.pack(_RELEASED if pending.is_released else _HELD, pending.place) + value
        collection.put(self._pending_at + pending.id, value)

    # ---- the claim queue ----

    def idle_since_ms(self) -> float:
        """Return the delivery time of the first entry in the claim queue, or inf if it is empty.

        The result is -inf if CLAIM has work to do regardless of idle time.
        """
        if not self.pending:
            return inf
        start = _QUEUED + _NUMBER.pack(self.number)
        first = self._stream.collection.members.names(start, _prefix_end(start), limit=1)
        time = _NUMBER.unpack_from(first[0], len(start))[0] if first else inf
        return time - 1 if time and self._queued_to == MAX_ID else -inf

    def claimable(self, delivered_ms: int, limit: int | None) -> list[tuple[PendingEntry, bytes]]:
        """Return pending entries that are released or were delivered by `delivered_ms`, with their fields."""
        self._queue_older_entries()
        collection, start = self._stream.collection, _QUEUED + _NUMBER.pack(self.number)
        end = start + _NUMBER.pack(max(-1, delivered_ms) + 2)
        wanted, steps = min(limit or self.pending, self.pending), QUEUE_STEPS_MAX
        found: list[tuple[PendingEntry, bytes]] = []
        while steps and len(found) < wanted:
            batch = collection.members.range(start, end, limit=min(wanted - len(found), steps))
            if not batch:
                break
            collection.visit(len(batch))
            start = batch[-1][0] + b"\0"
            for _, entry_id in batch:
                pending, fields = self.find_pending(entry_id), self._stream.entry(entry_id)
                assert pending is not None
                if fields is not None:
                    found.append((pending, fields))
                else:
                    self._dequeue(pending)
                    self._store(pending, is_queued=False)
                    steps -= 1
        return found

    def _queue_older_entries(self) -> None:
        if self._queued_to != MAX_ID:
            batch = self.all_pending(self._queued_to, limit=QUEUE_STEPS_MAX)
            for pending in batch:
                if not pending.place:
                    self._store(pending, is_queued=True)
            self._queued_to = batch[-1].id if len(batch) == QUEUE_STEPS_MAX else MAX_ID

    def _dequeue(self, pending: PendingEntry) -> None:
        if pending.place:
            self._stream.collection.delete(self._queued_name(pending))

    def _queued_name(self, pending: PendingEntry) -> bytes:
        time = 0 if pending.is_released else pending.delivered_ms + 1
        return _QUEUED + _NUMBER.pack(self.number) + _PENDING_HEAD.pack(time, pending.place)

    # ---- the group ----

    def advance_to(self, entry_id: bytes) -> None:
        """Advance the consumer group's last delivered ID, and update its count of entries read."""
        stream = self._stream
        if stream.follows_redis_8:
            has_gap = self.last_id < stream.first_id or stream.has_deletions_after(self.last_id)
        else:
            has_gap = stream.has_deletions_after(entry_id)
        if self.entries_read != UNKNOWN and not has_gap:
            self.entries_read += 1
        elif stream.entries_added:
            self.entries_read = stream.entries_added_up_to(entry_id)
        self.last_id = entry_id

    def lag(self) -> int | None:
        """Return how many entries the consumer group has yet to read, or None if that is unknown."""
        stream = self._stream
        if not stream.entries_added:
            return 0
        if stream.follows_redis_8 and (
            not stream.length or max(self.last_id, stream.max_deleted_id) < stream.first_id
        ):
            return stream.length
        if self.entries_read != UNKNOWN and not stream.has_deletions_after(self.last_id):
            return stream.entries_added - self.entries_read
        read = stream.entries_added_up_to(self.last_id)
        return stream.entries_added - read if read != UNKNOWN else None

    def save(self) -> None:
        """Write the consumer group and its changed consumers.  The caller must then save the stream."""
        collection = self._stream.collection
        for consumer in self._changed.values():
            collection.put(
                self._consumer_name(consumer.name),
                _CONSUMER_VALUE.pack(consumer.seen_ms, consumer.active_ms, consumer.pending),
            )
        value = _GROUP_VALUE.pack(self.number, self.last_id, self.entries_read, self.pending, self.consumers)
        if self._places or self._queued_to != MIN_ID:
            value += _QUEUE_STATE.pack(self._queued_to, self._places, self.released)
        collection.put(_GROUP + self.name, value)

    def destroy(self) -> None:
        """Delete the group with its consumers and pending entries."""
        collection = self._stream.collection
        for space in (_CONSUMER, _PENDING, _BY_CONSUMER, _QUEUED):
            start = space + _NUMBER.pack(self.number)
            for columns in collection.slices([(start, _prefix_end(start))]):
                collection.delete_many(*columns)
        collection.delete(_GROUP + self.name)

    def _consumer_name(self, consumer: bytes) -> bytes:
        return _CONSUMER + _NUMBER.pack(self.number) + consumer

    def _held_name(self, consumer: bytes, entry_id: bytes) -> bytes:
        return _BY_CONSUMER + _NUMBER.pack(self.number) + _LENGTH.pack(len(consumer)) + consumer + entry_id


def find_group(stream: Stream, name: bytes) -> ConsumerGroup | None:
    """Return a stream's group by name, None if it does not exist."""
    value = stream.collection.members.get(_GROUP + name)
    return ConsumerGroup(stream, name, value) if value is not None else None


def create_group(stream: Stream, name: bytes, last: bytes, entries_read: int) -> ConsumerGroup:
    """Create a consumer group whose last delivered ID is `last`."""
    stream.groups_created += 1
    return ConsumerGroup(stream, name, _GROUP_VALUE.pack(stream.groups_created, last, entries_read, 0, 0))


def groups_of(stream: Stream) -> list[ConsumerGroup]:
    """Return a stream's groups in the order of their names."""
    found = stream.collection.members.range(_GROUP, _prefix_end(_GROUP))
    return [ConsumerGroup(stream, name[1:], value) for name, value in found]


@dataclass(slots=True)
class GroupChange:
    """The changes to one consumer group.  `old_position` is its previous (`last_id`, `entries_read`)."""

    group: ConsumerGroup
    old_position: tuple[bytes, int]
    is_new: bool = False
    joined: list[bytes] = field(default_factory=list)
    seen: list[bytes] = field(default_factory=list)
    left: list[bytes] = field(default_factory=list)
    delivered: list[PendingEntry] = field(default_factory=list)
    acknowledged: list[bytes] = field(default_factory=list)


def changes_of_groups(
    stream: Stream, old_members: Mapping[bytes, bytes | None]
) -> tuple[list[bytes], list[GroupChange]]:
    """Return the destroyed groups' names and the other groups' changes, given changed members' old values."""
    destroyed = []
    old_members = {
        name: old for name, old in old_members.items() if name[:1] in _GROUP + _CONSUMER + _PENDING
    }
    groups = groups_of(stream) if old_members else []
    changes = {group.number: GroupChange(group, (group.last_id, group.entries_read)) for group in groups}
    for name, old in old_members.items():
        if name.startswith(_GROUP):
            if old is not None and (before := ConsumerGroup(stream, name[1:], old)).number in changes:
                changes[before.number].old_position = before.last_id, before.entries_read
                continue
            if old is not None:
                destroyed.append(name[1:])
            for each in changes.values():
                each.is_new |= each.group.name == name[1:]
        elif (change := changes.get(_NUMBER.unpack_from(name, 1)[0])) is not None:
            rest, new = name[1 + _NUMBER.size :], stream.collection.members.get(name)
            if name.startswith(_CONSUMER):
                (change.left if new is None else change.joined if old is None else change.seen).append(rest)
            elif name.startswith(_PENDING) and new is None:
                change.acknowledged.append(rest)
            elif name.startswith(_PENDING) and new is not None:
                pending = _pending_of(rest, new)
                if old is None or pending != _pending_of(rest, old):
                    change.delivered.append(pending)
    return destroyed, list(changes.values())


def is_only_seen(name: bytes, old: bytes, new: bytes) -> bool:
    """Return whether a stream's member is a consumer whose values differ only in when it was last seen."""
    return name.startswith(_CONSUMER) and _CONSUMER_VALUE.unpack(old)[1:] == _CONSUMER_VALUE.unpack(new)[1:]


def _pending_of(entry_id: bytes, value: bytes) -> PendingEntry:
    mark = place = 0
    if value[0] >= _HELD:
        (mark, place), value = _PLACE.unpack_from(value), value[_PLACE.size :]
    delivered_ms, deliveries = _PENDING_HEAD.unpack_from(value)
    consumer = value[_PENDING_HEAD.size :]
    return PendingEntry(entry_id, consumer, delivered_ms, deliveries, mark == _RELEASED, place)


def _prefix_end(start: bytes) -> bytes:
    """Return the exclusive upper bound of all names with a prefix, which must begin with a letter."""
    number = int.from_bytes(start, "big") + 1
    return number.to_bytes(len(start), "big")

"""Deduplicates XADD with IDMP or IDMPAUTO, and implements XCFGSET and XIDMPRECORD.

A *producer* identifies each message by an idempotent ID, or *iid*.  The stream tracks them in these members:

    "i"                          duration-s iids-max added duplicates producers iids places
    "ip" producer                iids newest-ms
    "ii" length producer iid     id place       a message's entry; `place` is a sequence number
    "io" length producer place   iid            a producer's messages in order
    "it" ms place                producer       all messages in order of expiry
    "ia" newest-ms producer                     all producers in order of expiry

Numbers are 8 bytes long.  An iid expires, and becomes invisible, `duration_s` after the time in its entry's
ID, by the Raft group's clock.  Adding an iid deletes up to PURGED_IIDS_MAX expired iids, and also the
producer's oldest if it has more than `iids_max`.  A stream therefore never stores more iids than were ever
live at once.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from msgspec import Struct, field
from xxhash import xxh3_128_intdigest

from redraft.base.apply_format import IDMP_DURATION_S_MAX, IDMP_IIDS_MAX, PURGED_IIDS_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.reply import OK
from redraft.commands.streams import stream_id
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_id import ID_BYTES, UINT64_MAX

_STATE, _PRODUCER, _BY_IID, _BY_PLACE, _BY_TIME, _BY_ACTIVITY = b"i", b"ip", b"ii", b"io", b"it", b"ia"
_END: Final = b"j"
_STATE_VALUE: Final = struct.Struct(">7Q")
_PAIR: Final = struct.Struct(">QQ")
_NUMBER: Final = struct.Struct(">Q")
_CONTENT_ID: Final = struct.Struct("<QQ")
_OPTIONS: Final = {
    b"idmp-duration": (IDMP_DURATION_S_MAX, b"seconds"),
    b"idmp-maxsize": (IDMP_IIDS_MAX, b"entries"),
}


class Remembered(Struct):
    """A stream's deduplication state, as DUMP serializes it.

    `producers` maps each producer to its idempotent IDs, oldest first, and those to entry IDs.
    """

    duration_s: int
    iids_max: int
    producers: dict[bytes, dict[bytes, bytes]] = field(default_factory=dict)
    added: int = 0
    duplicates: int = 0


def is_only_counted(name: bytes, old: bytes, new: bytes) -> bool:
    """Return whether a stream's member is the state of its producers, with only more duplicates counted."""
    if name != _STATE:
        return False
    before, after = _STATE_VALUE.unpack(old), _STATE_VALUE.unpack(new)
    return before[:3] + before[4:] == after[:3] + after[4:]


class Producers:
    """A stream's idempotent producers.  After changes, call `save` before saving the stream."""

    __slots__ = (
        "_collection", "_iids", "_now_ms", "_places", "_producers", "added", "duplicates", "duration_s",
        "iids_max", "is_stored",
    )  # fmt: skip

    def __init__(self, ctx: Context, stream: Stream) -> None:
        self._collection = stream.collection
        self._now_ms = ctx.to_unix(ctx.now_ms)
        value, settings = self._collection.members.get(_STATE), ctx.keyspace.settings
        self.is_stored = value is not None
        """Whether the stream has its own deduplication settings.  If not, the cluster's settings apply."""
        numbers: tuple[int, ...] = (settings.stream_idmp_duration, settings.stream_idmp_maxsize, *[0] * 5)
        if value is not None:
            numbers = _STATE_VALUE.unpack(value)
        self.duration_s, self.iids_max, self.added, self.duplicates = numbers[:4]
        self._producers, self._iids, self._places = numbers[4:]

    def save(self) -> None:
        """Write the stream's deduplication settings and counters."""
        shown = self.duration_s, self.iids_max, self.added, self.duplicates
        self._collection.put(_STATE, _STATE_VALUE.pack(*shown, self._producers, self._iids, self._places))

    @property
    def _alive_from(self) -> bytes:
        """The encoded timestamp of the oldest entry ID whose idempotent ID has not expired."""
        return _NUMBER.pack(max(0, self._now_ms - 1000 * self.duration_s + 1))

    # ---- reading ----

    def find(self, producer: bytes, iid: bytes) -> bytes | None:
        """Return the entry ID recorded for an idempotent ID, or None.  The entry may have been deleted."""
        value = self._collection.members.get(_of(_BY_IID, producer) + iid)
        return value[:ID_BYTES] if value is not None and value >= self._alive_from else None

    def counts(self) -> tuple[int, int]:
        """Return the numbers of unexpired producers and idempotent IDs."""
        if not self._iids:
            return 0, 0
        count, time = self._collection.members.count, self._alive_from
        producers = self._producers - count(_BY_ACTIVITY, _BY_ACTIVITY + time)
        return producers, self._iids - count(_BY_TIME, _BY_TIME + time)

    def remembered(self, among: Mapping[bytes, bytes | None] | None = None) -> Remembered:
        """Return the unexpired deduplication state, optionally limited to the stream members in `among`."""
        found = Remembered(self.duration_s, self.iids_max, {}, self.added, self.duplicates)
        members = self._collection.members.range(_BY_PLACE, _PRODUCER) if among is None else among.items()
        for name, iid in members:
            producer = name[len(_BY_PLACE) + _NUMBER.size : -_NUMBER.size]
            if (
                iid is not None
                and name.startswith(_BY_PLACE)
                and (entry_id := self.find(producer, iid)) is not None
            ):
                found.producers.setdefault(producer, {})[iid] = entry_id
        return found

    # ---- writing ----

    def remember(self, producer: bytes, iid: bytes, entry_id: bytes) -> None:
        """Record the entry ID for an idempotent ID that is not currently tracked."""
        collection, members = self._collection, self._collection.members
        for name, owner in members.range(_BY_TIME, _BY_TIME + self._alive_from, limit=PURGED_IIDS_MAX):
            self._forget(owner, name[-_NUMBER.size :])
        if (expired := members.get(_of(_BY_IID, producer) + iid)) is not None:
            self._forget(producer, expired[ID_BYTES:])
        self._places += 1
        self.added += 1
        place, time = _NUMBER.pack(self._places), entry_id[: _NUMBER.size]
        collection.put_new(_of(_BY_IID, producer) + iid, entry_id + place)
        collection.put_new(_of(_BY_PLACE, producer) + place, iid)
        collection.put_new(_BY_TIME + time + place, producer)
        if self._count(producer, 1, *_NUMBER.unpack(time)) > self.iids_max:
            (oldest,) = members.names(_of(_BY_PLACE, producer), _PRODUCER, limit=1)
            self._forget(producer, oldest[-_NUMBER.size :])

    def _forget(self, producer: bytes, place: bytes) -> None:
        collection = self._collection
        iid = collection.delete(_of(_BY_PLACE, producer) + place)
        assert iid is not None
        value = collection.delete(_of(_BY_IID, producer) + iid)
        assert value is not None
        collection.delete(_BY_TIME + value[: _NUMBER.size] + place)
        self._count(producer, -1)

    def _count(self, producer: bytes, change: int, time_ms: int = 0) -> int:
        """Adjust a producer's count of idempotent IDs, and return the new count."""
        collection, name = self._collection, _PRODUCER + producer
        value = collection.members.get(name)
        before, old_ms = _PAIR.unpack(value) if value is not None else (0, 0)
        count: int = before + change
        newest_ms = max(old_ms, time_ms)
        self._iids += change
        self._producers += bool(count) - bool(before)
        if before and (newest_ms != old_ms or not count):
            collection.delete(_BY_ACTIVITY + _NUMBER.pack(old_ms) + producer)
        if count and (newest_ms != old_ms or not before):
            collection.put_new(_BY_ACTIVITY + _NUMBER.pack(newest_ms) + producer, b"")
        if count:
            collection.put(name, _PAIR.pack(count, newest_ms))
        else:
            collection.delete(name)
        return count

    def configure(self, duration_s: int, iids_max: int) -> None:
        """Apply deduplication settings, and forget all idempotent IDs if the settings changed."""
        if (duration_s, iids_max) != (self.duration_s, self.iids_max):
            self._collection.visit(self._iids)
            self._collection.delete_many(*self._collection.members.columns(_STATE + b"\0", _END))
            self.duration_s, self.iids_max, self._producers, self._iids = duration_s, iids_max, 0, 0

    def restore(self, found: Remembered) -> None:
        """Load deduplication state from a payload, skipping idempotent IDs that have expired."""
        self.configure(found.duration_s, found.iids_max)
        for producer, ids in found.producers.items():
            for iid, entry_id in ids.items():
                if entry_id >= self._alive_from:
                    self.remember(producer, iid, entry_id)
        self.added, self.duplicates = found.added, found.duplicates


def _of(index: bytes, producer: bytes) -> bytes:
    return index + _NUMBER.pack(len(producer)) + producer


def content_id(words: list[bytes]) -> bytes:
    """Return the idempotent ID that IDMPAUTO derives from an entry's fields, regardless of their order.

    The ID appears in DUMP payloads, so it must match Redis's.  Each field-value pair is hashed to 128 bits.
    Each half of the ID is the sum of that half of the hashes, mixed with the XOR of their other halves.
    """
    low = high = mixed = 0
    for name, value in zip(words[::2], words[1::2], strict=True):
        digest = xxh3_128_intdigest(name + len(name).to_bytes(8, "little") + value)
        low, high, mixed = low + (digest & UINT64_MAX), high + (digest >> 64), mixed ^ digest
    low, high = low ^ _rotated(mixed >> 64), high ^ _rotated(mixed & UINT64_MAX)
    return _CONTENT_ID.pack(low & UINT64_MAX, high & UINT64_MAX)


def _rotated(half: int) -> int:
    return half << 1 | half >> 63


# ---- commands ----


def xcfgset(ctx: Context, args: list[bytes]) -> bytes:
    """XCFGSET key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]."""
    stream = Stream.existing(ctx, args[1])
    given: dict[bytes, int] = {}
    for option, argument in arguments.options(args[2:], b" ".join(_OPTIONS)):
        if option in given:
            raise CommandError(b"ERR %b specified multiple times" % option.upper())
        given[option], (most, unit) = arguments.integer(argument), _OPTIONS[option]
        if not 1 <= given[option] <= most:
            raise CommandError(b"ERR %b must be between 1 and %d %b" % (option.upper(), most, unit))
    if not given:
        raise CommandError(b"ERR At least one parameter must be specified")
    producers = Producers(ctx, stream)
    producers.configure(
        given.get(b"idmp-duration", producers.duration_s), given.get(b"idmp-maxsize", producers.iids_max)
    )
    producers.save()
    stream.save()
    return OK


def xidmprecord(ctx: Context, args: list[bytes]) -> bytes:
    """XIDMPRECORD key pid iid stream-id."""
    _, key, producer, iid, text = args
    entry_id = stream_id.parse(text)
    if not producer or not iid:
        raise CommandError(b"ERR %b ID must be non-empty" % (b"idempotent" if producer else b"producer"))
    stream = Stream.existing(ctx, key)
    if stream.entry(entry_id) is None:
        raise CommandError(b"ERR No such message in stream")
    producers = Producers(ctx, stream)
    if (known := producers.find(producer, iid)) is None:
        producers.remember(producer, iid, entry_id)
        producers.save()
        stream.save()
    elif known != entry_id:
        raise CommandError(b"ERR IID already exists for this producer with a different stream ID")
    return OK

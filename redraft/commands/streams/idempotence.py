"""What a stream remembers so that XADD with IDMP or IDMPAUTO adds a message once; XCFGSET and XIDMPRECORD.

A *producer* names each of its messages by an *iid*.  These members of the stream have them:

    "i"                          duration-s iids-max added duplicates producers iids places
    "ip" producer                iids newest-ms
    "ii" length producer iid     id place       the entry of a message; places count up in the stream
    "io" length producer place   iid            in the order of the producer's messages
    "it" ms place                producer       in the order in which they expire
    "ia" newest-ms producer                     in the order in which producers expire

Numbers have 8 bytes.  An iid expires `duration_s` after the time in the ID of its entry, by the group's
clock; from then on nothing sees it.  Each new iid deletes up to PURGED_MAX expired ones, and the oldest of
its producer beyond `iids_max`.  So a stream never stores more iids than were once alive together.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from msgspec import Struct, field
from xxhash import xxh3_128_intdigest

from redraft.base.configuration.entry_settings import IDMP_DURATION_S_MAX, IDMP_IIDS_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.reply import OK
from redraft.commands.streams import stream_id
from redraft.commands.streams.stream import Stream
from redraft.commands.streams.stream_id import ID_BYTES, UINT64_MAX

PURGED_MAX: Final = 32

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
    """All of it, as a payload has it: by producer the iids, the oldest first, with the IDs of entries."""

    duration_s: int
    iids_max: int
    producers: dict[bytes, dict[bytes, bytes]] = field(default_factory=dict)
    added: int = 0
    duplicates: int = 0


class Producers:
    """Those of one stream; save them once after changes, before the stream."""

    __slots__ = (
        "_collection", "_iids", "_now_ms", "_places", "_producers", "added", "duplicates", "duration_s",
        "iids_max", "is_stored",
    )  # fmt: skip

    def __init__(self, ctx: Context, stream: Stream) -> None:
        self._collection = stream.collection
        self._now_ms = ctx.to_unix(ctx.now_ms)
        value, settings = self._collection.members.get(_STATE), ctx.keyspace.settings
        self.is_stored = value is not None
        """Until it is, the cluster's settings apply."""
        numbers: tuple[int, ...] = (settings.stream_idmp_duration, settings.stream_idmp_maxsize, *[0] * 5)
        if value is not None:
            numbers = _STATE_VALUE.unpack(value)
        self.duration_s, self.iids_max, self.added, self.duplicates = numbers[:4]
        self._producers, self._iids, self._places = numbers[4:]

    def save(self) -> None:
        """Write the settings and the counters."""
        shown = self.duration_s, self.iids_max, self.added, self.duplicates
        self._collection.put(_STATE, _STATE_VALUE.pack(*shown, self._producers, self._iids, self._places))

    @property
    def _alive_from(self) -> bytes:
        """The first time in an ID that has not expired."""
        return _NUMBER.pack(max(0, self._now_ms - 1000 * self.duration_s + 1))

    # ---- reading ----

    def find(self, producer: bytes, iid: bytes) -> bytes | None:
        """Return the ID of a message's entry, which may be deleted; None if it is not remembered."""
        value = self._collection.members.get(_of(_BY_IID, producer) + iid)
        return value[:ID_BYTES] if value is not None and value >= self._alive_from else None

    def counts(self) -> tuple[int, int]:
        """Return the numbers of producers and of iids."""
        if not self._iids:
            return 0, 0
        count, time = self._collection.members.count, self._alive_from
        producers = self._producers - count(_BY_ACTIVITY, _BY_ACTIVITY + time)
        return producers, self._iids - count(_BY_TIME, _BY_TIME + time)

    def remembered(self, among: Mapping[bytes, bytes | None] | None = None) -> Remembered:
        """Return all that has not expired, or only what is `among` some members of the stream."""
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
        """Note the entry of a message that `find` does not know."""
        collection, members = self._collection, self._collection.members
        for name, owner in members.range(_BY_TIME, _BY_TIME + self._alive_from, limit=PURGED_MAX):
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
        """Change the number of a producer's iids, and return it."""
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
        """Take settings; if they are new, forget all iids."""
        if (duration_s, iids_max) != (self.duration_s, self.iids_max):
            self._collection.visit(self._iids)
            self._collection.delete_many(*self._collection.members.columns(_STATE + b"\0", _END))
            self.duration_s, self.iids_max, self._producers, self._iids = duration_s, iids_max, 0, 0

    def restore(self, found: Remembered) -> None:
        """Fill those of a new stream."""
        self.configure(found.duration_s, found.iids_max)
        for producer, ids in found.producers.items():
            for iid, entry_id in ids.items():
                if entry_id >= self._alive_from:
                    self.remember(producer, iid, entry_id)
        self.added, self.duplicates = found.added, found.duplicates


def _of(index: bytes, producer: bytes) -> bytes:
    return index + _NUMBER.pack(len(producer)) + producer


def content_id(words: list[bytes]) -> bytes:
    """Return the iid that IDMPAUTO gives to fields and values, in whatever order.

    Payloads have it, so it is the one that Redis computes: the sums of the halves of the pairs' hashes, each
    mixed with the exclusive or of the other halves.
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

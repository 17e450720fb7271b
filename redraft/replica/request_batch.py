"""The binary formats of request batches and of the log entries that carry them.

    payload  = version u8, flags u8, batches | bits u16, clock_ms u64, seed u64, { length u32, batch }
               with FLAG_RESERVED then: msgpack of [`WaitCondition`, ...], its length u32
               with FLAG_SETTINGS then: msgpack of `EntrySettings`, its length u32
               with DENY_PREFIXES then: msgpack of `Denial`, its length u32
               with HAS_ROOM then: the room on the disks u64
    expire   = version u8, flags u8, 0 u16, clock_ms u64, keys u64: the most to remove, or 0 for 1000
    evicted  = version u8, flags u8, 0 u16, clock_ms u64, seed u64, msgpack of [index, [key, ...]]
    split    = version u8, flags u8, 0 u16, clock_ms u64, seed u64, msgpack of `SplitStep`
    ended    = version u8, flags u8, 0 u16, clock_ms u64, seed u64, { origin u32 }
    offset   = version u8, flags u8, 0 u16, clock_ms u64, seed u64, clock_offset_ms i64, [steps_ms i64]
    batch    = origin u32, incarnation u64, sequence u64, acknowledged_below u64, flags u8, marks u32,
               { mark u32 }, commands
    mark     = commands of one connection << 1 | (1 when the connection speaks RESP3)
    commands = the RESP requests as the clients sent them, connection after connection

Integers are little-endian.  A request batch contains the commands that one node sends to one group together.
It is resent unchanged, even to a new leader, so that the group can recognize it and execute it only once
(`sessions`).  A leader combines its waiting batches into a payload, whose clock and seed are the state
machine's only sources of time and randomness.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec

from redraft.accel.batches import (
    BATCH_HEADER,
    FLAG_HAS_AUTHORS,
    FLAG_REGISTERS,
    FLAG_USES_RESERVE,
    LENGTH,
    read_batches,
)
from redraft.base.apply_format import EXPIRE_KEYS_MAX, REQUEST_MEMORY_BYTES_MIN, Format, Local
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.denial import Denial
from redraft.base.errors import OutdatedError
from redraft.commands import semantics
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.commands.gates import (
    INDEX_MEMORY_DENIAL,
    RECORDED_ROOM,
    REQUEST_BUDGET,
    SLICED_REMOVALS,
    SPLITS_AND_LARGE_CLUSTERS,
)
from redraft.replica.state.splits import SplitStep
from redraft.storage.keyspace.budget import UNLIMITED

FLAG_DENY_OOM: Final[Format] = 1
"""The payload flag for a leader over `maxmemory`.  All replicas then reject `denyoom` commands with -OOM."""

FLAG_SETTINGS: Final[Format] = 2
"""The flag of a payload that ends with settings, which are included only if they aren't the defaults."""
FLAG_RESERVED: Final[Format] = 4
"""The flag of a payload that reserves keys for blocked clients.

See `redraft.commands.blocking.reserved_keys`.
"""
_MEMORY_SHIFT: Final[Format] = 3
MEMORY_LEVELS: Final = tuple(REQUEST_MEMORY_BYTES_MIN * (2 + n % 2) << n // 2 >> 1 for n in range(31))
"""The per-request memory limits that an entry can specify: 16, 24, 32, 48 MiB and so on.

Since release 0.4, the upper five bits of a payload's flags are a 1-based index into this table, or 0 for no
limit.
"""

ON_DISK: Final[Format] = 1 << 15
"""Since release 0.5, the bit beside a payload's count of batches that marks a leader with a disk engine."""
DENY_PREFIXES: Final[Format] = 1 << 14
"""Since release 0.5, the bit that has the effect of FLAG_DENY_OOM on the keys of full search indexes.

Since release 0.9, it also stands for disks without room.
"""
HAS_ROOM: Final[Format] = 1 << 13
"""Since release 0.10, the bit of an entry that limits what its commands may add to the disks."""
ROOM: Final = struct.Struct("<Q")
PAYLOAD_BATCHES_MAX: Final[Local] = HAS_ROOM - 1
"""The most batches that a leader puts into an entry.  Those of earlier releases may have more."""

PAYLOAD_HEADER: Final = struct.Struct("<BBHQQ")
CLOCK_OFFSET: Final = struct.Struct("<q")

_decode_settings: Final = msgspec.msgpack.Decoder(EntrySettings).decode
_decode_denial: Final = msgspec.msgpack.Decoder(Denial).decode
_decode_reserved: Final = msgspec.msgpack.Decoder(list[WaitCondition]).decode


class RequestBatch(msgspec.Struct, frozen=True, gc=False):
    """A decoded request batch.  `marks` has the (command count, RESP version) of each connection."""

    origin: int
    incarnation: int
    sequence: int
    acknowledged_below: int
    registers: bool
    marks: list[tuple[int, int]]
    commands: bytes
    has_authors: bool = False

    def first(self, count: int, end: int) -> RequestBatch:
        """Return a batch with the first `count` commands, which end at that offset."""
        marks = []
        for own, proto in self.marks:
            if count > 0:
                marks.append((min(own, count), proto))
            count -= own
        return msgspec.structs.replace(self, marks=marks, commands=self.commands[:end])


class PayloadHeader(msgspec.Struct, gc=False):
    version: int
    deny_oom: Denial
    batch_count: int
    clock_ms: int
    seed: int
    batches_end: int
    memory_bytes_max: int = UNLIMITED
    on_disk: bool = False
    settings: EntrySettings = DEFAULT_SETTINGS
    reserved: Sequence[WaitCondition] = ()
    room_bytes: int = UNLIMITED


def encode_batch(
    origin: int,
    incarnation: int,
    sequence: int,
    acknowledged_below: int,
    registers: bool,
    marks: Sequence[int],
    commands: Sequence[bytes],
    *,
    uses_reserve: bool = False,
    has_authors: bool = False,
) -> bytes:
    """Encode a request batch.  `marks` has one result of `mark` for each item of `commands`."""
    flags = FLAG_REGISTERS * registers | FLAG_USES_RESERVE * uses_reserve | FLAG_HAS_AUTHORS * has_authors
    header = BATCH_HEADER.pack(origin, incarnation, sequence, acknowledged_below, flags, len(marks))
    return b"".join((header, _marks_format(len(marks)).pack(*marks), *commands))


@lru_cache(maxsize=256)
def _marks_format(count: int) -> struct.Struct:
    return struct.Struct(f"<{count}I")


def mark(count: int, proto: int) -> int:
    """Pack a connection's command count and RESP version into one integer."""
    return count << 1 | (proto == 3)


def batch_identity(batch: bytes) -> tuple[int, int, int]:
    """Return the (origin, incarnation, sequence) of an encoded batch, decoding only its header."""
    origin, incarnation, sequence, _below, _flags, _marks = BATCH_HEADER.unpack_from(batch)
    return origin, incarnation, sequence


def commands_of(batch: bytes) -> bytes:
    """Return the RESP commands in an encoded request batch."""
    *_, marks = BATCH_HEADER.unpack_from(batch)
    return batch[BATCH_HEADER.size + 4 * marks :]


def uses_reserve(batch: bytes) -> bool:
    """Return whether an encoded batch may use the disk space that the log keeps in reserve."""
    *_, flags, _marks = BATCH_HEADER.unpack_from(batch)
    return bool(flags & FLAG_USES_RESERVE)


def encode_payload(
    clock_ms: int,
    seed: int,
    deny_oom: Denial,
    batches: Sequence[bytes],
    version: int = semantics.OLDEST,
    settings: EntrySettings = DEFAULT_SETTINGS,
    reserved: Sequence[WaitCondition] = (),
    memory_bytes_max: int = 0,
    on_disk: bool = False,
    room_bytes: int = UNLIMITED,
) -> bytes:
    """Encode an entry's payload.  `memory_bytes_max` is rounded down to a level, and 0 means no limit."""
    has_settings = settings is not DEFAULT_SETTINGS and settings != DEFAULT_SETTINGS
    flags = FLAG_DENY_OOM * (deny_oom is True) | FLAG_SETTINGS * has_settings | FLAG_RESERVED * bool(reserved)
    if version >= REQUEST_BUDGET:
        flags |= bisect_right(MEMORY_LEVELS, memory_bytes_max) << _MEMORY_SHIFT
    count = len(batches) | ON_DISK * (on_disk and version >= SLICED_REMOVALS)
    if has_prefixes := not isinstance(deny_oom, bool) and version >= INDEX_MEMORY_DENIAL:
        count |= DENY_PREFIXES
    if has_room := room_bytes < UNLIMITED and version >= RECORDED_ROOM:
        count |= HAS_ROOM
    pieces = [PAYLOAD_HEADER.pack(version, flags, count, clock_ms, seed)]
    for batch in batches:
        pieces.append(LENGTH.pack(len(batch)))
        pieces.append(batch)
    if reserved:
        encoded = msgspec.msgpack.encode(reserved)
        pieces += (encoded, LENGTH.pack(len(encoded)))
    if has_settings:
        encoded = msgspec.msgpack.encode(settings)
        pieces += (encoded, LENGTH.pack(len(encoded)))
    if has_prefixes:
        encoded = msgspec.msgpack.encode(deny_oom)
        pieces += (encoded, LENGTH.pack(len(encoded)))
    if has_room:
        pieces.append(ROOM.pack(room_bytes))
    return b"".join(pieces)


def decode_header(payload: bytes) -> PayloadHeader:
    """Return a payload's header; raises OutdatedError for an unknown semantics version."""
    version, flags, bits, clock_ms, seed = PAYLOAD_HEADER.unpack_from(payload)
    if version not in semantics.RELEASED:
        if version < semantics.NEWEST:
            raise OutdatedError(
                f"The log has an entry of semantics version {version}, which no release has used. Run "
                "release 0.2 on the data until every group has a new snapshot, then upgrade."
            )
        raise OutdatedError(
            "This release is too old for the data: the cluster has switched to semantics version "
            f"{version}, but this release supports only {semantics.NEWEST}. Install the release that the "
            "other nodes run."
        )
    memory = MEMORY_LEVELS[level - 1] if (level := flags >> _MEMORY_SHIFT) else UNLIMITED
    known = HAS_ROOM * (version >= RECORDED_ROOM) | DENY_PREFIXES * (version >= INDEX_MEMORY_DENIAL)
    trailers = bits & known
    on_disk = bits >= ON_DISK and version >= SLICED_REMOVALS
    count = bits - trailers - ON_DISK * on_disk
    deny_oom = flags & FLAG_DENY_OOM != 0
    header = PayloadHeader(version, deny_oom, count, clock_ms, seed, len(payload), memory, on_disk)
    if trailers := trailers | flags & (FLAG_SETTINGS | FLAG_RESERVED):
        _read_trailers(header, payload, trailers)
    return header


def _read_trailers(header: PayloadHeader, payload: bytes, trailers: int) -> None:
    def take() -> bytes:
        end = header.batches_end - LENGTH.size
        header.batches_end = end - LENGTH.unpack_from(payload, end)[0]
        return payload[header.batches_end : end]

    if trailers & HAS_ROOM:
        header.batches_end -= ROOM.size
        (header.room_bytes,) = ROOM.unpack_from(payload, header.batches_end)
    if trailers & DENY_PREFIXES:
        header.deny_oom = _decode_denial(take())
    if trailers & FLAG_SETTINGS:
        header.settings = _decode_settings(take())
    if trailers & FLAG_RESERVED:
        header.reserved = _decode_reserved(take())


def decode_batches(payload: bytes, header: PayloadHeader | None = None) -> list[RequestBatch]:
    """Return the batches of a payload.  Pass its header if that is decoded already."""
    header = header or decode_header(payload)
    batches = read_batches(RequestBatch, payload, PAYLOAD_HEADER.size, header.batches_end)
    assert len(batches) == header.batch_count, "an entry has more or fewer batches than it says"
    return batches


def encode_clock_offset(clock_ms: int, offset_ms: int, version: int, steps_ms: int = 0) -> bytes:
    """Return the payload that sets the group clock's offset from Unix time, which includes `steps_ms`."""
    steps = CLOCK_OFFSET.pack(steps_ms) if steps_ms else b""
    return encode_payload(clock_ms, 0, False, [], version) + CLOCK_OFFSET.pack(offset_ms) + steps


def decode_clock_steps(payload: bytes) -> int:
    return int.from_bytes(payload[PAYLOAD_HEADER.size + CLOCK_OFFSET.size :], "little", signed=True)


def decode_clock_offset(payload: bytes) -> int:
    (offset_ms,) = CLOCK_OFFSET.unpack_from(payload, PAYLOAD_HEADER.size)
    return int(offset_ms)


def encode_ended_sessions(clock_ms: int, origins: Sequence[int], version: int = semantics.OLDEST) -> bytes:
    """Return the payload that ends the sessions of removed nodes."""
    return encode_payload(clock_ms, 0, False, [], version) + struct.pack(f"<{len(origins)}I", *origins)


def decode_ended_sessions(payload: bytes) -> tuple[int, ...]:
    """Return the nodes whose sessions a payload ends."""
    return struct.unpack(f"<{(len(payload) - PAYLOAD_HEADER.size) // 4}I", payload[PAYLOAD_HEADER.size :])


def expired_keys_max(header: PayloadHeader) -> int:
    """Return the maximum number of keys that an EXPIRE entry removes.

    The limit is stored in place of the seed.  0 means the default, and is all that releases before 0.3 write.
    """
    return header.seed or EXPIRE_KEYS_MAX


def encode_evicted(clock_ms: int, index: int, keys: Sequence[bytes], version: int) -> bytes:
    """Return the payload that evicts keys, unless they have changed after `index`."""
    return encode_payload(clock_ms, 0, False, [], version) + msgspec.msgpack.encode((index, keys))


def decode_evicted(payload: bytes) -> tuple[int, list[bytes]]:
    """Decode an EVICT payload into the log index at which the keys were chosen, and the keys."""
    return msgspec.msgpack.decode(payload[PAYLOAD_HEADER.size :], type=tuple[int, list[bytes]])


def encode_split(clock_ms: int, step: SplitStep, version: int) -> bytes:
    """Encode the payload of a SPLIT entry, which carries one step of a group's split."""
    assert version >= SPLITS_AND_LARGE_CLUSTERS
    return encode_payload(clock_ms, 0, False, [], version) + msgspec.msgpack.encode(step)


def decode_split(payload: bytes) -> SplitStep:
    return msgspec.msgpack.decode(payload[PAYLOAD_HEADER.size :], type=SplitStep)

"""Request batches and entry payloads: the bytes that travel from a connection through the log to apply.

    payload  = version u8, flags u8, batches u16, clock_ms u64, seed u64, { length u32, batch }
               with FLAG_RESERVED then: msgpack of [`WaitCondition`, ...], its length u32
               with FLAG_SETTINGS then: msgpack of `EntrySettings`, its length u32
    expire   = version u8, flags u8, 0 u16, clock_ms u64, keys u64: the most to remove, or 0 for 1000
    evicted  = version u8, flags u8, 0 u16, clock_ms u64, seed u64, msgpack of [index, [key, ...]]
    split    = version u8, flags u8, 0 u16, clock_ms u64, seed u64, msgpack of `SplitStep`
    ended    = version u8, flags u8, 0 u16, clock_ms u64, seed u64, { origin u32 }
    offset   = version u8, flags u8, 0 u16, clock_ms u64, seed u64, clock_offset_ms i64
    batch    = origin u32, incarnation u64, sequence u64, acknowledged_below u64, flags u8, marks u32,
               { mark u32 }, commands
    mark     = commands of one connection << 1 | (1 when the connection speaks RESP3)
    commands = the RESP requests as the clients sent them, connection after connection

Little-endian.  A request batch is what one node forwards to one group in one go.  Its bytes never change once
it was sent, whoever leads, so that it can be recognized and executed once (`sessions`).  A leader makes a
payload of the batches that it has; the payload's clock and seed are the only time and randomness in apply.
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
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, FIELDS_OF_RELEASE_0_2, EntrySettings
from redraft.base.errors import OutdatedError
from redraft.base.limits import EXPIRE_KEYS_MAX, REQUEST_MEMORY_BYTES_MIN
from redraft.commands import semantics
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.replica.state.splits import SplitStep
from redraft.storage.keyspace.budget import UNLIMITED

FLAG_DENY_OOM: Final = 1
"""Payload: the leader was over `maxmemory`; commands that may grow memory answer -OOM, on every replica."""

FLAG_SETTINGS: Final = 2
"""Payload: it ends with settings, as these are not the defaults."""
FLAG_RESERVED: Final = 4
"""Payload: it reserves keys for blocked clients (`redraft.commands.blocking.reserved_keys`)."""
_MEMORY_SHIFT: Final = 3
MEMORY_LEVELS: Final = tuple(REQUEST_MEMORY_BYTES_MIN * (2 + n % 2) << n // 2 >> 1 for n in range(31))
"""The sizes that the budget of an entry's requests can have: 16, 24, 32, 48 MiB and so on.

From release 0.4 on, the upper five bits of a payload's flags number one of them from 1, or are 0 for none.
"""

PAYLOAD_HEADER: Final = struct.Struct("<BBHQQ")
CLOCK_OFFSET: Final = struct.Struct("<q")

_decode_settings: Final = msgspec.msgpack.Decoder(EntrySettings).decode
_decode_reserved: Final = msgspec.msgpack.Decoder(list[WaitCondition]).decode


class RequestBatch(msgspec.Struct, frozen=True, gc=False):
    """One decoded batch; `marks` are (commands, protocol) of each connection in turn."""

    origin: int
    incarnation: int
    sequence: int
    acknowledged_below: int
    registers: bool
    marks: list[tuple[int, int]]
    commands: bytes
    has_authors: bool = False


class PayloadHeader(msgspec.Struct, frozen=True, gc=False):
    """The header of an entry's payload."""

    version: int
    deny_oom: bool
    batch_count: int
    clock_ms: int
    seed: int
    memory_bytes_max: int = UNLIMITED
    settings: EntrySettings = DEFAULT_SETTINGS
    reserved: Sequence[WaitCondition] = ()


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
    """Return a batch's bytes; `marks` are encoded already (`mark`), one for each item of `commands`."""
    flags = FLAG_REGISTERS * registers | FLAG_USES_RESERVE * uses_reserve | FLAG_HAS_AUTHORS * has_authors
    header = BATCH_HEADER.pack(origin, incarnation, sequence, acknowledged_below, flags, len(marks))
    return b"".join((header, _marks_format(len(marks)).pack(*marks), *commands))


@lru_cache(maxsize=256)
def _marks_format(count: int) -> struct.Struct:
    return struct.Struct(f"<{count}I")


def mark(count: int, proto: int) -> int:
    """Return the mark of one connection's commands."""
    return count << 1 | (proto == 3)


def batch_identity(batch: bytes) -> tuple[int, int, int]:
    """Return (origin, incarnation, sequence) without decoding the rest."""
    origin, incarnation, sequence, _below, _flags, _marks = BATCH_HEADER.unpack_from(batch)
    return origin, incarnation, sequence


def commands_of(batch: bytes) -> bytes:
    """Return the commands of a batch."""
    *_, marks = BATCH_HEADER.unpack_from(batch)
    return batch[BATCH_HEADER.size + 4 * marks :]


def uses_reserve(batch: bytes) -> bool:
    """Whether a batch has FLAG_USES_RESERVE."""
    *_, flags, _marks = BATCH_HEADER.unpack_from(batch)
    return bool(flags & FLAG_USES_RESERVE)


def encode_payload(
    clock_ms: int,
    seed: int,
    deny_oom: bool,
    batches: Sequence[bytes],
    version: int = semantics.OLDEST,
    settings: EntrySettings = DEFAULT_SETTINGS,
    reserved: Sequence[WaitCondition] = (),
    memory_bytes_max: int = 0,
) -> bytes:
    """Return an entry's payload of these batches; `memory_bytes_max` is rounded down, and 0 is no limit."""
    has_settings = (
        settings is not DEFAULT_SETTINGS and settings != DEFAULT_SETTINGS and version >= semantics.RELEASE_0_2
    )
    flags = FLAG_DENY_OOM * deny_oom | FLAG_SETTINGS * has_settings | FLAG_RESERVED * bool(reserved)
    if version >= semantics.RELEASE_0_4:
        flags |= bisect_right(MEMORY_LEVELS, memory_bytes_max) << _MEMORY_SHIFT
    pieces = [PAYLOAD_HEADER.pack(version, flags, len(batches), clock_ms, seed)]
    for batch in batches:
        pieces.append(LENGTH.pack(len(batch)))
        pieces.append(batch)
    if reserved:
        assert version >= semantics.RELEASE_0_2
        encoded = msgspec.msgpack.encode(reserved)
        pieces += (encoded, LENGTH.pack(len(encoded)))
    if has_settings:
        known = settings if version >= semantics.RELEASE_0_3 else settings[:FIELDS_OF_RELEASE_0_2]
        encoded = msgspec.msgpack.encode(known)
        pieces += (encoded, LENGTH.pack(len(encoded)))
    return b"".join(pieces)


def decode_header(payload: bytes) -> PayloadHeader:
    """Return a payload's header; raises OutdatedError for an unknown semantics version."""
    version, flags, batch_count, clock_ms, seed = PAYLOAD_HEADER.unpack_from(payload)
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
    settings, end = DEFAULT_SETTINGS, len(payload)
    if flags & FLAG_SETTINGS:
        end = _trailer_at(payload, end)
        settings = _decode_settings(payload[end : -LENGTH.size])
    reserved: Sequence[WaitCondition] = ()
    if flags & FLAG_RESERVED:
        reserved = _decode_reserved(payload[_trailer_at(payload, end) : end - LENGTH.size])
    return PayloadHeader(
        version, flags & FLAG_DENY_OOM != 0, batch_count, clock_ms, seed, memory, settings, reserved
    )


def _trailer_at(payload: bytes, end: int) -> int:
    """Return where the settings or the reserved keys begin that end here."""
    return end - LENGTH.size - int.from_bytes(payload[end - LENGTH.size : end], "little")


def decode_batches(payload: bytes, count: int) -> list[RequestBatch]:
    """Return the `count` batches of a payload in order."""
    end = len(payload)
    if payload[1] & FLAG_SETTINGS:
        end = _trailer_at(payload, end)
    if payload[1] & FLAG_RESERVED:
        end = _trailer_at(payload, end)
    batches = read_batches(RequestBatch, payload, PAYLOAD_HEADER.size, end)
    assert len(batches) == count, "an entry has more or fewer batches than it says"
    return batches


def encode_clock_offset(clock_ms: int, offset_ms: int, version: int) -> bytes:
    """Return the payload that changes the offset of the group's clock from Unix time."""
    return encode_payload(clock_ms, 0, False, [], version) + CLOCK_OFFSET.pack(offset_ms)


def decode_clock_offset(payload: bytes) -> int:
    """Return the new offset in a payload."""
    (offset_ms,) = CLOCK_OFFSET.unpack_from(payload, PAYLOAD_HEADER.size)
    return int(offset_ms)


def encode_ended_sessions(clock_ms: int, origins: Sequence[int], version: int = semantics.OLDEST) -> bytes:
    """Return the payload that ends the sessions of removed nodes."""
    return encode_payload(clock_ms, 0, False, [], version) + struct.pack(f"<{len(origins)}I", *origins)


def decode_ended_sessions(payload: bytes) -> tuple[int, ...]:
    """Return the nodes whose sessions a payload ends."""
    return struct.unpack(f"<{(len(payload) - PAYLOAD_HEADER.size) // 4}I", payload[PAYLOAD_HEADER.size :])


def expired_keys_max(header: PayloadHeader) -> int:
    """Return how many keys an entry of the kind EXPIRE removes at most; releases before 0.3 write 0."""
    return header.seed or EXPIRE_KEYS_MAX


def encode_evicted(clock_ms: int, index: int, keys: Sequence[bytes], version: int) -> bytes:
    """Return the payload that evicts keys, unless they have changed after `index`."""
    return encode_payload(clock_ms, 0, False, [], version) + msgspec.msgpack.encode((index, keys))


def decode_evicted(payload: bytes) -> tuple[int, list[bytes]]:
    """Return the index and the keys of such a payload."""
    return msgspec.msgpack.decode(payload[PAYLOAD_HEADER.size :], type=tuple[int, list[bytes]])


def encode_split(clock_ms: int, step: SplitStep, version: int) -> bytes:
    """Return the payload of a step of a split in place."""
    assert version >= semantics.RELEASE_0_3
    return encode_payload(clock_ms, 0, False, [], version) + msgspec.msgpack.encode(step)


def decode_split(payload: bytes) -> SplitStep:
    """Return the step in such a payload."""
    return msgspec.msgpack.decode(payload[PAYLOAD_HEADER.size :], type=SplitStep)

"""Request batches and entry payloads: the bytes that travel from a connection through the log to apply.

    payload  = version u8, flags u8, batches u16, clock_ms u64, seed u64, { length u32, batch }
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
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from redraft.base.errors import OutdatedError
from redraft.commands import semantics

FLAG_DENY_OOM: Final = 1
"""Payload: the leader was over `maxmemory`; commands that may grow memory answer -OOM, on every replica."""

FLAG_REGISTERS: Final = 1
"""Batch: it may open its origin's session; set until the group has answered the first batch."""

FLAG_USES_RESERVE: Final = 2
"""Batch: it only ends transactions, so a leader takes it although its disk is full.  Apply ignores it."""

PAYLOAD_HEADER: Final = struct.Struct("<BBHQQ")
BATCH_HEADER: Final = struct.Struct("<IQQQBI")
LENGTH: Final = struct.Struct("<I")
CLOCK_OFFSET: Final = struct.Struct("<q")


class RequestBatch(NamedTuple):
    """One decoded batch; `marks` are (commands, protocol) of each connection in turn."""

    origin: int
    incarnation: int
    sequence: int
    acknowledged_below: int
    registers: bool
    marks: list[tuple[int, int]]
    commands: bytes


class PayloadHeader(NamedTuple):
    """The header of an entry's payload."""

    version: int
    deny_oom: bool
    batch_count: int
    clock_ms: int
    seed: int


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
) -> bytes:
    """Return a batch's bytes; `marks` are encoded already (`mark`), one for each item of `commands`."""
    flags = FLAG_REGISTERS * registers | FLAG_USES_RESERVE * uses_reserve
    header = BATCH_HEADER.pack(origin, incarnation, sequence, acknowledged_below, flags, len(marks))
    return b"".join((header, struct.pack(f"<{len(marks)}I", *marks), *commands))


def mark(count: int, proto: int) -> int:
    """Return the mark of one connection's commands."""
    return count << 1 | (proto == 3)


def batch_identity(batch: bytes) -> tuple[int, int, int]:
    """Return (origin, incarnation, sequence) without decoding the rest."""
    origin, incarnation, sequence, _below, _flags, _marks = BATCH_HEADER.unpack_from(batch)
    return origin, incarnation, sequence


def uses_reserve(batch: bytes) -> bool:
    """Whether a batch has FLAG_USES_RESERVE."""
    *_, flags, _marks = BATCH_HEADER.unpack_from(batch)
    return bool(flags & FLAG_USES_RESERVE)


def encode_payload(
    clock_ms: int, seed: int, deny_oom: bool, batches: Sequence[bytes], version: int = semantics.OLDEST
) -> bytes:
    """Return an entry's payload of these batches."""
    flags = FLAG_DENY_OOM if deny_oom else 0
    pieces = [PAYLOAD_HEADER.pack(version, flags, len(batches), clock_ms, seed)]
    for batch in batches:
        pieces.append(LENGTH.pack(len(batch)))
        pieces.append(batch)
    return b"".join(pieces)


def decode_header(payload: bytes) -> PayloadHeader:
    """Return a payload's header; raises OutdatedError for an unknown semantics version."""
    version, flags, batch_count, clock_ms, seed = PAYLOAD_HEADER.unpack_from(payload)
    if not semantics.OLDEST <= version <= semantics.NEWEST:
        raise OutdatedError(
            f"This release is too old for the data: the cluster has switched to semantics version {version}, "
            f"and it knows {semantics.NEWEST}. Install the release that the other nodes run."
        )
    return PayloadHeader(version, bool(flags & FLAG_DENY_OOM), batch_count, clock_ms, seed)


def decode_batches(payload: bytes, count: int) -> Iterator[RequestBatch]:
    """Yield the `count` batches of a payload in order."""
    at = PAYLOAD_HEADER.size
    for _ in range(count):
        (length,) = LENGTH.unpack_from(payload, at)
        at += LENGTH.size
        end = at + length
        assert end <= len(payload), "a batch runs past its entry"
        origin, incarnation, sequence, below, flags, marks = BATCH_HEADER.unpack_from(payload, at)
        at += BATCH_HEADER.size
        encoded = struct.unpack_from(f"<{marks}I", payload, at)
        at += 4 * marks
        pairs = [(item >> 1, 3 if item & 1 else 2) for item in encoded]
        yield RequestBatch(
            origin, incarnation, sequence, below, bool(flags & FLAG_REGISTERS), pairs, payload[at:end]
        )
        at = end
    assert at == len(payload), "an entry has bytes after its last batch"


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

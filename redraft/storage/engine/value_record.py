"""The format of a key's value: a record, which is one bytes object.

    record   = body | "T" deadline body
    deadline = 8 bytes, big-endian: the time in milliseconds since the epoch at which the key expires
    body     = "$" length CRLF bytes CRLF      a string as RESP encodes it: the reply to GET
             | ":" decimal CRLF                a string that is a 64-bit integer: the reply to INCR
             | "r$" length CRLF bytes CRLF     a string that was edited in place (Redis's encoding "raw")
             | "e$" length CRLF bytes CRLF     an integer that INCRBYFLOAT computed
             | letter flags id size bytes more a collection ("h" hash, "l" list, "s" set, "z" sorted set,
                                               "x" stream): flags 1 byte, three numbers of 8 bytes
             | "b" as for a collection         a long string, whose pieces are the members
             | "f" as for a collection         a Bloom filter (`redraft.commands.bloom.bloom_filter`)
             | "H" count {len field len value} a packed hash, in the order of insertion
             | "S" count {len member}          a packed set, in the order of insertion
             | "I" count {integer}             a packed set of integers (8 bytes, signed), ascending
             | "Z" count {score len member}    a packed sorted set, by score (8 sortable bytes), then member
             | "L" count {len element}         a packed list
             | "J" ... | "j" ...               a JSON document (`redraft.commands.json.pieces`)
             | "V" ... times | "v" ... times   a hash with fields that expire, packed or with members
                                               (`redraft.commands.hashes.expiring_fields`)
    times    = key next horizon shift          8 bytes each: `HashTimes`
    count    = 2 bytes, big-endian like all numbers; len = 1 byte

The first byte of a body is its type.  An upper-case letter means packed: the record has a count and the whole
value, and no id.  A lower-case letter, except those of strings, means that the engine stores the members
under the id, which no other collection of the group ever had.  That is all that engines know of types, in C
too, so a new type only chooses free letters (`redraft.commands.data_type`).

Whatever the settings, a packed record holds at most 4,096 members of 255 bytes each.  A collection is not
packed again when it shrinks, nor is one created by release 0.1; DUMP and RESTORE pack it.  Unpacked hashes
and sets are ordered by the CRC-32 of their members.

`size` is the number of members, `bytes` the length of all their names and values; flags and more depend on
the type.  Deadlines compare as bytes.  Every engine and every snapshot has the same records.  `payload`
returns the string itself.

A hash with fields that expire always has a "T".  The time after it is when the key is *due*: when it expires
or has fields to remove.  So the engines' expiry queues serve keys and fields alike.  The key's own deadline
is in `times`, where `deadline_of` finds it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from string import ascii_lowercase, ascii_uppercase
from typing import Final, NamedTuple

from redraft.base.apply_format import MEMBER_BYTES, Format

STRING: Final[Format] = ord("$")
INTEGER: Final[Format] = ord(":")
EDITED: Final[Format] = ord("r")
COMPUTED: Final[Format] = ord("e")
EXPIRING: Final[Format] = ord("T")

DEADLINE_BYTES: Final[Format] = 8
BODY_AT: Final[Format] = 1 + DEADLINE_BYTES
"""The offset of the body in a record with a deadline."""

HASH: Final[Format] = ord("h")
LIST: Final[Format] = ord("l")
SET: Final[Format] = ord("s")
ZSET: Final[Format] = ord("z")
STREAM: Final[Format] = ord("x")
LONG_STRING: Final[Format] = ord("b")
"""A string that is stored in pieces (`redraft.commands.strings.long_string`)."""

STRINGS: Final = frozenset((STRING, INTEGER, EDITED, COMPUTED))
"""The first bytes of the bodies that hold a whole string."""

PACKED_HASH: Final[Format] = ord("H")
PACKED_LIST: Final[Format] = ord("L")
PACKED_SET: Final[Format] = ord("S")
PACKED_INTEGERS: Final[Format] = ord("I")
PACKED_ZSET: Final[Format] = ord("Z")

EXPIRING_HASH: Final[Format] = ord("v")
PACKED_EXPIRING_HASH: Final[Format] = ord("V")
EXPIRING_HASHES: Final = frozenset((EXPIRING_HASH, PACKED_EXPIRING_HASH))

PACKED_TYPES: Final = {
    **dict(zip(ascii_uppercase.encode(), ascii_lowercase.encode(), strict=True)),
    PACKED_INTEGERS: SET,
}
"""Maps the type byte of a packed collection to that of its unpacked form."""

_TYPES: Final = PACKED_TYPES | dict.fromkeys(EXPIRING_HASHES, HASH)

SELF_CONTAINED: Final = STRINGS.union(PACKED_TYPES)
"""The type bytes of records that contain their whole value, with no separately stored members."""


_HEADER: Final = struct.Struct(">BBQQQ")
HEADER_BYTES: Final[Format] = _HEADER.size
pack_header: Final = _HEADER.pack
"""Encodes (letter, flags, id, size, bytes) as the header of a collection's body."""
unpack_header: Final = _HEADER.unpack_from
"""Decodes a collection's header into (letter, flags, id, size, bytes)."""

_PACKED_HEADER: Final = struct.Struct(">BH")
packed_header: Final = _PACKED_HEADER.pack
"""Encodes (letter, count) as the header of a packed collection."""

_SIZE_AND_BYTES: Final = struct.Struct(">QQ")
_ID_AT: Final[Format] = 2
_SIZE_AT: Final[Format] = 10

NEVER: Final[Format] = (1 << 64) - 1
_DEADLINE_MAX: Final[Format] = (1 << 63) - 1
_TIMES: Final = struct.Struct(">QQQq")
TIMES_BYTES: Final[Format] = _TIMES.size


class HashTimes(NamedTuple):
    """The expiry times at the end of the record of a hash with expiring fields."""

    key_ms: int
    """The expiry time of the key itself, or NEVER."""
    next_ms: int
    """The earliest expiry time of any field after `horizon_ms`, or NEVER."""
    horizon_ms: int
    """The time up to which fields have expired but are still stored, or 0 if there are no such fields."""
    shift_ms: int
    """The offset added to every field's stored expiry time, so that `shifted` need not rewrite them."""

    def record(self, body: bytes) -> bytes:
        """Return the record with these times, given the rest of its body."""
        # Leftover expired fields are due just after the horizon, so they delay neither other keys nor KEYS.
        due_ms = min(self.key_ms, self.horizon_ms + 1 if self.horizon_ms else self.next_ms)
        return b"".join((b"T", due_ms.to_bytes(DEADLINE_BYTES, "big"), body, _TIMES.pack(*self)))


def has_expiring_fields(record: bytes) -> bool:
    return record[0] == EXPIRING and record[BODY_AT] in EXPIRING_HASHES


def times_of(record: bytes) -> HashTimes:
    """Return the expiry times from the record of a hash with expiring fields."""
    return HashTimes._make(_TIMES.unpack_from(record, -TIMES_BYTES))


def with_deadline(body: bytes, deadline_ms: int) -> bytes:
    """Prefix a bare body with an expiry time.  Use `with_key_deadline` for a complete record."""
    return b"T" + deadline_ms.to_bytes(DEADLINE_BYTES, "big") + body


LABEL_BYTES: Final[Format] = BODY_AT + 1
"""The length of a record's *label*: its first bytes, which tell its type and when it is due to expire."""


def body_of(record: bytes) -> bytes:
    """Return a record without its expiry prefix."""
    return record[BODY_AT:] if record[0] == EXPIRING else record


def deadline_of(record: bytes) -> int | None:
    """Return the deadline of a record's key in milliseconds, or None."""
    if record[0] != EXPIRING:
        return None
    if record[BODY_AT] not in EXPIRING_HASHES:
        return int.from_bytes(record[1:BODY_AT], "big")
    return key_ms if (key_ms := times_of(record).key_ms) != NEVER else None


def has_expired(record: bytes, now_ms: int) -> bool:
    """Return whether a record's key has expired at `now_ms`, ignoring the expiry of its fields."""
    return (deadline_ms := deadline_of(record)) is not None and deadline_ms <= now_ms


def due_of(record: bytes) -> int | None:
    """Return the time under which a record is listed in the expiry queue, or None."""
    return int.from_bytes(record[1:BODY_AT], "big") if record[0] == EXPIRING else None


def next_expiry_of(record: bytes) -> int:
    """Return the earliest time at which a record's key or one of its live fields expires, or NEVER."""
    if has_expiring_fields(record):
        return min(times_of(record)[:2])
    return int.from_bytes(record[1:BODY_AT], "big") if record[0] == EXPIRING else NEVER


def with_key_deadline(record: bytes, deadline_ms: int | None) -> bytes:
    """Return a record with its key's expiry time replaced, or removed if `deadline_ms` is None."""
    if has_expiring_fields(record):
        times = times_of(record)._replace(key_ms=NEVER if deadline_ms is None else deadline_ms)
        return times.record(record[BODY_AT:-TIMES_BYTES])
    return body_of(record) if deadline_ms is None else with_deadline(body_of(record), deadline_ms)


def shifted(record: bytes, by_ms: int) -> bytes:
    """Return a record with the expiry times of its key and fields moved later by `by_ms`."""

    def moved(time_ms: int) -> int:
        return time_ms if time_ms == NEVER else max(0, min(_DEADLINE_MAX, time_ms + by_ms))

    if has_expiring_fields(record):
        key_ms, next_ms, horizon_ms, shift_ms = times_of(record)
        times = HashTimes(moved(key_ms), moved(next_ms), horizon_ms and moved(horizon_ms), shift_ms + by_ms)
        return times.record(record[BODY_AT:-TIMES_BYTES])
    deadline_ms = deadline_of(record)
    return record if deadline_ms is None else with_deadline(body_of(record), moved(deadline_ms))


def with_body_of(record: bytes, body: bytes) -> bytes:
    """Return a record of `body` with the deadline of `record`'s key, if it has one."""
    if record[0] != EXPIRING:
        return body
    if record[BODY_AT] not in EXPIRING_HASHES:
        return record[:BODY_AT] + body
    return with_key_deadline(body, deadline_of(record))


def type_of(record: bytes) -> int:
    """Return a record's type byte, mapping packed and expiring collections to their plain type."""
    letter = record[BODY_AT] if record[0] == EXPIRING else record[0]
    return _TYPES.get(letter, letter)


def letters_of(records: Iterable[bytes]) -> set[int]:
    """Return the type bytes that occur in records, so that a batch can skip the work for other types."""
    return {record[BODY_AT] if record[0] == EXPIRING else record[0] for record in records}


class CollectionHeader(NamedTuple):
    letter: int
    flags: int
    id: int
    size: int
    bytes: int


def collection_body(header: CollectionHeader, more: bytes = b"") -> bytes:
    """Encode a collection's header, followed by the type-specific bytes `more`."""
    return _HEADER.pack(*header) + more


def collection_of(body: bytes) -> tuple[CollectionHeader, bytes]:
    """Split a collection's body into its header and the type-specific bytes that follow."""
    return CollectionHeader(*_HEADER.unpack_from(body)), body[HEADER_BYTES:]


def collection_id(record: bytes) -> int:
    """Return the id of a record's collection, or 0 if it is a string or packed."""
    at = BODY_AT if record[0] == EXPIRING else 0
    return 0 if record[at] in SELF_CONTAINED else int.from_bytes(record[at + _ID_AT : at + _SIZE_AT], "big")


def collection_size(record: bytes) -> tuple[int, int]:
    """Return the number of a collection's members and their bytes, according to its record."""
    at = BODY_AT if record[0] == EXPIRING else 0
    if record[at] in PACKED_TYPES:
        return _PACKED_HEADER.unpack_from(record, at)[1], len(record) - at - _PACKED_HEADER.size
    size, members_bytes = _SIZE_AND_BYTES.unpack_from(record, at + _SIZE_AT)
    return int(size), int(members_bytes)


def with_id(record: bytes, number: int) -> bytes:
    """Return a collection's record with another id."""
    at = (BODY_AT if record[0] == EXPIRING else 0) + _ID_AT
    return record[:at] + number.to_bytes(_SIZE_AT - _ID_AT, "big") + record[at + _SIZE_AT - _ID_AT :]


def memory_bytes(record: bytes) -> int:
    """Return the estimated memory use of a record and of any separately stored members."""
    at = BODY_AT if record[0] == EXPIRING else 0
    if record[at] in SELF_CONTAINED:
        return len(record)
    size, members_bytes = _SIZE_AND_BYTES.unpack_from(record, at + _SIZE_AT)
    return len(record) + int(members_bytes) + int(size) * MEMBER_BYTES


def string_body(payload: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(payload), payload)


def edited_body(*pieces: bytes | bytearray | memoryview) -> bytes:
    """Return the body of a string that was edited in place, from its pieces."""
    return b"".join((b"r$%d\r\n" % sum(map(len, pieces)), *pieces, b"\r\n"))


def computed_body(payload: bytes) -> bytes:
    """Return the body of an integer that INCRBYFLOAT computed."""
    return b"e$%d\r\n%b\r\n" % (len(payload), payload)


def integer_body(number: int) -> bytes:
    return b":%d\r\n" % number


def payload(body: bytes) -> bytes:
    """Return the string that a body encodes."""
    if body[0] == INTEGER:
        return body[1:-2]
    return body[body.index(b"\n") + 1 : -2]


def payload_view(record: bytes) -> memoryview:
    """Return the string that a record encodes, without a copy."""
    at = BODY_AT if record[0] == EXPIRING else 0
    start = at + 1 if record[at] == INTEGER else record.index(b"\n", at) + 1
    return memoryview(record)[start:-2]

"""Finds, reads and edits strings, whether they are stored in one record or in pieces."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from redraft.base.apply_format import COPIED_BYTES_MAX, FLAT_BYTES_MAX, Format
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.context import Context
from redraft.commands.errors import WRONG_TYPE
from redraft.commands.gates import LONG_STRINGS
from redraft.commands.reply import bulk
from redraft.commands.strings.long_string import LongString
from redraft.storage.engine.value_record import (
    BODY_AT,
    COMPUTED,
    EDITED,
    EXPIRING,
    INTEGER,
    LONG_STRING,
    STRINGS,
    deadline_of,
    edited_body,
    payload,
    payload_view,
    with_body_of,
    with_key_deadline,
)
from redraft.storage.keyspace.keyspace import Keyspace

_EMBEDDED_BYTES_MAX: Final[Format] = 44
_NOTHING: Final = memoryview(b"")


def is_raw(record: bytes) -> bool:
    """Return whether a string record was edited in place, which makes its OBJECT ENCODING "raw"."""
    return record[BODY_AT if record[0] == EXPIRING else 0] == EDITED


class FlatString:
    """A string that is stored whole in its key's record, with the same read methods as `LongString`."""

    __slots__ = ("record", "value")

    def __init__(self, record: bytes) -> None:
        self.record = record
        self.value = payload_view(record)

    def __len__(self) -> int:
        return len(self.value)

    @property
    def is_raw(self) -> bool:
        """Whether the string was edited in place, which makes its OBJECT ENCODING "raw"."""
        return is_raw(self.record)

    def views(self, start: int, end: int) -> Iterator[memoryview]:
        """Yield a range of the string, without a copy."""
        yield self.value[start:end]

    def read(self, start: int, end: int) -> bytes:
        return bytes(self.value[start:end])

    def reply(self) -> bytes:
        """Return the whole string as a bulk string reply."""
        record, at = self.record, BODY_AT if self.record[0] == EXPIRING else 0
        return bulk(bytes(self.value)) if record[at] == INTEGER else record[record.index(b"$", at) :]


StringValue = FlatString | LongString


def string_of(keyspace: Keyspace, slot: int, key: bytes, record: bytes) -> StringValue | None:
    """Return the string of a key whose record is known, None if it has another type."""
    value_type = record[BODY_AT if record[0] == EXPIRING else 0]
    if value_type in STRINGS:
        return FlatString(record)
    return LongString(keyspace, slot, key, value_type, record) if value_type == LONG_STRING else None


def find_value(ctx: Context, key: bytes) -> StringValue | None:
    """Return a key's string, or None if the key is missing.  Raises CommandError for the wrong type."""
    slot = ctx.slot_of(key)
    record = ctx.keyspace.find(slot, key)
    if record is None:
        return None
    string = string_of(ctx.keyspace, slot, key, record)
    if string is None:
        raise CommandError(WRONG_TYPE)
    return string


def overwrite(ctx: Context, key: bytes, old: StringValue | None, at: int, patch: bytes | bytearray) -> None:
    """Write `patch` into a key's string at an offset, padding with zeros.  The encoding becomes "raw"."""
    size, end = len(old or b""), at + len(patch)
    is_long = max(size, end) > FLAT_BYTES_MAX and ctx.semantics >= LONG_STRINGS
    if is_long or isinstance(old, LongString):
        overwrite_long(ctx, key, old, at, (patch,))
        return
    value = old.value if old is not None else _NOTHING
    body = edited_body(value[:at], bytes(max(at - size, 0)), patch, value[end:])
    ctx.keyspace.put(ctx.slot_of(key), key, with_body_of(old.record, body) if old is not None else body)


def overwrite_long(
    ctx: Context, key: bytes, old: StringValue | None, at: int, patch: Iterable[bytes | bytearray]
) -> int:
    """Write into a key's string at an offset, store the result in pieces, and return its length."""
    string = old if isinstance(old, LongString) else LongString.new(ctx, key, LONG_STRING)
    if isinstance(old, FlatString):
        string.write(0, old.value)
    for piece in patch:
        string.write(at, piece)
        at += len(piece)
    string.save()
    if isinstance(old, FlatString):
        string.set_deadline(deadline_of(old.record))
    return len(string)


def set_deadline(ctx: Context, key: bytes, record: bytes, deadline_ms: int | None) -> None:
    """Set a key's expiry time, or clear it if `deadline_ms` is None.

    This copies the record, so a very long string is converted to pieces, which makes later changes cheap.
    """
    value_type = record[BODY_AT if record[0] == EXPIRING else 0]
    is_long = len(record) > COPIED_BYTES_MAX and value_type in STRINGS
    if is_long and ctx.semantics >= LONG_STRINGS:
        string = LongString.new(ctx, key, LONG_STRING)
        string.write(0, payload_view(record))
        string.save()
        string.set_deadline(deadline_ms)
    else:
        ctx.keyspace.put(ctx.slot_of(key), key, with_key_deadline(record, deadline_ms))


def store_raw(ctx: Context, key: bytes, pieces: Iterable[bytes], size: int) -> None:
    """Replace a key by a "raw" string of `size` bytes."""
    if size <= FLAT_BYTES_MAX or ctx.semantics < LONG_STRINGS:
        ctx.keyspace.put(ctx.slot_of(key), key, edited_body(*pieces))
        return
    string = LongString.new(ctx, key, LONG_STRING)
    for piece in pieces:
        string.write(len(string), piece)
    string.save()


def encoding(body: bytes) -> bytes:
    """Return the OBJECT ENCODING that Redis would report for a string."""
    if body[0] in {EDITED, LONG_STRING}:
        return b"raw"
    value = payload(body)
    if body[0] != COMPUTED and parse_integer(value) is not None:
        return b"int"
    return b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw"

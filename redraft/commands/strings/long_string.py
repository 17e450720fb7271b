"""Stores long strings in pieces, so that a command reads and writes only the pieces it needs.

A long string is a collection whose members are named 0, 1, 2, ... in 4 big-endian bytes.  Every piece but the
last is STRING_PIECE_BYTES long, and the string's length can be computed from its record.

A string is converted to pieces when an edit makes it longer than FLAT_BYTES_MAX, or when it is uploaded in
parts (`redraft.commands.strings.uploads`).  It is never converted back, because edits cannot shorten it.  A
single record can still exceed FLAT_BYTES_MAX if SET stored it whole, or if it predates
the gate `LONG_STRINGS`.  The OBJECT ENCODING of a long string is always "raw".
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import Final, cast

from redraft.base.apply_format import BYTES_PER_STEP, STRING_PIECE_BYTES, Format
from redraft.commands.collections.collection import Collection
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import body_of, deadline_of, with_deadline

_NAME_BYTES: Final[Format] = 4
_name: Final = struct.Struct(">I").pack
_ZEROS: Final = bytes(STRING_PIECE_BYTES)


def piece_bounds(start: int, end: int) -> Bounds:
    """Return the range of member names whose pieces cover bytes [start, end) of a long string."""
    return _name(start // STRING_PIECE_BYTES), _name(-(-end // STRING_PIECE_BYTES))


def piece_offset(name: bytes) -> int:
    """Return the byte offset in a long string at which the named piece begins."""
    return int.from_bytes(name) * STRING_PIECE_BYTES


def _joined(pieces: Iterable[bytes | memoryview]) -> bytes:
    """Concatenate pieces one at a time.

    An engine may return copies, and `bytes.join` would keep them all in memory along with the result.
    """
    joined = BytesIO()
    joined.writelines(pieces)
    return joined.getvalue()


class LongString(Collection):
    """A string that is stored in fixed-size pieces.  Call `save` after `write`."""

    __slots__ = ()

    def __len__(self) -> int:
        return self._bytes - _NAME_BYTES * self.size

    @property
    def record(self) -> bytes:
        """The key's record as of the last `save`."""
        assert self._record is not None
        return self._record

    @property
    def is_raw(self) -> bool:
        """Whether OBJECT ENCODING reports "raw", which is always the case for a long string."""
        return True

    def views(self, start: int, end: int) -> Iterator[memoryview]:
        """Yield bytes [start, end) as one view per stored piece.  The range must lie within the string."""
        self._keyspace.budget.spend((end - start) // BYTES_PER_STEP // 2)
        for number in range(start // STRING_PIECE_BYTES, -(-end // STRING_PIECE_BYTES)):
            at = number * STRING_PIECE_BYTES
            piece = self.members.get(_name(number))
            assert piece is not None, "pieces are dense"
            yield memoryview(piece)[max(start - at, 0) : end - at]

    def read(self, start: int, end: int) -> bytes:
        """Return bytes [start, end), which must lie within the string."""
        self._keyspace.budget.need(2 * (end - start))
        return _joined(self.views(start, end))

    def pieces(self, start: int, end: int) -> list[bytes]:
        """Return a valid, non-empty range of the string as a list, without copying whole pieces."""
        self._keyspace.budget.need(end - start)
        numbers = range(start // STRING_PIECE_BYTES, -(-end // STRING_PIECE_BYTES))
        # A long string has no missing pieces.
        pieces = cast("list[bytes]", self.members.get_many(list(map(_name, numbers))))
        pieces[-1] = pieces[-1][: end - numbers[-1] * STRING_PIECE_BYTES]
        pieces[0] = pieces[0][start % STRING_PIECE_BYTES :]
        return pieces

    def write(self, at: int, data: bytes | bytearray | memoryview) -> None:
        """Write at an offset, and fill a gap before it with zeros."""
        length = len(self)
        if at > length:
            self._append_zeros(length, at)
        if type(data) is bytes and len(data) == STRING_PIECE_BYTES and at == self.size * STRING_PIECE_BYTES:
            self.put_new(_name(self.size), data)
            return
        rest = memoryview(data)
        while rest:
            number, offset = divmod(at, STRING_PIECE_BYTES)
            part = rest[: STRING_PIECE_BYTES - offset]
            name = _name(number)
            if number == self.size:
                self.put_new(name, bytes(part))
            else:
                old = self.members.get(name)
                assert old is not None, "pieces are dense"
                view = memoryview(old)
                self.put_known(name, b"".join((view[:offset], part, view[offset + len(part) :])), old)
            at += len(part)
            rest = rest[len(part) :]

    def _append_zeros(self, length: int, end: int) -> None:
        """Extend the string from `length` to `end`; pieces of only zeros share their memory."""
        self._keyspace.budget.need(end - length)
        first = min(end - length, -length % STRING_PIECE_BYTES)
        if first:
            self.write(length, _ZEROS[:first])
        for at in range(length + first, end, STRING_PIECE_BYTES):
            self.put_new(_name(at // STRING_PIECE_BYTES), _ZEROS[: end - at])

    def set_deadline(self, deadline_ms: int | None) -> None:
        """Set or clear the key's expiry time.  The string must have been saved first."""
        if deadline_ms != deadline_of(self.record):
            body = body_of(self.record)
            self._record = with_deadline(body, deadline_ms) if deadline_ms is not None else body
            self._keyspace.put(self._slot, self._key, self._record)

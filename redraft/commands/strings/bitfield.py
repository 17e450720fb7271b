"""BITFIELD and BITFIELD_RO: integers of any width at any bit offset of a string.

The whole request is parsed before anything is written.  A request with writes first extends the string for
all of them, even if OVERFLOW FAIL then prevents some.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Final

from msgspec import Struct

from redraft.base.apply_format import BYTES_PER_STEP, STRING_PIECE_STEPS, VALUE_BYTES_MAX, Format
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.reply import NIL, array, integer
from redraft.commands.strings.bitmaps import BAD_OFFSET, bit_offset
from redraft.commands.strings.bits import read_field, write_field
from redraft.commands.strings.string_value import find_value, overwrite

COPIES: Final[Format] = 4
"""How many copies of its string a request may hold in memory."""

_BAD_TYPE: Final = (
    b"ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
)
_BAD_OVERFLOW: Final = b"ERR Invalid OVERFLOW type specified"
_READ_ONLY: Final = b"ERR BITFIELD_RO only supports the GET subcommand"
_WORDS: Final = {b"get": 3, b"set": 4, b"incrby": 4, b"overflow": 2}
_WIDTH_MAX: Final = {b"i": 64, b"u": 63}


class Field(Struct, frozen=True):
    """The type of a BITFIELD integer: its signedness and its width in bits."""

    signed: bool
    width: int

    def decode(self, raw: int) -> int:
        """Return the integer that these bits represent."""
        return raw - (1 << self.width) if self.signed and raw >> (self.width - 1) else raw

    def encode(self, number: int) -> int:
        """Return an integer's two's complement bits, truncated to the field's width."""
        return number & ((1 << self.width) - 1)

    def clamp(self, number: int) -> int:
        """Return the value of this type that is nearest to `number`."""
        low = -(1 << (self.width - 1)) if self.signed else 0
        return min(max(number, low), low + (1 << self.width) - 1)


class _Operation(Struct, frozen=True):
    """One GET, SET or INCRBY operation of a BITFIELD request."""

    name: bytes
    field: Field
    offset: int
    number: int = 0
    overflow: bytes = b"wrap"

    @property
    def end(self) -> int:
        """The number of bytes that a string needs for this field."""
        return (self.offset + self.field.width + 7) >> 3

    def outcome(self, old: int) -> int | None:
        """Return the new value of the field, None if OVERFLOW FAIL prevents the write."""
        if self.name == b"incrby":
            new = old + self.number
        else:  # For an unsigned field, the argument is cast to an unsigned 64-bit integer.
            new = self.number if self.field.signed else self.number % (1 << 64)
        if self.overflow == b"wrap":
            return self.field.decode(self.field.encode(new))
        nearest = self.field.clamp(new)
        return nearest if nearest == new or self.overflow == b"sat" else None


@cache
def _field(text: bytes) -> Field:
    """Parse a type.  Only the 127 valid ones are cached, because any other raises CommandError."""
    width = arguments.in_range(text[1:], _BAD_TYPE, 1, _WIDTH_MAX.get(text[:1], 0))
    return Field(text[:1] == b"i", width)


def _field_offset(text: bytes, width: int) -> int:
    """Parse a BITFIELD offset into bits.  With a `#` prefix, the offset is a multiple of `width`."""
    if text[:1] != b"#":
        return bit_offset(text)
    index = arguments.in_range(text[1:], BAD_OFFSET)
    return bit_offset(b"%d" % (index * width))


def _operations(words: list[bytes]) -> list[_Operation]:
    """Parse the operations of a BITFIELD request.  Raises CommandError."""
    operations = []
    overflow = b"wrap"
    at = 0
    while at < len(words):
        name = words[at].lower()
        size = _WORDS.get(name, 0)
        if not size or at + size > len(words):
            raise CommandError(SYNTAX)
        if name == b"overflow":
            overflow = words[at + 1].lower()
            if overflow not in {b"wrap", b"sat", b"fail"}:
                raise CommandError(_BAD_OVERFLOW)
        else:
            operations.append(_operation(name, words[at + 1 : at + size], overflow))
        at += size
    return operations


def _operation(name: bytes, words: list[bytes], overflow: bytes) -> _Operation:
    field = _field(words[0])
    offset = _field_offset(words[1], field.width)
    if name == b"get":
        return _Operation(name, field, offset)
    operation = _Operation(name, field, offset, arguments.integer(words[2]), overflow)
    if operation.end > VALUE_BYTES_MAX:
        raise CommandError(BAD_OFFSET)
    return operation


def _read(data: bytes | bytearray, operation: _Operation, base: int = 0) -> int:
    """Read a BITFIELD integer from `data`, which starts at byte `base` of the string."""
    field = operation.field
    return field.decode(read_field(data, operation.offset - base * 8, field.width))


def _execute(data: bytearray, operation: _Operation, base: int) -> int | None:
    """Execute one BITFIELD operation and return its result, or None if OVERFLOW FAIL prevents it."""
    old = _read(data, operation, base)
    if operation.name == b"get":
        return old
    new = operation.outcome(old)
    if new is None:
        return None
    field = operation.field
    write_field(data, operation.offset - base * 8, field.width, field.encode(new))
    return old if operation.name == b"set" else new


def estimate(words: Sequence[bytes], _size: float, _record: bytes | None) -> float:
    """Bound the memory of a BITFIELD request by its largest offset, as if all fields had 64 bits."""
    offsets = [words[at + 2] for at in range(2, len(words) - 2) if _WORDS.get(words[at].lower(), 0) > 2]
    bits = [
        (arguments.parse_integer(each.lstrip(b"#")) or 0) * (64 if b"#" in each else 1) for each in offsets
    ]
    return COPIES * (max([0, *bits]) // 8 + 9)


def edit_steps(words: Sequence[bytes]) -> int:
    """Bound the steps of a BITFIELD request, which rewrites everything from its first field to its last."""
    if len(words) <= 2 + _WORDS[b"set"]:
        return STRING_PIECE_STEPS
    try:
        offsets = [operation.offset >> 3 for operation in _operations(list(words[2:]))]
    except CommandError:
        return 0
    return STRING_PIECE_STEPS + (max(offsets, default=0) - min(offsets, default=0)) // BYTES_PER_STEP


def bitfield(ctx: Context, args: list[bytes]) -> bytes:
    """BITFIELD key [GET type offset | [OVERFLOW how] SET|INCRBY type offset number ...]."""
    operations = _operations(args[2:])
    size = max((operation.end for operation in operations if operation.name != b"get"), default=0)
    if not size:
        return _get_all(ctx, args[1], operations)
    found = find_value(ctx, args[1])
    length = len(found) if found is not None else 0
    base = min(operation.offset >> 3 for operation in operations)
    end = min(max(operation.end for operation in operations), length)
    ctx.keyspace.budget.need(4 * (max(size, end) - base))
    before = found.read(base, end) if found is not None and base < end else b""
    window = bytearray(before)
    window.extend(bytes(max(size - max(length, base), 0)))
    outcomes = [_execute(window, operation, base) for operation in operations]
    if found is None or size > length or not found.is_raw or window != before:
        overwrite(ctx, args[1], found, base, window)
    nil = NIL[ctx.proto]
    return array([integer(outcome) if outcome is not None else nil for outcome in outcomes])


def bitfield_ro(ctx: Context, args: list[bytes]) -> bytes:
    """BITFIELD_RO key [GET type offset ...]."""
    operations = _operations(args[2:])
    if any(operation.name != b"get" for operation in operations):
        raise CommandError(_READ_ONLY)
    return _get_all(ctx, args[1], operations)


def _get_all(ctx: Context, key: bytes, operations: list[_Operation]) -> bytes:
    found = find_value(ctx, key)
    length = len(found) if found is not None else 0
    replies = []
    for operation in operations:
        base, end = operation.offset >> 3, min(operation.end, length)
        window = found.read(base, end) if found is not None and base < end else b""
        replies.append(integer(_read(window, operation, base)))
    return array(replies)

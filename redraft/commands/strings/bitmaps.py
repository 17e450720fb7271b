"""SETBIT, GETBIT, BITCOUNT, BITPOS and BITOP.

In Redis these commands modify strings in place, so the encoding of strings that they write is "raw".
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from redraft.base.apply_format import BYTES_PER_STEP, VALUE_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.gates import EARLY_BIT_RANGE_CHECK, NEWER_BITOPS
from redraft.commands.reply import ONE, ZERO, integer
from redraft.commands.strings import bits
from redraft.commands.strings.string_value import FlatString, StringValue, find_value, overwrite, store_raw

BAD_OFFSET: Final = b"ERR bit offset is not an integer or out of range"
_BAD_BIT: Final = b"ERR bit is not an integer or out of range"
_NOTHING: Final = memoryview(b"")
_WITH_OTHERS: Final = (b"diff", b"diff1", b"andor")
"""The BITOP operations that compare the first source with the union of the other sources."""
NEWER_OPERATIONS: Final = (*_WITH_OTHERS, b"one")
"""The BITOP operations that require the gate `NEWER_BITOPS`."""


def bit_offset(text: bytes) -> int:
    """Parse a bit offset.  Raises CommandError if it lies outside the longest possible string."""
    return arguments.in_range(text, BAD_OFFSET, 0, 8 * VALUE_BYTES_MAX - 1)


def setbit(ctx: Context, args: list[bytes]) -> bytes:
    """SETBIT key offset value."""
    offset = bit_offset(args[2])
    if args[3] not in {b"0", b"1"}:
        raise CommandError(_BAD_BIT)
    found = find_value(ctx, args[1])
    at, mask = offset >> 3, 0x80 >> (offset & 7)
    exists = found is not None and at < len(found)
    old = found.read(at, at + 1)[0] if found is not None and exists else 0
    new = old | mask if args[3] == b"1" else old & ~mask
    if found is None or not exists or new != old or not found.is_raw:
        overwrite(ctx, args[1], found, at, bytes((new,)))
    return ONE if old & mask else ZERO


def getbit(ctx: Context, args: list[bytes]) -> bytes:
    """GETBIT key offset."""
    offset = bit_offset(args[2])
    found = find_value(ctx, args[1])
    at = offset >> 3
    if found is None or at >= len(found):
        return ZERO
    return ONE if found.read(at, at + 1)[0] & 0x80 >> (offset & 7) else ZERO


def _scale(unit: bytes) -> int:
    """Return the number of bits for BYTE or BIT; raises CommandError for other words."""
    return 8 if arguments.choice(unit, b"byte", b"bit") == b"byte" else 1


def _range(start: int, end: int, scale: int, size: int) -> tuple[int, int]:
    """Resolve a range in a string of `size` bytes to its first and last bit.  If empty, first > last."""
    total = size * 8 // scale
    start = max(start + total, 0) if start < 0 else start
    end = max(end + total, 0) if end < 0 else end
    return start * scale, min(end, total - 1) * scale + scale - 1


def _parse_range(words: list[bytes]) -> tuple[int, int, int]:
    """Parse [start [end [BYTE|BIT]]]: return the two numbers, and the number of bits in their unit."""
    if len(words) > 3:
        raise CommandError(SYNTAX)
    start = arguments.integer(words[0]) if words else 0
    scale = _scale(words[2]) if len(words) > 2 else 8
    return start, arguments.integer(words[1]) if len(words) > 1 else -1, scale


def _older_count_range(words: list[bytes]) -> tuple[int, int, int]:
    """Parse BITCOUNT's range under the rules before release 0.3.

    Both bounds are required, and the unit is ignored if they are negative and reversed.
    """
    if len(words) not in {0, 2, 3}:
        raise CommandError(SYNTAX)
    start, end, _ = _parse_range(words[:2])
    return _parse_range(words[:2] if end < start < 0 else words)


def bitcount(ctx: Context, args: list[bytes]) -> bytes:
    """BITCOUNT key [start [end [BYTE|BIT]]]."""
    parsed = None
    if ctx.semantics >= EARLY_BIT_RANGE_CHECK:  # Older semantics look up the key before parsing the range.
        if len(args) == 5:
            _parse_range(args[2:4])  # Unlike BITPOS, BITCOUNT validates the end before the unit.
        parsed = _parse_range(args[2:])
    found = find_value(ctx, args[1])
    if found is None:
        return ZERO
    start, end, scale = parsed or _older_count_range(args[2:])
    if end < start < 0:  # As in Redis, check this before clamping the range to the string.
        return ZERO
    first, last = _range(start, end, scale, len(found))
    return integer(
        sum(
            bits.count_ones_between(view, max(first - base, 0), min(last - base, len(view) * 8 - 1))
            for base, view in _views(found, first, last)
        )
    )


def _views(string: StringValue, first: int, last: int) -> Iterator[tuple[int, memoryview]]:
    """Yield (bit offset, view) for each chunk of a string that overlaps bits `first` to `last`."""
    if first <= last:
        base = first & ~7
        for view in string.views(first >> 3, (last >> 3) + 1):
            yield base, view
            base += len(view) * 8


def bitpos(ctx: Context, args: list[bytes]) -> bytes:
    """BITPOS key bit [start [end [BYTE|BIT]]]."""
    bit = arguments.integer(args[2])
    if bit not in {0, 1}:
        raise CommandError(b"ERR The bit argument must be 1 or 0.")
    # Older semantics look up the key before parsing the range.
    parsed = _parse_range(args[3:]) if ctx.semantics >= EARLY_BIT_RANGE_CHECK else None
    found = find_value(ctx, args[1])
    if found is None:
        return integer(-bit)
    first, last = _range(*(parsed or _parse_range(args[3:])), len(found))
    for base, view in _views(found, first, last):
        position = bits.find_bit(view, bit, max(first - base, 0), min(last - base, len(view) * 8 - 1))
        if position >= 0:
            return integer(base + position)
    if bit == 0 and first <= last and len(args) < 5:
        return integer(len(found) * 8)  # Without an explicit end, the string counts as padded with zeros.
    return integer(-1)


def bitop(ctx: Context, args: list[bytes]) -> bytes:
    """BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destkey key [key ...]."""
    operation = args[1].lower()
    combination = bits.COMBINATIONS.get(operation)
    if combination is None and operation != b"not":
        raise CommandError(SYNTAX)
    if operation in NEWER_OPERATIONS and ctx.semantics < NEWER_BITOPS:
        raise CommandError(SYNTAX)
    if operation in _WITH_OTHERS and len(args) < 5:
        raise CommandError(b"ERR BITOP %b must be called with at least two source keys." % operation.upper())
    if combination is None and len(args) != 4:
        raise CommandError(b"ERR BITOP NOT must be called with a single source key.")
    values, held = [], 0
    for key in args[3:]:
        found = find_value(ctx, key)
        held += (length := len(found or b""))
        ctx.keyspace.budget.need(held + length)
        ctx.keyspace.budget.spend(length // (2 * BYTES_PER_STEP))
        values.append(_whole(found))
    result = bits.combine(combination, values) if combination is not None else bits.invert(values[0])
    size = max(map(len, values))
    slot = ctx.slot_of(args[2])
    if size:
        store_raw(ctx, args[2], result, size)
    else:
        ctx.keyspace.remove(slot, args[2])
    return integer(size)


def _whole(string: StringValue | None) -> memoryview:
    """Return a view of a whole string, which is copied only if it is stored in pieces."""
    if string is None:
        return _NOTHING
    return string.value if isinstance(string, FlatString) else memoryview(string.read(0, len(string)))

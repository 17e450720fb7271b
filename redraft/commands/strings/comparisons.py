"""Compares a string with a value or a digest: the conditions of SET, and DELEX, DELIFEQ and DIGEST.

A digest is the 64-bit XXH3 of the string, in 16 hexadecimal digits.  The algorithm is frozen, so neither the
machine nor the version of the library changes it.  A long string is read piece by piece, and never copied.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh3_64

from redraft.base.apply_format import LONG_READ_BYTES, Format
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands.collections.long_read import Slices, long_read
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import wrong_arity
from redraft.commands.reply import NIL, ONE, ZERO, bulk
from redraft.commands.strings.long_string import LongString
from redraft.commands.strings.string_value import StringValue, find_value, string_of

COMPARISONS: Final = frozenset((b"ifeq", b"ifne", b"ifdeq", b"ifdne"))
_NEGATED: Final = frozenset((b"ifne", b"ifdne"))
_DIGEST_BYTES: Final[Format] = 16


def holds(comparison: bytes, operand: bytes, string: StringValue | None) -> bool:
    """Evaluate IFEQ, IFNE, IFDEQ or IFDNE, where a missing key is never equal.  Raises CommandError."""
    if string is None:
        is_equal = False
    elif comparison in {b"ifeq", b"ifne"}:
        is_equal = _equals(string, operand)
    elif len(operand) == _DIGEST_BYTES:
        is_equal = _digest_of(string) == operand.lower()
    else:
        raise CommandError(b"ERR must be exactly 16 hexadecimal characters")
    return is_equal != (comparison in _NEGATED)


def _equals(string: StringValue, value: bytes) -> bool:
    if len(string) != len(value):
        return False
    at = 0
    for view in string.views(0, len(value)):
        if not value.startswith(view, at):  # `==` on a memoryview would compare one byte at a time.
            return False
        at += len(view)
    return True


def _digest_of(string: StringValue) -> bytes:
    state = xxh3_64()
    for view in string.views(0, len(string)):
        state.update(view)
    return state.hexdigest().encode()


def digest(ctx: Context, args: list[bytes]) -> Reply:
    """DIGEST key."""
    found = find_value(ctx, args[1])
    if found is None:
        return NIL[ctx.proto]
    if isinstance(found, LongString) and ctx.allows_long_reads and len(found) > LONG_READ_BYTES:
        return long_read(ctx, _digest_in_slices(MemberReader(ctx, args[1], found)))
    return bulk(_digest_of(found))


def _digest_in_slices(reader: MemberReader) -> Slices:
    state = xxh3_64()
    with reader:
        while not reader.finished:
            for piece in reader.read()[1]:
                state.update(piece)
            yield
    return bulk(state.hexdigest().encode())


def delex(ctx: Context, args: list[bytes]) -> bytes:
    """DELEX key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest].  Only conditions require a string."""
    if len(args) not in {2, 4}:
        raise CommandError(wrong_arity(b"delex"))
    key, slot = args[1], ctx.slot_of(args[1])
    record = ctx.keyspace.find(slot, key)
    if record is None:
        return ZERO
    if len(args) == 4:
        string, comparison = string_of(ctx.keyspace, slot, key, record), args[2].lower()
        if string is None:
            raise CommandError(b"ERR Key should be of string type if conditions are specified")
        if comparison not in COMPARISONS:
            raise CommandError(b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
        if not holds(comparison, args[3], string):
            return ZERO
    ctx.keyspace.remove(slot, key)
    return ONE


def delifeq(ctx: Context, args: list[bytes]) -> bytes:
    """DELIFEQ key value."""
    if not holds(b"ifeq", args[2], find_value(ctx, args[1])):
        return ZERO
    ctx.keyspace.remove(ctx.slot_of(args[1]), args[1])
    return ONE

"""The command table's rows for the bitmap commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from redraft.commands import costs
from redraft.commands.command import ONE_KEY, Command, Executed, Words, make_command
from redraft.commands.key_specs import range_specs, single_key
from redraft.commands.strings import bitfield, bitmaps

_bitmap = partial(make_command, group="bitmap", cost=costs.PLAIN)


def _bitfield_flags(words: Sequence[bytes]) -> str:
    """Return the flags of BITFIELD's key, which is written only with SET and INCRBY."""
    writes = any(word.lower() in (b"set", b"incrby") for word in words[2:])
    return "RW access update" if writes else "RO access"


def _unless_saturating(done: Executed) -> Words | None:
    """Replicate BITFIELD verbatim unless it uses SAT.

    Saturation differs from Redis's at the limits of a type (docs/reference/commands-differences.md).
    """
    return None if b"sat" in map(bytes.lower, done.words) else done.words


def _unless_newer(done: Executed) -> Words | None:
    """Replicate BITOP verbatim unless it uses an operation that only Redis 8 replicas would understand."""
    return None if done.words[1].lower() in bitmaps.NEWER_OPERATIONS else done.words


BITMAPS: tuple[Command, ...] = (
    _bitmap(
        "setbit", 4, "write denyoom", ONE_KEY, "RW access update",
        since="2.2.0", summary="Sets or clears one bit of a string", usage="key offset value",
        handler=bitmaps.setbit, verbatim=True, cost=costs.up_to_offset(8),
    ),
    _bitmap(
        "getbit", 3, "readonly fast", ONE_KEY, "RO access",
        since="2.2.0", summary="Returns one bit of a string", usage="key offset", handler=bitmaps.getbit,
    ),
    _bitmap(
        "bitcount", -2, "readonly", ONE_KEY, "RO access",
        since="2.6.0", summary="Counts the set bits of a string", usage="key [start [end [BYTE|BIT]]]",
        complexity="O(N) where N is the length of the value", handler=bitmaps.bitcount, cost=costs.SEARCHES,
    ),
    _bitmap(
        "bitpos", -3, "readonly", ONE_KEY, "RO access",
        since="2.8.7", summary="Returns the position of the first set or clear bit of a string",
        usage="key bit [start [end [BYTE|BIT]]]", complexity="O(N) where N is the length of the value",
        handler=bitmaps.bitpos, cost=costs.SEARCHES,
    ),
    _bitmap(
        "bitop", -4, "write denyoom", (2, -1, 1),
        key_specs=(single_key(2, "OW update"), *range_specs((3, -1, 1), "RO access")),
        since="2.6.0", summary="Combines strings with a bitwise operation and stores the result",
        usage="<AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE> destkey key [key ...]",
        complexity="O(N) where N is the length of the longest value", handler=bitmaps.bitop, event=b"set",
        rewrite=_unless_newer,
        cost=costs.COPIES,
    ),
    _bitmap(
        "bitfield", -2, "write denyoom", ONE_KEY,
        key_specs=(single_key(1, "RW access update variable_flags", _bitfield_flags),),
        since="3.2.0", summary="Reads and changes integers of any width in a string",
        usage="key [<GET <encoding offset>|[OVERFLOW <WRAP|SAT|FAIL>] <SET <encoding offset value>"
        "|INCRBY <encoding offset increment>>> [<GET <encoding offset>|[OVERFLOW <WRAP|SAT|FAIL>] "
        "<SET <encoding offset value>|INCRBY <encoding offset increment>>> ...]]",
        complexity="O(1) for each number", handler=bitfield.bitfield, event=b"setbit",
        rewrite=_unless_saturating,
        cost=costs.estimated_since_0_5(bitfield.estimate)._replace(edit=costs.in_place(bitfield.edit_steps)),
    ),
    _bitmap(
        "bitfield_ro", -2, "readonly fast", ONE_KEY, "RO access",
        since="6.0.0", summary="Reads integers of any width in a string",
        usage="key [GET <encoding offset> [GET <encoding offset> ...]]", complexity="O(1) for each number",
        handler=bitfield.bitfield_ro,
    ),
)  # fmt: skip

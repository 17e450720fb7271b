"""Replicates a small change to a long string as SETRANGE commands, whichever way the string is stored."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Final

from redraft.base.apply_format import Local
from redraft.base.limits import KIB
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.commands.strings.long_string import piece_offset
from redraft.storage.engine.value_record import LONG_STRING, STRINGS, body_of, collection_id, payload, type_of

EDITED_BYTES_MIN: Final[Local] = 2 * KIB
"""A shorter string is sent whole."""
BLOCK_BYTES: Final[Local] = 256
"""Strings are compared and sent in blocks of this size."""


def edits(_ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """Return the commands that repeat a change to the pieces of a long string."""
    return [
        words
        for name, piece in members.items()
        for words in _ranges(change.name, piece_offset(name), change.old_members[name] or b"", piece or b"")
    ]


def edits_of_flat(ctx: Context, name: bytes, old: bytes, new: bytes) -> list[Words] | None:
    """Return the commands that turn a string in one record into a similar string, or None to resend it."""
    if len(old) < EDITED_BYTES_MIN or type_of(old) not in STRINGS:
        return None
    before, after = payload(body_of(old)), b""
    if type_of(new) == LONG_STRING:
        after = b"".join(ctx.keyspace.engine.members(ctx.slot, collection_id(new)).columns(b"", b"\xff")[1])
    elif type_of(new) in STRINGS:
        after = payload(body_of(new))
    # A replica may encode the same HyperLogLog in other bytes.
    if len(after) < len(before) or before.startswith(b"HYLL"):
        return None
    commands = list(_ranges(name, 0, before, after))
    return commands if 0 < 2 * sum(len(words[-1]) for words in commands) < len(after) else None


def _ranges(name: bytes, offset: int, old: bytes, new: bytes) -> Iterator[Words]:
    # SETRANGE fills a gap with zeros, but the last byte must be written to give the string its length.
    old = old.ljust(len(new) - 1, b"\0")

    def differs(at: int) -> bool:
        return old[at : at + BLOCK_BYTES] != new[at : at + BLOCK_BYTES]

    for is_changed, run in groupby(range(0, len(new), BLOCK_BYTES), differs):
        if is_changed:
            starts = list(run)
            yield [b"SETRANGE", name, b"%d" % (offset + starts[0]), new[starts[0] : starts[-1] + BLOCK_BYTES]]

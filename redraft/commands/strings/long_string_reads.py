"""Builds replies with many megabytes of strings in slices, without concatenating them.

Outside log entries and transactions, reading long strings or many keys on disk is spread over several turns
of the event loop (`redraft.commands.collections.long_read`).
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import ExitStack
from typing import NamedTuple, cast

from redraft.base.apply_format import LONG_READ_BYTES, REPEATED_BYTES_MAX
from redraft.base.long_reply import LongReply, Reply, pieces_of
from redraft.base.resp import error
from redraft.commands.collections.key_reader import KeyReader
from redraft.commands.collections.long_read import Slices, long_read, reply_of
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.commands.reply import NIL, array_head
from redraft.commands.strings.long_string import LongString, piece_bounds, piece_offset
from redraft.commands.strings.string_value import string_of
from redraft.storage.engine.value_record import STRING


class StringRange(NamedTuple):
    """A valid byte range of a long string, which will be read later as one bulk string of a reply."""

    key: bytes
    string: LongString
    start: int
    end: int


def read_strings(ctx: Context, parts: Sequence[bytes | StringRange]) -> Reply:
    """Build a reply from encoded fragments and unread string ranges, in slices if the ranges are large."""
    ranges = [part for part in parts if isinstance(part, StringRange)]
    if ctx.allows_long_reads and sum(part.end - part.start for part in ranges) > LONG_READ_BYTES:
        return long_read(ctx, _slices(ctx, parts))
    if not ranges:
        return ctx.join_reply(cast("Sequence[bytes]", parts))
    return ctx.join_reply(map(_read_now, parts))


def read_values(ctx: Context, reader: KeyReader) -> Slices:
    """Build MGET's reply in slices, reading the keys' records first and then any long strings."""
    nil, size = NIL[ctx.proto], 0
    parts: list[bytes | StringRange] = [array_head(len(reader.keys))]
    ranges: list[StringRange] = []
    with reader:
        while not reader.finished:
            yield
            replies: list[bytes] = []
            for slot, key, record in reader.read():
                if record is None or record[0] == STRING:
                    replies.append(record or nil)
                elif isinstance(string := string_of(ctx.keyspace, slot, key, record), LongString):
                    ranges.append(StringRange(key, string, 0, len(string)))
                    parts += (*_joined(replies), ranges[-1])
                    size += sum(map(len, replies)) + len(string)
                    replies.clear()
                else:
                    replies.append(string.reply() if string is not None else nil)
            parts += _joined(replies)
            if (size := size + sum(map(len, replies))) > REPEATED_BYTES_MAX:
                return error(REPLY_TOO_LARGE)
        for each in ranges:
            reader.require_unwritten(each.key)
        reader.finish()
    return (yield from _slices(ctx, parts))


def _joined(replies: list[bytes]) -> list[bytes]:
    return cast("list[bytes]", pieces_of(replies))


def _read_now(part: bytes | StringRange) -> Reply:
    if isinstance(part, StringRange):
        pieces = part.string.pieces(part.start, part.end)
        return LongReply.of(b"$%d\r\n" % (part.end - part.start), [*pieces, b"\r\n"])
    return part


def _slices(ctx: Context, parts: Sequence[bytes | StringRange]) -> Slices:
    pieces: list[bytes] = []
    with ExitStack() as stack:
        readers = {  # Open all readers before the first slice, so that they see the same state.
            at: stack.enter_context(
                MemberReader(ctx, part.key, part.string, piece_bounds(part.start, part.end))
            )
            for at, part in enumerate(parts)
            if isinstance(part, StringRange)
        }
        for at, part in enumerate(parts):
            if isinstance(part, StringRange):
                pieces += yield from _read_range(readers[at], part.start, part.end)
            else:
                pieces.append(part)
    head, *rest = pieces_of(pieces)
    return reply_of(bytes(head), rest)


def _read_range(reader: MemberReader, start: int, end: int) -> Generator[None, None, list[bytes]]:
    pieces = [b"$%d\r\n" % (end - start)]
    while not reader.finished:
        for name, piece in zip(*reader.read(), strict=True):
            at = piece_offset(name)
            pieces.append(piece[max(start - at, 0) : end - at])  # Slicing a whole piece does not copy it.
        yield
    return [*pieces, b"\r\n"]

"""Reads of large collections, made in slices.

A handler that finds that its reply would take long returns a `LongRead` instead.  The node makes the reply in
several turns of its event loop (`redraft.node.requests.read_executor`); commands behind it on the same
connection wait.  All slices show the state in which the handler was called.

Only reads of clients are made so (`Context.allows_long_reads`), not those in entries and transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Final

from redraft.base.limits import LARGE_REPLY_BYTES, SLICE_MEMBERS
from redraft.base.long_reply import LongReply, Piece
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.reply import POSTPONED, encode_pieces
from redraft.storage.engine.interface import Bounds

Slices = Generator[None, None, bytes]
"""Makes a slice in each step, and returns the reply."""

Encode = Callable[[list[bytes], list[bytes]], Sequence[bytes]]
"""Returns the part of a reply for some names and their values, in pieces."""

LONG_READ_LENGTH: Final = 1 << 61
"""More than any limit of replies: nothing is executed after a `LongRead`."""


class LongRead(bytes):
    """In place of a reply that is still to be made; to those who do not know it, the command is postponed."""

    slices: Slices
    counts_lookups = False
    """Whether the slices count the hits and misses, as its keys are not at hand yet."""

    def __len__(self) -> int:
        return LONG_READ_LENGTH


def long_read(ctx: Context, slices: Slices) -> bytes:
    """Make the first slice; return the reply, or what takes its place if that was not all."""
    ctx.long_replies += 1
    try:
        next(slices)
    except StopIteration as end:
        reply: bytes = end.value
        return reply
    read = LongRead(POSTPONED)
    read.slices = slices
    return read


def is_long_range(
    collection: Collection, bounds: Bounds, *, offset: int = 0, limit: int | None = None
) -> bool:
    """Whether it may take long to read what is between two names."""
    if not collection.is_long():
        return False
    if not collection.members.has_ranks():
        return limit is None or collection.is_long(offset + limit)
    return collection.is_long(limit) and collection.is_long(collection.members.count(*bounds))


def read_slices(
    reader: MemberReader,
    encode: Encode,
    head: Callable[[int], bytes],
    *,
    offset: int = 0,
    limit: int | None = None,
) -> Slices:
    """Make the reply with the members that a reader finds: `head` of their number, and what `encode` returns.

    `offset` members are left out, and `limit` is the largest number.
    """
    pieces: list[bytes] = []
    count = 0
    with reader:
        while offset:
            offset = reader.skip(offset)
            if reader.finished:
                break
            if offset:
                yield
        while not reader.finished and count != limit:
            names, values = reader.read(SLICE_MEMBERS if limit is None else limit - count)
            count += len(names)
            pieces += encode(names, values)
            if not reader.finished and count != limit:
                yield
    return reply_of(head(count), pieces)


def count_range(
    ctx: Context, key: bytes, collection: Collection, bounds: Bounds, reply: Callable[[int], bytes]
) -> bytes | None:
    """Return the long read that replies with the number of names in a range; None if it is known at once.

    A store on disk has to read the names to count them.
    """
    if not (ctx.allows_long_reads and collection.is_long()) or collection.members.has_ranks():
        return None
    reader = MemberReader(ctx, key, collection, bounds, with_values=False)
    return long_read(ctx, read_slices(reader, lambda _names, _values: (), reply))


def reply_of(head: bytes, pieces: Sequence[Piece]) -> bytes:
    """Return a reply in pieces, in one if it is small."""
    if len(head) + sum(map(len, pieces)) <= LARGE_REPLY_BYTES:
        return head + b"".join(pieces)
    return LongReply.of(head, pieces)


def name_pieces(names: list[bytes], _values: list[bytes]) -> Sequence[bytes]:
    """Encode hashed names."""
    return encode_pieces(names, (NAME_HASH_BYTES,))


def value_pieces(_names: list[bytes], values: list[bytes]) -> Sequence[bytes]:
    """Encode values."""
    return encode_pieces(values)

"""Reads large collections in slices, so that one command does not stall the event loop.

A handler whose reply would be slow to build returns a `LongRead` instead.  The node then builds the reply
over several turns (`redraft.node.requests.read_executor`), while later commands on the connection wait.
Every slice sees the state as of the call to the handler.

Only plain client reads are sliced (`Context.allows_long_reads`), never reads in log entries or transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Final

from redraft.base.apply_format import Local
from redraft.base.limits import LARGE_REPLY_BYTES, SLICE_MEMBERS
from redraft.base.long_reply import LongReply, Piece, Reply
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.reply import POSTPONED, encode_pieces
from redraft.storage.engine.interface import Bounds

Slices = Generator[None, None, Reply]
"""A generator that does a bounded amount of work between yields and finally returns the reply."""

Encode = Callable[[list[bytes], list[bytes]], Sequence[bytes]]
"""A function that encodes member names and their values as fragments of a reply."""

LONG_READ_LENGTH: Final[Local] = 1 << 61
"""The length that a `LongRead` reports.  It exceeds every reply size limit, so execution stops there."""


class LongRead(bytes):
    """A placeholder for a reply that will be built in slices.  As bytes, it equals the POSTPONED reply."""

    slices: Slices
    counts_lookups = False
    """Whether the slices count keyspace hits and misses themselves, because the keys are not yet loaded."""
    keeps_instant = False
    """Whether the read waits for its turn as it is, because it couldn't begin again with a later state."""

    def __len__(self) -> int:
        return LONG_READ_LENGTH


def long_read(ctx: Context, slices: Slices) -> Reply:
    """Run the first slice of a read, and return the reply, or a `LongRead` if more slices are needed."""
    ctx.long_replies += 1
    try:
        next(slices)
    except StopIteration as end:
        reply: Reply = end.value
        return reply
    read = LongRead(POSTPONED)
    read.slices = slices
    return read


def is_long_range(
    collection: Collection, bounds: Bounds, *, offset: int = 0, limit: int | None = None
) -> bool:
    """Return whether a range of members may be too large to read in one turn."""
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
    """Build a reply from a reader's members, yielding between slices.

    The reply is `head(count)` followed by the output of `encode`.  The first `offset` members are skipped,
    and at most `limit` are included.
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


def encoded_slices(
    reader: MemberReader, encode: Callable[[list[bytes], list[bytes]], bytes]
) -> Generator[bytes, None, None]:
    """Yield all of a reader's slices, encoded.  The first must be taken before another command runs."""
    with reader:
        while not reader.finished:
            yield encode(*reader.read())


def count_range(
    ctx: Context, key: bytes, collection: Collection, bounds: Bounds, reply: Callable[[int], bytes]
) -> Reply | None:
    """Start counting a range of members in slices, or return None if the caller should count directly.

    A disk engine has to read the members to count them.
    """
    if not (ctx.allows_long_reads and collection.is_long()) or collection.members.has_ranks():
        return None
    reader = MemberReader(ctx, key, collection, bounds, with_values=False)
    return long_read(ctx, read_slices(reader, lambda _names, _values: (), reply))


def reply_of(head: bytes, pieces: Sequence[Piece]) -> Reply:
    """Combine a header and fragments into a reply, concatenating them only if the result is small."""
    if len(head) + sum(map(len, pieces)) <= LARGE_REPLY_BYTES:
        return head + b"".join(pieces)
    return LongReply.of(head, pieces)


def name_pieces(names: list[bytes], _values: list[bytes]) -> Sequence[bytes]:
    """Encode member names as bulk strings, without their hash prefixes."""
    return encode_pieces(names, (NAME_HASH_BYTES,))


def value_pieces(_names: list[bytes], values: list[bytes]) -> Sequence[bytes]:
    """Encode member values as bulk strings."""
    return encode_pieces(values)

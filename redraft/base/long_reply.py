"""Long replies, which travel from the engine to the socket in chunks: joining 512 MB would stall a node."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Self, cast, final

from redraft.base.apply_format import Local
from redraft.base.limits import KIB, UNCOPIED_BYTES

Piece = bytes | memoryview
JOINED_BYTES: Final[Local] = 256 * KIB
"""Short parts of a reply are joined into chunks of this size, which the allocator can supply cheaply."""
HEAD_BYTES: Final[Local] = 64
"""The number of leading bytes copied into a LongReply's head if its first chunk would be empty."""


@final
class LongReply:
    """A reply whose chunks are sent one by one instead of being concatenated.

    Like bytes, it has a length.  Anything else needs `whole`, `head_of` or `pieces_of`.
    """

    __slots__ = ("head", "length", "rest")

    def __init__(self, head: Piece, rest: Sequence[Piece]) -> None:
        assert head or not rest, "the head must show the reply's type"
        self.head, self.rest = bytes(head), rest
        self.length = len(head) + sum(map(len, rest))

    @classmethod
    def of(cls, first: Piece, rest: Sequence[Piece]) -> Self:
        """Build a reply from chunks.  The first is made non-empty, so that it shows the reply's RESP type."""
        while not first and rest:
            view = memoryview(rest[0])
            first, rest = view[:HEAD_BYTES], [*filter(None, [view[HEAD_BYTES:]]), *rest[1:]]
        return cls(first, rest)

    def __len__(self) -> int:
        return self.length

    def whole(self) -> bytes:
        """Concatenate the chunks into ordinary bytes."""
        return b"".join((self.head, *self.rest))


Reply = bytes | LongReply


def whole(reply: Reply) -> bytes:
    """Return a reply as contiguous bytes, joining the chunks of a LongReply."""
    return reply.whole() if type(reply) is LongReply else reply


def all_whole(replies: list[Reply]) -> list[bytes]:
    """Return the replies as bytes.  If none is long, this is the same list, and costs no call per reply."""
    return list(map(whole, replies)) if LongReply in map(type, replies) else cast("list[bytes]", replies)


def head_of(reply: Reply) -> bytes:
    """Return the first chunk of a LongReply, which shows its RESP type, or all of any other reply."""
    return reply.head if type(reply) is LongReply else reply


def join_replies(replies: Sequence[Reply]) -> bytes:
    """Concatenate replies.  A LongReply is rare, so it is cheaper to fail on one than to look for it."""
    try:
        return b"".join(replies)  # type: ignore[arg-type]
    except TypeError:
        return b"".join(map(whole, replies))


def pieces_of(parts: Iterable[Reply]) -> list[Piece]:
    """Turn replies, or the parts of one, into chunks to send: join short parts and leave long ones uncopied.

    The first chunk is always short, and may be empty.
    """
    pieces: list[Piece] = []
    short: list[Piece] = []
    size = 0
    for part in parts:
        if type(part) is LongReply:
            pieces += (b"".join((*short, part.head)), *part.rest)
        elif len(part) >= UNCOPIED_BYTES:
            pieces += (b"".join(short), part) if short or not pieces else (part,)
        else:
            short.append(part)
            if (size := size + len(part)) < JOINED_BYTES:
                continue
            pieces.append(b"".join(short))
        short.clear()
        size = 0
    return [*pieces, b"".join(short)] if short or not pieces else pieces

"""Long replies, which travel from the engine to the socket in chunks: joining 512 MB would stall a node."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Self

from redraft.base.limits import KIB, UNCOPIED_BYTES

Piece = bytes | memoryview
JOINED_BYTES = 256 * KIB
"""Short parts of a reply are joined into chunks of this size, which the allocator can supply cheaply."""
HEAD_BYTES = 64
"""The number of leading bytes copied into a LongReply's own value if its first chunk would be empty."""


class LongReply(bytes):
    """A reply whose chunks are sent one by one instead of being concatenated.

    The bytes value is only the first chunk, although `len` reports the total length.  Functions such as
    `bytes.join` therefore see only the beginning, so call `whole` or `pieces_of` first.
    """

    rest: Sequence[Piece]
    """The chunks of the reply after the first."""
    length: int

    @classmethod
    def of(cls, first: Piece, rest: Sequence[Piece]) -> Self:
        """Build a reply from chunks.  The first is made non-empty, so that it shows the reply's RESP type."""
        while not first and rest:
            view = memoryview(rest[0])
            first, rest = view[:HEAD_BYTES], [*filter(None, [view[HEAD_BYTES:]]), *rest[1:]]
        reply = cls(first)
        reply.rest = rest
        reply.length = len(first) + sum(map(len, rest))
        return reply

    def __len__(self) -> int:
        return self.length

    def whole(self) -> bytes:
        """Concatenate the chunks into ordinary bytes."""
        return b"".join((self, *self.rest))


def whole(reply: bytes) -> bytes:
    """Return a reply as contiguous bytes, joining the chunks of a LongReply."""
    return reply.whole() if type(reply) is LongReply else reply


def pieces_of(parts: Iterable[bytes]) -> list[Piece]:
    """Turn replies, or the parts of one, into chunks to send: join short parts and leave long ones uncopied.

    The first chunk is always short, and may be empty.
    """
    pieces: list[Piece] = []
    short: list[Piece] = []
    size = 0
    for part in parts:
        if type(part) is LongReply:
            pieces += (b"".join((*short, part)), *part.rest)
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

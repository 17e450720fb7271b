"""Decodes one peer's byte stream into messages, without doing any I/O.

Invariants:
- A frame is decoded as soon as its last byte has arrived.
- Each byte is copied a bounded number of times, however the stream is split, because the chunks of a large
  frame are read directly into its buffer.
- Memory use is limited to one frame of FRAME_BYTES_MAX plus one of CHUNK_BYTES.
- A malformed stream raises FrameError, after which the link must be closed.

Pass incoming bytes to `receive`.  In the middle of a large frame, the caller may instead read directly into
`buffer` and then call `received_into_buffer`.
"""

from __future__ import annotations

import mmap

from redraft.accel.frames import decode_frames
from redraft.base.limits import CHUNK_BYTES, FRAME_BYTES_MAX, MIB
from redraft.node.transport.frames import CHUNK, CHUNK_TOTAL, FIRST, HEADER, LAST, FrameError, Message, decode

BODY_BYTES_MAX = CHUNK_BYTES + CHUNK_TOTAL.size
"""The largest frame body on the wire.  Larger frames arrive in chunks."""

LAZY_BYTES_MIN = 8 * MIB
"""Frames of at least this size are received into a fresh mmap.

The kernel then zeroes pages as the data arrives, which is slower overall but avoids one long pause.
"""

Messages = list[tuple[int, Message]]


class FrameReceiver:
    """An incremental decoder that turns a peer's byte stream into (group, message) pairs."""

    __slots__ = ("_chunk_ends", "_left", "_rest", "_view", "is_within_frame")

    def __init__(self) -> None:
        self._rest = b""  # The start of an incomplete frame.
        self._view: memoryview | None = None  # The unfilled part of a large frame's buffer.
        self._left = 0  # The number of bytes that the current chunk still lacks.
        self._chunk_ends = False  # Whether the current chunk is its frame's last.
        self.is_within_frame = False
        """Whether a frame is partly received.  If not, `buffer` is None and `missing_bytes` is 0."""

    @property
    def buffer(self) -> memoryview | None:
        """The buffer to read the next bytes into, or None if they must be passed to `receive`."""
        return self._view[: self._left] if self._view is not None and self._left else None

    @property
    def missing_bytes(self) -> int:
        """The number of bytes needed to complete the current frame, or 0 if its header hasn't arrived."""
        rest = self._rest
        if len(rest) < HEADER.size:
            return 0
        return int.from_bytes(rest[:4], "little") + HEADER.size - len(rest)

    def receive(self, data: bytes) -> Messages:
        """Consume the next bytes of the stream, and return the messages that they complete."""
        messages: Messages = []
        if not self.is_within_frame:
            at = decode_frames(data, 0, messages)
            if at == len(data):
                return messages
        else:
            data = self._rest + data
            at = self._take_chunk(data, 0, messages) if self._left else 0
        size = len(data)
        while size - (at := decode_frames(data, at, messages)) >= HEADER.size:
            length, kind, flags, _group = HEADER.unpack_from(data, at)
            if length > BODY_BYTES_MAX:
                raise FrameError(f"a frame of {length} bytes was not sent in chunks")
            end = at + HEADER.size + length
            if kind == CHUNK:
                at = self._begin_chunk(data, at + HEADER.size, length, flags)
                if at < 0:
                    at = end - length - HEADER.size
                    break
                at = self._take_chunk(data, at, messages)
                if self._left:
                    break
            elif end > size:
                break
            else:
                messages.append(decode(data, at, end))
                at = end
        self._rest = data[at:]
        self.is_within_frame = at < size or self._left > 0
        return messages

    def received_into_buffer(self, count: int) -> Messages:
        """Consume `count` bytes that were read into `buffer`, and return any message that they complete."""
        assert self._view is not None
        assert count <= self._left
        self._view = self._view[count:]
        self._left -= count
        messages: Messages = []
        self._end_chunk(messages)
        return messages

    def _begin_chunk(self, data: bytes, at: int, length: int, flags: int) -> int:
        """Start receiving a chunk.  Return the offset of its data, or -1 if its header is incomplete."""
        if flags & FIRST:
            if len(data) - at < CHUNK_TOTAL.size:
                return -1
            if self._view is not None or length < CHUNK_TOTAL.size:
                raise FrameError("the chunks of two frames are interleaved")
            (total,) = CHUNK_TOTAL.unpack_from(data, at)
            if not HEADER.size <= total <= FRAME_BYTES_MAX:
                raise FrameError(f"a frame of {total} bytes is out of range")
            self._view = memoryview(_new_buffer(total))
            at += CHUNK_TOTAL.size
            length -= CHUNK_TOTAL.size
        if self._view is None or length == 0 or length > len(self._view):
            raise FrameError("a chunk does not fit into its frame")
        self._left = length
        self._chunk_ends = bool(flags & LAST)
        if self._chunk_ends != (length == len(self._view)):
            raise FrameError("the flag for the last chunk contradicts the size of the frame")
        return at

    def _take_chunk(self, data: bytes, at: int, messages: Messages) -> int:
        assert self._view is not None
        count = min(self._left, len(data) - at)
        self._view[:count] = memoryview(data)[at : at + count]
        self._view = self._view[count:]
        self._left -= count
        self._end_chunk(messages)
        return at + count

    def _end_chunk(self, messages: Messages) -> None:
        if self._left == 0 and self._chunk_ends:
            assert self._view is not None
            assert not self._view
            whole = memoryview(self._view.obj)
            self._view = None
            self._chunk_ends = False
            messages.append(decode(whole))


def _new_buffer(size: int) -> bytearray | mmap.mmap:
    if size < LAZY_BYTES_MIN:
        return bytearray(size)
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)

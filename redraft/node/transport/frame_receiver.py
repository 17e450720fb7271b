"""Decodes the byte stream of one peer into messages.  It does no I/O.

Invariants:
- A frame is decoded as soon as its last byte has arrived.
- A byte is copied a bounded number of times, however the stream is split: chunks of a large frame are read
  directly into its buffer.
- Memory is limited to one frame of FRAME_BYTES_MAX and one of CHUNK_BYTES.
- A stream that breaks the format raises FrameError, and the link must be closed.

Bytes go into `receive`.  In the middle of a large frame they can also be read into `buffer` directly,
followed by a call of `received_into_buffer`.
"""

from __future__ import annotations

import mmap

from redraft.accel.frames import decode_frames
from redraft.base.limits import CHUNK_BYTES, FRAME_BYTES_MAX, MIB
from redraft.node.transport.frames import CHUNK, CHUNK_TOTAL, FIRST, HEADER, LAST, FrameError, Message, decode

BODY_BYTES_MAX = CHUNK_BYTES + CHUNK_TOTAL.size
"""Largest body of a frame on the wire; larger frames arrive in chunks."""

LAZY_BYTES_MIN = 8 * MIB
"""The kernel clears the pages of such a frame one by one as they arrive, which is slower, but no pause."""

Messages = list[tuple[int, Message]]


class FrameReceiver:
    """Takes bytes of the stream and returns the (group, message) pairs that they complete."""

    __slots__ = ("_chunk_ends", "_left", "_rest", "_view", "is_within_frame")

    def __init__(self) -> None:
        self._rest = b""  # the start of an incomplete frame
        self._view: memoryview | None = None  # the part of a large frame that is still to be received
        self._left = 0  # bytes missing from the current chunk
        self._chunk_ends = False  # whether the current chunk is the last one
        self.is_within_frame = False
        """If not, `buffer` is None and `missing_bytes` is 0."""

    @property
    def buffer(self) -> memoryview | None:
        """Where to read the next bytes into; None if they must be passed to `receive`."""
        return self._view[: self._left] if self._view is not None and self._left else None

    @property
    def missing_bytes(self) -> int:
        """Number of bytes that complete the current frame; 0 between frames."""
        rest = self._rest
        if len(rest) < HEADER.size:
            return 0
        return int.from_bytes(rest[:4], "little") + HEADER.size - len(rest)

    def receive(self, data: bytes) -> Messages:
        """Process the next bytes of the stream."""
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
        """Process `count` bytes that were read into `buffer`."""
        assert self._view is not None
        assert count <= self._left
        self._view = self._view[count:]
        self._left -= count
        messages: Messages = []
        self._end_chunk(messages)
        return messages

    def _begin_chunk(self, data: bytes, at: int, length: int, flags: int) -> int:
        """Start a chunk.  Returns where its data begins, or -1 if its header is incomplete."""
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
    """Return memory for a large frame."""
    if size < LAZY_BYTES_MIN:
        return bytearray(size)
    return mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)

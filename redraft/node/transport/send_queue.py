"""The send queue of a link, with three priorities: urgent frames, ordinary ones, and long replies.

It does no I/O.

Invariants:
- Frames of one priority are sent in the order in which they were added.
- An urgent frame waits for at most `SEND_BYTES_MAX` bytes of ordinary frames.
- A frame larger than CHUNK_BYTES is sent as CHUNK frames, with no chunk of another frame between them.
- Long replies get one chunk in each send, so that the requests of other clients do not wait for them.
- Bytes are shared with the message, not copied.

`take` returns the buffers for the next send, and `sent` tells how many bytes of them were sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from redraft.base.apply_format import LONG_READ_BYTES
from redraft.base.limits import CHUNK_BYTES
from redraft.node.transport.frames import (
    BATCH_REPLY,
    CHUNK,
    CHUNK_TOTAL,
    FIRST,
    HEADER,
    LAST,
    READ_REPLY,
    Buffer,
    Frame,
)

SEND_BYTES_MAX = 512 * 1024
"""The size limit of one send, exceeded by at most one frame.  It bounds the delay of an urgent frame."""
BUFFERS_MAX = 256
"""The soft limit on buffers per send, and the limit per frame.

The last frame and a long reply may each add as many again, which stays below the kernel's limit of 1024.
"""
_TYPE_AT, _FLAGS_AT = 4, 5
"""The byte offsets of the type and the flags in a frame header."""


class _Chunk(list[Buffer]):
    """The buffers of a CHUNK frame."""


class SendQueue:
    """Frames to be sent to one peer; `queued_bytes` is their size."""

    __slots__ = (
        "_long_replies",
        "_offered",
        "_ordinary",
        "_unfinished",
        "_unsplit",
        "_urgent",
        "queued_bytes",
    )

    def __init__(self) -> None:
        self._offered: list[Buffer] = []
        self._urgent: list[Buffer] = []
        self._ordinary: deque[list[Buffer]] = deque()
        self._long_replies: deque[list[Buffer]] = deque()
        """The next chunk of the long replies.  `_unsplit` produces the later chunks on demand."""
        self._unsplit: deque[Iterator[_Chunk]] = deque()
        self._unfinished: deque[list[Buffer]] | None = None
        """The queue that is in the middle of a chunked frame, if any.  Only it may send chunks."""
        self.queued_bytes = 0

    def add(self, frame: Frame, urgent: bool) -> None:
        """Queue a frame.  An urgent frame must not exceed CHUNK_BYTES."""
        if type(frame) is bytes and len(frame) <= CHUNK_BYTES:  # Nearly all frames take this path.
            self.queued_bytes += len(frame)
            if urgent:
                self._urgent.append(frame)
            else:
                self._ordinary.append([frame])
            return
        buffers: list[Buffer] = [frame] if isinstance(frame, bytes) else frame
        size = sum(map(len, buffers))
        if size > CHUNK_BYTES:
            assert not urgent, "an urgent frame is too large"
            # Batch replies don't queue behind other long replies.  A follower computes its own copy of them,
            # so it wouldn't wait for them before sending more batches.
            kinds = (READ_REPLY,) if self._long_replies else (READ_REPLY, BATCH_REPLY)
            chunks = map(_Chunk, split_into_chunks(buffers, size))
            if size > LONG_READ_BYTES and buffers[0][_TYPE_AT] in kinds:
                self._unsplit.append(chunks)
                self._split_next()
            else:
                self._ordinary += chunks
            self.queued_bytes += size + CHUNK_TOTAL.size + HEADER.size * -(-size // CHUNK_BYTES)
            return
        self.queued_bytes += size
        if urgent:
            self._urgent.extend(buffers)
        else:
            self._ordinary.append(join_if_many(buffers))

    def begin_with(self, data: bytes) -> None:
        """Put bytes into the empty queue that nothing may overtake, since they may start mid-frame."""
        assert not self.queued_bytes
        self._offered.append(data)
        self.queued_bytes = len(data)

    def take(self) -> list[Buffer]:
        """Return the buffers to send next, urgent frames first.  They are offered again until `sent`."""
        offered = self._offered
        if not offered:
            if self._urgent:
                offered += join_if_many(self._urgent)
                self._urgent.clear()
            self._offer(self._ordinary, SEND_BYTES_MAX)
            if self._long_replies:
                self._offer(self._long_replies, 1)
                self._split_next()
        return offered

    def _split_next(self) -> None:
        while self._unsplit and not self._long_replies:
            if (chunk := next(self._unsplit[0], None)) is not None:
                self._long_replies.append(chunk)
            else:
                self._unsplit.popleft()

    def _offer(self, queue: deque[list[Buffer]], bytes_max: int) -> None:
        offered = self._offered
        while queue and bytes_max > 0 and (len(offered) < BUFFERS_MAX or queue is self._long_replies):
            if type(queue[0]) is _Chunk:
                if self._unfinished is not None and self._unfinished is not queue:
                    return
                self._unfinished = None if queue[0][0][_FLAGS_AT] & LAST else queue
                if self._unfinished is None and self._long_replies:
                    bytes_max = 0  # Give the other queue a chance to start a chunked frame.
            buffers = queue.popleft()
            offered += buffers
            bytes_max -= sum(map(len, buffers))

    def sent(self, count: int) -> None:
        """Remove the first `count` bytes of the buffers that `take` returned, which the socket accepted."""
        self.queued_bytes -= count
        offered = self._offered
        if not self.queued_bytes:
            offered.clear()
            return
        whole = 0
        for buffer in offered:
            if len(buffer) > count:
                break
            count -= len(buffer)
            whole += 1
        del offered[:whole]
        if count:
            offered[0] = memoryview(offered[0])[count:]


def split_into_chunks(buffers: list[Buffer], total: int) -> Iterator[list[Buffer]]:
    """Split a frame of `total` bytes, given as buffers, into CHUNK frames."""
    views = deque(buffers)
    left = total
    while left:
        size = min(CHUNK_BYTES, left)
        flags = (FIRST if left == total else 0) | (LAST if left == size else 0)
        head = CHUNK_TOTAL.pack(total) if flags & FIRST else b""
        left -= size
        chunk: list[Buffer] = [HEADER.pack(size + len(head), CHUNK, flags, 0) + head]
        while size:
            view = memoryview(views.popleft())
            if len(view) > size:
                views.appendleft(view[size:])
                view = view[:size]
            chunk.append(view)
            size -= len(view)
        yield join_if_many(chunk)


def join_if_many(buffers: list[Buffer]) -> list[Buffer]:
    """Join the buffers if there are more than BUFFERS_MAX, as for hundreds of small log entries."""
    return buffers if len(buffers) <= BUFFERS_MAX else [b"".join(buffers)]

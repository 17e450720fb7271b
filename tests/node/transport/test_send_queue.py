"""The send queue: order within a priority, urgent frames first, and large frames in chunks."""

from __future__ import annotations

import os
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.base.limits import CHUNK_BYTES
from redraft.base.long_reply import LongReply, whole
from redraft.node.transport.frame_receiver import FrameReceiver
from redraft.node.transport.frames import CHUNK, CHUNK_TOTAL, FIRST, HEADER, LAST, Buffer, encode
from redraft.node.transport.node_messages import BatchReply, ForwardBatch, ReadReply
from redraft.node.transport.send_queue import SEND_BYTES_MAX, SendQueue, split_into_chunks


def drained(queue: SendQueue) -> bytes:
    """Everything queued, as one stream."""
    stream: list[Buffer] = []
    while buffers := queue.take():
        stream += buffers
        queue.sent(sum(map(len, buffers)))
    return b"".join(stream)


def test_send_queue_sends_urgent_frames_first() -> None:
    """Urgent frames overtake ordinary ones.  Each priority keeps its order."""
    queue = SendQueue()
    for frame, urgent in ((b"a", False), (b"1", True), (b"b", False), (b"2", True)):
        queue.add(frame, urgent)
    assert drained(queue) == b"12ab"


def test_send_queue_sends_urgent_frames_between_chunks() -> None:
    """An urgent frame waits for one send of a large frame, not for all of it."""
    queue = SendQueue()
    queue.add([b"h" * 8, bytes(8 * CHUNK_BYTES)], urgent=False)
    first = queue.take()
    batch = sum(map(len, first))
    assert batch <= SEND_BYTES_MAX + CHUNK_BYTES
    queue.add(b"urgent", urgent=True)
    queue.sent(batch)
    assert queue.take()[0] == b"urgent"
    assert drained(queue).endswith(bytes(8))
    assert queue.queued_bytes == 0


@given(st.lists(st.binary(max_size=30), max_size=20), st.lists(st.integers(1, 7), min_size=1), st.booleans())
def test_send_queue_handles_partial_sends(frames: list[bytes], counts: list[int], in_buffers: bool) -> None:
    """However few bytes the socket accepts, frames are sent in order and counted correctly."""
    queue = SendQueue()
    for frame in frames:
        buffers: list[Buffer] = [frame[:3], frame[3:]]
        queue.add(buffers if in_buffers else frame, urgent=False)
    assert queue.queued_bytes == sum(map(len, frames))
    stream, turn = b"", 0
    while queue.queued_bytes:
        count = min(counts[turn % len(counts)], queue.queued_bytes)
        offered = b"".join(queue.take())
        count = min(count, len(offered))
        stream += offered[:count]
        queue.sent(count)
        turn += 1
    assert stream == b"".join(frames)


@given(st.integers(1, 3 * CHUNK_BYTES + 1), st.lists(st.integers(0, 3 * CHUNK_BYTES), max_size=4))
def test_send_queue_chunks_contain_the_whole_frame(total: int, edges: list[int]) -> None:
    """The chunks contain the frame's bytes, whatever buffers it came in, and mark first, last and total."""
    whole = (b"0123456789abcdef" * (total // 16 + 1))[:total]
    bounds = sorted({0, total, *(edge for edge in edges if edge < total)})
    buffers: list[Buffer] = [whole[low:high] for low, high in pairwise(bounds)]
    bodies = b""
    chunks = [b"".join(chunk) for chunk in split_into_chunks(buffers, total)]
    for at, chunk in enumerate(chunks):
        length, kind, flags, _group = HEADER.unpack_from(chunk)
        assert (kind, length) == (CHUNK, len(chunk) - HEADER.size)
        assert bool(flags & FIRST) == (at == 0)
        assert bool(flags & LAST) == (at == len(chunks) - 1)
        body = chunk[HEADER.size :]
        if at == 0:
            assert int.from_bytes(body[:8], "little") == total
            body = body[8:]
        assert len(body) <= CHUNK_BYTES
        bodies += body
    assert bodies == whole


def test_send_queue_respects_the_kernels_limit_of_buffers() -> None:
    """Also with frames of many small buffers, and with thousands of urgent frames."""
    queue = SendQueue()
    for _ in range(10):
        queue.add([b"ab"] * 2_000, urgent=False)
    queue.add([b"c"] * (CHUNK_BYTES + 1), urgent=False)
    for _ in range(5_000):
        queue.add(b"u", urgent=True)
    expected = 10 * 4_000 + CHUNK_BYTES + 1 + 5_000 + 2 * HEADER.size + CHUNK_TOTAL.size
    total = 0
    while buffers := queue.take():
        assert len(buffers) <= os.sysconf("SC_IOV_MAX")
        size = sum(map(len, buffers))
        total += size
        queue.sent(size)
    assert total == expected


@pytest.mark.slow
@given(st.lists(st.sampled_from(("small", "chunked", "long", "send")), max_size=10))
def test_long_replies_are_overtaken_and_arrive_whole(actions: list[str]) -> None:
    """All other frames keep their order, and the chunks of two frames are never mixed."""
    value = LongReply.of(b"$", [b"ab" * CHUNK_BYTES] * 9)
    queue, receiver = SendQueue(), FrameReceiver()
    sent, received = [], []
    for number, action in enumerate(["long", "send", "small", *actions]):
        if action == "send":
            data = b"".join(queue.take())
            queue.sent(len(data))
            received += receiver.receive(data)
        elif action == "long":
            queue.add(encode(number, ReadReply(1, 0, [b":1", value])), urgent=False)
        else:
            sent.append((number, ForwardBatch(bytes(1 if action == "small" else 4 * CHUNK_BYTES))))
            queue.add(encode(*sent[-1]), urgent=False)
    received += receiver.receive(drained(queue))
    assert received[0] == sent[0]
    assert [each for each in received if type(each[1]) is ForwardBatch] == sent
    replies = [message.replies for _, message in received if type(message) is ReadReply]
    assert [list(map(whole, each)) for each in replies] == [[b":1", value.whole()]] * (
        actions.count("long") + 1
    )
    assert type(replies[0][1]) is LongReply


def test_long_replies_neither_starve_nor_pile_up() -> None:
    """Each send has a chunk of one; entries wait behind a second reply to a batch."""
    queue, long = SendQueue(), encode(1, BatchReply(1, 1, 0, [bytes(20 * CHUNK_BYTES)]))
    for frame in (long, *[b"small"] * 1000, long, b"entry"):
        queue.add(frame, urgent=False)
    assert sum(map(len, queue.take())) > CHUNK_BYTES
    assert drained(queue).endswith(b"entry")

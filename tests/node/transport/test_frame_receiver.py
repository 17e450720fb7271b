"""Decoding a byte stream into messages, however it is split, and the handling of invalid streams."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.base.limits import CHUNK_BYTES, FRAME_BYTES_MAX
from redraft.node.transport.frame_receiver import FrameReceiver, Messages
from redraft.node.transport.frames import CHUNK, CHUNK_TOTAL, FIRST, HEADER, LAST, FrameError, Message, encode
from redraft.node.transport.node_messages import ExpireRequest, ForwardBatch
from redraft.node.transport.send_queue import SendQueue

SIZES = st.one_of(st.integers(0, 100), st.integers(0, 100), st.integers(0, 4 * CHUNK_BYTES))


def stream_of(messages: list[Message]) -> bytes:
    """The bytes that a link would send."""
    queue = SendQueue()
    for message in messages:
        queue.add(encode(1, message), urgent=False)
    stream = b""
    while buffers := queue.take():
        stream += b"".join(buffers)
        queue.sent(sum(map(len, buffers)))
    return stream


def feed(receiver: FrameReceiver, data: bytes, *, direct: bool) -> Messages:
    """Pass bytes to the receiver as a link does, into its buffer if it has one."""
    messages: Messages = []
    while data:
        buffer = receiver.buffer
        if direct and buffer is not None:
            count = min(len(buffer), len(data))
            buffer[:count] = data[:count]
            messages += receiver.received_into_buffer(count)
            data = data[count:]
        else:
            return messages + receiver.receive(data)
    return messages


@given(st.lists(SIZES, max_size=5), st.lists(st.integers(1, 300_000)), st.booleans())
def test_receiver_accepts_any_split_of_the_stream(parts: list[int], sizes: list[int], direct: bool) -> None:
    """Any split of the stream gives the same messages, with and without reads into the buffer."""
    sent: list[Message] = [ForwardBatch((b"0123456789" * (size // 10 + 1))[:size]) for size in parts]
    stream = stream_of(sent)
    receiver = FrameReceiver()
    received: Messages = []
    for size in sizes:
        received += feed(receiver, stream[:size], direct=direct)
        stream = stream[size:]
    received += feed(receiver, stream, direct=direct)
    assert received == [(1, message) for message in sent]
    assert receiver.missing_bytes == 0


def test_receiver_accepts_single_bytes() -> None:
    """Each message is returned with its last byte."""
    sent: list[Message] = [ExpireRequest(7), ForwardBatch(b"abc")]
    receiver = FrameReceiver()
    received = [receiver.receive(bytes([byte])) for byte in stream_of(sent)]
    assert [len(messages) for messages in received].count(1) == 2
    assert received[-1] == [(1, ForwardBatch(b"abc"))]


def test_receiver_accepts_frames_between_chunks() -> None:
    """A small frame between the chunks of a large one is returned first."""
    large = ForwardBatch(bytes(3 * CHUNK_BYTES))
    stream = stream_of([large])
    edge = HEADER.size + CHUNK_TOTAL.size + CHUNK_BYTES
    receiver = FrameReceiver()
    assert receiver.receive(stream[:edge]) == []
    assert receiver.receive(stream_of([ExpireRequest(1)])) == [(1, ExpireRequest(1))]
    assert receiver.receive(stream[edge:]) == [(1, large)]


def test_receiver_reports_missing_bytes() -> None:
    """The start of a frame determines how many bytes complete it."""
    stream = stream_of([ForwardBatch(bytes(100_000))])
    receiver = FrameReceiver()
    receiver.receive(stream[:50])
    assert receiver.missing_bytes == len(stream) - 50


def chunk(flags: int, body: bytes, total: int = 0) -> bytes:
    """A CHUNK frame."""
    head = CHUNK_TOTAL.pack(total) if flags & FIRST else b""
    return HEADER.pack(len(head) + len(body), CHUNK, flags, 0) + head + body


@pytest.mark.parametrize(
    "stream",
    [
        HEADER.pack(CHUNK_BYTES * 2, 0x40, 0, 0),
        HEADER.pack(4, CHUNK, FIRST, 0) + bytes(20),
        chunk(FIRST, b"x", FRAME_BYTES_MAX + 1),
        chunk(FIRST, b"x", 3),
        chunk(0, b"x"),
        chunk(FIRST, b"", 100),
        chunk(FIRST, b"x" * 20, 10),
        chunk(FIRST | LAST, b"x" * 20, 30),
        chunk(FIRST, b"x" * 20, 30) + chunk(FIRST, b"x" * 20, 30),
        chunk(FIRST, b"x" * 20, 30) + chunk(0, b"x" * 11),
        chunk(FIRST, b"x" * 20, 30) + chunk(0, b"x" * 10),
        chunk(FIRST | LAST, b"x" * 30, 30),
        b"GET / HTTP/1.1\r\n\r\n",
    ],
)
def test_receiver_refuses_invalid_streams(stream: bytes) -> None:
    """Oversized frames, chunks without a first one and other errors raise FrameError."""
    with pytest.raises(FrameError):
        FrameReceiver().receive(stream)


@given(st.lists(st.binary(max_size=60)))
def test_receiver_raises_only_frame_errors_on_random_bytes(buffers: list[bytes]) -> None:
    """Random bytes raise FrameError or are an incomplete frame."""
    receiver = FrameReceiver()
    try:
        for piece in buffers:
            receiver.receive(piece)
    except FrameError:
        return

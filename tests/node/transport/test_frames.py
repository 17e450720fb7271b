"""The wire format: golden bytes, round trips and invalid frames."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.node.transport.frames import REPLIES_MAX, FrameError, Message, decode, encode
from redraft.node.transport.keyspace_messages import (
    ProgressReply,
)
from redraft.node.transport.node_messages import (
    ForwardStatus,
    ReadReply,
)
from redraft.raft.entry import Entry
from redraft.raft.messages import (
    AppendEntries,
)
from tests.support.node.frames import (
    GOLDEN,
    groups,
    messages,
    whole,
)


def unfold(golden: str) -> bytes:
    """Parse hex digits, and NUMBER:SIZE as a little-endian number."""
    numbers = (token.partition(":") for token in golden.split())
    return b"".join(
        int(left).to_bytes(int(size), "little") if size else bytes.fromhex(left) for left, _, size in numbers
    )


@pytest.mark.parametrize(("group", "message", "golden"), GOLDEN, ids=lambda value: type(value).__name__)
def test_frames_bytes_are_golden(group: int, message: Message, golden: str) -> None:
    """These bytes are the protocol: a change needs a new version."""
    assert whole(group, message).hex() == unfold(golden).hex()
    assert decode(unfold(golden)) == (group, message)


def test_progress_of_release_0_2_has_no_sentinel_replica_port() -> None:
    assert decode(unfold("5:4 56 00 65535:2 92 81 01 02 03")) == (65535, ProgressReply({1: 2}, 3, 0))


@given(groups, messages)
def test_frames_round_trip(group: int, message: Message) -> None:
    """Messages decode to the same value from bytes, a view, and the middle of a buffer."""
    frame = whole(group, message)
    assert decode(frame) == (group, message)
    assert decode(memoryview(bytearray(frame))) == (group, message)
    around = b"\xff" * 11 + frame + b"\xff" * 70
    assert decode(around, 11, 11 + len(frame)) == (group, message)


@given(messages)
def test_frames_decode_to_copies(message: Message) -> None:
    """The message stays the same when the buffer it was decoded from is reused."""
    buffer = bytearray(whole(1, message))
    decoded = decode(memoryview(buffer))
    buffer[:] = bytes(len(buffer))
    assert decoded == (1, message)


@given(groups, messages, st.data())
def test_frames_damaged_raise_frame_error_or_decode(
    group: int, message: Message, data: st.DataObject
) -> None:
    """A truncated, extended or altered frame raises FrameError or is another valid message."""
    frame = bytearray(whole(group, message))
    for _ in range(data.draw(st.integers(1, 4))):
        frame[data.draw(st.integers(0, len(frame) - 1))] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(frame)))
    for candidate in (bytes(frame), bytes(frame[:cut]), bytes(frame) + b"\0"):
        _refused_or_read(candidate)


@given(st.binary(max_size=200), st.integers(0x20, 0x47))
def test_frames_of_random_bytes_raise_frame_error_or_decode(noise: bytes, kind: int) -> None:
    """Also behind a valid header of any type."""
    _refused_or_read(noise)
    _refused_or_read(len(noise).to_bytes(4, "little") + bytes([kind, 0, 1, 0]) + noise)


def _refused_or_read(candidate: bytes) -> None:
    try:
        group, message = decode(candidate)
    except FrameError:
        return
    assert 0 <= group < 2**16
    assert isinstance(message, Message)


def test_frames_limit_repeated_replies() -> None:
    """A few bytes cannot decode to four billion replies."""
    frame = bytearray(whole(1, ReadReply(1, ForwardStatus.DONE, [b"+OK\r\n"] * 2)))
    frame[17:21] = (REPLIES_MAX + 1).to_bytes(4, "little")
    with pytest.raises(FrameError, match="contradict"):
        decode(bytes(frame))


@pytest.mark.parametrize("size", [10, 1_000_000])
def test_frames_of_large_messages_are_not_copied(size: int) -> None:
    """The data of a large entry is one of the frame's buffers."""
    data = bytes(size)
    message: Any = AppendEntries(1, 0, 0, 0, (Entry(1, 1, 1, data),))
    frame = encode(1, message)
    assert isinstance(frame, list) == (size > 65536)
    assert isinstance(frame, bytes) or frame[-1] is data

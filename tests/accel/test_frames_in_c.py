"""The frames in C are those of `redraft.node.transport.frames`, and whatever that refuses is left to it."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given

from redraft.accel.frames import append_frame, decode_frames
from redraft.base.long_reply import LongReply
from redraft.node.transport.frames import _FREQUENT, HEADER, JOIN_BYTES_MAX, Message, decode
from redraft.node.transport.node_messages import BatchReply, ForwardBatch
from redraft.raft.entry import Entry
from redraft.raft.messages import AppendEntries, Ping
from tests.support.node.frames import GOLDEN, groups, messages, whole

FREQUENT = {message for _kind, message, _fields in _FREQUENT}


@given(groups, messages)
def test_frames_in_c_are_those_in_python(group: int, message: Message) -> None:
    buffer, frame, decoded = bytearray(b"before"), whole(group, message), list[Any]()
    taken = type(message) in FREQUENT
    assert append_frame(buffer, group, message) == taken
    assert buffer == b"before" + frame * taken
    assert decode_frames(b"x" + frame * 2 + frame[:-1], 1, decoded) == 1 + 2 * len(frame) * taken
    assert decoded == [(group, message)] * 2 * taken


def test_damaged_frames_are_decoded_alike_or_left_to_python() -> None:
    rng = random.Random(1)
    frames = [whole(group, message) for group, message, _ in GOLDEN if type(message) in FREQUENT]
    taken = 0
    for _ in range(20_000):
        frame = bytearray(rng.choice(frames))
        del frame[rng.choice((len(frame), rng.randint(HEADER.size, len(frame)))) :]
        frame[0] = len(frame) - HEADER.size
        for _ in range(rng.randrange(3)):
            frame[rng.randrange(len(frame))] = rng.choice((0, 1, 2, 255, rng.randrange(256)))
        decoded: list[Any] = []
        end = decode_frames(bytes(frame), 0, decoded)
        assert decoded[:1] == (
            [decode(bytes(frame), 0, HEADER.size + HEADER.unpack_from(frame)[0])] if end else []
        )
        taken += end > 0
    assert 5_000 < taken < 15_000


@pytest.mark.parametrize(
    "message",
    [
        ForwardBatch(bytes(JOIN_BYTES_MAX - HEADER.size)),
        Ping(-1, 0, 0, 0),
        Ping(0, 0, 0, 1 << 32),
        AppendEntries(1, 5, 1, 0, (Entry(1, 7, 0, b""),)),
        AppendEntries(1, 0, 0, 0, tuple(Entry(1, index, 0, b"") for index in range(1, 6000))),
        BatchReply(1, 1, 0, [LongReply.of(b"$2\r\na", [b"b\r\n"])]),
    ],
    ids=["large", "negative", "too wide", "gap", "many", "in pieces"],
)
def test_unusual_messages_are_left_to_python(message: Message) -> None:
    buffer = bytearray(b"x")
    assert not append_frame(buffer, 1, message)
    assert buffer == b"x"

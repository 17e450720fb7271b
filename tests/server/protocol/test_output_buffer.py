"""Replies that a client does not read at once leave in order and whole."""

from __future__ import annotations

import random
import socket

import pytest

from redraft.base.long_reply import LongReply
from redraft.server.protocol.output_buffer import OutputBuffer
from tests.support.campaign import seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 5))
def test_replies_leave_in_order_in_pieces_or_not(seed: int) -> None:
    """However much the socket takes at once."""
    rng = random.Random(seed)
    near, far = socket.socketpair()
    with near, far:
        near.setblocking(False)
        output = OutputBuffer(near)
        expected = received = b""
        for _ in range(60):
            pieces = [rng.randbytes(rng.choice([0, 1, 100, 70_000])) for _ in range(rng.randint(1, 20))]
            reply = LongReply.of(pieces[0], pieces[1:]) if rng.random() < 0.5 else b"".join(pieces)
            assert len(reply) == sum(map(len, pieces))
            expected += b"".join(pieces)
            output.write(reply)
            while rng.random() < 0.7 and len(received) < len(expected):
                received += far.recv(1 << 16)
                output.drain()
        while len(received) < len(expected):
            received += far.recv(1 << 16)
            output.drain()
        assert received == expected
        assert output.waiting == 0

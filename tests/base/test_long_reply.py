"""Replies that travel in chunks."""

import pytest

from redraft.base.long_reply import LongReply, all_whole, head_of
from redraft.server.protocol.output_buffer import join_small

LONG = LongReply.of(b"$2\r\n", [b"ab", memoryview(b"\r\n")])


def test_long_reply_does_not_pass_for_its_first_chunk() -> None:
    assert head_of(LONG) != LONG
    with pytest.raises(TypeError):
        b"".join([LONG])
    assert all_whole([b":1\r\n", LONG]) == [b":1\r\n", b"$2\r\nab\r\n"]


def test_small_reply_in_chunks_stays_whole_behind_a_pushed_message() -> None:
    """A search replies in chunks even below the size up to which replies are joined."""
    assert list(join_small([b">0\r\n", LONG])) == [b">0\r\n$2\r\nab\r\n"]

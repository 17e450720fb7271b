"""Many strings are encoded together as they would be one by one."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.words import encode_bulks
from redraft.base.limits import UNCOPIED_BYTES
from redraft.commands.reply import (
    encode_pieces,
)


def encode_bulks_python(values: Sequence[bytes], skips: tuple[int, ...], /) -> bytes:
    strings = (value[skip:] for value, skip in zip(values, cycle(skips), strict=False))
    return b"".join([b"$%d\r\n%b\r\n" % (len(string), string) for string in strings])


@given(
    values=st.lists(
        st.one_of(st.binary(min_size=9, max_size=120), st.integers(UNCOPIED_BYTES - 1, 20_000).map(bytes)),
        max_size=150,
    ),
    skips=st.sampled_from([(0,), (4, 0), (9,)]),
)
def test_long_values_are_pieces_of_their_own(values: list[bytes], skips: tuple[int, ...]) -> None:
    """The pieces together are the same as in one, which C and Python encode alike."""
    pieces = encode_pieces(values, skips)
    assert b"".join(pieces) == encode_bulks(values, skips) == encode_bulks_python(values, skips)
    for at, value in enumerate(values):
        if len(value) >= UNCOPIED_BYTES and not skips[at % len(skips)]:
            assert any(piece is value for piece in pieces)


def test_bulks_are_resp() -> None:
    """The strings are encoded as Redis does, without the beginnings to skip."""
    assert encode_bulks([b"abc", b""], (1, 0)) == b"$2\r\nbc\r\n$0\r\n\r\n"

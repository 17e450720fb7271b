"""LZF in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.lzf import _LITERAL_END, LONG_COPY, decompress, decompress_part


def decompress_part_python(data: bytes, at: int, before: bytes, room: int) -> tuple[bytes, int] | None:
    out = bytearray(before)
    while at < len(data):
        control = data[at]
        is_literal, is_long = control < _LITERAL_END, control >> 5 == LONG_COPY
        end = at + 2 + (control if is_literal else is_long)
        if end > len(data):
            return None
        if is_literal:
            run = data[at + 1 : end]
        else:
            length = 2 + (control >> 5) + (data[at + 1] if is_long else 0)
            start = len(out) - ((control & 0x1F) << 8 | data[end - 1]) - 1
            if start < 0:
                return None
            run = bytes(out[start : start + length])
            run = (run * (length // len(run) + 1))[:length]  # A copy may overlap its source.
        if len(out) + len(run) > len(before) + room:
            break
        out += run
        at = end
    return bytes(out[len(before) :]), at


_literals = st.binary(min_size=1, max_size=32).map(lambda text: (bytes([len(text) - 1]) + text, len(text)))
_short = st.builds(lambda n, back: (bytes([n << 5, back]), n + 2), st.integers(1, 6), st.integers(0, 9))
_long = st.builds(lambda n, back: (bytes([0xE0, n, back]), n + 9), st.integers(0, 255), st.integers(0, 9))


@given(first=_literals, rest=st.lists(_literals | _short | _long, max_size=5), noise=st.binary(max_size=3))
def test_lzf_c_and_python_agree(
    first: tuple[bytes, int], rest: list[tuple[bytes, int]], noise: bytes
) -> None:
    """Both accept and refuse the same: also data that is cut off or goes on, and a wrong size."""
    parts, sizes = zip(first, *rest, strict=True)
    whole = b"".join(parts)
    for data in (whole, whole[:-1], whole[:-2], whole + noise, noise + whole):
        for size in (0, sum(sizes) - 1, sum(sizes), sum(sizes) + 1):
            for at, before in ((0, b""), (len(first[0]), first[0][1:])):
                arguments = data, at, before, size
                assert decompress_part(*arguments) == decompress_part_python(*arguments)
    for size in (sum(sizes) - 1, sum(sizes) + 1):
        assert decompress(whole, size) is None


def test_lzf_reaches_its_highest_ratio() -> None:
    """The check that spares the memory for an impossible size refuses nothing valid."""
    assert decompress(b"\0a" + b"\xe0\xff\0" * 1000, 264_001) == b"a" * 264_001
    assert decompress(b"\0a", 1 << 60) is None

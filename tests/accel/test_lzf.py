"""LZF in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.lzf import decompress, decompress_part, decompress_part_python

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

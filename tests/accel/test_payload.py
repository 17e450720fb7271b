"""Strings for DUMP, encoded in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.payload import (
    RAW,
    encode_elements_native,
    encode_elements_python,
    encode_strings_native,
    encode_strings_python,
)

EDGES = [
    sign * (1 << bits) + by
    for bits in (0, 7, 8, 12, 15, 16, 23, 31, 63)
    for by in (-1, 0, 1)
    for sign in (1, -1)
]
TEXTS = [b"", b"-", b"-0", b"00", b"007", b"+1", b"1 ", b"1\n", b"9" * 19, b"9" * 20, b"-1x"]
VALUES = st.lists(
    st.one_of(
        st.sampled_from([*map(b"%d".__mod__, EDGES), *TEXTS]),
        st.integers(-(2**64), 2**64).map(b"%d".__mod__),
        st.binary(max_size=20),
        st.sampled_from([63, 64, 127, 128, 4095, 4096, 16383, 16384, 70000]).map(lambda size: b"x" * size),
    ),
    max_size=20,
)


@given(values=VALUES, skips=st.lists(st.sampled_from([0, 9, RAW]), min_size=1, max_size=3))
def test_strings_c_and_python_agree(values: list[bytes], skips: list[int]) -> None:
    """Both encode any strings and integers alike, whatever they leave out."""
    long = [b"123456789" + value for value in values]
    assert encode_strings_native(long, skips) == encode_strings_python(long, skips)


@given(values=VALUES)
def test_listpack_elements_c_and_python_agree(values: list[bytes]) -> None:
    """Both encode the elements of a listpack alike."""
    assert encode_elements_native(values) == encode_elements_python(values)

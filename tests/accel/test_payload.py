"""Strings for DUMP and RESTORE, encoded and decoded in C and in Python."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.payload import (
    RAW,
    encode_elements_native,
    encode_elements_python,
    encode_string,
    encode_strings_native,
    encode_strings_python,
)
from redraft.commands.rdb.payload import FormatError, PayloadReader, SparseString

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


UNUSUAL = [
    SparseString(500, [(7, b"abc")]).encode(),
    b"\x81" + (1).to_bytes(8) + b"x",
    b"\x80\0\0\0\1x",
    b"\xc4",
    b"\x82",
]
"""Encoded strings that are compressed, have a needlessly wide length, or are invalid."""


def decoded(data: bytes, count: int, tail_bytes: int) -> tuple[list[bytes], int] | None:
    reader = PayloadReader(data)
    try:
        return reader.strings(count, tail_bytes), reader.offset
    except FormatError:
        return None


@given(
    values=VALUES,
    unusual=st.lists(st.sampled_from(UNUSUAL), max_size=2),
    tail=st.sampled_from([b"", bytes(8)]),
    data=st.data(),
)
def test_decoded_strings_c_and_python_agree(
    values: list[bytes], unusual: list[bytes], tail: bytes, data: st.DataObject
) -> None:
    """Both read the same strings up to the same offset, or both reject a payload that is cut or damaged."""
    strings = data.draw(st.permutations([*map(encode_string, values), *unusual]))
    whole = b"".join(string + tail for string in strings)
    at, count = data.draw(st.integers(0, len(whole))), len(strings)
    damaged = whole[:at] + data.draw(st.binary(max_size=1)) + whole[at + 1 :]
    cases = [
        (each, wanted, len(tail))
        for each in (whole, whole[:at], damaged)
        for wanted in (count, count // 2, 1 << 65)
    ]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("redraft.commands.rdb.payload.decode_strings", lambda _data, at, *_: ([], at))
        expected = [decoded(*case) for case in cases]
    assert [decoded(*case) for case in cases] == expected
    assert unusual or expected[0] is not None


@given(values=VALUES)
def test_listpack_elements_c_and_python_agree(values: list[bytes]) -> None:
    """Both encode the elements of a listpack alike."""
    assert encode_elements_native(values) == encode_elements_python(values)

"""The words of requests in C, compared with their specification."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import words
from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from tests.accel import scan_twin


def split_packed_python(body: bytes, at: int, count: int, fixed: int, prefix: bytes, /) -> list[bytes]:
    entries = []
    for _ in range(count):
        length_at = at + fixed
        end = length_at + 1 + body[length_at]
        entries.append(prefix + body[at:length_at] + body[length_at + 1 : end])
        at = end
    return entries


def hashed_names_python(members: Iterable[bytes], prefix: bytes = b"", skip: int = 0, /) -> list[bytes]:
    return [prefix + crc32(member[skip:]).to_bytes(4, "big") + member[skip:] for member in members]


def numbered_names_python(first: int, count: int, /) -> list[bytes]:
    return [number.to_bytes(8) for number in range(first, first + count)]


WORDS = st.lists(st.binary(max_size=12) | st.text("{}a\r\n", max_size=6).map(str.encode), max_size=6)


def outcome(split: Callable[[bytes], list[bytes]], data: bytes) -> list[bytes] | None:
    try:
        return split(data)
    except ValueError:
        return None


@given(WORDS, st.sampled_from(b"\r\n*$-019x"))
def test_whole_cut_and_damaged_requests_are_split_alike(sent: list[bytes], byte: int) -> None:
    """At every position."""
    request = encode_request([b"ECHO", *sent])
    assert words.split_request(request)[1:] == sent
    for at in range(len(request)):
        for data in (request[:at], request[:at] + bytes([byte]) + request[at + 1 :], request + request[:at]):
            assert outcome(words.split_request, data) == outcome(words._split_any, data)


@given(WORDS)
def test_slots_are_alike(keys: list[bytes]) -> None:
    """With hash tags and empty words."""
    assert (
        words.slots_of_keys(tuple(keys)) == list(map(scan_twin.key_slot, keys)) == list(map(key_slot, keys))
    )


@given(WORDS, st.sampled_from([0, 8]), st.binary(max_size=1))
def test_members_are_unpacked_and_hashed_alike(members: list[bytes], fixed: int, prefix: bytes) -> None:
    number = bytes(range(fixed))
    body = b"abc" + b"".join(number + bytes([len(each)]) + each for each in members)
    for split in (words.split_packed, split_packed_python):
        assert split(body, 3, len(members), fixed, prefix) == [prefix + number + each for each in members]
        with pytest.raises(IndexError):
            split(body, 3, len(members) + 1, fixed, prefix)
    assert words.hashed_names(iter(members), prefix) == hashed_names_python(members, prefix)
    assert words.hashed_names(members, prefix, fixed) == hashed_names_python(members, prefix, fixed)


@given(st.integers(0, 2**64 - 300), st.integers(-1, 300))
def test_names_are_numbered_alike(first: int, count: int) -> None:
    assert words.numbered_names(first, count) == numbered_names_python(first, count)


def test_text_is_no_word() -> None:
    """C raises the error instead of reading it."""
    with pytest.raises(TypeError):
        words.slots_of_keys([b"a", "b"])
    with pytest.raises(TypeError):
        words.encode_bulks([b"a", "b"], (0,))

"""The words of requests in C, compared with their specification."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import words
from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request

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
            assert outcome(words.split_request, data) == outcome(words.split_request_python, data)


@given(WORDS)
def test_slots_are_alike(keys: list[bytes]) -> None:
    """With hash tags and empty words."""
    assert words.slots_of_keys(tuple(keys)) == words.slots_of_keys_python(keys) == list(map(key_slot, keys))


@given(WORDS, st.sampled_from([0, 8]), st.binary(max_size=1))
def test_members_are_unpacked_and_hashed_alike(members: list[bytes], fixed: int, prefix: bytes) -> None:
    number = bytes(range(fixed))
    body = b"abc" + b"".join(number + bytes([len(each)]) + each for each in members)
    for split in (words.split_packed, words.split_packed_python):
        assert split(body, 3, len(members), fixed, prefix) == [prefix + number + each for each in members]
        with pytest.raises(IndexError):
            split(body, 3, len(members) + 1, fixed, prefix)
    assert words.hashed_names(iter(members), prefix) == words.hashed_names_python(members, prefix)
    assert words.hashed_names(members, prefix, fixed) == words.hashed_names_python(members, prefix, fixed)


@given(st.integers(0, 2**64 - 300), st.integers(-1, 300))
def test_names_are_numbered_alike(first: int, count: int) -> None:
    assert words.numbered_names(first, count) == words.numbered_names_python(first, count)


def test_text_is_no_word() -> None:
    """C raises the error instead of reading it."""
    with pytest.raises(TypeError):
        words.slots_of_keys([b"a", "b"])
    with pytest.raises(TypeError):
        words.encode_bulks([b"a", "b"], (0,))

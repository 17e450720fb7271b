"""The search in packed collections."""

from __future__ import annotations

import struct
from itertools import accumulate

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import packed_search as search
from redraft.commands.collections.packed import pack_strings
from redraft.storage.engine.value_record import packed_header

STRINGS = st.lists(st.sampled_from([0, 1, 2, 255]), max_size=3).map(bytes)
"""Their bytes look like lengths, so that a match in the wrong place is likely."""
SCORES = STRINGS.map(lambda start: start.ljust(8, b"\1"))
INTEGERS = st.integers(-(2**63), 2**63 - 1)


def body_of(letter: str, entries: list[bytes]) -> bytes:
    return packed_header(ord(letter), len(entries)) + b"".join(entries)


@given(st.sampled_from("HSLZ"), st.lists(st.tuples(SCORES, STRINGS, STRINGS)), STRINGS)
def test_entries_are_found_by_index_and_member(
    letter: str, rows: list[tuple[bytes, bytes, bytes]], wanted: bytes
) -> None:
    """Never in a value, a score or across entries."""
    entries = [
        score * (letter == "Z") + pack_strings([member, value] if letter == "H" else [member])
        for score, member, value in rows
    ]
    body, offsets = body_of(letter, entries), list(accumulate(map(len, entries), initial=search.ENTRIES_AT))
    for index, at in enumerate([*offsets, len(body)]):
        assert search.entry_offset(body, index) == at
    at = next((at for at, row in zip(offsets, rows, strict=False) if row[1] == wanted), 0)
    assert search.find_entry(body, wanted) == at


@given(st.sets(st.tuples(SCORES, STRINGS)), STRINGS | st.tuples(SCORES, STRINGS).map(b"".join))
def test_rank_is_by_score_and_member(rows: set[tuple[bytes, bytes]], bound: bytes) -> None:
    """The length between them does not count."""
    body = body_of("Z", [score + pack_strings([member]) for score, member in sorted(rows)])
    rank = sum(score + member < bound for score, member in rows)
    assert search.entry_rank(body, bound) == rank


@given(st.sets(INTEGERS), INTEGERS)
def test_rank_of_integers_is_signed(numbers: set[int], other: int) -> None:
    """For members and for other numbers."""
    body = body_of("I", [struct.pack(">q", number) for number in sorted(numbers)])
    for wanted in (*numbers, other):
        bound, rank = struct.pack(">q", wanted), sum(number < wanted for number in numbers)
        assert search.entry_rank(body, bound) == rank


@given(st.sampled_from([b"", b"H", b"S", b"I", b"Z"]), st.binary(), st.binary(max_size=10), st.integers(0, 9))
def test_search_stays_within_a_damaged_body(letter: bytes, rest: bytes, wanted: bytes, index: int) -> None:
    """Under the sanitizers this also checks what is read."""
    body = letter + rest
    assert search.entry_offset(body, index) <= len(body)
    assert search.find_entry(body, wanted) <= len(body)
    assert search.entry_rank(body, wanted) <= len(body) // search.NUMBER_BYTES

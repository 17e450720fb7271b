"""LCS, compared with the classic dynamic programming table."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from redraft.base.apply_format import LCS_BYTES_MAX
from redraft.commands.strings.lcs import matches, rows
from tests.support.commands.oracle import context, run

WORDS = st.text("abc", max_size=30).map(str.encode)


def table(first: bytes, second: bytes) -> list[list[int]]:
    """Return the table of the classic recurrence."""
    found = [[0] * (len(second) + 1)]
    for byte in first:
        row = [0]
        for j, other in enumerate(second):
            row.append(found[-1][j] + 1 if byte == other else max(found[-1][j + 1], row[j]))
        found.append(row)
    return found


@given(first=WORDS, second=WORDS)
def test_lcs_rows_match_the_table(first: bytes, second: bytes) -> None:
    """A clear bit j means that the row increases between j and j + 1."""
    for row, values in zip(rows(first, second), table(first, second), strict=True):
        for j in range(len(second)):
            assert (row >> j & 1 == 0) == (values[j + 1] > values[j])


@given(first=WORDS, second=WORDS)
def test_lcs_matches_are_common_and_longest(first: bytes, second: bytes) -> None:
    """The runs are equal in both strings, in descending order, and have the right total length."""
    found = matches(first, second)
    assert sum(match.length for match in found) == table(first, second)[-1][-1]
    for match in found:
        assert first[match.first :][: match.length] == second[match.second :][: match.length]
    for later, earlier in pairwise(found):
        assert earlier.first + earlier.length <= later.first
        assert earlier.second + earlier.length <= later.second


def test_lcs_refuses_long_strings() -> None:
    """A request must not block others for long."""
    requests = [
        [b"MSET", b"a", b"x" * LCS_BYTES_MAX, b"b", b"y"],
        [b"LCS", b"a", b"b"],
        [b"LCS", b"a", b"b", b"LEN"],
    ]
    replies = run(context(), requests, 2)
    assert replies[1] == replies[2]
    assert replies[1].startswith(b"-ERR Insufficient memory, transient memory for LCS exceeds")

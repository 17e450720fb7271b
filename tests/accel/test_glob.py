"""Many patterns or many texts at once, matched in C and in Python."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.glob import Patterns, matches, matching_texts

PATTERN = st.text(alphabet="abc*?[]^-\\\n", max_size=12).map(str.encode)
TEXT = st.text(alphabet="abc*]^-\\\n", max_size=12).map(str.encode)


@given(patterns=st.lists(PATTERN, max_size=20), text=TEXT)
def test_patterns_c_and_python_agree(patterns: list[bytes], text: bytes) -> None:
    """Both find the same patterns for a text, valid or not."""
    assert Patterns(patterns).matching(text) == [pattern for pattern in patterns if matches(pattern, text)]


@given(pattern=PATTERN, texts=st.lists(TEXT, max_size=20))
def test_texts_c_and_python_agree(pattern: bytes, texts: list[bytes]) -> None:
    """Both find the same texts for a pattern."""
    assert matching_texts(pattern, texts) == [text for text in texts if matches(pattern, text)]


def test_many_texts_are_fast_for_hostile_patterns() -> None:
    """Many stars and a long text do not cause an exponential search."""
    assert matching_texts(b"*a" * 200 + b"b", [b"a" * 20000]) == []

"""Cuts the parts of an index into chunks for saving, and puts them together again.

A part's `dump` yields chunks, and its `load` takes as many from an iterator.  A chunk consists of numbers,
strings, bytes, tuples and lists, and is small enough to encode between two pauses.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, TypeAlias

Chunks: TypeAlias = Iterator[Any]

CHUNK_ITEMS: Final = 256


def dump_list(items: list[Any], per_chunk: int = CHUNK_ITEMS) -> Chunks:
    for at in range(0, len(items), per_chunk):
        yield items[at : at + per_chunk]
    yield None


def until_end(chunks: Chunks) -> Chunks:
    """Return the chunks up to the None that ends a sequence."""
    return iter(chunks.__next__, None)


def load_list(items: list[Any], chunks: Chunks) -> None:
    for chunk in until_end(chunks):
        items += chunk

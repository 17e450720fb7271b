"""Searches a small collection that is packed into its record, in C or in Python.

The `_python` functions specify `native/packed_search.c`.  The format of a record's body is in
`redraft.storage.engine.value_record`.  An entry is one member with its value or score.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format

ENTRIES_AT: Final[Format] = 3
"""The offset of a packed collection's first entry, after the type letter and the count."""
NUMBER_BYTES: Final[Format] = 8
"""The size of a packed integer or score."""

_LAYOUTS: Final = {b"H": (0, 2), b"S": (0, 1), b"L": (0, 1), b"I": (NUMBER_BYTES, 0), b"Z": (NUMBER_BYTES, 1)}
"""Maps a type letter to the size of each entry's leading number, and how many strings follow that number."""

_lib: Any = NATIVE.lib if NATIVE is not None else None


def _entries(body: bytes) -> Iterator[tuple[int, int]]:
    """Yield where each entry begins and ends."""
    fixed, strings = _LAYOUTS[body[:1]]
    end = ENTRIES_AT
    while end < len(body):
        at, end = end, end + fixed
        for _ in range(strings):
            end += 1 + body[end]
        yield at, end


def entry_offset_python(body: bytes, index: int) -> int:
    """Return the offset of entry number `index`, or `len(body)` if the index is out of range."""
    return next((at for at, _ in islice(_entries(body), index, None)), len(body))


def find_entry_python(body: bytes, member: bytes) -> int:
    """Return the offset of the first entry matching `member`, or 0.  Integer sets are not supported."""
    fixed, _ = _LAYOUTS[body[:1]]
    for at, _ in _entries(body):
        if body[at + fixed] == len(member) and body.startswith(member, at + fixed + 1):
            return at
    return 0


def entry_rank_python(body: bytes, bound: bytes) -> int:
    """Return how many entries are less than `bound`: an integer's bytes, or a score followed by a member."""
    entries = [body[at:end] for at, end in _entries(body)]
    if body[:1] == b"I":
        number = int.from_bytes(bound, "big", signed=True)
        return sum(int.from_bytes(entry, "big", signed=True) < number for entry in entries)
    return sum(entry[:NUMBER_BYTES] + entry[NUMBER_BYTES + 1 :] < bound for entry in entries)


def entry_offset_native(body: bytes, index: int) -> int:
    at: int = _lib.redraft_packed_offset(body, len(body), index)
    return at


def find_entry_native(body: bytes, member: bytes) -> int:
    at: int = _lib.redraft_packed_find(body, len(body), member, len(member))
    return at


def entry_rank_native(body: bytes, bound: bytes) -> int:
    rank: int = _lib.redraft_packed_rank(body, len(body), bound, len(bound))
    return rank


entry_offset: Final = entry_offset_python if NATIVE is None else entry_offset_native
find_entry: Final = find_entry_python if NATIVE is None else find_entry_native
entry_rank: Final = entry_rank_python if NATIVE is None else entry_rank_native

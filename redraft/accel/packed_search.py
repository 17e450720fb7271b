"""Searches a small collection that is packed into its record (`native/packed_search.c`).

The format of a record's body is in `redraft.storage.engine.value_record`.  An entry is one member with its
value or score.
"""

from __future__ import annotations

from typing import Final

from redraft.accel._native import lib
from redraft.base.apply_format import Format

ENTRIES_AT: Final[Format] = 3
"""The offset of a packed collection's first entry, after the type letter and the count."""
NUMBER_BYTES: Final[Format] = 8
"""The size of a packed integer or score."""


def entry_offset(body: bytes, index: int) -> int:
    """Return the offset of entry number `index`, or `len(body)` if the index is out of range."""
    at: int = lib.redraft_packed_offset(body, len(body), index)
    return at


def find_entry(body: bytes, member: bytes) -> int:
    """Return the offset of the first entry matching `member`, or 0.  Integer sets are not supported."""
    at: int = lib.redraft_packed_find(body, len(body), member, len(member))
    return at


def entry_rank(body: bytes, bound: bytes) -> int:
    """Return how many entries are less than `bound`: an integer's bytes, or a score followed by a member."""
    rank: int = lib.redraft_packed_rank(body, len(body), bound, len(bound))
    return rank

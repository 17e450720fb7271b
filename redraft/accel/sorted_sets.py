"""Builds the names of a sorted set's members in the order of their scores, in C or in Python.

`score_names_python` is the specification of `native/sorted_sets.c`.  The names are those of
`redraft.commands.sorted_sets.sorted_set`.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Any, Final

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format, Local

NATIVE_MIN: Final[Local] = 16
"""The names of fewer members are built in Python, which is faster for them."""

_SIGN: Final[Format] = 1 << 63
_ALL: Final[Format] = (1 << 64) - 1

_new: Any = NATIVE.ffi.new_allocator(should_clear_after_alloc=False) if NATIVE is not None else None


def score_names_python(names: Sequence[bytes], scores: Sequence[bytes], member_at: int) -> list[bytes]:
    """Convert keys and values of a sorted set's member index to sorted keys of its score index.

    The member begins at `member_at` of each name.  `scores` has the big-endian doubles.  -0 counts as 0.
    """
    found = []
    for name, packed in zip(names, scores, strict=True):
        bits = int.from_bytes(packed, "big")
        key = bits | _SIGN if bits <= _SIGN else bits ^ _ALL
        found.append(struct.pack(">cQ", b"s", key) + name[member_at:])
    return sorted(found)


def score_names_native(names: Sequence[bytes], scores: Sequence[bytes], member_at: int) -> list[bytes]:
    assert NATIVE is not None
    ffi, lib = NATIVE.ffi, NATIVE.lib
    count, joined, sizes = len(names), b"".join(names), array("I", map(len, names))
    size = len(joined) + (9 - member_at) * count
    out, work = _new("char[]", size), _new("redraft_member[]", 2 * count)
    lib.redraft_score_names(
        joined, ffi.from_buffer("uint32_t[]", sizes), b"".join(scores), count, member_at, work, out
    )
    found = ffi.unpack(out, size)
    return [found[start:end] for start, end in pairwise(accumulate(sizes, initial=0))]


def score_names(names: Sequence[bytes], scores: Sequence[bytes], member_at: int) -> list[bytes]:
    """Return the result of `score_names_python`, from whichever implementation is faster."""
    if NATIVE is None or len(names) < NATIVE_MIN:
        return score_names_python(names, scores, member_at)
    return score_names_native(names, scores, member_at)

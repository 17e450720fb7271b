"""Builds and reads a sorted set's two indexes; the `_python` functions specify `native/words/members.c`.

The names and values are those of `redraft.commands.sorted_sets.sorted_set`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.base.apply_format import Format

_SIGN: Final[Format] = 1 << 63
_ALL: Final[Format] = (1 << 64) - 1
_HEAD: Final = struct.Struct(">cQ")


def score_rows_python(
    names: Sequence[bytes], scores: Sequence[bytes], member_at: int, /
) -> tuple[list[bytes], list[bytes]]:
    """Convert keys and values of a sorted set's member index to sorted keys and values of its score index.

    The member begins at `member_at` of each name.  `scores` has the big-endian doubles.
    """
    rows = []
    for name, packed in zip(names, scores, strict=True):
        bits = int.from_bytes(packed)
        head = _HEAD.pack(b"s", bits | _SIGN if bits <= _SIGN else bits ^ _ALL)
        rows.append((head + name[member_at:], b"-" if bits == _SIGN else b""))
    rows.sort()
    return [name for name, _ in rows], [value for _, value in rows]


def scores_in_python(names: Sequence[bytes], /) -> list[float]:
    """Return the scores in keys of the score index, which do not tell -0 from 0."""
    doubles = (bits ^ (_SIGN if bits & _SIGN else _ALL) for _, bits in map(_HEAD.unpack_from, names))
    return [struct.unpack(">d", bits.to_bytes(8))[0] for bits in doubles]


def pack_scores_python(scores: Iterable[float], /) -> list[bytes]:
    """Return the values of the member index, which are big-endian doubles."""
    return [struct.pack(">d", score) for score in scores]


if TYPE_CHECKING or NATIVE is None:
    pack_scores, score_rows, scores_in = pack_scores_python, score_rows_python, scores_in_python
else:
    from redraft.accel._words import pack_scores, score_rows, scores_in

__all__ = ["pack_scores", "score_rows", "scores_in"]

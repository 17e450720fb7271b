"""Splits, hashes and encodes many strings at once (`native/words/`, `_words.pyi`)."""

from __future__ import annotations

from redraft.accel._words import (
    encode_bulks,
    hashed_names,
    numbered_names,
    pack_scores,
    score_rows,
    scores_in,
    slots_of_keys,
    split_packed,
    split_single,
)
from redraft.accel.scan import scan_args

__all__ = [
    "encode_bulks",
    "hashed_names",
    "numbered_names",
    "pack_scores",
    "score_rows",
    "scores_in",
    "slots_of_keys",
    "split_packed",
    "split_request",
]


def split_request(data: bytes) -> list[bytes]:
    """Return the words of one complete, valid request."""
    return split_single(data) or _split_any(data)


def _split_any(data: bytes) -> list[bytes]:
    """Return the words of any number of requests.  Raises ValueError."""
    spans = scan_args(data)[1]
    return [data[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]

"""Finds the few places in which two long sequences differ, so that a replica receives only those."""

from __future__ import annotations

from collections.abc import Iterator, Sequence


def splices(old: Sequence[bytes], new: Sequence[bytes]) -> Iterator[tuple[int, int, Sequence[bytes]]]:
    """Yield edits that turn `old` into `new` when applied in order, as (index, number removed, inserted).

    The search takes linear time, so the edits are not always the fewest.
    """
    old_at = new_at = 0
    while old_at < len(old) or new_at < len(new):
        if old[old_at : old_at + 1] == new[new_at : new_at + 1]:
            old_at, new_at = old_at + 1, new_at + 1
        else:
            old_end, new_end = _next_match(old, old_at, new, new_at)
            yield new_at, old_end - old_at, new[new_at:new_end]
            old_at, new_at = old_end, new_end


def _next_match(old: Sequence[bytes], old_at: int, new: Sequence[bytes], new_at: int) -> tuple[int, int]:
    """Return the nearest indexes at which the sequences have the same element, or else their ends."""
    in_old: dict[bytes, int] = {}
    in_new: dict[bytes, int] = {}
    for step in range(max(len(old) - old_at, len(new) - new_at)):
        for sequence, at, seen in ((old, old_at + step, in_old), (new, new_at + step, in_new)):
            if at < len(sequence):
                seen.setdefault(element := sequence[at], at)
                if element in in_old and element in in_new:
                    return in_old[element], in_new[element]
    return len(old), len(new)

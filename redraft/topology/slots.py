"""Slot arithmetic: ranges of slots, how they are written, and the table of slot owners.

A slot is CRC16/XMODEM of a key (or of its {tag}) modulo 16384, as in Redis Cluster.  This module works on
slot numbers only; `redraft.accel.scan.key_slot` computes the slot of a key.  Ranges are inclusive.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, pairwise
from typing import Final

from redraft.base.apply_format import Format

SLOTS: Final[Format] = 16384

SlotRanges = tuple[tuple[int, int], ...]
"""A set of slots, as inclusive (first, last) ranges in ascending order."""


def contiguous_ranges(groups: int) -> list[tuple[int, int]]:
    """Return the first and last slot of each of `groups` groups; sizes differ by at most one."""
    if not 1 <= groups <= SLOTS:
        raise ValueError(f"groups must be between 1 and {SLOTS}, not {groups}")
    bounds = [SLOTS * number // groups for number in range(groups + 1)]
    return [(bounds[number], bounds[number + 1] - 1) for number in range(groups)]


def slots_in(ranges: Iterable[tuple[int, int]]) -> set[int]:
    return set(chain.from_iterable(range(low, high + 1) for low, high in ranges))


def slot_count(ranges: Iterable[tuple[int, int]]) -> int:
    """Return the number of slots in ranges that do not overlap."""
    return sum(high - low + 1 for low, high in ranges)


def ranges_of(slots: Iterable[int]) -> list[tuple[int, int]]:
    """Return slots as ranges, ascending: {3, 1, 2, 7} is [(1, 3), (7, 7)]."""
    ordered = sorted(slots)
    gaps = [(last, first) for last, first in pairwise(ordered) if first != last + 1]
    edges = [*ordered[:1], *chain.from_iterable(gaps), *ordered[-1:]]
    return list(zip(edges[::2], edges[1::2], strict=True))


def first_missing(slots: Sequence[int], first: int) -> int:
    """Return the lowest slot from `first` on that is not among the ascending `slots`."""
    at = bisect_left(slots, first)
    return first + bisect_left(range(len(slots) - at), True, key=lambda nth: slots[at + nth] != first + nth)


def runs_of(slots: Sequence[int], first: int = 0) -> Iterator[range]:
    """Yield the runs of consecutive slots among the ascending `slots` from `first` on, by binary search."""
    while (at := bisect_left(slots, first)) < len(slots):
        yield range(slots[at], first := first_missing(slots, slots[at]))


def merge_ranges(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Merge ranges that overlap or touch, given in any order; the result is ascending."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return merged


def subtract_ranges(
    ranges: Iterable[tuple[int, int]], removed: Iterable[tuple[int, int]]
) -> list[tuple[int, int]]:
    """Return the part of `ranges` that is not in `removed`, without visiting individual slots."""
    left: list[tuple[int, int]] = []
    holes = merge_ranges(removed)
    at = 0
    for first, last in merge_ranges(ranges):
        begin = first
        while at < len(holes) and holes[at][1] < begin:
            at += 1
        while at < len(holes) and holes[at][0] <= last:
            low, high = holes[at]
            if begin < low:
                left.append((begin, low - 1))
            begin = high + 1
            if begin > last:
                break  # The removed range may reach into the next range.
            at += 1
        if begin <= last:
            left.append((begin, last))
    return left


# ---- text ----


def format_ranges(ranges: Iterable[tuple[int, int]]) -> str:
    """Return ranges as users write them: `0-99,200`."""
    return ",".join(str(low) if low == high else f"{low}-{high}" for low, high in ranges)


def parse_ranges(text: str) -> SlotRanges:
    """Parse slot ranges that a user wrote, such as `0-99,200`, or raise ValueError."""
    ranges = []
    for part in text.split(","):
        low, dash, high = part.strip().partition("-")
        ranges.append((int(low), int(high if dash else low)))
    if not all(0 <= low <= high < SLOTS for low, high in ranges):
        raise ValueError(f"slots are 0 to {SLOTS - 1}, written as in 0-99,200: {text}")
    return tuple(ranges_of(slots_in(ranges)))


def encode_ranges(ranges: Iterable[tuple[int, int]]) -> bytes:
    """Encode slot ranges for a request between nodes, as in `0-99,200`."""
    return format_ranges(ranges).encode()


def decode_ranges(text: bytes) -> list[tuple[int, int]]:
    """Decode slot ranges, or raise ValueError unless they are valid, ascending and fully merged."""
    ranges = []
    for each in text.split(b",") if text else ():
        first, dash, last = each.partition(b"-")
        ranges.append((int(first), int(last if dash else first)))
    edges = [edge for first, last in ranges for edge in (first, last + 1)]
    if edges and (edges[0] < 0 or edges[-1] > SLOTS or any(low >= high for low, high in pairwise(edges))):
        raise ValueError(text)
    return ranges


@lru_cache(maxsize=64)
def decode_slots(text: bytes) -> tuple[int, ...]:
    """Decode slot ranges into ascending slots, or raise ValueError if they are invalid or empty."""
    ranges = decode_ranges(text)
    if not ranges:
        raise ValueError(text)
    return tuple(slot for first, last in ranges for slot in range(first, last + 1))


# ---- owners ----


def owner_table(owned: Sequence[tuple[int, Iterable[tuple[int, int]]]]) -> list[int]:
    """Return each slot's group or 0, given (group, ranges) pairs.  Overlaps raise ValueError."""
    table = [0] * SLOTS
    _assign(table, owned)
    return table


def owner_table_after(
    table: Sequence[int],
    lost: Iterable[Iterable[tuple[int, int]]],
    owned: Sequence[tuple[int, Iterable[tuple[int, int]]]],
) -> list[int]:
    """Return a copy of a table with the ranges in `lost` cleared, and then those in `owned` set."""
    changed = list(table)
    for ranges in lost:
        for first, last in ranges:
            changed[first : last + 1] = [0] * (last - first + 1)
    _assign(changed, owned)
    return changed


def _assign(table: list[int], owned: Sequence[tuple[int, Iterable[tuple[int, int]]]]) -> None:
    for group, ranges in owned:
        for first, last in ranges:
            owners = table[first : last + 1]
            if owners.count(0) < len(owners):
                slot = next(slot for slot in range(first, last + 1) if table[slot])
                raise ValueError(f"slot {slot} belongs to group {table[slot]} and to group {group}")
            table[first : last + 1] = [group] * len(owners)

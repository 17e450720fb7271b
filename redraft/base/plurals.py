"""Formats counts and lists with their nouns for messages: "1 group", "2 groups", "nodes 1 and 3"."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice
from typing import Final

from redraft.base.apply_format import Local

LISTED_MAX: Final[Local] = 8
"""The number of items that `listed` spells out before it summarizes the rest as "N more"."""


def plural(count: float, noun: str) -> str:
    """Return the singular of a regular noun if `count` is 1, and otherwise its plural."""
    if count == 1:
        return noun
    if noun.endswith("y") and noun[-2] not in "aeiou":
        return noun[:-1] + "ies"
    return noun + ("es" if noun.endswith(("s", "x", "ch", "sh")) else "s")


def counted(count: int, noun: str) -> str:
    """Return a number with its noun: "1 key", "1,024 keys"."""
    return f"{count:,} {plural(count, noun)}"


def listed(noun: str, items: Collection[object]) -> str:
    """Format a non-empty list with its noun: "node 1", "nodes 1, 2 and 3", "nodes 1, ... 8 and 5 more"."""
    words = [str(each) for each in islice(items, LISTED_MAX)]
    last = f"{len(items) - LISTED_MAX:,} more" if len(items) > LISTED_MAX else words.pop()
    return f"{plural(len(items), noun)} {', '.join(words)}{' and ' if words else ''}{last}"


def format_numbers(numbers: list[int]) -> str:
    """Format numbers as ranges: 1, 2, 3 and 7 become `1-3, 7`."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and number == runs[-1][-1] + 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    return ", ".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)

"""Divides requests among the groups that own their keys, and merges the groups' replies.

The code is in `native/words/request_division.c`.  Dividing also yields a *recipe* for the merge,
in which each step produces one reply:

    a group                       the next reply of that group
    (FIRST | SUM, groups, order)  the first, or the sum, of the next replies of these groups
    (BY_KEY, groups, order)       an array of their items; `order` gives each key's index in `groups`
    a negative number -n          an array that replaces the last n replies, as EXEC returns it
    a function                    its result for the groups' replies; only callers add such a step

An empty reply from a group means that the request was not executed.  Any reply built from it is empty too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from redraft.accel._words import divide, divide_writes, merge

INDIVISIBLE, FIRST, SUM, BY_KEY = range(4)

Rules = dict[bytes, tuple[int, int, int, int, int]]
"""Maps a lower-case command name to its arity, first key, last key, key step, and how to merge replies."""
Following = Mapping[int, Iterator[bytes]]
"""Maps each group to an iterator over its replies that have not been merged yet."""
Recipe = list[int | tuple[int, list[int], list[int]] | Callable[[Following], bytes]]
Division = tuple[dict[int, tuple[list[int], list[bytes], list[bytes]]], Recipe, set[tuple[bytes, int]]]
"""The result of `divide`: (slots, keys, requests) by group, the merge steps, and (name, word count) pairs."""
Needs = tuple[set[int], set[int]]
"""A write's groups, and those of the earlier writes that share a key with it, also through other writes."""
OwnedShare = tuple[list[int], list[bytes], list[bytes], list[int], list[int]]
"""A group's slots, keys and requests, and the number of the write that has each key and each request."""

__all__ = [
    "BY_KEY",
    "FIRST",
    "INDIVISIBLE",
    "SUM",
    "Division",
    "Following",
    "Needs",
    "OwnedShare",
    "Recipe",
    "Rules",
    "divide",
    "divide_writes",
    "merge",
]

"""Says which writes that may add data get `-OOM`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

from redraft.base.databases import MARK

ANY_TYPE: Final = ""
"""Stands for the type of a value that the request doesn't show."""

IndexedPrefixes: TypeAlias = dict[str, tuple[bytes, ...]]
"""The search indexes' prefixes, by the command group of the type that they index.  ANY_TYPE has them all."""
Denial: TypeAlias = bool | IndexedPrefixes | tuple[bytes, ...]
"""True while a node is over `maxmemory`, the indexes' prefixes while those are full, and otherwise False.

An entry of release 0.5 has only a tuple of all prefixes, and denies writes of every type under them.
"""


def has_any_prefix(keys: Iterable[bytes], prefixes: tuple[bytes, ...]) -> bool:
    """Return whether one of the stored keys is in database 0 and has one of the prefixes."""
    return any(key.startswith(prefixes) and not key.startswith(MARK) for key in keys)

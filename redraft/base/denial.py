"""Says which writes that may add data get `-OOM`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from redraft.base.databases import MARK

Denial: TypeAlias = bool | tuple[bytes, ...]
"""True while a node is over `maxmemory`, the indexes' prefixes while those are full, and otherwise False."""


def denies(denial: Denial, keys: Iterable[bytes] | None) -> bool:
    """Return whether a denial covers a write to stored keys.  None stands for unknown keys."""
    if isinstance(denial, bool) or keys is None:
        return bool(denial)
    return any(key.startswith(denial) and not key.startswith(MARK) for key in keys)

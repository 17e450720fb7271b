"""The limits of the member cache (`native/engine/member_cache.h`), and its requests to a store.

That cache holds recently read parts of the collections that a disk engine does not hold in memory whole.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import Local

READ_AHEAD_MIN: Final[Local] = 8
READ_AHEAD_MAX: Final[Local] = 256
"""The maximum number of members to read ahead.  The read-ahead doubles whenever a cached range grows."""
CACHED_RANGE_MAX: Final[Local] = 1000
"""The longest range read, in members, that goes through the member cache."""
CACHED_BATCH_MAX: Final[Local] = 5000
"""A lookup of more members at once is not cached."""

WantedMembers = dict[tuple[int, int, bytes], int]
"""Holds the (slot, collection id, name) of each member to read."""
WantedPages = dict[tuple[int, int, bytes, bytes, bool], int]
"""Maps (slot, collection id, low, high, reverse) to the number of members to read.

An empty `high` means no upper bound.
"""

"""Notices that an engine's store has much that was deleted, so that it is worth getting the space back.

That takes a checkpoint and a compaction, which may rewrite all that is left.  So it is due only when the data
has shrunk by a share of what the store has; smaller deletions wait for the compactions that writes cause.
Nothing here is replicated state: each replica decides for its own files.
"""

from __future__ import annotations

from typing import Final

GRADUAL_SHARE: Final = 4
GRADUAL_BYTES_MIN: Final = 4 << 20
"""Due when the data has shrunk by a quarter, and by at least 4 MiB."""
SUDDEN_SHARE: Final = 32
SUDDEN_BYTES_MIN: Final = 16 << 20
"""The same between two calls of `note`: a huge collection, or slots, whose keys are next to each other."""


class Shrinkage:
    """Follows the size of one engine's data."""

    __slots__ = ("_bytes", "_dropped_keys", "_stored_bytes", "is_due")

    def __init__(self) -> None:
        self._bytes = 0
        self._stored_bytes = 0
        """The most data that a checkpoint had since the space was last reclaimed."""
        self._dropped_keys = 0
        self.is_due = False
        """Whether a checkpoint should begin for the sake of the space."""

    def note(self, data_bytes: int, *, is_stored: bool = False) -> None:
        """Take the current size of the data, and whether the store has all of it."""
        stored = self._stored_bytes = max(self._stored_bytes, data_bytes if is_stored else 0)
        sudden, self._bytes = min(self._bytes, stored) - data_bytes, data_bytes
        self.is_due |= stored - data_bytes >= max(stored // GRADUAL_SHARE, GRADUAL_BYTES_MIN)
        self.is_due |= sudden >= max(stored // SUDDEN_SHARE, SUDDEN_BYTES_MIN)

    def slots_dropped(self, keys: int) -> None:
        """Count the keys of deleted slots.  They matter even if nobody notes the size, as in a split."""
        self._dropped_keys += keys

    def checkpoint_begins(self, keys: int) -> bool:
        """Return whether to reclaim space after a checkpoint with this number of keys."""
        reclaims = self.is_due or self._dropped_keys * SUDDEN_SHARE > keys
        self._stored_bytes = self._bytes if reclaims else max(self._stored_bytes, self._bytes)
        self._dropped_keys, self.is_due = 0, False
        return reclaims
